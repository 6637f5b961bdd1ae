package intake

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site"
	"github.com/gpupool/gpupool/internal/site/kubernetes/members"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
)

// This file turns the groups of group.go into tasks. submitGroups first uses a group's unassigned pods to replace the
// missing pods of its tasks, and then submits the rest as new tasks, one per gang.

// unknownSizeGangWait is how long after its latest pod a gang of unknown size is considered complete.
const unknownSizeGangWait = 2 * time.Second

// nextSize returns the number of members of a group's next task, or 0 if its unassigned pods must wait for more.
func (in *Intake) nextSize(name string, g *group) int {
	size, unassigned := g.Gang.Size, len(g.unassigned)
	switch {
	case unassigned == 0:
		return 0
	case g.submitSingly,
		g.Gang.MaybeIndependent && len(g.tasks) > 0, // A plain Job's later pods start one by one.
		g.unassigned[0].Spec.NodeName != "":         // The pod already runs.
		return 1
	case g.Gang.SizeUnknown && time.Since(g.lastArrival) < unknownSizeGangWait: // More pods may still arrive.
		return 0
	case g.Gang.SizeUnknown:
		return unassigned
	case g.Gang.Elastic, !g.Gang.SizeFromAnnotation && size > 1 && len(g.tasks) > 0:
		// Pods that the existing tasks cover do not count again.
		size = max(1, size-in.countSlots(g))
	}
	switch {
	// A staggered gang is submitted at its full size before all of its pods exist.
	case unassigned >= size || podinfo.IsStaggered(name) && !g.submitUndersized:
		return size
	case g.submitUndersized:
		return unassigned
	}
	return 0
}

// countSlots counts the members of a group's tasks that have not succeeded yet, with or without a pod.
func (in *Intake) countSlots(g *group) (n int) {
	for _, k := range g.tasks {
		slots, _ := in.Pods.UnfinishedMembers(k.TaskPods)
		n += slots
	}
	return n
}

