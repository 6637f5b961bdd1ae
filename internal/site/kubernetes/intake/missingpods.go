package intake

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/gpupool/gpupool/internal/site/kubernetes/members"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
	"github.com/gpupool/gpupool/internal/site/kubernetes/workload"
	"github.com/gpupool/gpupool/internal/site/runner"
)

// A vacancy is a member of a task whose pod is missing. A task keeps a vacancy open only while the pod's controller is
// expected to create a replacement. That is judged by comparing the existing pods with the owner's desired count.
//
// The owner is the controller's object, such as a Job. A group holds the pods of one gang that have the same request
// and policy, and the tasks that were submitted for them. A gated pod still has gpupool's scheduling gate.

// rolloutWait is how long a new gang in a rolling update may wait for capacity while the pods that it replaces still
// run.
const rolloutWait = 10 * time.Second

// inferredGangWait applies to inferred gangs: pods that gpupool grouped heuristically, and that may be independent. It
// is how long such a gang waits before its pods start as they would without gpupool. Otherwise it could wait forever: a
// ResourceQuota may block some of its pods, or no finishing pod may free the GPUs that it needs.
const inferredGangWait = 20 * time.Second

// ownerStatus predicts whether a group's owner will create more pods.
type ownerStatus struct {
	state           workload.State
	isDeleted       bool
	isQueued        bool // it creates no pod before it is placed again
	hasDesiredCount bool // surplus is valid
	surplus         int  // existing pods minus desired pods
}

func (o *ownerStatus) hasAllPods() bool { return o.hasDesiredCount && o.surplus >= 0 }

// wasWithdrawn reports whether the owner's user has deleted it, suspended it or scaled it down. A deletion counts only
// if this server saw a pod end, since an owner that vanished during an outage may have failed first.
func (o *ownerStatus) wasWithdrawn(sawPod bool) bool {
	return o.isDeleted && sawPod || o.state == workload.Suspended || o.hasAllPods()
}

// syncOwner reads a group's owners, and caches the result for all its tasks, which may be thousands. It also
// resumes an owner that was suspended for a preemption. An owner that cannot be read is assumed to be active.
func (in *Intake) syncOwner(ctx context.Context, g *group) *ownerStatus {
	if g.ownerStatus != nil {
		return g.ownerStatus
	}
	status := &ownerStatus{}
	began := time.Now()
	g.ownerStatus = status
	if g.Path == "" { // The pods have no controller, so nothing will replace them.
		status.state = workload.Failed
		return status
	}
	owner, err := in.Owners.Read(ctx, g.Workload)
	if err != nil {
		return status
	}
	status.state = owner.State()
	status.isDeleted = owner.IsDeleted()
	if status.state != workload.Active {
		return status
	}
	status.isQueued = owner.JobState() == workload.JobQueued
	if owner.JobState() == workload.JobPreempted {
		if err := in.Evictor.ResumeJob(ctx, g.Path, owner); err != nil {
			in.Log.Warn("cannot resume a preempted job yet", "job", g.Path, "err", err)
		}
		return status
	}

	// Compare the existing pods with the number that the owner wants now.
	if g.samplePod == nil {
		return status
	}
	if w, err := in.workloadOf(ctx, g.samplePod, began); err == nil && w.UID == g.UID {
		g.Workload = w
		status.hasDesiredCount = w.Gang.DesiredPods != workload.DesiredPodsUnknown
		status.surplus = in.countPods(ctx, g) - w.Gang.DesiredPods
	}
	if !status.hasDesiredCount || status.surplus != 0 {
		g.atDesiredCountSince = time.Time{}
	} else if g.atDesiredCountSince.IsZero() {
		g.atDesiredCountSince = began
	}
	return status
}

// countPods counts the pods that count towards the owner's desired number (see replicaGroupKey). A gated pod is counted
// only once it has been assigned to a group, and so has had the chance to fill a vacancy.
func (in *Intake) countPods(ctx context.Context, g *group) (n int) {
	if g.Gang.DesiredPods == workload.DesiredPodsUnknown {
		return 0
	}
	replicaGroup := replicaGroupKey(g.Workload)
	for _, p := range in.Pods.ControllerPodsIn(g.samplePod.Namespace) {
		if podinfo.IsTerminal(p) && !g.Gang.CountsSucceeded {
			continue
		}
		if in.pods.of(p.UID).replicaGroup == "" && !podinfo.IsGated(p) { // it started before this server did
			if w, err := in.workloadOf(ctx, p, time.Time{}); err == nil {
				in.pods.edit(p.UID).replicaGroup = replicaGroupKey(w)
			}
		}
		if in.pods.of(p.UID).replicaGroup == replicaGroup {
			n++
		}
	}
	return n
}

