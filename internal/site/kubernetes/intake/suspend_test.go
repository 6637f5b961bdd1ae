package intake

import (
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	batchv1 "k8s.io/api/batch/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/gpupool/gpupool/internal/site/kubernetes/kubetest"
	"github.com/gpupool/gpupool/internal/site/kubernetes/workload"
	"github.com/gpupool/gpupool/internal/site/runner"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

const (
	deadline      = `"activeDeadlineSeconds": 600`
	gangOfTwo     = `"parallelism": 2, "completions": 2`
	patchOfJob    = "PATCH jobs/owner"
	resumptionOf  = "PATCH jobs/owner/status, " + patchOfJob
	gpuTemplate   = `{"spec": {"containers": [{"resources": {"limits": {"nvidia.com/gpu": 1}}}]}}`
	quotaTemplate = `{"items": [{"metadata": {"namespace": "team", "name": "q"}, "spec": {"hard": {"pods": %d}}}]}`
)

func jobWith(spec string) owner { return owner{"batch/v1", "Job", `"spec": {` + spec + `}`} }

func (f *fixture) tickAfter(d time.Duration) {
	time.Sleep(d)
	f.syncSuspensions(f.t.Context())
	f.observe()
}

// applyPatch does to the Job what the API server would do with the last patch, and returns that Job.
func (f *fixture) applyPatch(generation int64) string {
	var job batchv1.Job
	kubetest.Must(f.t, json.Unmarshal([]byte(kubetest.Owner("batch/v1", "Job", f.owner.fields)), &job))
	kubetest.Must(f.t, json.Unmarshal([]byte(f.api.Body(patchOfJob)), &job))
	job.Namespace, job.Generation, job.Status.StartTime = "team", generation, new(metav1.Now())
	maps.DeleteFunc(job.Annotations, func(_, value string) bool { return value == "" }) // The patch has null there.
	text, err := json.Marshal(job)
	kubetest.Must(f.t, err)
	f.api.Reply("GET jobs/owner", string(text))
	return string(text)
}

// watch changes the Job, and reports that as the watch would.
func (f *fixture) watch(text string) {
	f.api.Reply("GET jobs/owner", text)
	job, err := workload.Decode([]byte(text))
	kubetest.Must(f.t, err)
	f.feed.report(&watchedJob{Object: job, uid: "owner", path: "/apis/batch/v1/namespaces/team/jobs/owner"})
	f.handleJobChanges(f.t.Context())
	synctest.Wait() // for a probe
	f.handleJobChanges(f.t.Context())
	f.observe()
}

// suspendWith queues some pods of a Job, which is suspended and deletes them.
func (f *fixture) suspendWith(names ...string) {
	f.t.Helper()
	f.create(names...)
	f.tickAfter(suspendAfter)
	f.expectWrites(patchOfJob)
	f.applyPatch(1)
	for _, name := range names {
		f.remove(f.pod(name))
	}
	f.queue.calls = nil
}

// place begins to start task 1, and returns a channel for the name of each member's pod, or the error.
func (f *fixture) place() chan string {
	task := &f.queue.tasks[0]
	task.Queued, task.Epoch = false, 1
	got := make(chan string, task.Members)
	for i := range task.Members {
		id := runner.ID{Task: 1, Epoch: 1, Member: i}
		f.Pods.Register(runner.Spec{ID: id, AdoptedWorkload: task.Name})
		go func() {
			if p, err := f.Pods.AwaitGated(f.t.Context(), id); err != nil {
				got <- err.Error()
			} else {
				got <- p.Name
			}
		}()
	}
	time.Sleep(time.Millisecond)
	f.observe()
	return got
}

func TestWhichJobsAreSuspended(t *testing.T) {
	jobSet := func(other, dependsOn string) owner {
		return owner{"jobset.x-k8s.io/v1alpha2", "JobSet", `"spec": {"replicatedJobs": [{"name": "` + other + `"},
			{"name": "worker", "dependsOn": [` + dependsOn + `], "template": {"spec": {"template": ` + gpuTemplate + `}}}]}`}
	}
	ray := owner{"ray.io/v1", "RayCluster", `"spec": {}`}
	visitor := jobWith(deadline).with(`"metadata": {"labels": {"` + workload.LabelOrigin + `": "south"}}`)
	for name, c := range map[string]struct {
		owner            owner
		hasQuota, wanted bool
	}{
		"nothing harms it":          {job(1), false, false},
		"a deadline":                {jobWith(deadline), false, true},
		"a quota":                   {job(1), true, true},
		"its user suspended it":     {jobWith(deadline + `, "suspend": true`), false, false},
		"a work queue that is done": {jobWith(deadline).with(`"status": {"succeeded": 1}`), false, false},
		"a visitor":                 {visitor, true, false},
		"a server":                  {replicaSet(1), true, false},
		"Ray":                       {ray, true, false},
		"a launcher":                {owner{"kubeflow.org/v1", "MPIJob", `"spec": {"mpiReplicaSpecs": {"Launcher": {}, "Worker": {"template": ` + gpuTemplate + `}}}`}, false, true},
		"a JobSet's launcher":       {jobSet("launcher", ""), false, true},
		"other work on CPUs":        {jobSet("fetch", ""), true, false},
		"which has completed":       {jobSet("fetch", `{"name": "fetch", "status": "Complete"}`), true, true},
		"an unreadable spec":        {jobWith(deadline + `, "parallelism": "many"`), true, false},
	} {
		scenario(t, name, c.owner, func(f *fixture) {
			f.api.Reply("GET v1alpha2", "{}")
			if c.hasQuota {
				f.api.Reply("GET resourcequotas", fmt.Sprintf(quotaTemplate, 9))
			}
			p := f.pod("worker").Gated()
			p.Pod.Labels["jobset.sigs.k8s.io/replicatedjob-name"] = "worker"
			f.observe(p)
			f.tickAfter(0)
			f.expectWrites("")
			f.tickAfter(time.Minute)
			unittest.Equal(f.t, "suspended", f.api.TakeWrites() != "", c.wanted)
		})
	}
	scenario(t, "a sweep with a running pod", jobWith(deadline+`, "parallelism": 2, "completions": 9`), func(f *fixture) {
		f.start("a")
		f.create("b")
		f.api.TakeWrites()
		f.tickAfter(time.Minute)
		f.expectWrites("")
	})
	scenario(t, "a retry of an index", jobWith(deadline), func(f *fixture) {
		f.observe(f.pod("a").Gated().Annotation(batchv1.JobIndexFailureCountAnnotation, "1"))
		f.tickAfter(time.Minute)
		f.expectWrites("")
	})
}

func TestSuspendedJob(t *testing.T) {
	gang := jobWith(deadline + ", " + gangOfTwo)
	scenario(t, "keeps its task, and starts whole", gang, func(f *fixture) {
		f.create("old-a")
		f.suspendWith("old-b")
		f.remove(f.pod("old-a"))
		f.resyncAfter(time.Hour)
		f.expect()
		f.api.TakeWrites()
		got := f.place()
		f.expectWrites(resumptionOf)
		f.applyPatch(2)
		f.create("a")
		f.tickAfter(time.Second)
		unittest.Equal(f.t, "members that have started without the other", len(got), 0)
		f.create("b")
		unittest.Equal(f.t, "its pods", map[string]bool{<-got: true, <-got: true}, map[string]bool{"a": true, "b": true})
		f.expect()
	})
	scenario(t, "gives its GPUs back if no pod comes", jobWith(deadline), func(f *fixture) {
		f.Pods.SetManaged(map[string]bool{"team": true})
		f.suspendWith("old")
		got := f.place()
		f.expectWrites(resumptionOf)
		f.applyPatch(2)
		f.tickAfter(podsWait)
		f.expect("overdue: its job was resumed, but not all its pods came within 20s")
		unittest.Contains(f.t, "the start", <-got, "stopped")
		f.expectWrites(patchOfJob)
		unittest.Contains(f.t, "the patch", f.api.Body(patchOfJob), `"suspend":true`)
	})
	// A wide gang's controller is limited to some requests a second, so each resumption would be too slow.
	// A pod that was refused for a while says nothing about the next.
	for pause, writes := range map[time.Duration]string{time.Second: "", podsWait - time.Second: patchOfJob} {
		scenario(t, fmt.Sprint("its pods come late, after a pause of ", pause), gang, func(f *fixture) {
			f.create("old-a")
			f.suspendWith("old-b")
			f.remove(f.pod("old-a"))
			got := f.place()
			f.applyPatch(2)
			f.tickAfter(podsWait - pause)
			f.create("a")
			f.tickAfter(pause)
			f.expect("overdue: its job was resumed, but not all its pods came within 20s")
			unittest.Contains(f.t, "the start", <-got+<-got, "stopped")
			f.queue.tasks[0].Queued = true
			f.api.TakeWrites()
			f.create("b")
			f.tickAfter(suspendAfter)
			if f.expectWrites(writes); writes == "" {
				f.expectEvent("its controller needs longer than 20s")
			}
		})
	}
	for name, isManaged := range map[string]bool{"its namespace has left": false, "its new pod was not gated": true} {
		scenario(t, "is not suspended again if "+name, jobWith(deadline), func(f *fixture) {
			f.Pods.SetManaged(map[string]bool{"team": isManaged})
			f.suspendWith("old")
			kubetest.Must(f.t, f.resume(f.t.Context(), f.suspendedJobs()[0]))
			f.expectWrites(resumptionOf)
			if f.applyPatch(2); isManaged {
				f.observe(f.pod("new").RunningOn("n"))
			}
			f.tickAfter(podsWait)
			f.expectWrites("")
		})
	}
	scenario(t, "is held while its quota is full", jobWith(deadline), func(f *fixture) {
		f.suspendWith("old")
		for left, want := range []string{"hold true", "hold false"} {
			f.api.Reply("GET resourcequotas", fmt.Sprintf(quotaTemplate, left))
			f.tickAfter(time.Minute)
			f.tickAfter(time.Minute)
			f.expect(want)
		}
	})
	scenario(t, "is resumed when its spec changes", jobWith(deadline), func(f *fixture) {
		f.suspendWith("old")
		f.watch(f.applyPatch(2))
		f.expectWrites(resumptionOf)
	})
	scenario(t, "is resumed when the gate is removed", jobWith(deadline), func(f *fixture) {
		f.suspendWith("old")
		f.api.Reply("GET gpupool", http.StatusNotFound)
		f.resyncAfter(time.Second)
		f.expectWrites(resumptionOf)
	})
	scenario(t, "is resumed if its annotation is damaged", jobWith(deadline), func(f *fixture) {
		f.suspendWith("old")
		clear(f.jobs) // as in a new server
		f.watch(strings.Replace(f.applyPatch(1), `count\":1`, `count\":-1`, 1))
		f.expectWrites(resumptionOf)
		f.expectEvent("cannot read its annotation")
	})
	for status, attempts := range map[int]string{http.StatusConflict: patchOfJob, http.StatusUnprocessableEntity: ""} {
		scenario(t, fmt.Sprint("keeps its pods after error ", status), jobWith(deadline), func(f *fixture) {
			f.api.Reply(patchOfJob, status)
			f.create("a")
			f.tickAfter(time.Minute)
			f.expectWrites(patchOfJob)
			f.tickAfter(time.Minute)
			f.expectWrites(attempts)
			unittest.Equal(f.t, "its pod", <-f.place(), "a")
			f.expect("submit 1 pods")
		})
	}
}

func TestJobForKueue(t *testing.T) {
	for name, c := range map[string]struct{ metadata, writes string }{
		"as created":          {`"namespace": "team", "generation": 1`, patchOfJob},
		"suspended later":     {`"namespace": "team", "generation": 2`, ""},
		"in Kueue's own care": {`"namespace": "other", "generation": 1`, ""},
		"an operator's":       {`"namespace": "team", "generation": 1, "ownerReferences": [{"kind": "JobSet", "controller": true}]`, ""},
		"a CronJob's":         {`"namespace": "team", "generation": 1, "ownerReferences": [{"kind": "CronJob", "controller": true}]`, patchOfJob},
	} {
		o := jobWith(`"suspend": true`).with(`"metadata": {"labels": {"` + workload.LabelKueueQueue + `": "main"}, ` + c.metadata + `}`)
		scenario(t, name, o, func(f *fixture) {
			f.Pods.SetManaged(map[string]bool{"team": true})
			f.watch(kubetest.Owner(o.version, o.kind, o.fields))
			f.expectWrites(c.writes)
		})
	}
}
