package intake

import (
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/kubernetes/kubetest"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podctl"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestQueuedTaskLosesPod(t *testing.T) {
	scenario(t, "it is held until the pod is replaced", job(1), func(f *fixture) {
		f.create("a")
		f.remove(f.pod("a"))
		f.resyncAfter(jobReplacementWait)
		f.expect("submit 1 pods", "hold true")
		f.create("b")
		f.resyncAfter(0)
		f.expect("hold false")
		unittest.Equal(f.t, "complete gangs", len(f.queuedGangs()), 1)
	})
	for name, next := range map[string]owner{"scaled down": job(0), "suspended by its user": job(1).with(`"spec": {"suspend": true}`)} {
		scenario(t, name, job(1), func(f *fixture) {
			f.create("a")
			f.setOwner(next)
			f.remove(f.pod("a"))
			f.resyncAfter(0)
			f.expect("submit 1 pods", "hold true", "cancel")
			unittest.Equal(f.t, "groups", len(f.groups), 0)
		})
	}
	scenario(t, "a Job that gpupool suspended is resumed", job(1), func(f *fixture) {
		f.create("a")
		f.setOwner(job(1).with(`"spec": {"suspend": true}, "metadata": {"annotations": {"gpupool.dev/suspended": "true"}}`))
		f.remove(f.pod("a"))
		unittest.Contains(f.t, "patch", f.api.Body("PATCH jobs/owner"), `"suspend":false`)
	})
}

func TestJobSuspendedForEndedTask(t *testing.T) {
	suspended := job(1).with(`"spec": {"suspend": true}`)
	preempt := func(f *fixture) {
		eviction := podctl.Eviction{Task: 7, Reason: work.Reason{Code: work.Preempted}}
		kubetest.Must(f.t, f.Evictor.Preempt(f.t.Context(), f.pod("a").Pod, eviction))
		f.expectWrites("PATCH jobs/owner")
	}
	scenario(t, "is resumed, even after an API error", job(1), func(f *fixture) {
		preempt(f)
		f.api.Reply("GET jobs/owner", http.StatusBadRequest)
		f.resyncAfter(0)
		f.expectWrites("")
		f.setOwner(suspended.with(`"metadata": {"annotations": {"gpupool.dev/suspended": "true"}}`))
		f.resyncAfter(0)
		unittest.Contains(f.t, "patch", f.api.Body("PATCH jobs/owner"), `"suspend":false`)
		unittest.Equal(f.t, "tasks to retry", len(f.Evictor.SuspendedTasks()), 0)
	})
	scenario(t, "stays suspended if its user has suspended it since", job(1), func(f *fixture) {
		preempt(f)
		f.setOwner(suspended)
		f.resyncAfter(0)
		f.expectWrites("")
		unittest.Equal(f.t, "tasks to retry", len(f.Evictor.SuspendedTasks()), 0)
	})
}

func TestRunningTaskLosesPod(t *testing.T) {
	scenario(t, "a crashed pod's GPUs are held briefly", job(1), func(f *fixture) {
		f.start("a")
		f.observe(f.member("a", 0).Exited(3))
		f.resyncAfter(replacementWait)
		f.expectExit(0, -1)
		f.expect(`status "pod a: it exited with code 3; its GPUs are held for a replacement"`)
		f.resyncAfter(time.Second)
		f.expectExit(0, 3)
		f.queue.calls = nil
		f.resyncAfter(0)
		f.expect(`status ""`)
	})
	scenario(t, "a Job that is deleted is cancelled", job(1), func(f *fixture) {
		f.start("a")
		f.api.Reply("GET jobs/owner", http.StatusNotFound)
		f.remove(f.member("a", 0))
		f.expect("cancel")
	})
	scenario(t, "one that crashed before its deletion has failed", job(1), func(f *fixture) {
		f.start("a")
		f.api.Reply("GET jobs/owner", http.StatusNotFound)
		f.observe(f.member("a", 0).Exited(3))
		f.expectExit(0, 3)
	})
	scenario(t, "a pod from before the restart counts as a replica", replicaSet(1), func(f *fixture) {
		f.start("a")
		f.observe(f.pod("older").RunningOn("n"))
		f.remove(f.member("a", 0))
		f.expect("cancel")
	})
	scenario(t, "a completed pod does not", replicaSet(1), func(f *fixture) {
		f.start("a")
		f.observe(f.pod("older").Exited(0))
		f.remove(f.member("a", 0))
		f.expect()
	})
	scenario(t, "a gang continues without a pod that is no longer wanted", kubeflowJob("TFJob", 1), func(f *fixture) {
		f.start("launcher", "worker")
		f.owner.fields = strings.Replace(f.owner.fields, `"Launcher": {`, `"Launcher": {"replicas": 0, `, 1)
		f.setOwner(f.owner)
		f.observe(f.member("launcher", 0).Exited(143))
		f.expectExit(0, 0)
		f.expectExit(1, -1)
	})
}
