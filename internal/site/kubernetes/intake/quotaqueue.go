package intake

import (
	"cmp"
	"context"
	"reflect"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site"
	"github.com/gpupool/gpupool/internal/site/kubernetes/kubeapi"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
	"github.com/gpupool/gpupool/internal/site/kubernetes/standin"
)

// The waiting tasks of a namespace claim the room of its ResourceQuotas in queue order, and those that get none are held.
// So they preempt only for pods that can be created, and a stream of small jobs cannot starve a large one. A task that fits
// on free GPUs may pass earlier ones while those merely wait for GPUs.

// quotaWaiter is a queued task, or a suspended job without one, because the quota has cut its gang short.
type quotaWaiter struct {
	task *podTask
	job  *waitingJob
	pods []*corev1.Pod

	needsRoom bool // the quotas do not count its pods
	isHeld    bool
	since     time.Time
}

// roomEstimate brackets a quota's room, which counts a suspended job's pods for a moment after they are gone. It takes
// the lower figure to release a task and the higher to hold one, so that the lag interrupts no preemption.
type roomEstimate struct{ listed, expected kubeapi.Room }

func (r roomEstimate) shortageOf(w *quotaWaiter) (shortage string) {
	switch {
	case !w.needsRoom:
		_, shortage = r.listed.Without(w.pods).After(w.pods)
	case w.isHeld:
		_, shortage = r.listed.After(w.pods)
	default:
		_, shortage = r.expected.After(w.pods)
	}
	return shortage
}

func (r *roomEstimate) charge(w *quotaWaiter) {
	if w.needsRoom {
		r.listed, _ = r.listed.After(w.pods)
		r.expected, _ = r.expected.After(w.pods)
	}
}

// roomQueue is one namespace's room, as far as its waiters have been admitted.
type roomQueue struct {
	actual    roomEstimate // less the tasks that have passed
	unclaimed roomEstimate // less all earlier waiters
	afterJobs kubeapi.Room // once the namespace's GPU jobs have ended

	released   []work.TaskID
	requests   []work.Request // of those
	isBlocked  bool           // nobody may pass, as while an earlier waiter lacks room that running jobs will give back
	passesLeft int
}

// maxPassChecks bounds the tasks of a namespace that one round compares with all nodes.
const maxPassChecks = 32

func (q *roomQueue) hasWaiters() bool { return q.isBlocked || len(q.released) > 0 }

// admit returns the obstacle of the next waiter, or "".
func (in *Intake) admit(q *roomQueue, w *quotaWaiter) (obstacle string) {
	shortage := ""
	if w.needsRoom {
		shortage = q.actual.shortageOf(w)
	}
	switch {
	case shortage != "":
		obstacle = awaitsRoom + shortage
		afterJobs := q.afterJobs
		if w.job != nil && time.Since(w.job.suspendedAt) < quotaLag { // Its own pods may still be counted.
			afterJobs = afterJobs.Without(w.pods[:min(len(w.pods), len(w.job.standIns))])
		}
		if _, lasting := afterJobs.After(w.pods); lasting != "" { // It must not stop its namespace for good.
			return obstacle
		}
		q.isBlocked = true
	case !w.needsRoom && !q.hasWaiters(), q.unclaimed.shortageOf(w) == "":
	case in.mayPass(q, w):
		q.actual.charge(w)
	default:
		obstacle = awaitsTurn
	}
	q.unclaimed.charge(w)
	return obstacle
}

// mayPass reports whether a waiter can start without a preemption, and spoils none by taking the room.
func (in *Intake) mayPass(q *roomQueue, w *quotaWaiter) bool {
	q.passesLeft--
	isAboutToStart := func(id work.TaskID) bool { return !in.q.NeedsCapacity(id) }
	isAlike := func(r work.Request) bool { return w.task != nil && reflect.DeepEqual(r, w.task.Request) } // That could start as well.
	if q.isBlocked || q.passesLeft < 0 || slices.ContainsFunc(q.requests, isAlike) {
		return false
	}
	if !in.Nodes.FitsNow(w.pods) || slices.ContainsFunc(q.released, isAboutToStart) {
		return false
	}
	if w.isHeld { // The next would count the same free GPUs.
		q.passesLeft = 0
	}
	return true
}

// syncQuotaQueues is called after each listing of the quotas.
func (in *Intake) syncQuotaQueues(ctx context.Context) {
	in.rooms.queues = map[string]*roomQueue{}
	for namespace, waiters := range in.quotaWaiters(ctx) { // map order is irrelevant: the iterations are independent
		q := in.newRoomQueue(namespace, waiters)
		in.rooms.queues[namespace] = q
		slices.SortFunc(waiters, inQueueOrder)
		for _, w := range waiters {
			wasBlocked := q.isBlocked
			obstacle := in.admit(q, w)
			if q.isBlocked && !wasBlocked && w.task != nil && w.job != nil {
				in.preemptForRoom(ctx, w)
			}
			if w.task == nil {
				in.retryGang(ctx, w.job, w.pods, obstacle)
				q.isBlocked = q.isBlocked || obstacle == "" // It is about to take its room.
				continue
			}
			in.setObstacle(ctx, w.task, obstacle)
			if obstacle == "" {
				q.released, q.requests = append(q.released, w.task.Task), append(q.requests, w.task.Request)
			}
		}
	}
}

