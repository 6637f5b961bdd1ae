package intake

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/kubernetes/kubetest"
	"github.com/gpupool/gpupool/internal/site/kubernetes/workload"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

// jobIn returns the fixture's Job in a state, with more labels and annotations.
func jobIn(state workload.JobState, generation int, labels, annotations string) string {
	if state == workload.JobQueued {
		labels += `"gpupool.dev/queued": "true",`
	}
	if state != workload.JobAdmitted {
		annotations += `"gpupool.dev/suspended": "true",`
	}
	return fmt.Sprintf(`{"apiVersion": "batch/v1", "kind": "Job", "status": {"startTime": "2000-01-01T00:00:00Z"},
		"metadata": {"name": "owner", "namespace": "team", "uid": "owner", "generation": %d, "labels": {%s}, "annotations": {%s}},
		"spec": {"suspend": %t, %s, "template": %s}}`,
		generation, strings.TrimSuffix(labels, ","), strings.TrimSuffix(annotations, ","), state != workload.JobAdmitted, deadline, gpuTemplate)
}

// holdWith reports a held Job, whose dry run gets a reply.
func (f *fixture) holdWith(reply any, labels string) {
	f.Pods.SetManaged(map[string]bool{"team": true})
	f.api.Reply("POST pods", reply)
	f.watch(jobIn(workload.JobQueued, 1, labels, ""))
	f.expectWrites("POST pods")
}

func TestHeldJob(t *testing.T) {
	scenario(t, "is queued as admission makes its pod", job(1), func(f *fixture) {
		f.holdWith(f.pod("probe").Requests(1, 3).Gated().Pod, "")
		f.expect("submit 1 pods")
		unittest.Equal(f.t, "its CPUs", f.queue.specs[0].Request.CPUMilli, 3000)
		got := f.place()
		f.expectWrites(resumptionOf)
		f.watch(jobIn(workload.JobAdmitted, 2, "", ""))
		f.observe(f.pod("real").Requests(1, 3).Gated())
		unittest.Equal(f.t, "its pod", <-got, "real")
		f.expect()
	})
	scenario(t, "is requeued once if its template was too small", job(1), func(f *fixture) {
		f.holdWith(http.StatusForbidden, "")
		f.expect("submit 1 pods")
		got := f.place()
		f.watch(jobIn(workload.JobAdmitted, 2, "", ""))
		f.observe(f.pod("real").Requests(1, 3).Gated())
		unittest.Contains(f.t, "the start", <-got, "stopped")
		unittest.Contains(f.t, "calls to the engine", strings.Join(f.queue.calls, "; "), "than it was queued with; amend to")
		for _, g := range f.groups { // There is one.
			unittest.Equal(f.t, "its CPUs", g.tasks[0].Request.CPUMilli, 3000)
		}
	})
	scenario(t, "has no task while its pods are invalid", job(1), func(f *fixture) {
		f.holdWith(http.StatusUnprocessableEntity, "")
		f.expect()
		f.expectEvent("cannot be queued, because its pods cannot be created")
		f.api.Reply("POST pods", f.pod("probe").Gated().Pod)
		time.Sleep(refusalPause)
		f.watch(jobIn(workload.JobQueued, 1, "", ""))
		f.expect("submit 1 pods")
	})
	scenario(t, "has no task while its quota requires CPUs", job(1), func(f *fixture) {
		f.api.Reply("GET resourcequotas", strings.Replace(fmt.Sprintf(quotaTemplate, 9), "pods", "limits.cpu", 1))
		f.holdWith(f.pod("probe").Gated().Pod, "")
		f.expect()
		f.expectEvent("requires each container to specify limits.cpu")
	})
	scenario(t, "is not placed again if no pod has come", job(1), func(f *fixture) {
		f.holdWith(f.pod("probe").Gated().Pod, "")
		got := f.place()
		f.watch(jobIn(workload.JobAdmitted, 2, "", ""))
		f.tickAfter(podsWait)
		<-got
		f.api.TakeWrites()
		f.watch(jobIn(workload.JobQueued, 3, "", ""))
		f.expectEvent("none came when it was last resumed")
		f.expectWrites("POST pods")
		time.Sleep(trialPause + time.Second)
		f.watch(jobIn(workload.JobQueued, 3, "", ""))
		f.expectWrites("POST pods, " + resumptionOf)
		unittest.Equal(f.t, "gated pods", f.Pods.CountGated(), 0)
	})
	scenario(t, "has no more tasks than its quota could hold", job(1), func(f *fixture) {
		f.api.Reply("GET resourcequotas", fmt.Sprintf(quotaTemplate, 20))
		f.holdWith(f.pod("probe").Gated().Pod, "")
		f.watch(strings.Replace(jobIn(workload.JobQueued, 2, "", ""), deadline, `"parallelism": 9000, "completions": 9999`, 1))
		f.handleJobChanges(f.t.Context())
		f.watch(strings.Replace(jobIn(workload.JobQueued, 2, "", ""), deadline, `"parallelism": 9000, "completions": 9999`, 1))
		unittest.Equal(f.t, "gated pods", f.Pods.CountGated(), 20)
	})
	scenario(t, "follows its priority class", job(1), func(f *fixture) {
		const label = `"kueue.x-k8s.io/priority-class": "%s",`
		f.api.Reply("GET low", `{"value": 10}`)
		f.api.Reply("GET high", `{"value": 99}`)
		f.holdWith(f.pod("probe").Gated().Pod, fmt.Sprintf(label, "low"))
		f.expect("submit 1 pods")
		unittest.Equal(f.t, "its priority", f.queue.specs[0].SubPriority, 10)
		f.watch(jobIn(workload.JobQueued, 1, fmt.Sprintf(label, "high"), ""))
		f.expect("sub-priority 99")
	})
}

