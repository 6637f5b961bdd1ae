package intake

import (
	"context"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
	"github.com/gpupool/gpupool/internal/site/kubernetes/standin"
	"github.com/gpupool/gpupool/internal/site/kubernetes/workload"
)

// This file resumes the jobs that suspend.go has suspended, and sees to it that they get their pods or give back their GPUs.

const (
	// resumeWait is how long a placed task waits until its job can be resumed. Quotas take a moment to notice deleted pods.
	resumeWait = 5 * time.Second
	// podsWait is how long it waits in all. After 30 s, the engine would suspect its GPUs.
	podsWait = 20 * time.Second
)

// resumeIfPlaced resumes a group's job if it is suspended, and one of the group's tasks is being started.
func (in *Intake) resumeIfPlaced(ctx context.Context, g *group) {
	if job := in.jobs.of(g.UID).suspended; job != nil && job.placedAt.IsZero() && slices.ContainsFunc(g.tasks, in.awaitsFirstPod) {
		job.placedAt = time.Now()
		in.resumePlaced(ctx, job)
	}
}

func (in *Intake) awaitsFirstPod(task *podTask) bool {
	return !task.Queued && in.Pods.AwaitsFirstPod(task.TaskPods)
}

// resumePlaced is repeated until it has resumed a job, or has requeued its tasks.
func (in *Intake) resumePlaced(ctx context.Context, job *waitingJob) {
	if time.Since(job.suspendedAt) < resumeWait && in.Pods.AnyHidden(job.hidden) {
		return // Its controller might delete them once they have started.
	}
	var placed []*podTask
	for _, g := range in.groupsOf(job.standIns) {
		for _, task := range g.tasks {
			if in.awaitsFirstPod(task) {
				placed = append(placed, task)
			}
		}
	}
	if len(placed) == 0 {
		job.placedAt = time.Time{}
		return
	}
	// One task is enough for a sweep to make progress.
	first, _ := in.Pods.GatedPodsOf(placed[0].TaskPods)
	obstacle := in.shortageNow(ctx, job.Ref.Namespace, first)
	if obstacle == "" {
		err := in.resume(ctx, job)
		if err == nil {
			return
		}
		obstacle = "its job cannot be resumed: " + err.Error()
	}
	if time.Since(job.placedAt) > resumeWait {
		job.placedAt = time.Time{}
		for _, task := range placed {
			in.giveBackGPUs(ctx, job, task, obstacle)
		}
	}
}

func (in *Intake) giveBackGPUs(ctx context.Context, job *waitingJob, task *podTask, why string) {
	in.q.StartOverdue(ctx, site.Overdue{Task: task.Task, Epoch: task.Epoch, Reason: why, EvenIfQueueEmpty: true})
	in.Pods.GiveUpFirstPods(task.TaskPods, why)
	task.obstacle, task.explainedAt = "", time.Time{}
	in.warn(job.Ref, "has given back its GPUs, and is queued again: "+why)
}

// resume lets a suspended job create its pods. It is no error if the job has left the queue.
func (in *Intake) resume(ctx context.Context, job *waitingJob) error {
	owner, err := in.Owners.Read(ctx, job.Workload)
	if err != nil || in.letGoUnlessQueued(job, owner) {
		return err
	}
	if err := in.Evictor.ResumeJob(ctx, job.Path, owner); err != nil {
		return err
	}
	job.resumedAt, job.podsDueBy = time.Now(), time.Now().Add(podsWait)
	if !job.placedAt.IsZero() {
		job.podsDueBy = job.placedAt.Add(podsWait)
	}
	job.groups = in.groupsOf(job.standIns)
	for _, g := range job.groups {
		for _, task := range g.tasks {
			_, hadPods := in.Pods.GatedPodsOf(task.TaskPods)
			task.expectsPods = hadPods && task.obstacle == ""
		}
	}
	in.jobs.edit(job.UID).resumed = job
	in.dropStandIns(job)
	return nil
}

// letGoUnlessQueued forgets a job that has been deleted, paused or resumed, and reports whether it has.
func (in *Intake) letGoUnlessQueued(job *waitingJob, owner *workload.Object) bool {
	isQueued := owner.JobState() == workload.JobQueued && !owner.HasEnded() && !owner.IsPaused()
	if !isQueued {
		in.dropStandIns(job)
	}
	return !isQueued
}

// dropStandIns has the job's groups reconciled, as if real pods had been deleted.
func (in *Intake) dropStandIns(job *waitingJob) {
	in.jobs.edit(job.UID).suspended = nil
	for _, p := range job.standIns {
		in.UpdatePod(p, true /* gone */)
	}
	for _, g := range in.groupsOf(job.standIns) {
		for _, task := range g.tasks {
			in.Pods.VacateUngated(task.TaskPods)
			if task.obstacle != "" { // It stays on hold until it has pods.
				task.obstacle, task.heldByIntake, task.incompleteSince = "", true, time.Now()
			}
		}
	}
	in.Pods.Unhide(job.hidden)
	job.hidden = nil
}

