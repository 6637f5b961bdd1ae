package intake

import (
	"context"
	"maps"
	"net/http"
	"slices"
	"time"

	"k8s.io/apimachinery/pkg/types"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site"
	"github.com/gpupool/gpupool/internal/site/kubernetes/kubeapi"
)

// resync compares all pods with all tasks, because a change of either may have been missed.
func (in *Intake) resync(ctx context.Context) {
	clear(in.templates)
	in.round++
	if in.ungateIfUninstalled(ctx) {
		return
	}
	in.Binder.Unpin(ctx, in.Pods.IsGated)
	in.followNamespaces(ctx)
	in.followBudgets(ctx)
	in.findUnseen(ctx)
	in.endStranded(ctx)
	in.evictExcess(ctx)
	in.followBindings(ctx)
	in.reportStatus(ctx)
	in.readsLeft = readsPerResync
	in.reconcileGroups(ctx, slices.Sorted(maps.Keys(in.groups)))
	in.requeueOverdue(ctx)
	in.retryPause = 0
	for _, g := range in.groups { // order: a sum
		if !g.refused.IsZero() {
			in.retryPause += time.Duration(len(g.free)) * refusedPause
		}
	}
	in.submitShrunk(ctx)
	for _, p := range in.Pods.AllGated() {
		if in.groupOf[p.UID] == "" { // its owner could not be read, or it could not be ungated
			in.Pods.Regroup(p)
		}
	}
	left := func(uid types.UID, _ string) bool { return !in.Pods.IsGated(uid) }
	maps.DeleteFunc(in.groupOf, left)
	maps.DeleteFunc(in.lastEvent, left)
	if in.round%int(repeatEventsEvery/resyncEvery) == 0 {
		clear(in.lastEvent)
	}
	in.pruneScopes()
}

// findUnseen reads the pods that the watch has not delivered since they were created or ungated. If it was
// broken until they were deleted, it never will.
func (in *Intake) findUnseen(ctx context.Context) {
	for _, p := range in.Pods.Unseen(readsPerResync) {
		now, err := in.API.GetPod(ctx, p.Namespace, p.Name)
		if kubeapi.StatusCode(err) == http.StatusNotFound || err == nil && now.UID != p.UID {
			in.UpdatePod(p, true)
		}
	}
}

// reconcileGroups compares pods with tasks. A pod without a task is queued. A task without its pods waits for
// them, or ends.
func (in *Intake) reconcileGroups(ctx context.Context, groups []string) {
	now := map[work.TaskID]site.Adopted{}
	for _, a := range in.q.Adopted() {
		now[a.Task] = a
	}
	for _, name := range groups {
		g := in.groups[name]
		g.outlook = nil
		if in.Visits.IsAway(g.UID) {
			continue
		}
		if len(g.free) > 0 || g.Gang.Loose() {
			in.fillVacancies(ctx, g)
		}
		g.tasks = slices.DeleteFunc(g.tasks, func(k *podTask) bool {
			a, lives := now[k.Task]
			if !lives {
				in.forgetTask(g, k)
				return true
			}
			in.Pods.Update(k.TaskPods, a)
			if a.Queued {
				in.refreshRequest(ctx, g.Gang, k)
				in.holdIfIncomplete(ctx, g, k)
			} else {
				in.reconcileMembers(ctx, g, k)
				in.trimGang(ctx, k)
			}
			return k.Task == 0
		})
	}
	in.submitGroups(ctx, groups)
	for _, name := range groups {
		if g := in.groups[name]; len(g.free)+len(g.tasks) == 0 {
			delete(in.groups, name)
		}
	}
}

// ungateIfUninstalled leaves all gated pods to kube-scheduler once the gate's admission objects are removed.
func (in *Intake) ungateIfUninstalled(ctx context.Context) bool {
	held := in.Pods.AllGated()
	if len(held) == 0 || !in.API.GateRemoved(ctx) {
		return false
	}
	in.Log.Warn("the scheduling gate was removed: leaving queued pods to kube-scheduler", "pods", len(held))
	for _, p := range held {
		in.ungateUnqueued(ctx, p, "was left to kube-scheduler, because gpupool's scheduling gate was removed")
	}
	for _, a := range in.q.Adopted() {
		if a.Queued {
			in.q.Cancel(ctx, a.Task) //nolint:errcheck // it has just begun, or ended
		}
	}
	return true
}

// forgetTask drops a task that has ended. Its pods that are still gated are queued again.
func (in *Intake) forgetTask(g *group, k *podTask) {
	g.free = append(g.free, in.Pods.Remove(k.TaskPods)...)
}
