package intake

import (
	"context"
	"time"

	corev1 "k8s.io/api/core/v1"
)

// A task with all its pods may still be unable to use GPUs. It is then held for that obstacle, or it would preempt others
// for nothing.

// An obstacle completes the sentence "held until".
const (
	awaitsLabels = "its nodes have their GPU labels again"
	awaitsRoom   = "its pods can be created: "
	awaitsTurn   = "it is its turn: jobs that were queued earlier need the room in its namespace's ResourceQuota"
)

// holdDelay defers a new task until its hold has arrived. Spec.Hold would tell the next server that a time limit has
// stopped its job, and that only a user may release it.
const holdDelay = time.Second

func (in *Intake) obstacleOfNewTask(ctx context.Context, g *group, pods []*corev1.Pod) string {
	if in.Nodes.AwaitsLabels(pods[0]) {
		return awaitsLabels
	}
	namespace := g.Ref.Namespace
	q := in.rooms.queues[namespace]
	if job := in.jobs.of(g.UID).suspended; job != nil && job.isProbed && len(in.rooms.byNamespace[namespace]) > 0 {
		if q == nil {
			q = in.newRoomQueue(namespace, nil)
			in.rooms.queues[namespace] = q
		}
		return in.admit(q, &quotaWaiter{job: job, pods: pods, needsRoom: true, isHeld: true})
	}
	// Real pods may be missing from the last listing of the quotas, so they are charged too. The next round corrects that.
	if q != nil && q.hasWaiters() && in.canGiveWay(ctx, g, pods) && in.admit(q, &quotaWaiter{pods: pods, needsRoom: true, isHeld: true}) != "" {
		return awaitsTurn
	}
	return ""
}

func (in *Intake) holdFor(ctx context.Context, task *podTask, obstacle string) {
	task.obstacle = ""
	if in.q.Hold(ctx, task.Task, true /* hold */) == nil {
		task.obstacle, task.Held, task.explainedAt = obstacle, true, time.Time{}
	}
}

// release ends the intake's hold of a task. That of a suspended job stays until syncQuotaQueues has found room for it.
func (in *Intake) release(ctx context.Context, g *group, task *podTask) error {
	task.obstacle = ""
	if in.jobs.of(g.UID).suspended != nil && (task.Held || task.heldByIntake) {
		task.obstacle = awaitsTurn
		return nil
	}
	return in.q.Hold(ctx, task.Task, false /* hold */)
}

// holdForLabels reports whether a queued task waits for its nodes' labels. It keeps its request meanwhile.
func (in *Intake) holdForLabels(ctx context.Context, g *group, task *podTask) bool {
	pods, enough := in.Pods.GatedPodsOf(task.TaskPods)
	mustWait := enough && len(pods) > 0 && in.Nodes.AwaitsLabels(pods[0])
	switch {
	case mustWait && (!task.Held || task.obstacle != "" && task.obstacle != awaitsLabels): // Its user's hold must outlast ours.
		in.holdFor(ctx, task, awaitsLabels)
	case !mustWait && enough && task.obstacle == awaitsLabels:
		task.requestInputs.Pods = "" // Its request must not wait for its turn to be refreshed.
		in.refreshRequest(ctx, g.Gang, task)
		if in.release(ctx, g, task) != nil {
			task.obstacle = awaitsLabels
		}
	}
	return mustWait
}
