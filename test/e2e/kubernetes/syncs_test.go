package kubernetes

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	batchv1 "k8s.io/api/batch/v1"

	"github.com/gpupool/gpupool/internal/site/kubernetes/controlplane"
	"github.com/gpupool/gpupool/internal/site/kubernetes/nodetest"
	"github.com/gpupool/gpupool/test/harness"
)

// The Jobs of a syncer, by what their manifests say of suspend. Each has a deadline, and the first has Kueue's label.
const saysTrue, saysFalse, saysNothing = "true", "false", "nothing"

// syncer is a team that applies its manifests with one tool.
type syncer struct {
	*team
	tool, dir string
	jobs      []string
}

func newSyncer(x *team, tool string) *syncer {
	s := &syncer{x, tool, x.T.TempDir(), []string{saysTrue, saysFalse, saysNothing}}
	for _, job := range s.jobs {
		s.write(job, map[string]any{saysTrue: true, saysFalse: false}[job])
	}
	return s
}

// write makes a chart of one Job, whose template is a plain manifest too.
func (s *syncer) write(job string, suspend any) {
	pod := drawnWorkload{Kind: "job", GPUs: 1, CPUs: 1, Tolerates: true}.podSpec(s.name, nil)
	pod["containers"].([]object)[0]["resources"] = object{"limits": object{"nvidia.com/gpu": "1"}} //nolint:forcetypeassert // podSpec made it.
	spec, labels := object{"activeDeadlineSeconds": 3600, "template": object{"spec": pod}}, object{"team": s.name}
	if suspend != nil {
		spec["suspend"] = suspend
	}
	if job == saysTrue {
		labels["kueue.x-k8s.io/queue-name"] = "main"
	}
	text, err := json.Marshal(object{"apiVersion": "batch/v1", "kind": "Job", "spec": spec, "metadata": object{"name": job, "labels": labels}})
	harness.Must(s.T, err)
	harness.Must(s.T, os.MkdirAll(filepath.Dir(s.manifest(job)), 0o700))
	harness.Must(s.T, os.WriteFile(s.manifest(job), text, 0o600))
	harness.Must(s.T, os.WriteFile(filepath.Join(s.dir, job, "Chart.yaml"), []byte("{apiVersion: v2, name: job, version: 1.0.0}"), 0o600))
}

func (s *syncer) manifest(job string) string {
	return filepath.Join(s.dir, job, "templates", "job.yaml")
}

func (s *syncer) command(program string, args ...string) (string, error) {
	cmd := exec.CommandContext(s.ctx, nodetest.Tool(s.T, program), append(args, "-n", s.name)...)
	cmd.Env = append(os.Environ(), "KUBECONFIG="+s.Kubeconfig, "KUBECACHEDIR="+s.dir, "HELM_CACHE_HOME="+s.dir, "HELM_CONFIG_HOME="+s.dir, "HELM_DATA_HOME="+s.dir)
	out, err := cmd.CombinedOutput()
	return string(out), err
}

func (s *syncer) kubectl(args ...string) string {
	s.T.Helper()
	said, err := s.command("kubectl", args...)
	if err != nil {
		s.T.Fatalf("kubectl %s: %v: %s", strings.Join(args, " "), err, said)
	}
	return said
}

func (s *syncer) try(job string) (string, error) {
	if mode, isHelm := strings.CutPrefix(s.tool, "helm-"); isHelm {
		return s.command("helm", "upgrade", "--install", "job-"+job, filepath.Join(s.dir, job), fmt.Sprint("--server-side=", mode == "server"))
	}
	flags := map[string][]string{"server": {"--server-side"}, "forced": {"--server-side", "--force-conflicts"}}[s.tool]
	return s.command("kubectl", append([]string{"apply", "-f", s.manifest(job)}, flags...)...)
}

func (s *syncer) sync(jobs ...string) {
	s.T.Helper()
	for _, job := range jobs {
		if said, err := s.try(job); err != nil {
			s.T.Fatalf("the sync of the Job that says %s: %v: %s", job, err, said)
		}
	}
}

// generations changes with any write of a suspend field, so it shows even a brief one.
func (s *syncer) generations() (all []int64) {
	for _, name := range s.jobs {
		var job batchv1.Job
		s.list(s.path(name), &job)
		all = append(all, job.Generation)
	}
	return all
}

func (s *syncer) changesNoJob(what string, do func()) {
	s.T.Helper()
	before := s.generations()
	if do(); !slices.Equal(s.generations(), before) {
		s.T.Errorf("%s has changed the Jobs %v from generations %v to %v", what, s.jobs, before, s.generations())
	}
}

func (s *syncer) patchSuspend(job string, value bool) string {
	s.T.Helper()
	return s.kubectl("patch", "job", job, "--type=merge", "-p", fmt.Sprintf(`{"spec": {"suspend": %t}}`, value))
}

func (s *syncer) showsNoDrift(job string) {
	s.T.Helper()
	if s.tool == "server" {
		s.kubectl("diff", "--server-side", "-f", s.manifest(job))
	}
}

func (s *syncer) queueBehindAGang() {
	s.submit("ahead", object{"parallelism": 3, "completions": 3})
	s.awaitRunning("ahead", 3)
	s.sync(s.jobs...)
	s.awaitQueued(3)
}

func (s *syncer) awaitAllRunning() {
	s.T.Helper()
	for _, job := range s.jobs {
		s.awaitRunning(job, 1)
	}
}

