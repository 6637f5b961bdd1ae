package multicluster

import (
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	batchv1 "k8s.io/api/batch/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/gpupool/gpupool/internal/site/kubernetes/kubetest"
	"github.com/gpupool/gpupool/internal/site/kubernetes/members"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

const (
	patchJob   = "PATCH jobs/train"
	patchPod   = "PATCH pods/p/status"
	patchCopy  = "PATCH jobs/train-12345678"
	deleteCopy = "DELETE jobs/train-12345678"
)

// fixture has a Job with one gated pod, and the neighbour "east" with a lease of a minute.
type fixture struct {
	*RemoteJobs
	t              *testing.T
	local, remote  *kubetest.Stub
	job, remoteJob *batchv1.Job
	lastEvent      string
}

func scenario(t *testing.T, name string, test func(*fixture)) {
	t.Run(name, func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			f := &fixture{t: t, local: kubetest.NewStub(t), remote: kubetest.NewStub(t), job: &batchv1.Job{}}
			f.job.ObjectMeta = metav1.ObjectMeta{Namespace: "team", Name: "train", UID: "12345678", Labels: map[string]string{LabelNeighbour: "east"}}
			f.job.Spec.Parallelism, f.job.Spec.Completions = new(int32(2)), new(int32(1))
			p := kubetest.MakePod("p").OfJob().Gated().Pod
			p.OwnerReferences[0].UID = f.job.UID
			f.RemoteJobs = New(f.local.Client, members.NewTable("", "", nil, members.Callbacks{}), "", slog.New(slog.DiscardHandler))
			f.pods.Observe(p, false)
			f.recordEvent = func(_ *corev1.Pod, text string) { f.lastEvent = text }
			f.neighbours = []*neighbour{{Neighbour: Neighbour{Name: "east", Lease: time.Minute}, local: f.RemoteJobs, remote: f.remote.Client, namespace: "guests"}}
			f.local.Reply("GET jobs/train", f.job)
			f.local.Reply("GET jobs", list(f.job))
			f.local.Reply("GET pods", list(kubetest.MakePod("earlier").Exited(1).Pod, p))
			f.remote.Reply("GET jobs", list())
			f.remote.Reply("GET pods", list())
			test(f)
		})
	})
}

func list(items ...any) any { return map[string]any{"items": items} }

func (f *fixture) send(held bool) (stays bool) {
	stays, err := f.Send(f.t.Context(), "east", "/apis/batch/v1/namespaces/team/jobs/train", func() bool { return held })
	kubetest.Must(f.t, err)
	f.local.TakeWrites()
	return stays
}

// step reconciles once, and checks the writes to both clusters.
func (f *fixture) step(remote string, local ...string) {
	f.t.Helper()
	f.neighbours[0].clock.Store(time.Now().Unix())
	f.neighbours[0].reconcile(f.t.Context())
	unittest.Equal(f.t, "remote writes", f.remote.TakeWrites(), remote)
	unittest.Equal(f.t, "local writes", f.local.TakeWrites(), strings.Join(local, ", "))
}

// startCopy sends the Job, and acts as the neighbour's Job controller until the copy has started.
func (f *fixture) startCopy() {
	f.send(true)
	f.step("POST jobs")
	kubetest.Must(f.t, json.Unmarshal([]byte(f.remote.Body("POST jobs")), &f.remoteJob))
	f.remote.Reply("GET jobs", list(f.remoteJob))
	f.step(patchCopy)
	f.remoteJob.Spec.Suspend = nil
	f.step("")
	f.remoteJob.Status.StartTime = new(metav1.Now())
	f.step("", patchJob)
	f.job.Annotations = map[string]string{annotationCopyStarted: "true"}
}

func (f *fixture) expectBack(why string) {
	f.t.Helper()
	unittest.Equal(f.t, "away", f.IsDispatched(f.job.UID), false)
	unittest.Contains(f.t, "event", f.lastEvent, "is back from the cluster east: "+why)
}

