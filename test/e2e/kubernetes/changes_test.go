package kubernetes

import (
	"context"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/journal/redis/redistest"
	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/internal/site/kubernetes/nodetest"
	"github.com/gpupool/gpupool/test/harness"
)

// release07 is the commit of 0.7.0.
const release07 = "d6ebf905"

// busyCluster has a running Job, a model that answers, and a key that was made by command.
type busyCluster struct {
	*sourceCluster
	url     string
	jobRuns func() bool
}

// newBusyCluster installs the chart as a first-time user does: with one server, which makes its own credentials.
func newBusyCluster(t *testing.T, install func(*sourceCluster)) busyCluster {
	t.Helper()
	c := busyCluster{sourceCluster: prepareSourceClusterOf(t, nodetest.Options{Nodes: 1, GPUs: 4}, 1, object{"hostPath": object{"path": "/var/lib/models"}})}
	c.real.AddVolume(c.real.Nodes[0])
	delete(c.values, "existingSecret")
	delete(c.values["files"].(object), "installation")
	c.sources = map[string]string{"b": c.sources["b"]}
	install(c.sourceCluster)
	c.pool, c.url = c.connect(), c.anyServer()
	key, err := c.pool.MakeToken(c.ctx, apitype.TokenSpec{Role: "inference"})
	harness.Must(t, err)
	c.key = key.Token
	c.manageNamespace("research")
	c.jobRuns = c.startJob("train")
	c.MustRun("models", "load", "b")
	return c
}

func (c busyCluster) answers() (ok bool, text string) {
	text, err := c.stream(c.url, "b")
	return err == nil && strings.Contains(text, "[DONE]"), text
}

// survives makes a change under streams. The Job, the worker and the key must outlast it. Streams may fail while a
// single server restarts, but never for their key.
func (c busyCluster) survives(what string, change func()) {
	c.T.Helper()
	workers := c.workers(".metadata.uid")
	ctx, stop := context.WithCancel(c.ctx)
	defer stop()
	var client sync.WaitGroup
	outcomes := map[bool]int{}
	client.Go(func() {
		for pace := time.Tick(time.Second); ctx.Err() == nil; <-pace {
			ok, text := c.answers()
			outcomes[ok]++
			if strings.Contains(text, "authentication") || strings.Contains(text, "unauthorized") {
				c.T.Errorf("%s: the key was refused: %s", what, text)
			}
		}
	})
	change()
	c.kubectl("-n", "gpupool", "rollout", "status", "statefulset/gpupool")
	c.until(what+": the model answers", func() bool { ok, _ := c.answers(); return ok })
	c.until(what+": the Job has its task", func() bool { return c.task(c.pool, "Job/train").State == "running" })
	stop()
	client.Wait()
	sameWorker := slices.ContainsFunc(c.workers(".metadata.uid"), func(uid string) bool { return slices.Contains(workers, uid) })
	c.T.Logf("%s: %d streams answered, %d failed; same Job pod: %t; same worker: %t", what, outcomes[true], outcomes[false], c.jobRuns(), sameWorker)
	if !c.jobRuns() {
		c.T.Fatalf("%s ended the Job's pod", what)
	}
}

// refused expects the chart's check to fail an upgrade, and to leave the server alone.
func (c busyCluster) refused(want string, flags ...string) {
	c.T.Helper()
	before := c.serverPod().UID
	out, err := c.real.Helm(append([]string{"upgrade", "gpupool", deployDir, "-n", "gpupool"}, flags...)...).CombinedOutput()
	if err == nil || !strings.Contains(string(out), want) || c.serverPod().UID != before {
		c.T.Errorf("expected a refusal with %q, and the same server; Helm ended with %v: %s", want, err, out)
	}
}

func (c busyCluster) restart() {
	c.kubectl("-n", "gpupool", "delete", "pod", "gpupool-0")
	c.until("the server is back", func() bool { return c.serverAddress(c.ctx) != "" })
}

// buildRelease builds a commit as the image nodetest.OldGpupool, and returns its chart.
func (c *nodeCluster) buildRelease(commit string) string {
	return filepath.Join(buildCommit(c.ctx, c.T, commit, filepath.Join(c.real.Scratch, "gpupool")), "deploy", "kubernetes")
}

