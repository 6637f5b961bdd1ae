package intake

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"math"
	"slices"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/kubernetes/kubeapi"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
)

// Cluster autoscalers add nodes for pods that are marked unschedulable, and ignore gated ones. So each queued pod that
// lacks only GPUs gets a placeholder with that mark. No scheduler binds a placeholder, so it holds nothing and is
// harmless without an autoscaler. An autoscaler first fits placeholders on the free GPUs, and adds nodes for the rest.

// placeholdersPerResync bounds the time for which their creation holds up the queue.
const placeholdersPerResync = 32

// syncPlaceholders creates the placeholder pods that are needed, and deletes the others.
func (in *Intake) syncPlaceholders(ctx context.Context, queued []queuedGang) {
	want := in.wantedPlaceholders(queued)
	none := len(want) == 0
	if none && in.placeholdersSynced {
		return
	}
	var have corev1.PodList
	err := in.API.Get().Namespace(in.Namespace).Resource("pods").Param("labelSelector", podinfo.LabelPlaceholder+"="+in.Installation).Do(ctx).Into(&have)
	for i := range have.Items {
		if p := &have.Items[i]; want[p.Name] != nil && p.Spec.SchedulerName == podinfo.PlaceholderScheduler && podinfo.IsUnschedulable(p) {
			delete(want, p.Name)
		} else {
			err = cmp.Or(err, in.API.DeletePod(ctx, p, 0))
		}
	}
	if err != nil || in.Binder.IsBusy() { // While pods are being ungated, the head of the queue is about to change.
		want = nil
	}
	created := 0
	for _, placeholder := range want { // order: random, so that rejected ones do not hold up the others
		created++
		if created > placeholdersPerResync {
			break
		}
		p, e := in.API.CreatePod(ctx, placeholder)
		if e == nil {
			e = in.API.PatchPodStatus(ctx, p, kubeapi.MergePatch{"conditions": []corev1.PodCondition{{
				Type: corev1.PodScheduled, Status: corev1.ConditionFalse, Reason: corev1.PodReasonUnschedulable,
				Message: "asks a cluster autoscaler for a node on behalf of a queued pod, and never runs",
			}}})
		}
		err = cmp.Or(err, e)
	}
	in.placeholdersSynced = none && err == nil
	if err != nil {
		in.Log.Warn("cannot request more nodes from the cluster autoscaler", "err", err)
	}
}

// queuedGang is gated pods that would start together.
type queuedGang struct {
	group *group
	task  work.TaskID // 0 if the engine has rejected them
	pods  []*corev1.Pod
}

// queuedGangs lists the complete gangs that wait, oldest first, and then those that were rejected.
func (in *Intake) queuedGangs() (all []queuedGang) {
	for _, name := range slices.Sorted(maps.Keys(in.groups)) {
		g := in.groups[name]
		for _, k := range g.tasks {
			if pods, _ := in.Pods.GatedPodsOf(k.TaskPods); k.Queued && k.incompleteSince.IsZero() && len(pods) > 0 {
				all = append(all, queuedGang{g, k.Task, pods})
			}
		}
		if !g.refused.IsZero() {
			for pods := range slices.Chunk(g.free, max(g.Gang.Size, 1)) {
				all = append(all, queuedGang{g, 0, pods})
			}
		}
	}
	all = slices.DeleteFunc(all, func(x queuedGang) bool { return x.pods[0].Spec.NodeName != "" }) // It ran before its namespace was managed.
	slices.SortStableFunc(all, func(a, b queuedGang) int {
		return cmp.Compare(cmp.Or(a.task, math.MaxInt64), cmp.Or(b.task, math.MaxInt64))
	})
	return all
}

// wantedPlaceholders returns the placeholder pods by name: for whole gangs within their tenants' quota limits, until
// NewGPUs is reached.
func (in *Intake) wantedPlaceholders(queued []queuedGang) map[string]*corev1.Pod {
	out, left := map[string]*corev1.Pod{}, in.NewGPUs*1000
	requestedMilli := map[string]int{} // by tenant
	for _, x := range queued {
		if left <= 0 {
			break
		}
		pods, milli := x.pods, 0
		for x.group.Gang.Staggered && len(pods) < min(x.group.Gang.Size, in.NewGPUs) { // Its other pods are created only once the first has started.
			like := *pods[0]
			like.UID += types.UID(fmt.Sprint("-", len(pods)))
			pods = append(slices.Clip(pods), &like)
		}
		for _, p := range pods {
			milli += in.Nodes.QuotaFor(podinfo.GPUsOf(p))
		}
		tenant, headroom := in.q.Headroom(pods[0].Namespace)
		if requestedMilli[tenant]+milli > headroom || (x.task != 0 || !x.group.large) && !in.q.Lacks(x.task) {
			continue
		}
		requestedMilli[tenant] += milli
		left -= milli
		for _, p := range pods {
			placeholder := in.Nodes.PlaceholderFor(p, in.Installation)
			out[placeholder.Name] = placeholder
		}
	}
	return out
}