// resumeOwnerOf resumes the job that a stand-in belongs to. After an error, the caller's next round tries again.
func (in *Intake) resumeOwnerOf(ctx context.Context, standIn *corev1.Pod) {
	w, err := in.workloadOf(ctx, standIn, time.Time{})
	if job := in.jobs.of(w.UID).suspended; err == nil && job != nil {
		err = in.resume(ctx, job)
	}
	if err != nil {
		in.Log.Warn("cannot resume a queued job yet", "job", w.Path, "err", err)
	}
}

// belongsToSuspendedJob reports whether a gated pod must not be queued. It may have been created just before the suspension.
func (in *Intake) belongsToSuspendedJob(ctx context.Context, p *corev1.Pod, w workload.Workload) bool {
	record := in.jobs.of(w.UID)
	job, mayBeQueued := record.suspended, record.resumed == nil && w.Top != nil && w.Top.JobState() == workload.JobQueued
	if job == nil && !mayBeQueued || standin.Is(p) || p.Spec.NodeName != "" {
		return false
	}
	owner, err := in.Owners.Read(ctx, w)
	if err != nil || job == nil {
		return err != nil || owner.JobState() == workload.JobQueued // The next resync looks again.
	}
	if in.letGoUnlessQueued(job, owner) {
		return false
	}
	job.hidden = append(job.hidden, p)
	return in.Pods.Hide([]*corev1.Pod{p}, nil /* tasks */)
}

// awaitsRestOfGang reports whether a resumed task must not take the pods that exist so far. Those would start alone, and
// the others may never come.
func awaitsRestOfGang(g *group, task *podTask) bool {
	return task.expectsPods && len(g.unassigned) < task.Members && !podinfo.IsStaggered(task.Name)
}

// giveBackIfOutgrown requeues a placed task whose pods are larger than their stand-ins, and reports whether it has. Without
// a dry run, a Job's stand-ins lack what admission adds, such as a sidecar. Each start on that placement would fail.
func (in *Intake) giveBackIfOutgrown(ctx context.Context, g *group, task *podTask) bool {
	job := in.jobs.of(g.UID).resumed
	if job == nil || !task.expectsPods || task.Request.QuotaOnlyMilli > 0 || !in.awaitsFirstPod(task) {
		return false
	}
	cpuMilli, memMiB := podinfo.MaxRequests(g.unassigned)
	if cpuMilli <= task.Request.CPUMilli && memMiB <= task.Request.MemMiB {
		return false
	}
	in.giveBackGPUs(ctx, job, task, "admission has given its pods more CPUs or memory than it was queued with")
	return true
}

// endResumptions stops waiting for the pods of resumed jobs, once all have come or their time is up.
func (in *Intake) endResumptions(ctx context.Context) {
	for _, job := range in.resumedJobs() {
		hasAllPods := job.arrived >= len(job.standIns)
		// If its pods are refused, its deadline must not pass before it is suspended again.
		risksDeadline := job.arrived == 0 && job.DeadlineSeconds > 0 && time.Since(job.resumedAt).Seconds() > max(float64(job.DeadlineSeconds)/2, 2)
		if !hasAllPods && !risksDeadline && time.Now().Before(job.podsDueBy) {
			continue
		}
		in.jobs.edit(job.UID).resumed = nil
		in.rooms.readAt = time.Time{} // The listed quotas may not count its pods yet.
		in.endResumption(ctx, job, hasAllPods)
	}
}

func (in *Intake) endResumption(ctx context.Context, job *waitingJob, hasAllPods bool) {
	waited := podsWait
	if time.Now().Before(job.podsDueBy) {
		waited = time.Since(job.resumedAt).Round(time.Second)
	}
	var tasks []work.TaskID
	for _, g := range job.groups {
		for _, task := range g.tasks {
			tasks = append(tasks, task.Task)
			if task.expectsPods && !hasAllPods && in.awaitsFirstPod(task) {
				in.giveBackGPUs(ctx, job, task, "its job was resumed, but not all its pods came within "+work.FormatDuration(waited))
				in.jobs.edit(job.UID).missedPodsWait = job.arrived > 0 && time.Since(g.lastArrival) < resumeWait && !in.hasStartedPod(ctx, job.Workload)
			}
			task.expectsPods = false
		}
	}
	// Once it has real pods, they say what it needs. They do not arrive here if its namespace is no longer managed.
	if job.arrived > 0 || !in.Pods.IsManaged(job.Ref.Namespace) || in.hasStartedPod(ctx, job.Workload) {
		return
	}
	switch owner, err := in.Owners.Read(ctx, job.Workload); {
	case err != nil, owner.Metadata.Generation != job.stored.Generation+1, owner.HasActivePods():
	case job.isProbed: // The next probe may say why its pods are refused.
		r := in.jobs.edit(job.UID)
		r.gotNoPods, r.triedAt = in.shortageNow(ctx, job.Ref.Namespace, job.standIns[:1]) == "", time.Now()
		in.hold(ctx, job.Path, owner)
	default:
		in.suspend(ctx, &waitingJob{Workload: job.Workload, stored: job.stored}, owner, tasks)
	}
}
