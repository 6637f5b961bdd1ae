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

// A cluster autoscaler adds nodes for pods that the scheduler finds no place for. Those at the gate are not among them, or it
// would add nodes for all that ever waits. So the pool asks for what is really lacking: for each pod of who came first, one
// is made that wants the same, may go to new nodes only, and does nothing. It goes as soon as the other has a place, and at
// once where the scheduler needs its own.

// askForNodes makes the pods that ask for room, and removes those that are needed no more.
func (in *Intake) askForNodes(ctx context.Context) {
	if in.NewGPUs == 0 && in.asked { // else some may be left from other settings
		return
	}
	want := in.lacksRoom()
	var have corev1.PodList
	err := in.API.Get().Namespace(in.Namespace).Resource("pods").Param("labelSelector", podinfo.LabelRoom+"="+in.Installation).Do(ctx).Into(&have)
	if err != nil {
		want = nil // it is not known who is there
	}
	for i := range have.Items {
		p := &have.Items[i]
		if want[p.Name] != nil && p.Status.Phase != corev1.PodFailed {
			delete(want, p.Name)
		} else if e := in.API.DeletePod(ctx, p, 0); e != nil {
			err = e
		}
	}
	for _, name := range slices.Sorted(maps.Keys(want)) { // one that is refused keeps nobody else from having room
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
	if in.asked = err == nil; err != nil {
		in.Log.Warn("cannot request more nodes from the cluster autoscaler", "err", err)
	}
}

// lacksRoom are the pods to make, by their names: for whole gangs, as far as the settings go.
func (in *Intake) lacksRoom() map[string]*corev1.Pod {
	var line, large []*podTask // the latter are too large for any node that there is, and have no task
	for _, name := range slices.Sorted(maps.Keys(in.groups)) {
		g := in.groups[name]
		for _, k := range g.tasks {
			if k.Waits && k.incompleteSince.IsZero() {
				line = append(line, k)
			}
		}
		if g.large && len(g.free) > 0 {
			pods := g.free[:min(len(g.free), max(g.Gang.Size, 1))]
			large = append(large, &podTask{TaskPods: members.NewTaskPods(site.Adopted{Members: len(pods)}, pods)})
		}
	}
	slices.SortFunc(line, func(a, b *podTask) int { return cmp.Compare(a.Task, b.Task) })
	out, left := map[string]*corev1.Pod{}, in.NewGPUs
	for _, k := range append(line, large...) {
		pods, _ := in.Pods.GatedPodsOf(k.TaskPods)
		gpus := 0
		for _, p := range pods {
			for _, n := range podinfo.AsksOf(p) { // order: a sum
				gpus += n
			}
		}
		if gpus > left || k.Task != 0 && !in.q.Lacks(k.Task) {
			continue
		}
		left -= gpus
		for _, p := range pods {
			room := in.Nodes.RoomFor(p, in.Installation)
			out[room.Name] = room
		}
	}
	return out
}