func TestRemoteJobRunsToItsEnd(t *testing.T) {
	for code, condition := range []batchv1.JobConditionType{batchv1.JobComplete, batchv1.JobFailed} {
		scenario(t, string(condition), func(f *fixture) {
			f.startCopy()
			unittest.Equal(f.t, "available before admission", len(f.Available()), 0)
			pod := kubetest.MakePod("remote").RunningOn("n")
			f.remote.Reply("GET pods", list(pod.Pod))
			f.step("", patchPod)
			unittest.Equal(f.t, "available afterwards", len(f.Available()), 1)
			time.Sleep(20 * time.Second)
			f.step(patchCopy)
			unittest.Contains(f.t, "lease", f.remote.Body(patchCopy), `"activeDeadlineSeconds":80`)

			pod.Exited(int32(code))
			f.remoteJob.Status.Conditions = []batchv1.JobCondition{{Type: condition, Status: corev1.ConditionTrue, Reason: "Done"}}
			f.local.Reply(patchJob, http.StatusServiceUnavailable)
			f.step("", patchPod, patchJob)
			unittest.Contains(f.t, "result", f.local.Body(patchPod), fmt.Sprint(`"exitCode":`, code))
			f.local.Reply(patchJob, nil)
			f.step("", patchJob, patchPod)
			f.expectBack("it has ended there (Done)")
			f.step(deleteCopy, patchJob)
		})
	}
}

func TestCopyIsDeletedBeforeJobReturns(t *testing.T) {
	for why, cause := range map[string]func(*fixture){
		"it is no longer needed": func(f *fixture) {
			f.job.Spec.Suspend = new(true)
		},
		"it cannot start there: ImagePullBackOff": func(f *fixture) {
			f.remote.Reply("GET pods", list(kubetest.MakePod("remote").Waiting("ImagePullBackOff", "").Pod))
			f.step("")
		},
		"it cannot start there: InvalidImageName": func(f *fixture) {
			downloading := func(p *corev1.Pod) {
				p.Status.InitContainerStatuses = []corev1.ContainerStatus{{State: corev1.ContainerState{Running: &corev1.ContainerStateRunning{}}}}
			}
			f.remote.Reply("GET pods", list(kubetest.MakePod("remote").BoundTo("n").Waiting("PodInitializing", "").With(downloading).Pod))
			f.step("", patchPod)
			unittest.Equal(f.t, "available while an init container runs", len(f.Available()), 1)
			f.remote.Reply("GET pods", list(kubetest.MakePod("remote").BoundTo("n").Waiting("InvalidImageName", "").Pod))
			f.step("")
		},
		"that cluster has no capacity": func(f *fixture) {
			time.Sleep(admissionTimeout + 1)
			f.step(patchCopy)
		},
	} {
		scenario(t, why, func(f *fixture) {
			f.startCopy()
			cause(f)
			f.step(deleteCopy)
			f.remote.Reply("GET jobs", list())
			f.remote.Reply("GET pods", list(kubetest.MakePod("remote").Terminating().Pod))
			f.step("")
			f.remote.Reply("GET pods", list())
			f.step("", patchJob, patchPod)
			f.expectBack(why)
		})
	}
}

func TestLeaseIsAwaitedAfterRestart(t *testing.T) {
	scenario(t, "unreachable neighbour", func(f *fixture) {
		f.job.Annotations = map[string]string{annotationCopyStarted: "true"}
		f.remote.Reply("GET jobs", http.StatusServiceUnavailable)
		kubetest.Must(f.t, f.restore(f.t.Context()))
		time.Sleep(time.Minute + 30*time.Second + leaseMargin)
		f.step("")
		time.Sleep(time.Second)
		f.step("", patchJob, patchPod)
		f.expectBack("that cluster is unreachable")
	})
}

func TestJobIsNotSent(t *testing.T) {
	scenario(t, "it has just started", func(f *fixture) {
		unittest.Equal(f.t, "stays", f.send(false), false)
		unittest.Equal(f.t, "away", f.IsDispatched(f.job.UID), false)
	})
	scenario(t, "it is privileged", func(f *fixture) {
		f.job.Spec.Template.Spec.Containers = []corev1.Container{{SecurityContext: &corev1.SecurityContext{Privileged: new(true)}}}
		unittest.Equal(f.t, "stays", f.send(true), true)
		unittest.Contains(f.t, "event", f.lastEvent, "node privileges")
	})
}

func TestStartRetriesUntilItsContextEnds(t *testing.T) {
	scenario(t, "expired token", func(f *fixture) {
		unauthorized := kubetest.NewStub(f.t)
		unauthorized.Reply("GET jobs", http.StatusUnauthorized)
		f.api = unauthorized.Client
		ctx, cancel := context.WithTimeout(f.t.Context(), time.Minute)
		defer cancel()
		unittest.Contains(f.t, "error", f.Start(ctx, nil, nil), context.DeadlineExceeded.Error())
	})
}
