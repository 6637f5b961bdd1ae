package intake

import (
	"context"
	"fmt"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
	"github.com/gpupool/gpupool/internal/site/kubernetes/workload"
)

// The engine knows nothing of ResourceQuotas, so it preempts nobody for a task that is held for room in one. The intake does, by the
// engine's rule for priorities. Its victims are Jobs that it can hold, since any other's next pod would take the room again.

// preemptForRoom sends Jobs of a lower priority back to the queue, if that makes room for the first waiter that lacks it.
func (in *Intake) preemptForRoom(ctx context.Context, w *quotaWaiter) {
	namespace, preemptor := w.pods[0].Namespace, in.jobs.edit(w.job.UID)
	isVictim := func(p *corev1.Pod) bool { return slices.Contains(preemptor.victims, p.UID) && !podinfo.IsTerminal(p) }
	if slices.ContainsFunc(in.Pods.ControllerPodsIn(namespace), isVictim) {
		preemptor.victimsSeenAt = time.Now()
	}
	if time.Since(preemptor.victimsSeenAt) < quotaLag {
		return
	}
	room := in.rooms.byNamespace[namespace]
	var victims []*watchedJob
	var ending []*corev1.Pod
	for _, job := range in.possibleVictims(w, in.groupsByJob()) {
		pods := slices.DeleteFunc(in.Pods.ControllerPodsIn(namespace), func(p *corev1.Pod) bool {
			controller := metav1.GetControllerOfNoCopy(p)
			return controller == nil || controller.UID != job.uid || podinfo.IsTerminal(p)
		})
		victims, ending, room = append(victims, job), append(ending, pods...), room.Without(pods)
		if _, shortage := room.After(w.pods); shortage != "" || !in.Nodes.FitsWithout(w.pods, ending) {
			continue
		}
		preemptor.victims, preemptor.victimsSeenAt = nil, time.Now()
		for _, p := range ending {
			preemptor.victims = append(preemptor.victims, p.UID)
		}
		for _, victim := range victims {
			if in.hold(ctx, victim.path, victim.Object) {
				in.jobs.edit(victim.uid).clock.Attempt = 0
				in.offer(podEvent{owner: victim.Reference(), text: fmt.Sprintf(
					"suspended by gpupool: %s has a higher priority, and needs its room in the namespace's ResourceQuota", w.job.Name)})
			}
		}
		return
	}
}

func (in *Intake) milliOf(pods []*corev1.Pod) (milli int) {
	for _, p := range pods {
		milli += in.Nodes.QuotaFor(podinfo.GPUsOf(p))
	}
	return milli
}

// possibleVictims lists the Jobs of a waiter's namespace all of whose running tasks it may preempt, the least urgent first.
func (in *Intake) possibleVictims(w *quotaWaiter, groups map[types.UID][]*group) (jobs []*watchedJob) {
	outranked := in.q.Outranked(w.task.Task)
	if len(outranked) == 0 {
		return nil
	}
	rank := map[*watchedJob]int{}
	for uid, r := range in.jobs { // map order is irrelevant: they are sorted
		job := r.watched
		if job == nil || job.Metadata.Namespace != w.pods[0].Namespace || job.JobState() != workload.JobAdmitted || !job.CanBeHeld() {
			continue
		}
		var places []int
		for _, g := range groups[uid] {
			for _, task := range g.tasks {
				if in.Pods.HasPod(task.TaskPods) {
					places = append(places, slices.Index(outranked, task.Task))
				}
			}
		}
		if len(places) > 0 && slices.Min(places) >= 0 {
			jobs, rank[job] = append(jobs, job), slices.Max(places)
		}
	}
	slices.SortFunc(jobs, func(a, b *watchedJob) int { return rank[a] - rank[b] })
	return jobs
}
