package intake

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
)

// syncDisruptionBudgets reports the tasks that PodDisruptionBudgets protect from preemption. A budget's allowed
// disruptions go to its newest pods, and the rest are protected. A job that can be suspended needs no eviction,
// and so is not protected.
func (in *Intake) syncDisruptionBudgets(ctx context.Context) {
	var list struct {
		Items []struct {
			Metadata metav1.ObjectMeta
			Spec     struct{ Selector *metav1.LabelSelector }
			Status   struct{ DisruptionsAllowed int }
		}
	}
	if time.Since(in.pdbsReadAt) < time.Second {
		return
	}
	ok := in.list(ctx, "/apis/policy/v1/poddisruptionbudgets?resourceVersion=0", &list)
	in.pdbsReadAt = time.Now()
	if !ok {
		return
	}
	running := in.Pods.Started()
	protected := map[work.TaskID]bool{}
	newestFirst := slices.SortedFunc(maps.Keys(running), func(a, b work.Owner) int { return cmp.Compare(b.Task, a.Task) })
	for _, budget := range list.Items {
		allowed := budget.Status.DisruptionsAllowed
		for _, member := range newestFirst {
			pod := running[member]
			if pod.Namespace != budget.Metadata.Namespace || !podinfo.Selects(budget.Spec.Selector, pod.Labels) {
				continue
			}
			allowed--
			// Once the budget is used up, a pod is protected if its workload cannot be suspended.
			// A Job that was split into several tasks is also protected, because its pods are evicted individually.
			group := in.groups[pod.Annotations[podinfo.AnnotationAdopted]] // The annotation names the pod's group.
			preemptedByEviction := group != nil &&
				(group.SuspendField == nil || (group.Gang.MaybeIndependent && len(group.tasks) > 1))
			if allowed < 0 && preemptedByEviction {
				protected[member.Task] = true
			}
		}
	}
	in.q.Protect(ctx, protected)
}
