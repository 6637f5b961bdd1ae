package intake

import (
	"cmp"
	"context"
	"maps"
	"net/http"
	"slices"

	corev1 "k8s.io/api/core/v1"

	"github.com/gpupool/gpupool/internal/site"
	"github.com/gpupool/gpupool/internal/site/kubernetes/kubeapi"
	"github.com/gpupool/gpupool/internal/site/kubernetes/members"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
)

// A cluster autoscaler adds nodes for unschedulable pods. It ignores gated ones, or it would add
// nodes for the whole queue. So gpupool requests only what is really lacking. For each pod at the
// front of the queue it creates a placeholder, which has the same requests, may run only on new
// nodes, and does nothing. The placeholder is deleted once the real pod is placed, and
// kube-scheduler preempts it for any other pod.

// syncPlaceholders creates the placeholder pods that are needed, and deletes the others.
func (in *Intake) syncPlaceholders(ctx context.Context) {
	if in.NewGPUs == 0 && in.placeholdersSynced { // An earlier configuration may have left some.
		return
	}
	want := in.wantedPlaceholders()
	var have corev1.PodList
	err := in.API.Get().Namespace(in.Namespace).Resource("pods").Param("labelSelector", podinfo.LabelPlaceholder+"="+in.Installation).Do(ctx).Into(&have)
	if err != nil {
		want = nil // It is unknown which exist.
	}
	for i := range have.Items {
		p := &have.Items[i]
		if want[p.Name] != nil && p.Status.Phase != corev1.PodFailed {
			delete(want, p.Name)
		} else if e := in.API.DeletePod(ctx, p, 0); e != nil {
			err = e
		}
	}
	for _, name := range slices.Sorted(maps.Keys(want)) { // One that is rejected does not hold up the others.
		p := want[name]
		_, e := in.API.CreatePod(ctx, p)
		if kubeapi.StatusCode(e) == http.StatusForbidden { // the PriorityClass may be missing: the server was upgraded without its manifests
			p.Spec.PriorityClassName = ""
			_, e = in.API.CreatePod(ctx, p)
		}
		if e != nil {
			err = e
		}
	}
	if in.placeholdersSynced = err == nil; err != nil {
		in.Log.Warn("cannot request more nodes from the cluster autoscaler", "err", err)
	}
}

// wantedPlaceholders returns the placeholder pods by name: for whole gangs, up to NewGPUs.
func (in *Intake) wantedPlaceholders() map[string]*corev1.Pod {
	var queued, large []*podTask // the latter are too large for any node that there is, and have no task
	for _, name := range slices.Sorted(maps.Keys(in.groups)) {
		g := in.groups[name]
		for _, k := range g.tasks {
			if k.Waits && k.incompleteSince.IsZero() {
				queued = append(queued, k)
			}
		}
		if g.large && len(g.free) > 0 {
			pods := g.free[:min(len(g.free), max(g.Gang.Size, 1))]
			large = append(large, &podTask{TaskPods: members.NewTaskPods(site.Adopted{Members: len(pods)}, pods)})
		}
	}
	slices.SortFunc(queued, func(a, b *podTask) int { return cmp.Compare(a.Task, b.Task) })
	out, left := map[string]*corev1.Pod{}, in.NewGPUs
	for _, k := range append(queued, large...) {
		pods, _ := in.Pods.GatedPodsOf(k.TaskPods)
		gpus := 0
		for _, p := range pods {
			for _, n := range podinfo.GPUsOf(p) { // order: a sum
				gpus += n
			}
		}
		if gpus > left || k.Task != 0 && !in.q.Lacks(k.Task) {
			continue
		}
		left -= gpus
		for _, p := range pods {
			placeholder := in.Nodes.PlaceholderFor(p, in.Installation)
			out[placeholder.Name] = placeholder
		}
	}
	return out
}
