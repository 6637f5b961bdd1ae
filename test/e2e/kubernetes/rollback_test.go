package kubernetes

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/site/kubernetes/controlplane"
	"github.com/gpupool/gpupool/internal/site/kubernetes/nodetest"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
	"github.com/gpupool/gpupool/test/harness"
)

// follow runs a block of commands, counted from 0, of a section of the guide.
func (c guideCluster) follow(heading string, block int, env ...string) {
	c.T.Helper()
	page, err := os.ReadFile("../../../docs/kubernetes.md")
	harness.Must(c.T, err)
	_, section, _ := strings.Cut(string(page), "\n"+heading+"\n")
	commands := regexp.MustCompile("(?s)```sh\n(.*?)```").FindAllStringSubmatch(section, block+1)[block][1]
	chart, err := filepath.Abs(deployDir)
	harness.Must(c.T, err)
	cmd := exec.CommandContext(c.ctx, "bash", "-ec", strings.ReplaceAll(commands, "deploy/kubernetes", chart))
	cmd.Dir = c.real.Scratch // A later block reads an earlier one's files.
	cmd.Env = slices.Concat(c.real.Helm().Env, env, []string{"PATH=" + filepath.Dir(nodetest.Tool(c.T, "helm")) + ":" + os.Getenv("PATH")})
	c.T.Log(harness.Run(cmd).OK(c.T))
}

// startJob starts a Job in the namespace research. The result reports whether it still runs in its first pod.
func (c guideCluster) startJob(name string) (stillRuns func() bool) {
	running := func() string {
		for _, p := range c.pods("research") {
			if strings.HasPrefix(p.Metadata.Name, name+"-") && p.Status.Phase == "Running" {
				return p.Metadata.UID
			}
		}
		return ""
	}
	c.job("research", name, 1, 1, "sleep", "9999")
	c.until("the Job "+name+" runs", func() bool { return running() != "" })
	uid := running()
	return func() bool { return running() == uid }
}

// TestKubernetesRestore runs the guide's commands for a backup, and for going back to it after an upgrade.
func TestKubernetesRestore(t *testing.T) {
	t.Parallel()
	c := newGuideCluster(t, controlplane.DefaultVersion())
	follow := func(block int) { c.follow("## Upgrade and roll back", block, "OLD_IMAGE=gpupool") }
	addTenant := func(name string) {
		_, err := c.Client("http://"+c.Addr).PutTenant(c.ctx, name, apitype.TenantSpec{})
		harness.Must(t, err)
	}
	c.real.AddVolume(c.real.Nodes[0])
	c.helm("install", "gpupool", deployDir, "--create-namespace", "--set", "image=gpupool")
	c.connect()
	addTenant("earlier")
	follow(0)
	c.helm("upgrade", "gpupool", deployDir, "--set", "image=gpupool:2")
	c.kubectl("-n", "gpupool", "rollout", "status", "statefulset/gpupool")
	addTenant("later")
	c.manageNamespace("research")
	stillRuns := c.startJob("later")
	follow(1)
	c.awaitImage("gpupool")
	c.until("the server is back", func() bool { return c.serverAddress(c.ctx) != "" })
	if tenants := c.MustRun("quota"); !strings.Contains(tenants, "earlier") || strings.Contains(tenants, "later") {
		t.Errorf("after the restore, the tenants are:\n%s", tenants)
	}
	c.until("the Job that is newer than the backup has a task", func() bool { return c.task(c.Client("http://"+c.Addr), "Job/later").State == "running" })
	if !stillRuns() {
		t.Error("the restore ended a Job that had started after the backup")
	}
}

// TestKubernetesLostJournal runs the guide's commands for restoring a backup onto a new volume.
func TestKubernetesLostJournal(t *testing.T) {
	t.Parallel()
	c := newGuideCluster(t, controlplane.DefaultVersion())
	c.real.AddVolume(c.real.Nodes[0])
	c.helm("install", "gpupool", deployDir, "--create-namespace", "--set", "image=gpupool")
	pool := c.connect()
	c.manageNamespace("research")
	taskRuns, earlierRuns := c.startTask(pool, "1"), c.startJob("earlier")
	c.follow("## Upgrade and roll back", 0)
	laterRuns := c.startJob("later")
	c.real.AddVolume(c.real.Nodes[0])
	c.follow("### A lost journal", 0, "IMAGE=gpupool")
	c.until("the server is back", func() bool { return c.serverAddress(c.ctx) != "" })
	for _, name := range []string{"long", "Job/earlier", "Job/later"} {
		c.until(name+" has a running task", func() bool { return c.task(pool, name).State == "running" })
	}
	if !taskRuns() || !earlierRuns() || !laterRuns() {
		t.Errorf("the restore ended a pod:\n%s", c.real.Describe())
	}
}

