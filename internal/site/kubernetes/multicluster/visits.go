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

	"github.com/gpupool/gpupool/internal/site/kubernetes/kubeapi"
	"github.com/gpupool/gpupool/internal/site/kubernetes/members"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
)

// Visits knows which jobs of this cluster run in its neighbours. None of their pods starts here.
type Visits struct {
	api          *kubeapi.Client
	pods         *members.Table
	installation string
	log          *slog.Logger
	neighbours   []*neighbour
	event        func(*corev1.Pod, string) // set by Start

	mu   sync.Mutex
	away map[types.UID]*visit
}

// New returns a set without neighbours.
func New(a *kubeapi.Client, pods *members.Table, installation string, log *slog.Logger) *Visits {
	return &Visits{api: a, pods: pods, installation: installation, log: log, away: map[types.UID]*visit{}}
}

// AddNeighbour reads a neighbour's kubeconfig, and does not connect to it yet.
func (vs *Visits) AddNeighbour(x Neighbour) error {
	n, err := newNeighbour(x)
	if err == nil {
		n.home = vs
		vs.neighbours = append(vs.neighbours, n)
	}
	return err
}

// Start recovers the Jobs that run in neighbours, and reconciles them until ctx ends. event records an event on a
// pod.
func (vs *Visits) Start(ctx context.Context, running *sync.WaitGroup, event func(*corev1.Pod, string)) error {
	if len(vs.neighbours) == 0 {
		return nil
	}
	if err := kubeapi.Retry(ctx, func() error { return vs.restore(ctx) }); err != nil {
		return err
	}
	vs.event = event
	for _, n := range vs.neighbours {
		running.Go(func() { wait.NonSlidingUntilWithContext(ctx, n.reconcile, visitTick) })
	}
	return nil
}

// restore finds the Jobs that were in neighbours when the server started. No pod may be queued
// before that.
func (vs *Visits) restore(ctx context.Context) error {
	jobs, err := vs.api.ListJobs(ctx, "", LabelNeighbour)
	if err != nil {
		vs.log.Warn("not queueing pods until the jobs in other clusters are listed", "err", err)
		return err
	}
	vs.mu.Lock()
	defer vs.mu.Unlock()
	for _, j := range jobs {
		v := &visit{neighbour: j.Labels[LabelNeighbour], job: j, resumed: true, since: time.Now()}
		v.labelled.Store(true)
		if j.Annotations[annotationBegun] != "" {
			v.started = true
		} else {
			v.endReason = "it had not started there"
		}
		for _, n := range vs.neighbours {
			if n.Name == v.neighbour {
				v.leaseEnd = time.Now().Add(n.Lease)
			}
		}
		vs.away[j.UID] = v
	}
	return nil
}

// IsAway reports whether a job runs in a neighbour.
func (vs *Visits) IsAway(job types.UID) bool {
	vs.mu.Lock()
	defer vs.mu.Unlock()
	return vs.away[job] != nil
}

// Available returns the neighbours that are reachable, and have admitted every Job that was sent to
// them.
func (vs *Visits) Available() (all []Neighbour) {
	vs.mu.Lock()
	defer vs.mu.Unlock()
	for _, n := range vs.neighbours {
		busy := n.unreachable.Load()
		for _, v := range vs.away { // order: any
			busy = busy || v.neighbour == n.Name && !v.admitted.Load()
		}
		if !busy {
			all = append(all, n.Neighbour)
		}
	}
	return all
}

// Send sends the Job at a path to a neighbour, if hold succeeds. stays says that it can only run in
// this cluster.
func (vs *Visits) Send(ctx context.Context, to, path string, hold func() bool) (stays bool, err error) {
	text, err := vs.api.GetJSON(ctx, path)
	var j batchv1.Job
	if err == nil {
		err = json.Unmarshal(text, &j)
	}
	if err != nil {
		return false, err
	}
	if needs := localDependency(&j.Spec.Template); needs != "" {
		vs.setStatus(ctx, &j, corev1.PodReasonSchedulingGated, "can only run in this cluster, because it has "+needs)
		return true, nil
	}
	if !hold() {
		return false, nil
	}
	v := &visit{neighbour: to, job: &j, since: time.Now()}
	vs.mu.Lock()
	vs.away[j.UID] = v
	vs.mu.Unlock()
	defer v.labelled.Store(true) // also after an error, since the label may have been set
	return false, vs.api.PatchJob(ctx, &j, kubeapi.MergePatch{"metadata": kubeapi.MergePatch{"labels": kubeapi.MergePatch{LabelNeighbour: to}}})
}

func (vs *Visits) sentTo(neighbour string) map[types.UID]*visit {
	vs.mu.Lock()
	defer vs.mu.Unlock()
	out := maps.Clone(vs.away)
	maps.DeleteFunc(out, func(_ types.UID, v *visit) bool { return v.neighbour != neighbour || !v.labelled.Load() })
	return out
}

// returned lets a job's pods queue here again.
func (vs *Visits) returned(job types.UID) {
	vs.mu.Lock()
	delete(vs.away, job)
	vs.mu.Unlock()
	for _, p := range vs.gatedPodsOf(job) {
		vs.pods.Reconsider(p)
	}
}

func (vs *Visits) gatedPodsOf(job types.UID) []*corev1.Pod {
	return slices.DeleteFunc(vs.pods.AllGated(), func(p *corev1.Pod) bool {
		o := metav1.GetControllerOf(p)
		return o == nil || o.UID != job
	})
}

// setStatus shows on a Job's gated pods where it runs: as a reason for kubectl get, and as a
// sentence for kubectl describe.
func (vs *Visits) setStatus(ctx context.Context, j *batchv1.Job, brief, what string) {
	for _, p := range vs.gatedPodsOf(j.UID) {
		reason := strings.TrimPrefix(brief, corev1.PodReasonSchedulingGated) // kubectl shows that one by itself
		scheduled := kubeapi.MergePatch{"type": corev1.PodScheduled, "status": corev1.ConditionFalse, "reason": brief, "message": what}
		patch := kubeapi.MergePatch{"status": kubeapi.MergePatch{"reason": reason, "conditions": []any{scheduled}}}
		if err := vs.api.PatchPod(ctx, p, patch, "status"); err != nil {
			vs.log.Debug("cannot record a pod's remote location", "pod", p.Namespace+"/"+p.Name, "err", err)
		}
		vs.event(p, what)
	}
}