// isAbandoned reports whether a missing pod is no longer expected to be replaced. The wait for a replacement is
// limited to replacementWait, or to the longer jobReplacementWait in two cases:
//
//   - The owner is a Job, which backs off before it replaces a pod.
//   - The task is queued, and so holds no GPUs, and its owner has a desired pod count or may be resuming from suspension.
func (in *Intake) isAbandoned(ctx context.Context, g *group, missingSince time.Time, queued bool) bool {
	if job := in.jobs.of(g.UID).suspended; job != nil { // Its pods come when it is resumed, but no more than a probe has counted.
		return job.isProbed && queued
	}
	o := in.syncOwner(ctx, g)
	timeout := replacementWait
	if g.BacksOff() || queued && (o.hasDesiredCount || g.SuspendField != nil) {
		timeout = jobReplacementWait
	}
	return o.state != workload.Active ||
		o.hasAllPods() ||
		g.UnreadableOwner != "" && !g.Gang.SizeFromAnnotation || // Neither the owner nor an annotation promises a new pod.
		time.Since(missingSince) > timeout
}

// submitUndersizedGangs submits gangs that are below their size but will get no more pods, because some pods have
// completed, or started before gpupool was installed. On the pods of other incomplete gangs it records an event.
func (in *Intake) submitUndersizedGangs(ctx context.Context) {
	var names []string
	for name, g := range in.groups { // map order is irrelevant: groups beyond the read budget get another chance
		if n := len(g.unassigned); n == 0 || n >= g.Gang.Size ||
			g.Gang.Elastic && in.countSlots(g) >= g.Gang.Size || // Its tasks already cover the gang's minimum size.
			podinfo.IsStaggered(name) { // Such a gang is submitted before all of its pods exist anyway.
			continue
		}
		in.ownerReadsLeft-- // Each resync may read only so many owners.
		plainJobTimedOut := g.Gang.MaybeIndependent && time.Since(g.lastArrival) > inferredGangWait
		if plainJobTimedOut || in.ownerReadsLeft >= 0 && in.syncOwner(ctx, g).hasAllPods() {
			g.submitUndersized = true
			names = append(names, name)
		} else if g.rejectedAt.IsZero() {
			for _, p := range g.unassigned {
				in.recordEvent(p, fmt.Sprintf("is waiting for its gang: %d of %d pods exist", len(g.unassigned), g.Gang.Size))
			}
		}
	}
	in.submitGroups(ctx, names)
}

// reconcileQueuedTask puts a queued task on hold while it lacks pods, and ends it if they will not come. Only a queued
// task can be held, so one that has just started is left alone. A task that has enough pods is not held, but it is
// broken up if waiting as a gang would block those pods.
func (in *Intake) reconcileQueuedTask(ctx context.Context, g *group, task *podTask) {
	pods, enough := in.Pods.GatedPodsOf(task.TaskPods)
	if enough {
		// No pod is missing, but the gang may have to be split if only some of its pods can get GPUs.
		if task.Inferred && time.Since(g.lastArrival) > inferredGangWait &&
			(in.fitsQuotaOnlyInPart(task, pods) || !task.Held && in.Nodes.FitsPartially(pods[0], task.Members)) {
			in.breakUp(ctx, g, task, true /* singly */)
		} else {
			in.unblockRollout(ctx, g, task, len(pods))
		}
		return
	}

	// Pods are missing. Hold the task, so that it gets no GPUs that it could not use.
	if !task.heldByIntake && in.q.Hold(ctx, task.Task, true /* hold */) != nil {
		return
	}
	task.heldByIntake = true
	in.Pods.VacateUngated(task.TaskPods)
	if task.incompleteSince.IsZero() {
		task.incompleteSince = time.Now()
	}

	inferredGangTimedOut := task.Inferred && len(pods) > 0 && time.Since(g.lastArrival) > inferredGangWait
	if inferredGangTimedOut || in.isAbandoned(ctx, g, task.incompleteSince, true /* queued */) {
		in.cancelAbandoned(ctx, task)
	}
}