func inQueueOrder(a, b *quotaWaiter) int {
	rank := func(w *quotaWaiter) (priority, class int, id work.TaskID) {
		class = int(podinfo.PriorityOf(w.pods[0]))
		if w.task != nil {
			id, class = w.task.Task, int(w.task.SubPriority)
		}
		return map[string]int{"high": -1, "low": 1}[w.pods[0].Annotations[podinfo.AnnotationPriority]], -class, id
	}
	priorityA, classA, idA := rank(a)
	priorityB, classB, idB := rank(b)
	return cmp.Or(priorityA-priorityB, classA-classB, a.since.Compare(b.since), cmp.Compare(idA, idB), cmp.Compare(a.pods[0].Name, b.pods[0].Name))
}

func (in *Intake) setObstacle(ctx context.Context, task *podTask, obstacle string) {
	switch {
	case obstacle == task.obstacle:
	case obstacle != "":
		in.holdFor(ctx, task, obstacle)
	case in.q.Hold(ctx, task.Task, false /* hold */) == nil:
		task.obstacle, task.Held, task.explainedAt = "", false, time.Time{}
	}
}

// retryGang resumes a job once the quota has room for its whole gang.
func (in *Intake) retryGang(ctx context.Context, job *waitingJob, pods []*corev1.Pod, obstacle string) {
	switch {
	case obstacle != "":
		in.warn(job.Ref, "is not queued until its whole gang can be created, and waits until "+obstacle)
	case time.Since(job.suspendedAt) >= resumeWait && in.resume(ctx, job) == nil:
		job.standIns = pods // These are to come.
	}
}

// quotaWaiters lists the waiters of the namespaces that have a quota, or had one.
func (in *Intake) quotaWaiters(ctx context.Context) map[string][]*quotaWaiter {
	all := map[string][]*quotaWaiter{}
	var live map[work.TaskID]site.Adopted
	for _, g := range in.groups { // map order is irrelevant: sorted by the caller
		namespace, job := g.Ref.Namespace, in.jobs.of(g.UID).suspended
		for _, task := range g.tasks {
			if task.obstacle == awaitsLabels || task.obstacle == "" && len(in.rooms.byNamespace[namespace]) == 0 {
				continue
			}
			if live == nil {
				live = in.liveTasks()
			}
			latest := live[task.Task]
			if !latest.Held {
				task.obstacle = ""
			}
			pods, enough := in.Pods.GatedPodsOf(task.TaskPods)
			isHeldForOtherCause := latest.Held && (task.obstacle == "" || task.heldByIntake)
			switch {
			case !latest.Queued, !enough, len(pods) == 0, isHeldForOtherCause:
			case in.canGiveWay(ctx, g, pods):
				all[namespace] = append(all[namespace], &quotaWaiter{task, job, pods, job != nil, latest.Held, task.submitted})
			case !in.RemoteJobs.IsDispatched(g.UID):
				in.setObstacle(ctx, task, "")
			}
		}
	}
	for _, job := range in.suspendedJobs() {
		if groups := in.groupsOf(job.standIns); len(groups) > 0 && !job.isProbed && !slices.ContainsFunc(groups, in.hasWholeGang) {
			pods := slices.Clone(job.standIns)
			for _, g := range groups {
				pods = append(pods, in.missingPodsOf(g)...)
			}
			w := &quotaWaiter{job: job, pods: pods, needsRoom: true, isHeld: true, since: pods[0].CreationTimestamp.Time}
			all[job.Ref.Namespace] = append(all[job.Ref.Namespace], w)
		}
	}
	return all
}

// canGiveWay reports whether a hold leaves a task's room to others, sooner or later. Its job must be suspended for that, so
// its running pods must be able to end without the task.
func (in *Intake) canGiveWay(ctx context.Context, g *group, pods []*corev1.Pod) bool {
	if in.jobs.of(g.UID).suspended != nil {
		return true
	}
	isLeftAlone := in.jobs.of(g.UID).resumed != nil || time.Now().Before(in.jobs.of(g.UID).leftAloneUntil) || in.RemoteJobs.IsDispatched(g.UID)
	return g.MayWaitSuspended && !isLeftAlone && pods[0].Spec.NodeName == "" && (g.IsPlainJob() || !in.hasStartedPod(ctx, g.Workload))
}

func (in *Intake) newRoomQueue(namespace string, waiters []*quotaWaiter) *roomQueue {
	var leaving, placed []*corev1.Pod
	for _, job := range in.suspendedJobs() {
		if job.Ref.Namespace == namespace && time.Since(job.suspendedAt) < quotaLag {
			leaving = append(leaving, job.standIns...)
		}
		if job.Ref.Namespace == namespace && !job.placedAt.IsZero() {
			placed = append(placed, job.standIns...)
		}
	}
	for _, w := range waiters {
		if !w.needsRoom && !slices.ContainsFunc(in.groups[w.task.Name].tasks, func(k *podTask) bool { return !k.Queued }) {
			leaving = append(leaving, w.pods...) // Its job is about to be suspended.
		}
	}
	listed := in.rooms.byNamespace[namespace]
	ofJobs := slices.DeleteFunc(in.Pods.ControllerPodsIn(namespace), func(p *corev1.Pod) bool {
		return standin.Is(p) || podinfo.IsTerminal(p) || podinfo.RunsIndefinitely(p)
	})
	room, _ := in.lessResumed(listed, namespace).After(placed)
	estimate := roomEstimate{room, room.Without(leaving)}
	return &roomQueue{actual: estimate, unclaimed: estimate, afterJobs: listed.Without(ofJobs), passesLeft: maxPassChecks}
}