// TestKubernetesSyncs is the table of applies and syncs in ADR 26.
func TestKubernetesSyncs(t *testing.T) {
	t.Parallel()
	for _, version := range slices.Compact([]string{controlplane.OldestSupportedVersion, controlplane.DefaultVersion()}) {
		t.Run(version, func(t *testing.T) {
			c := newClusterOf(t, version, 0)
			scenarios := map[string]teamScenario{}
			for _, tool := range []string{"client", "server", "forced", "helm-client", "helm-server"} {
				scenarios[tool] = teamScenario{3, func(x *team) {
					s := newSyncer(x, tool)
					s.whileQueued()
					s.whileRunning()
				}}
			}
			runTeams(t, c, scenarios)
			c.T = t
			pool := c.Ready(c.ctx)
			queued, running := newSyncer(newTeam(c, pool, "down-queued", 3), "forced"), newSyncer(newTeam(c, pool, "down-running", 5), "client")
			checkOutage(c, queued, running)
			checkUninstallOfHeldJobs(c, queued, running)
		})
	}
}

func (s *syncer) whileQueued() {
	s.queueBehindAGang()
	s.changesNoJob("a second apply", func() { s.sync(s.jobs...) })
	s.showsNoDrift(saysFalse)
	for _, job := range s.jobs {
		if said := s.patchSuspend(job, true); !strings.Contains(said, "gpupool.dev/paused") {
			s.T.Errorf("a patch without effect on the Job that says %s has no warning: %s", job, said)
		}
	}
	s.awaitQueued(3)

	if s.tool != "helm-client" { // It sends only what differs from the live Job.
		s.write(saysFalse, true)
		s.sync(saysFalse)
		s.awaitQueued(2)
		s.write(saysFalse, false)
		s.sync(saysFalse)
		s.awaitQueued(3)
	}

	s.checkPauseAnnotation()
	s.awaitQueued(3)
	if len(s.pods(s.name)) != 3 {
		s.T.Errorf("a held Job has had a pod: %+v", s.pods(s.name))
	}
	s.complete("ahead", 3)
}

func (s *syncer) checkPauseAnnotation() {
	s.kubectl(slices.Concat([]string{"annotate", "job"}, s.jobs, []string{"gpupool.dev/paused=true"})...)
	s.awaitSuspended(s.jobs...)
	s.awaitQueued(0)
	s.changesNoJob("a sync of paused Jobs", func() { s.sync(s.jobs...) })
	s.kubectl(slices.Concat([]string{"annotate", "job"}, s.jobs, []string{"gpupool.dev/paused-"})...)
}

func (s *syncer) whileRunning() {
	s.awaitAllRunning()
	s.changesNoJob("a second apply", func() { s.sync(s.jobs...) })
	s.showsNoDrift(saysTrue)

	for _, job := range s.jobs {
		s.patchSuspend(job, true)
	}
	s.awaitSuspended(s.jobs...)
	s.changesNoJob("an apply after a pause", func() { s.sync(saysTrue, saysNothing) })
	said, err := s.try(saysFalse)
	if conflicts := strings.HasSuffix(s.tool, "server"); conflicts != (err != nil) || conflicts != strings.Contains(said, "kubectl-patch") {
		s.T.Errorf("an apply of false after a pause: %v: %s", err, said)
	} else if conflicts {
		s.patchSuspend(saysFalse, false)
	}
	s.patchSuspend(saysTrue, false)
	s.patchSuspend(saysNothing, false)
	s.awaitAllRunning()

	s.checkPauseAnnotation()
	s.awaitAllRunning()
	s.write(saysNothing, true)
	s.sync(saysNothing)
	s.awaitSuspended(saysNothing)
}

func checkOutage(c *realCluster, queued, running *syncer) {
	queued.queueBehindAGang()
	running.sync(running.jobs...)
	running.awaitAllRunning()
	queued.submit("deleted", withDeadline())
	queued.awaitQueued(4)
	c.StopWith(syscall.SIGKILL)

	for s, refused := range map[*syncer]string{queued: saysFalse, running: saysTrue} {
		s.changesNoJob("a sync during an outage", func() {
			for _, job := range s.jobs {
				if said, err := s.try(job); (job == refused) != (err != nil) || (err != nil) != strings.Contains(said, "sync-while-down.gpupool.dev") {
					c.T.Errorf("%s: the sync of the Job that says %s during an outage: %v: %s", s.name, job, err, said)
				}
			}
		})
	}
	running.patchSuspend(saysNothing, true)
	queued.kubectl("annotate", "job", saysNothing, "gpupool.dev/paused=true")
	queued.kubectl("delete", "job", "deleted", "--cascade=foreground")
	running.submit("new-true", object{"suspend": true})
	running.submit("new-nothing", withDeadline())

	c.Start()
	queued.pool = c.Ready(c.ctx)
	running.pool = queued.pool
	running.awaitRunning("new-true", 1)
	running.awaitRunning("new-nothing", 1)
	running.awaitSuspended(saysNothing)
	queued.awaitQueued(2)
	running.changesNoJob("a sync after an outage", func() { running.sync(running.jobs...) })
	queued.changesNoJob("a sync after an outage", func() { queued.sync(queued.jobs...) })
}

func checkUninstallOfHeldJobs(c *realCluster, queued, running *syncer) {
	c.StopWith(syscall.SIGKILL)
	running.changesNoJob("the uninstall", func() {
		if said, code := c.gpupool("service", "remove", "--kubernetes", "--kubeconfig", c.Kubeconfig); code != 0 || !strings.Contains(said, "Jobs resumed: 2.") {
			c.T.Errorf("service remove exited with %d: %s", code, said)
		}
	})
	queued.complete("ahead", 3)
	queued.awaitRunning(saysTrue, 1)
	queued.awaitRunning(saysFalse, 1)
	if !queued.isSuspended(saysNothing) {
		c.T.Error("the uninstall has resumed a paused Job")
	}
}
