package podctl

import (
	"context"
	"net/http"
	"slices"
	"sync"
	"time"

	batchv1 "k8s.io/api/batch/v1"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/kubernetes/kubeapi"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
	"github.com/gpupool/gpupool/internal/site/kubernetes/workload"
)

// A suspended Job deletes its pods with their own grace period, and a kubelet may ignore a shorter one that comes later. So
// pods that ask for too long are evicted first. The Job is suspended all the same, which restarts its deadline.

// shortening is the evictions for one preemption. Each member of a gang is stopped separately, and none may suspend the
// Job before all evictions are done.
type shortening struct {
	sync.Mutex
	tried map[types.UID]bool
}

// shortenGrace evicts those pods of a preempted Job that ask for more than eviction.MaxGrace. Any that it cannot evict keep
// their own grace period.
func (e *Evictor) shortenGrace(ctx context.Context, job workload.Workload, eviction Eviction) {
	isPreemption := eviction.Reason.Code == work.Preempted || eviction.Reason.Code == work.Idle
	pods := slices.DeleteFunc(slices.Clone(eviction.Gang), func(p *corev1.Pod) bool {
		return p.DeletionTimestamp != nil || podinfo.GracePeriod(p) <= eviction.MaxGrace || !podinfo.RerunsIfInterrupted(p)
	})
	if !isPreemption || !job.IsPlainJob() || job.CountsDeletions || len(pods) == 0 {
		return
	}
	stored, _ := e.shortenings.LoadOrStore(eviction.Task, &shortening{tried: map[types.UID]bool{}})
	s := stored.(*shortening)
	s.Lock()
	defer s.Unlock()
	pods = slices.DeleteFunc(pods, func(p *corev1.Pod) bool { return s.tried[p.UID] })
	for _, p := range pods {
		s.tried[p.UID] = true
	}
	if len(pods) == 0 || !e.budgetsAllow(ctx, pods) {
		return
	}
	var evictions sync.WaitGroup // They run together, so that no pod fails for the loss of its peers.
	for _, p := range pods {
		evictions.Go(func() {
			if err := e.Evict(ctx, p, int64((eviction.MaxGrace+time.Second-1)/time.Second)); err != nil {
				e.log.Info("a preempted pod keeps its long grace period, because it cannot be evicted", "pod", podinfo.FullName(p), "err", err)
				return
			}
			e.untrack(ctx, p)
		})
	}
	evictions.Wait()
}

// untrack keeps a Job from counting an evicted pod, as a suspension does for the pods that it deletes. The webhook would
// do that only if a server is running when the pod ends.
func (e *Evictor) untrack(ctx context.Context, p *corev1.Pod) {
	metadata := kubeapi.MergePatch{"uid": p.UID, "$deleteFromPrimitiveList/finalizers": []string{batchv1.JobTrackingFinalizer}}
	if err := kubeapi.IgnoreStatus(e.api.PatchPod(ctx, p, kubeapi.MergePatch{"metadata": metadata}), http.StatusNotFound); err != nil {
		e.log.Warn("a Job may count this pod if it ends while no server runs", "pod", podinfo.FullName(p), "err", err)
	}
}

// budgetsAllow reports whether no PodDisruptionBudget is known to refuse the eviction of some of a gang's pods. To cut the
// others' checkpoints short would then start the preemptor no sooner.
func (e *Evictor) budgetsAllow(ctx context.Context, pods []*corev1.Pod) bool {
	budgets, _ := e.api.ListBudgets(ctx, pods[0].Namespace) // The API server enforces them in any case.
	return !slices.ContainsFunc(budgets, func(b kubeapi.Budget) bool {
		selected := slices.DeleteFunc(slices.Clone(pods), func(p *corev1.Pod) bool { return !b.Covers(p) })
		return len(selected) > b.Allowed()
	})
}