// deferredGroups names the groups to submit at this tick.
func (in *Intake) deferredGroups() (names []string) {
	for name, g := range in.groups { // map order is irrelevant: they are sorted
		if g.submitNextTick {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}

// submitGroups gives the unassigned pods of groups to their incomplete tasks, and submits tasks for the rest.
func (in *Intake) submitGroups(ctx context.Context, names []string) {
	var created []*podTask
	var specs []work.Spec
	for _, name := range names {
		g := in.groups[name]
		if g == nil {
			continue
		}
		g.submitNextTick = false
		in.fillVacancies(ctx, g)
		isSpokenFor := slices.ContainsFunc(g.tasks, func(k *podTask) bool { return k.expectsPods })
		if isSpokenFor || in.RemoteJobs.IsDispatched(g.UID) || time.Since(g.rejectedAt) < in.retryPause {
			continue
		}
		for {
			task, s := in.nextTask(ctx, name, g)
			if task == nil {
				break
			}
			created = append(created, task)
			specs = append(specs, s)
			g.tasks = append(g.tasks, task)
		}
		g.submitSingly, g.submitUndersized = false, false
		if g.Gang.SizeUnknown && len(g.unassigned) > 0 {
			g.submitNextTick = true
		}
	}
	in.syncPodRules(ctx, names)
	if len(created) == 0 {
		return
	}

	if err := in.defineNodeSets(ctx); err != nil { // then Submit fails too
		in.Log.Warn("cannot record which nodes some pods select", "err", err)
	}
	for i, x := range in.q.Submit(ctx, specs) {
		// The ID of a rejected task is 0. Such tasks are dropped below.
		created[i].Task = x.Task
		in.recordSubmission(created[i], x.Err)
		if x.Err == nil && created[i].obstacle != "" {
			in.holdFor(ctx, created[i], created[i].obstacle)
		}
	}
	for _, name := range names {
		if g := in.groups[name]; g != nil {
			g.tasks = slices.DeleteFunc(g.tasks, func(k *podTask) bool { return k.Task == 0 })
		}
	}
	created = slices.DeleteFunc(created, func(k *podTask) bool { return k.Task == 0 })

	// Tell the newest tasks' pods why they are queued, within this tick's budget of events.
	eventBudget := maxExplainedPerTick - in.explainedSinceTick
	created = created[max(0, len(created)-eventBudget):]
	in.explainedSinceTick += len(created)
	in.explain(created)
}

// nextTask builds a group's next task from its unassigned pods. It returns nil if no task can be formed yet.
func (in *Intake) nextTask(ctx context.Context, name string, g *group) (*podTask, work.Spec) {
	size := in.nextSize(name, g)
	isVacating := func(k *podTask) bool { return in.Pods.HasTerminatingPod(k.TaskPods) }
	if size == 0 || g.Gang.Size > 1 && slices.ContainsFunc(g.tasks, isVacating) {
		// An unassigned pod may be the replacement of a terminating one.
		return nil, work.Spec{}
	}
	pods := g.unassigned[:min(size, len(g.unassigned))]
	inputs := in.Nodes.RequestInputsOf(pods)
	s, err := in.taskSpecFor(ctx, name, g.Workload, size, pods...)
	if err != nil {
		in.recordRejection(g, pods, err)
		return nil, s
	}
	// If the owner's previous task was stopped permanently, as by a time limit, its recreated pods must not start.
	s.Hold = in.Evictor.TakeStopped(g.UID)
	if !*s.BatchPods {
		in.serverSubmittedAt = time.Now()
	}
	task := &podTask{
		TaskPods: members.NewTaskPods(site.Adopted{
			Name:     name,
			Members:  size,
			Request:  s.Request,
			Queued:   true,
			Inferred: s.InferredGang,

			SubPriority: s.SubPriority,
		}, pods),
		requestInputs: inputs,
		submitted:     time.Now(),
	}
	if !s.Hold {
		task.obstacle = in.obstacleOfNewTask(ctx, g, pods)
	}
	if task.obstacle != "" {
		s.Begin = work.TimeOf(time.Now().Add(holdDelay))
	}
	g.unassigned = g.unassigned[len(pods):]
	return task, s
}

// recordSubmission registers an accepted task. If the task was rejected, it splits the gang or records the error on the
// pods, and they are submitted again later.
func (in *Intake) recordSubmission(task *podTask, err error) {
	g := in.groups[task.Name]
	rejection, ok := errors.AsType[*work.Error](err)
	g.exceedsCluster = ok && rejection.Code == work.CodeImpossible
	tooLarge := task.Members > 1 && ok && (g.exceedsCluster || rejection.Code == work.CodeLimit)
	g.rejectedAt, g.rejection = time.Time{}, ""
	if err == nil {
		task.nextDispatch = time.Now().Add(localWait)
		in.Pods.Add(task.TaskPods)
		return
	}

	pods, _ := in.Pods.GatedPodsOf(task.TaskPods)
	switch {
	case tooLarge && g.Gang.HasMixedGPUCounts(): // Every member was sized as the largest pod. Retry with one gang per pod size.
		job := in.jobs.edit(g.UID)
		job.splitGangs = append(job.splitGangs, replicaGroupKey(g.Workload))
		for _, p := range pods {
			in.pods.edit(p.UID).group = ""
			in.Pods.Regroup(p)
		}
	case tooLarge && g.Gang.Inferred(): // The pods may be independent. Retry them one by one.
		g.unassigned = append(g.unassigned, pods...)
		g.submitSingly = true
		g.submitNextTick = true
	default:
		g.unassigned = append(g.unassigned, pods...)
		g.rejectedAt = time.Now()
		in.retryPause += time.Duration(len(pods)) * retryPausePerPod
		if text := in.describeHostShortage(pods); g.exceedsCluster && text != "" {
			in.recordHostShortage(g, pods, text)
		} else {
			in.recordRejection(g, pods, err)
		}
	}
}

// fillVacancies gives the unassigned pods of a group to its tasks that lack pods. For a staggered gang, the newest
// task is filled first, because in a rollout the older tasks are about to end.
func (in *Intake) fillVacancies(ctx context.Context, g *group) {
	g.unassigned = slices.DeleteFunc(g.unassigned, func(p *corev1.Pod) bool { return !in.Pods.IsGated(p.UID) })
	slices.SortFunc(g.unassigned, func(a, b *corev1.Pod) int { return a.CreationTimestamp.Compare(b.CreationTimestamp.Time) })
	tasks := g.tasks
	if g.Gang.Staggered {
		tasks = slices.SortedFunc(slices.Values(tasks), func(a, b *podTask) int { return cmp.Compare(b.Task, a.Task) })
	}
	if in.jobs.of(g.UID).resumed != nil { // A quota may allow only some of its pods, and the placed tasks must get those.
		isQueued := map[bool]int{true: 1}
		tasks = slices.SortedStableFunc(slices.Values(tasks), func(a, b *podTask) int { return isQueued[a.Queued] - isQueued[b.Queued] })
	}

	var complete []*podTask // These tasks no longer lack pods, so their holds are released below.
	for _, task := range tasks {
		if awaitsRestOfGang(g, task) {
			break
		}
		if len(g.unassigned) > 0 || task.Inferred {
			isOutgrown := in.giveBackIfOutgrown(ctx, g, task)
			g.unassigned = in.Pods.FillVacancies(ctx, task.TaskPods, g.unassigned)
			task.expectsPods = false
			if isOutgrown {
				in.refreshRequest(ctx, g.Gang, task)
			}
		}
		if task.incompleteSince.IsZero() { // It was not marked as lacking pods.
			continue
		}
		_, vacant := in.Pods.UnfinishedMembers(task.TaskPods)
		if _, enough := in.Pods.GatedPodsOf(task.TaskPods); enough || !vacant {
			complete = append(complete, task)
		}
	}
	if in.RemoteJobs.IsDispatched(g.UID) { // The job runs in another cluster, so its tasks stay on hold.
		return
	}
	if len(complete) > 0 {
		in.syncPodRules(ctx, []string{complete[0].Name})
	}
	for _, task := range complete {
		in.refreshRequest(ctx, g.Gang, task)
		if in.release(ctx, g, task) == nil || !task.Queued {
			task.incompleteSince = time.Time{}
			task.heldByIntake = false
		}
	}
}