// buildCommit builds an earlier gpupool, and returns its source tree.
func buildCommit(ctx context.Context, t testing.TB, commit, binary string) string {
	if exec.CommandContext(ctx, "git", "cat-file", "-e", commit+"^{commit}").Run() != nil {
		hosttest.SkipOptional(t, "the git history with the earlier releases (a tarball or a shallow clone lacks it)")
	}
	tree := t.TempDir()
	build := exec.CommandContext(ctx, "bash", "-ec", `git archive "$1" | tar -xC "$2"; cd "$2"; go build -buildvcs=false -ldflags "-s -w" -o "$3" ./cmd/gpupool`,
		"bash", commit, tree, binary)
	build.Dir = hosttest.RepoRoot(t)
	harness.Run(build).OK(t)
	return tree
}

// TestKubernetesFromRelease upgrades 0.7.0, goes back as the guide says, upgrades again, and adds a replica.
func TestKubernetesFromRelease(t *testing.T) {
	t.Parallel()
	c := newBusyCluster(t, func(c *sourceCluster) {
		c.helm("install", "gpupool", c.buildRelease(release07), "-f", c.writeValues(nodetest.Python), "--set", "image="+nodetest.OldGpupool)
	})
	const guide = "## Upgrade and roll back"
	upgrade := func() { c.deploy(nodetest.Python); c.awaitImage(nodetest.Gpupool) }
	c.follow(guide, 0)
	c.survives("the upgrade from 0.7.0", upgrade)
	c.survives("the restore and rollback to 0.7.0", func() {
		c.follow(guide, 1, "OLD_IMAGE="+nodetest.OldGpupool)
		c.awaitImage(nodetest.OldGpupool)
	})
	c.survives("the second upgrade", upgrade)

	redis := c.startRedis()
	c.refused("the file installation is not the one", "--reuse-values", "--set", "replicas=2,settings.journal.url="+redis+
		`,files.installation=another,files.admin\.token=`+c.Token())
	c.survives("one replica to two", func() { c.follow("### Add a replica", 0, "REDIS_URL="+redis, "REDIS_PASSWORD="+redistest.Password) })
	c.survives("a restart of the first replica", c.restart)
}

// TestKubernetesBadValues forces values past the chart's check, and restarts the server with each. All of it runs under
// a ResourceQuota.
func TestKubernetesBadValues(t *testing.T) {
	t.Parallel()
	c := newBusyCluster(t, func(c *sourceCluster) {
		c.kubectl("-n", "gpupool", "create", "quota", "ample", "--hard=requests.cpu=100,requests.memory=1000Gi")
		c.until("the quota is in force", func() bool {
			return strings.Contains(c.kubectl("-n", "gpupool", "get", "quota", "-o", "yaml"), "used:")
		})
		c.deploy(nodetest.Python)
	})
	c.MustRun("run", "--gpus", "1", "--image", nodetest.Busybox, "true")
	model := func(key string, value any) object {
		return object{"name": "bad", "image": nodetest.Python, "command": []string{"false"}, key: value}
	}
	for i, bad := range []struct {
		what, refusal string
		model, tenant object
	}{
		{"a namespace in two tenants", "already belongs", nil, object{"name": "bad", "namespaces": []string{"taken"}}},
		{"a namespace pattern", "patterns are not supported", nil, object{"name": "bad", "namespaces": []string{"ml-*"}}},
		{"a duplicate alias", "is model", model("aliases", []string{"b"}), nil},
		{"an s3 source", "s3://", object{"name": "bad", "source": "s3://bucket/model"}, nil},
		{"min_copies without copies", "", model("min_copies", 2), nil},
	} {
		tenants := []object{{"name": "good", "namespaces": []string{"taken"}, "limit_gpus": i + 1}}
		c.more = nil
		if bad.model != nil {
			c.more = []object{{"name": "b", "source": c.sources["b"], "image": nodetest.Python, "secrets": []string{"HF_TOKEN"}}, bad.model}
		} else {
			tenants = append(tenants, bad.tenant)
		}
		c.values["settings"].(object)["tenants"] = tenants
		sources := c.sources
		if bad.model != nil { // The good model comes first, as if the bad one had been appended.
			c.sources = nil
		}
		values := c.writeValues(nodetest.Python)
		c.sources = sources
		if bad.refusal != "" {
			c.refused(bad.refusal, "-f", values)
		}
		c.survives(bad.what+", and a restart", func() {
			c.helm("upgrade", "gpupool", deployDir, "-f", values, "--no-hooks")
			c.restart()
		})
		if good, err := c.pool.Tenant(c.ctx, "good"); err != nil || good.LimitGPUs != float64(i+1) {
			t.Errorf("beside %s, a good tenant is %+v, %v", bad.what, good, err)
		}
	}
}
