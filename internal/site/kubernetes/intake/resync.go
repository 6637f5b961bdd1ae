package intake

import (
	"context"
	"maps"
	"slices"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site"
)

// The intake submits pods that wait behind gpupool's scheduling gate as tasks. A group is a set of interchangeable pods
// of one workload. Its unassigned pods belong to no task yet.

// resync compares all pods with all tasks, because a change of either may have been missed.
func (in *Intake) resync(ctx context.Context) {
	clear(in.claimCache)
	clear(in.priorityCache)
	in.resyncCount++
	if in.ungateIfUninstalled(ctx) {
		return
	}

	in.Binder.ReleaseStaleClaims(ctx, in.Pods.IsGated)
	in.syncNamespaces(ctx)
	in.syncReruns(ctx)
	in.warnOfFalseSuccesses(ctx)
	in.syncDisruptionBudgets(ctx)
	in.detectMissedDeletions(ctx)
	in.endMembersOnUnreachableNodes(ctx)
	in.evictExcess(ctx)
	in.syncBindings(ctx)
	in.reportStatus(ctx)

	in.ownerReadsLeft = readsPerResync
	in.reconcileGroups(ctx, slices.Sorted(maps.Keys(in.groups)))
	in.requeueOverdue(ctx)

	// The more pods the scheduler has rejected, the longer they wait before they are submitted again.
	in.retryPause = 0
	for _, g := range in.groups { // map order is irrelevant: a sum
		if !g.rejectedAt.IsZero() {
			in.retryPause += time.Duration(len(g.unassigned)) * retryPausePerPod
		}
	}

	in.regroupIncompletePodGroups()
	in.submitUndersizedGangs(ctx)
	for _, p := range in.Pods.AllGated() {
		if in.pods.of(p.UID).group == "" { // its owner could not be read, or it could not be ungated
			in.Pods.Regroup(p)
		}
	}

	in.pruneRecords()
	in.reportRejected()
}

// advise tells users and doctor what is in the way, or will not work as they may expect.
func (in *Intake) advise(ctx context.Context) {
	in.forgetOldWarnings()
	in.reportObstacles(ctx)
	in.reportBudgets(ctx)
	in.publishNamesakes(ctx)
	in.warnRunningOfShorterGrace(ctx)
	in.warnOfLateAnnotations()
	in.warnOfJobsKueueKeys()
}

// detectMissedDeletions fetches the pods that the watch has not delivered since they were created or ungated. If such a
// pod was deleted while the watch was broken, no event for it will ever arrive.
func (in *Intake) detectMissedDeletions(ctx context.Context) {
	for _, p := range in.Pods.UnobservedPods(readsPerResync) {
		current, err := in.API.GetPod(ctx, p.Namespace, p.Name)
		if apierrors.IsNotFound(err) || err == nil && current.UID != p.UID {
			in.UpdatePod(p, true /* gone */)
		}
	}
}

// liveTasks indexes the scheduler's adopted tasks, which are those whose pods were created by other controllers.
func (in *Intake) liveTasks() map[work.TaskID]site.Adopted {
	all := map[work.TaskID]site.Adopted{}
	for _, a := range in.q.Adopted() {
		all[a.Task] = a
	}
	return all
}

// reconcileGroups compares pods with tasks. A pod without a task is queued. A task without its pods waits for
// them, or ends.
func (in *Intake) reconcileGroups(ctx context.Context, groups []string) {
	liveTasks := in.liveTasks()

	// A suspended job has no pods. If its task has ended too, no event will ever resume it.
	for _, task := range in.Evictor.SuspendedTasks() {
		if _, live := liveTasks[task]; !live {
			in.Evictor.Resume(ctx, task)
		}
	}
	for _, name := range groups {
		g := in.groups[name]
		g.ownerStatus = nil // It is cached for one reconciliation only.

		if in.RemoteJobs.IsDispatched(g.UID) { // The job runs in another cluster.
			continue
		}
		if len(g.unassigned) > 0 || g.Gang.Inferred() {
			in.fillVacancies(ctx, g)
		}

		// The callback does the reconciliation of each task. It returns true to drop a task that has ended or was
		// split.
		g.tasks = slices.DeleteFunc(g.tasks, func(k *podTask) bool {
			latest, ok := liveTasks[k.Task]
			if !ok {
				in.forgetTask(g, k)
				return true
			}
			in.Pods.Update(k.TaskPods, latest)
			switch {
			case k.expectsPods: // endResumptions bounds that wait.
			case latest.Queued && in.holdForLabels(ctx, g, k):
			case latest.Queued:
				in.refreshRequest(ctx, g.Gang, k)
				in.refreshPriority(ctx, g, k)
				in.reconcileQueuedTask(ctx, g, k)
			default:
				in.reconcileMembers(ctx, g, k)
				in.trimGang(ctx, k)
				in.warnBorrower(k, latest)
			}
			return k.Task == 0 // The ID is cleared if the gang was split.
		})
	}

	in.submitGroups(ctx, groups)
	for _, name := range groups {
		g := in.groups[name]
		in.resumeIfPlaced(ctx, g)
		if len(g.unassigned)+len(g.tasks) == 0 {
			delete(in.groups, name)
		}
	}
}

// ungateIfUninstalled leaves all gated pods to kube-scheduler once the gate's admission objects are removed.
// It reports whether it did so.
func (in *Intake) ungateIfUninstalled(ctx context.Context) bool {
	gated := in.Pods.AllGated()
	if len(gated) == 0 || !in.API.GateRemoved(ctx) {
		return false
	}
	in.Log.Warn("the scheduling gate was removed: leaving queued pods to kube-scheduler", "pods", len(gated))
	for _, p := range gated {
		in.ungateUnqueued(ctx, p, "was left to kube-scheduler, because gpupool's scheduling gate was removed")
	}
	for _, a := range in.q.Adopted() {
		if a.Queued {
			in.q.Cancel(ctx, a.Task) //nolint:errcheck // The task may have just ended.
		}
	}
	return true
}

// forgetTask drops a task that has ended. Its pods that are still gated are queued again.
func (in *Intake) forgetTask(g *group, k *podTask) {
	g.unassigned = append(g.unassigned, in.Pods.Remove(k.TaskPods)...)
}
