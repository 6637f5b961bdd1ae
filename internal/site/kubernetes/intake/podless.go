package intake

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	corev1 "k8s.io/api/core/v1"

	"github.com/gpupool/gpupool/internal/site/kubernetes/workload"
)

// holdPodlessJobs holds the Jobs that need it, and that no pod has brought into the queue. Admission has missed their creation, or
// their ResourceQuota has filled up since.
func (in *Intake) holdPodlessJobs(ctx context.Context) {
	began := time.Now()
	groups := sync.OnceValue(in.groupsByJob)
	for uid, r := range in.jobs { // map order is irrelevant: the next tick takes the rest
		job := r.watched
		if job != nil && job.HasActivePods() {
			r.gotNoPods, r.triedAt = false, time.Time{}
		}
		if job == nil || job.JobState() != workload.JobAdmitted || job.HasActivePods() || !job.CanBeHeld() || r.resumed != nil {
			r.podlessSince = time.Time{}
			continue
		}
		r.podlessSince = cmp.Or(r.podlessSince, began)
		isDue := began.Sub(r.podlessSince) >= suspendAfter && began.After(r.leftAloneUntil) && time.Since(began) < writeBudget
		if !isDue || !in.Pods.IsManaged(job.Metadata.Namespace) {
			continue
		}
		in.syncRooms(ctx)
		if !in.waitsForNothing(job.Object) || slices.ContainsFunc(groups()[uid], in.hasPodsLeft) {
			continue
		}
		r.leftAloneUntil = began.Add(resyncEvery)
		if owner, err := in.Owners.Read(ctx, job.workload()); err == nil && in.waitsForNothing(owner) && in.hold(ctx, job.path, owner) {
			r.leftAloneUntil = time.Time{}
		}
	}
}

// hold sends a Job back to the queue, unless it has changed since it was read. It reports whether it has.
func (in *Intake) hold(ctx context.Context, path string, job *workload.Object) bool {
	change := workload.Change{State: workload.JobQueued, IfVersion: job.Metadata.ResourceVersion}
	return job.JobState() == workload.JobAdmitted && job.CanBeHeld() && in.Evictor.Change(ctx, path, job.SuspendField(), change) == nil
}

// waitsForNothing reports whether a Job needs a hold, and lacks pods for another reason than its own back-off.
func (in *Intake) waitsForNothing(job *workload.Object) bool {
	room := in.rooms.byNamespace[job.Metadata.Namespace]
	mayBackOff, countsByIndex := job.HasFailedPods()
	if job.HasActivePods() || countsByIndex || !job.NeedsHold(len(room) > 0) {
		return false
	}
	template, _ := job.TemplatePod()
	_, shortage := room.After([]*corev1.Pod{template})
	return !mayBackOff || shortage != ""
}

// hasPodsLeft reports whether a group has pods that its Job no longer counts, or does not count yet.
func (in *Intake) hasPodsLeft(g *group) bool {
	return len(in.gatedPodsOf(g)) > 0 || slices.ContainsFunc(g.tasks, func(k *podTask) bool { return in.Pods.HasPod(k.TaskPods) })
}