// TestKubernetesRollbackWithNewSettings goes back to 0.13.0, which knows neither a key of the configuration nor Jobs that are
// suspended in the queue.
func TestKubernetesRollbackWithNewSettings(t *testing.T) {
	t.Parallel()
	const guide = "## Upgrade and roll back"
	c := newGuideCluster(t, controlplane.DefaultVersion())
	c.real.AddVolume(c.real.Nodes[0])
	c.helm("install", "gpupool", c.buildRelease(release013), "--create-namespace", "--set", "image="+nodetest.OldGpupool)
	x := &team{c.realCluster, "research", c.connect()}
	c.manageNamespace(x.name)
	stillRuns := c.startTask(x.pool, "4")
	submit := func(name string) {
		pod := template(1, "true")
		pod["restartPolicy"] = "Never"
		c.create("batch/v1", "Job", x.name+"/"+name, object{"spec": object{"activeDeadlineSeconds": 3600, "template": object{"spec": pod}}})
	}
	submit("earlier")
	x.awaitQueued(1)
	c.follow(guide, 0)
	c.helm("upgrade", "gpupool", deployDir, "--reset-then-reuse-values", "--wait",
		"--set", "image="+nodetest.Gpupool, "--set", "settings.kubernetes.run_tenants={research}")
	c.awaitGate(x.name)
	submit("later")
	x.awaitSuspended("earlier", "later")
	c.follow(guide, 1, "OLD_IMAGE="+nodetest.OldGpupool)
	c.awaitImage(nodetest.OldGpupool)
	c.until("the old server is back", func() bool { return c.serverAddress(c.ctx) != "" })
	if !stillRuns() {
		t.Error("the upgrade or the rollback has ended a task")
	}
	c.MustRun("cancel", fmt.Sprint(c.task(x.pool, "long").ID))
	for _, job := range []string{"earlier", "later"} {
		c.until(job+" is complete", func() bool { return c.jobHas(x.name, job, "Complete") })
	}
}

// TestKubernetesRollbackRestoresJobs goes back to 0.9.0 as the guide says. That release has no webhook for interrupted pods,
// so a Job that kept this release's podReplacementPolicy would take an eviction for a success.
func TestKubernetesRollbackRestoresJobs(t *testing.T) {
	t.Parallel()
	const guide = "## Upgrade and roll back"
	c := newGuideCluster(t, controlplane.DefaultVersion())
	c.real.AddVolume(c.real.Nodes[0])
	c.helm("install", "gpupool", c.buildRelease(release09), "--create-namespace", "--set", "image="+nodetest.OldGpupool)
	c.connect()
	c.manageNamespace("research")
	stillRuns := c.startJob("never")
	x := checkpointers{c, []string{"train"}}
	c.createJobOf("train", 6, checkpointerPod(checkpointer, "train", "OnFailure", "node1"))
	x.await("began")
	c.follow(guide, 0)
	c.helm("upgrade", "gpupool", deployDir, "--set", "image="+nodetest.Gpupool, "--wait")
	c.until("the new server has changed the Job", func() bool {
		return strings.Contains(c.kubectl("-n", "research", "get", "jobs", "-l", podinfo.LabelDelayed), "train")
	})
	c.follow(guide, 1, "OLD_IMAGE="+nodetest.OldGpupool)
	c.awaitImage(nodetest.OldGpupool)
	c.until("the old server has the Job", func() bool {
		return c.serverAddress(c.ctx) != "" && c.task(c.Client("http://"+c.Addr), "Job/train").State == "running"
	})
	if !stillRuns() || x.history("train") != "began" {
		t.Fatalf("the upgrade or the rollback has interrupted a Job; train: %s", x.history("train"))
	}
	c.kubectl("drain", "node1", "--pod-selector", "job-name=train", "--timeout=10m")
	c.kubectl("uncordon", "node1")
	x.checkFinished()
}