func TestRunClock(t *testing.T) {
	const stored = `"gpupool.dev/time-run": "{\"attempt\":400,\"total\":900}",`
	run := func(f *fixture, labels, annotations string) {
		f.Pods.SetManaged(map[string]bool{"team": true})
		f.watch(jobIn(workload.JobAdmitted, 2, labels, annotations))
		f.start("a")
		f.observe(f.member("a", 0).RunningOn("n").With(func(p *corev1.Pod) { p.Status.StartTime = new(metav1.Now()) }))
		f.syncClocks(f.t.Context())
		f.api.TakeWrites()
	}
	writesAfter := func(f *fixture, seconds int) string {
		time.Sleep(time.Duration(seconds) * time.Second)
		f.syncClocks(f.t.Context())
		if f.api.TakeWrites() == "" {
			return ""
		}
		return f.api.Body(patchOfJob)
	}
	scenario(t, "a first run is left to Kubernetes", job(1), func(f *fixture) {
		run(f, "", "")
		unittest.Equal(f.t, "writes", writesAfter(f, 601), "")
	})
	scenario(t, "runs add up to the deadline", job(1), func(f *fixture) {
		run(f, "", stored)
		unittest.Equal(f.t, "writes", writesAfter(f, 199), "")
		unittest.Contains(f.t, "the patch", writesAfter(f, 1), `"activeDeadlineSeconds":1}`)
	})
	scenario(t, "a pod that is seen late counts from its start", job(1), func(f *fixture) {
		run(f, "", stored)
		time.Sleep(time.Hour)
		f.observe(f.member("a", 0).RunningOn("n").With(func(p *corev1.Pod) { p.Status.StartTime = new(metav1.Now()) }))
		unittest.Equal(f.t, "writes", writesAfter(f, 1), "")
	})
	scenario(t, "a wait is not counted", job(1), func(f *fixture) {
		run(f, "", stored)
		writesAfter(f, 50)
		f.remove(f.member("a", 0))
		f.watch(jobIn(workload.JobQueued, 3, "", stored))
		unittest.Contains(f.t, "the patch", writesAfter(f, 9000), `\"attempt\":450.0,\"total\":950.0`)
	})
	scenario(t, "a preemption resets the deadline, but not the run limit", job(1), func(f *fixture) {
		run(f, "", stored)
		f.watch(jobIn(workload.JobPreempted, 3, "", stored))
		unittest.Contains(f.t, "the patch", writesAfter(f, 1), `\"attempt\":0.0,\"total\":900.0`)
	})
	scenario(t, "the run limit pauses it", job(1), func(f *fixture) {
		run(f, `"kueue.x-k8s.io/max-exec-time-seconds": "1000",`, stored)
		unittest.Equal(f.t, "writes", writesAfter(f, 99), "")
		unittest.Contains(f.t, "the patch", writesAfter(f, 1), `"gpupool.dev/paused":"limit"`)
	})
}

func TestPodGroupIsQueuedOnceItIsComplete(t *testing.T) {
	scenario(t, "of two sizes", job(1), func(f *fixture) {
		add := func(name string, gpus int64) {
			p := kubetest.MakePod(name).Requests(gpus, 0).Gated().Annotation("kueue.x-k8s.io/pod-group-total-count", "2")
			p.Pod.Labels[workload.LabelKueueGroup] = "train"
			f.observe(p)
			f.observe()
		}
		add("small", 1)
		f.expect()
		f.expectEvent("1 of 2 pods exist")
		add("large", 2)
		f.expect("submit 2 pods")
		unittest.Equal(f.t, "the GPUs of each member", f.queue.specs[0].Request.GPUs, 2)
	})
}

func TestCPUsAreReservedOnlyWithinAGuarantee(t *testing.T) {
	for _, hasGuarantee := range []bool{true, false} {
		scenario(t, fmt.Sprint(hasGuarantee), job(1), func(f *fixture) {
			sweep := kubetest.MakePod("sweep").Requests(0, 60).OfJob().RunningOn("n").Pod
			sweep.Spec.RestartPolicy = corev1.RestartPolicyNever
			f.Nodes.UpdatePod(sweep, work.Owner{}, false)
			f.queue.hasGuarantee = hasGuarantee
			f.observe(f.pod("train").Requests(1, 10).Gated())
			f.api.TakeWrites()
			isReserved := func(after time.Duration) bool {
				time.Sleep(after)
				f.syncReservations(f.t.Context())
				return f.Binder.HasReservation(f.queue.specs[0].AdoptedWorkload)
			}
			unittest.Equal(f.t, "reserved", isReserved(0), hasGuarantee)
			unittest.Equal(f.t, "a pod is nominated", strings.Contains(f.api.TakeWrites(), "PATCH pods/gpupool-reserve-"), hasGuarantee)

			f.queue.hasGuarantee = false // as when the task has just been placed
			unittest.Equal(f.t, "still reserved", isReserved(reserveEvery), hasGuarantee)
			unittest.Equal(f.t, "reserved for good", isReserved(reserveLinger), false)
		})
	}
}
