// Package multicluster runs queued Jobs in neighbour clusters that have free GPUs, under a lease that ends them
// there if the connection breaks. Each neighbour is polled once a second.
package multicluster

import (
	"context"
	"encoding/json"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"k8s.io/apimachinery/pkg/util/wait"

	batchv1 "k8s.io/api/batch/v1"

	corev1 "k8s.io/api/core/v1"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/gpupool/gpupool/internal/site/kubernetes/kubeapi"
	"github.com/gpupool/gpupool/internal/site/kubernetes/members"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
)

// RemoteJobs tracks the Jobs of this cluster that are dispatched to neighbours. A dispatched Job runs as a copy in
// the neighbour, while its local pods stay behind a scheduling gate. The local Job's LabelNeighbour names the neighbour,
// so that a restarted server can find the copy.
type RemoteJobs struct {
	api          *kubeapi.Client
	pods         *members.Table
	installation string
	log          *slog.Logger
	neighbours   []*neighbour
	recordEvent  func(*corev1.Pod, string) // set by Start

	mu         sync.Mutex
	dispatched map[types.UID]*dispatch
}

// New returns a RemoteJobs without neighbours.
func New(a *kubeapi.Client, pods *members.Table, installation string, log *slog.Logger) *RemoteJobs {
	return &RemoteJobs{api: a, pods: pods, installation: installation, log: log, dispatched: map[types.UID]*dispatch{}}
}

// AddNeighbour reads a neighbour's kubeconfig, and does not connect to it yet.
func (r *RemoteJobs) AddNeighbour(x Neighbour) error {
	n, err := newNeighbour(x)
	if err == nil {
		n.local = r
		r.neighbours = append(r.neighbours, n)
	}
	return err
}

// Start recovers the Jobs that run in neighbours, and reconciles them until ctx ends. event records an event on a
// pod.
func (r *RemoteJobs) Start(ctx context.Context, wg *sync.WaitGroup, event func(*corev1.Pod, string)) error {
	if len(r.neighbours) == 0 {
		return nil
	}
	// Retry after any error, because no pod is queued until Start has returned.
	restored := func(ctx context.Context) (bool, error) { return r.restore(ctx) == nil, nil }
	if err := wait.PollUntilContextCancel(ctx, reconcileInterval, true, restored); err != nil {
		return err
	}
	r.recordEvent = event
	for _, n := range r.neighbours {
		wg.Go(func() { wait.NonSlidingUntilWithContext(ctx, n.reconcile, reconcileInterval) })
	}
	return nil
}

// restore finds the Jobs that were in neighbours when the server started. No pod may be queued
// before that.
func (r *RemoteJobs) restore(ctx context.Context) error {
	jobs, err := r.api.ListJobs(ctx, "", LabelNeighbour)
	if err != nil {
		r.log.Warn("not queueing pods until the jobs in other clusters are listed", "err", err)
		return err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, j := range jobs {
		// A dispatched Job runs as a copy in the neighbour, which is created suspended. The previous server may have
		// resumed the copy and just extended its lease, so assume both.
		d := &dispatch{neighbour: j.Labels[LabelNeighbour], job: j, resumeSent: true, dispatchedAt: time.Now()}
		d.labelled.Store(true)
		if j.Annotations[annotationCopyStarted] != "" {
			d.hasStartTime = true
		} else {
			d.endReason = "it had not started there"
		}
		for _, n := range r.neighbours {
			if n.Name == d.neighbour {
				d.leaseEnd = time.Now().Add(n.Lease)
			}
		}
		r.dispatched[j.UID] = d
	}
	return nil
}

// IsDispatched reports whether a job runs in a neighbour.
func (r *RemoteJobs) IsDispatched(job types.UID) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.dispatched[job] != nil
}

// Available returns the neighbours that are reachable, and have started all pods of every Job that was sent to them.
func (r *RemoteJobs) Available() (all []Neighbour) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, n := range r.neighbours {
		busy := n.unreachable.Load()
		for _, d := range r.dispatched { // map order is irrelevant: any match will do
			busy = busy || d.neighbour == n.Name && !d.admitted.Load()
		}
		if !busy {
			all = append(all, n.Neighbour)
		}
	}
	return all
}

// Send dispatches the Job at an API path to a neighbour. It first calls holdTask to put the local task on hold, and
// sends nothing if that returns false. localOnly is true if the Job can only run in this cluster.
func (r *RemoteJobs) Send(ctx context.Context, to, path string, holdTask func() bool) (localOnly bool, err error) {
	text, err := r.api.GetJSON(ctx, path)
	var j batchv1.Job
	if err == nil {
		err = json.Unmarshal(text, &j)
	}
	if err != nil {
		return false, err
	}
	if dependency := localDependency(&j.Spec.Template); dependency != "" {
		r.setStatus(ctx, &j, corev1.PodReasonSchedulingGated, "can only run in this cluster, because it has "+dependency)
		return true, nil
	}
	if !holdTask() {
		return false, nil
	}
	d := &dispatch{neighbour: to, job: &j, dispatchedAt: time.Now()}
	r.mu.Lock()
	r.dispatched[j.UID] = d
	r.mu.Unlock()
	defer d.labelled.Store(true) // also after an error, since the label may have been set
	return false, r.api.PatchJob(ctx, &j, kubeapi.MergePatch{"metadata": kubeapi.MergePatch{"labels": kubeapi.MergePatch{LabelNeighbour: to}}})
}

// sentTo returns the dispatches to a neighbour, except those whose local Job is still being labelled.
func (r *RemoteJobs) sentTo(neighbour string) map[types.UID]*dispatch {
	r.mu.Lock()
	defer r.mu.Unlock()
	out := maps.Clone(r.dispatched)
	maps.DeleteFunc(out, func(_ types.UID, d *dispatch) bool { return d.neighbour != neighbour || !d.labelled.Load() })
	return out
}

// requeueLocally lets a job's pods queue here again.
func (r *RemoteJobs) requeueLocally(job types.UID) {
	r.mu.Lock()
	delete(r.dispatched, job)
	r.mu.Unlock()
	for _, p := range r.gatedPodsOf(job) {
		r.pods.RequestReconcile(p)
	}
}

func (r *RemoteJobs) gatedPodsOf(job types.UID) []*corev1.Pod {
	return slices.DeleteFunc(r.pods.AllGated(), func(p *corev1.Pod) bool {
		o := metav1.GetControllerOf(p)
		return o == nil || o.UID != job
	})
}

// setStatus shows on a Job's gated pods where it runs: as a reason for kubectl get, and as a
// sentence for kubectl describe.
func (r *RemoteJobs) setStatus(ctx context.Context, j *batchv1.Job, conditionReason, message string) {
	for _, p := range r.gatedPodsOf(j.UID) {
		// Leave the pod's own reason empty in place of SchedulingGated, which kubectl already shows for a gated pod.
		reason := strings.TrimPrefix(conditionReason, corev1.PodReasonSchedulingGated)
		scheduled := kubeapi.MergePatch{
			"type":    corev1.PodScheduled,
			"status":  corev1.ConditionFalse,
			"reason":  conditionReason,
			"message": message,
		}
		patch := kubeapi.MergePatch{"status": kubeapi.MergePatch{"reason": reason, "conditions": []any{scheduled}}}
		if err := r.api.PatchPod(ctx, p, patch, "status"); err != nil {
			r.log.Debug("cannot record a pod's remote location", "pod", podinfo.FullName(p), "err", err)
		}
		r.recordEvent(p, message)
	}
}