// unblockRollout breaks up a queued gang that would block a rolling update. Either the gang is sized for pods that will
// never be created, or it waits for the GPUs of the old pods. The old pods end only once new ones are ready, so in that
// case the new pods must start one by one, as they would without gpupool.
func (in *Intake) unblockRollout(ctx context.Context, g *group, task *podTask, podCount int) {
	if !podinfo.IsStaggered(task.Name) || // Only a gang whose pods are created one after another can block a rollout.
		task.Members == 1 ||
		time.Since(task.submitted) < rolloutWait ||
		podCount == task.Members && !g.Gang.SizeFromAnnotation {
		return
	}
	// The owner will create no more pods, yet the gang is incomplete, or old pods remain as a surplus.
	if o := in.syncOwner(ctx, g); o.hasAllPods() && (podCount < task.Members || o.surplus > 0) {
		in.breakUp(ctx, g, task, o.surplus > 0 /* singly */)
	}
}

// breakUp cancels a queued gang. Its pods are queued again, together or singly.
func (in *Intake) breakUp(ctx context.Context, g *group, task *podTask, singly bool) {
	if in.q.Cancel(ctx, task.Task) == nil {
		g.submitSingly = singly
		g.submitUndersized = true
		in.forgetTask(g, task)
		task.Task = 0 // reconcileGroups drops tasks without an ID.
	}
}

// reconcileMembers handles the vacancies of a placed task. A member without a pod keeps its GPUs until there is a
// replacement, or until its controller will create none.
//
// Given an empty runner.Exit, EndMemberWithoutPod ends a member as a success, which leaves the rest of its gang
// running. With nil, the exit status of its last pod is used.
func (in *Intake) reconcileMembers(ctx context.Context, g *group, task *podTask) {
	vacant, anyMemberHasPod, sample := in.Pods.ReconcileVacancies(ctx, task.TaskPods)
	g.samplePod = cmp.Or(g.samplePod, sample)
	for id, vacancy := range vacant { // map order is irrelevant: the iterations are independent
		switch {
		case vacancy.AwaitingCreation && anyMemberHasPod:
			// The pod was never created. End the member once the owner has all its pods.
			in.syncOwner(ctx, g) // This updates g.atDesiredCountSince.
			if !g.atDesiredCountSince.IsZero() && time.Since(g.atDesiredCountSince) >= resyncEvery {
				in.Pods.EndMemberWithoutPod(id, &runner.Exit{})
			}

		case vacancy.Crashed && g.BacksOff() && (task.Inferred || !anyMemberHasPod) && // No other pod depends on the crashed one.
			(in.Pods.CountGated() > 0 || time.Since(vacancy.Since) > replacementWait):
			in.Pods.EndMemberWithoutPod(id, nil) // A Job's backoff grows to minutes, so let other tasks use the GPUs.

		case !vacancy.NeverHadPod && in.syncOwner(ctx, g).isQueued: // Its next pods get a new task.
			if !anyMemberHasPod {
				in.Pods.Abandon(task.TaskPods)
				in.cancelAbandoned(ctx, task)
				return
			}

		case !in.isAbandoned(ctx, g, vacancy.Since, false /* queued */): // Keep waiting for a replacement.

		// From here on no replacement is expected, and isAbandoned has set g.ownerStatus. Cancel the whole task if the
		// member never had a pod, or if all pods are gone by the choice of the owner's user.
		case vacancy.NeverHadPod,
			!anyMemberHasPod && !vacancy.Failed && g.ownerStatus.wasWithdrawn(sample != nil):
			in.Pods.Abandon(task.TaskPods)
			in.cancelAbandoned(ctx, task)
			return

		// The workload does not need this member any more, so it ends as a success.
		case g.ownerStatus.state == workload.Succeeded, anyMemberHasPod && g.continuesWithout(vacancy):
			in.Pods.EndMemberWithoutPod(id, &runner.Exit{})
		default:
			in.Pods.EndMemberWithoutPod(id, nil)
		}
	}
}

// continuesWithout reports whether the rest of a gang keeps running when a vacant member is ended. It returns false
// if the owner has ended and that member failed, or if a fixed-size gang still needs the missing pod.
func (g *group) continuesWithout(v members.Vacancy) bool {
	if g.ownerStatus.state == workload.Active {
		return g.ownerStatus.hasAllPods() || g.Gang.Elastic || g.Gang.SizeUnknown
	}
	return !v.Failed
}

// cancelAbandoned ends a task whose controller creates no more pods for it.
func (in *Intake) cancelAbandoned(ctx context.Context, task *podTask) {
	if in.q.Cancel(ctx, task.Task) == nil {
		in.Log.Info("ending a task, because its controller no longer creates pods", "task", task.Task, "of", task.Name)
	}
}
