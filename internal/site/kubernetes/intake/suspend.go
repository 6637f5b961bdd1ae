package intake

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"time"

	batchv1 "k8s.io/api/batch/v1"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/kubernetes/kubeapi"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
	"github.com/gpupool/gpupool/internal/site/kubernetes/standin"
	"github.com/gpupool/gpupool/internal/site/kubernetes/workload"
)

// A queued job that waiting would harm is suspended (docs/adr/026-suspending-queued-jobs.md). Stand-ins then take the
// place of its gated pods, and the rest of the intake treats them like those. resume.go has the way back.

// waitingJob is a job that the intake has suspended, or has just resumed.
type waitingJob struct {
	workload.Workload
	stored   *standin.Set
	standIns []*corev1.Pod
	hidden   []*corev1.Pod // its real pods, which its controller is to delete
	isProbed bool          // its stand-ins come from its template, so none is missing

	announceAt  time.Time // when it is told that it is suspended, unless it is placed by then; zero afterwards
	suspendedAt time.Time // zero unless this server has taken its pods away
	placedAt    time.Time // zero unless one of its tasks has GPUs, and waits for the job to be resumed
	resumedAt   time.Time
	podsDueBy   time.Time // once it is resumed
	groups      []*group  // those that its stand-ins were in then
	arrived     int       // its pods since then
}

const (
	// suspendAfter lets a job's controller create all its pods first.
	suspendAfter = time.Second
	// writeBudget bounds a round of suspensions or resumptions, during which no new pod is queued.
	writeBudget = 500 * time.Millisecond
	// forGood is how long the intake leaves a job alone that cannot be suspended.
	forGood = 100 * 365 * 24 * time.Hour
)

// syncSuspensions is called at each tick.
func (in *Intake) syncSuspensions(ctx context.Context) {
	for _, job := range in.suspendedJobs() {
		if !job.placedAt.IsZero() {
			in.resumePlaced(ctx, job)
		} else if !job.announceAt.IsZero() && time.Now().After(job.announceAt) {
			in.announceSuspension(job)
		}
	}
	in.endResumptions(ctx)
	in.holdPodlessJobs(ctx)
	if in.Pods.CountGated() == 0 {
		return
	}
	in.syncRooms(ctx)
	in.suspendHarmedJobs(ctx)
}

func (in *Intake) announceSuspension(job *waitingJob) {
	job.announceAt = time.Time{}
	in.offer(podEvent{owner: job.Ref, text: fmt.Sprintf("is suspended while it is queued, so that %s: gpupool resumes it when it gets its GPUs",
		cmp.Or(in.harmOf(&job.Workload), "it has no pods"))})
}

// harmOf says what waiting with gated pods would cost a job, or returns "".
func (in *Intake) harmOf(w *workload.Workload) string {
	switch {
	case w.DeadlineSeconds > 0:
		return "its deadline does not run"
	case w.HasLauncher:
		return "its launcher does not run without its workers"
	case len(in.rooms.byNamespace[w.Ref.Namespace]) > 0:
		return "its pods do not use up the namespace's ResourceQuota"
	}
	return ""
}

// suspendHarmedJobs begins with the shortest deadline.
func (in *Intake) suspendHarmedJobs(ctx context.Context) {
	began := time.Now()
	harmed := map[types.UID]*group{}
	for _, g := range in.groups { // map order is irrelevant: any group of a job will do
		isLeftAlone := in.jobs.of(g.UID).suspended != nil || in.jobs.of(g.UID).resumed != nil || began.Before(in.jobs.of(g.UID).leftAloneUntil)
		if g.MayWaitSuspended && !isLeftAlone && in.harmOf(&g.Workload) != "" && len(in.gatedPodsOf(g)) > 0 {
			harmed[g.UID] = g
		}
	}
	if len(harmed) == 0 {
		return
	}
	groupsOf, isQueued := map[types.UID][]*group{}, map[work.TaskID]bool{}
	for _, g := range in.groups { // map order is irrelevant: a set
		if harmed[g.UID] != nil {
			groupsOf[g.UID] = append(groupsOf[g.UID], g)
		}
	}
	for _, a := range in.q.Adopted() {
		isQueued[a.Task] = a.Queued
	}
	byUrgency := func(a, b *group) int {
		return cmp.Compare(cmp.Or(a.DeadlineSeconds, int64(forGood)), cmp.Or(b.DeadlineSeconds, int64(forGood)))
	}
	for _, g := range slices.SortedFunc(maps.Values(harmed), byUrgency) {
		switch groups := groupsOf[g.UID]; {
		case time.Since(began) >= writeBudget || in.RemoteJobs.IsDispatched(g.UID) || !in.onlyWaits(groups, isQueued):
		case in.jobs.of(g.UID).missedPodsWait && !slices.ContainsFunc(groups, in.lacksQuotaForGang):
			// The next resumption would be as slow, so the job would never start.
			in.leaveActive(&waitingJob{Workload: g.Workload}, "its controller needs longer than "+work.FormatDuration(podsWait)+" to create its pods")
		default:
			in.jobs.edit(g.UID).missedPodsWait = false
			in.suspendWithPods(ctx, g.Workload, groups)
		}
	}
}

// gatedPodsOf lists a group's gated pods, with or without a task.
func (in *Intake) gatedPodsOf(g *group) []*corev1.Pod {
	all := slices.DeleteFunc(slices.Clone(g.unassigned), func(p *corev1.Pod) bool { return !in.Pods.IsGated(p.UID) })
	for _, task := range g.tasks {
		pods, _ := in.Pods.GatedPodsOf(task.TaskPods)
		all = append(all, pods...)
	}
	return all
}

// onlyWaits reports whether none of a job's tasks is placed, and the job has all the pods that it can get.
func (in *Intake) onlyWaits(groups []*group, isQueued map[work.TaskID]bool) bool {
	for _, g := range groups {
		if time.Since(g.lastArrival) < suspendAfter || slices.ContainsFunc(g.tasks, func(k *podTask) bool { return !isQueued[k.Task] }) {
			return false
		}
	}
	return slices.ContainsFunc(groups, in.hasWholeGang) || slices.ContainsFunc(groups, in.lacksQuotaForGang)
}

// hasWholeGang reports whether some of a group's pods wait for GPUs, and not for more pods.
func (in *Intake) hasWholeGang(g *group) bool {
	return g.rejection != "" && len(g.unassigned) > 0 || slices.ContainsFunc(g.tasks, func(k *podTask) bool {
		_, enough := in.Pods.GatedPodsOf(k.TaskPods)
		return enough
	})
}

// suspendWithPods suspends a job whose pods are all gated, unless that would destroy something.
func (in *Intake) suspendWithPods(ctx context.Context, w workload.Workload, groups []*group) {
	began := time.Now()
	in.jobs.edit(w.UID).leftAloneUntil = began.Add(resyncEvery) // Unless it is suspended below, the cause is likely to last.
	job := &waitingJob{Workload: w, stored: &standin.Set{}}
	var tasks []work.TaskID
	for _, g := range groups {
		for _, p := range in.gatedPodsOf(g) {
			if p.Spec.NodeName != "" || cmp.Or(p.Annotations[batchv1.JobIndexFailureCountAnnotation], "0") != "0" {
				return
			}
			job.hidden = append(job.hidden, p)
			job.stored.Add(in.pods.of(p.UID).group, in.Pods.AsObserved(p))
		}
		for _, task := range g.tasks {
			tasks = append(tasks, task.Task)
		}
	}
	if len(job.hidden) == 0 || in.hasStartedPod(ctx, w) {
		return
	}
	owner, err := in.Owners.Read(ctx, w)
	if err != nil {
		return
	}
	if job.Workload, err = in.workloadOf(ctx, job.hidden[0], began); err == nil && job.UID == w.UID && job.MayWaitSuspended {
		in.suspend(ctx, job, owner, tasks)
	}
}

// hasStartedPod reports whether a job has a GPU pod that its suspension would delete.
func (in *Intake) hasStartedPod(ctx context.Context, w workload.Workload) bool {
	return slices.ContainsFunc(in.Pods.ControllerPodsIn(w.Ref.Namespace), func(p *corev1.Pod) bool {
		if podinfo.IsGated(p) || podinfo.IsTerminal(p) && w.IsPlainJob() {
			return false
		}
		other, err := in.workloadOf(ctx, p, time.Time{})
		return err == nil && other.UID == w.UID
	})
}

// suspend replaces a job's pods by stand-ins. owner has just been read.
func (in *Intake) suspend(ctx context.Context, job *waitingJob, owner *workload.Object, tasks []work.TaskID) {
	if owner.State() != workload.Active || owner.JobState() != workload.JobAdmitted || owner.SuspendField() == nil {
		return
	}
	job.stored.Generation = owner.Metadata.Generation + 1
	text, err := job.stored.Encode()
	if err != nil {
		in.leaveActive(job, "its pods are too many or too varied: "+err.Error())
		return
	}
	if !in.Pods.Hide(job.hidden, tasks) {
		return
	}
	in.ungroup(job.hidden)
	change := workload.Change{
		State: workload.JobQueued, Annotations: map[string]any{workload.AnnotationQueuedPods: text}, IfVersion: owner.Metadata.ResourceVersion,
	}
	switch err := in.Evictor.Change(ctx, job.Path, owner.SuspendField(), change); {
	case err == nil:
		in.jobs.edit(job.UID).leftAloneUntil = time.Time{}
		job.suspendedAt = time.Now()
		in.admitStandIns(ctx, job)
		in.announceSuspension(job)
		return
	case kubeapi.HasStatus(err, http.StatusConflict): // Its controller has just written its status.
		in.jobs.edit(job.UID).leftAloneUntil = time.Time{}
	case !kubeapi.IsTransient(err) && !kubeapi.HasStatus(err, http.StatusNotFound):
		in.leaveActive(job, "it cannot be suspended: "+err.Error())
	}
	in.Pods.Unhide(job.hidden)
	var again []*corev1.Pod
	for _, p := range job.hidden {
		if current, _ := in.Pods.GatedPod(p.UID); current != nil {
			again = append(again, current)
		}
	}
	in.admitArrivals(ctx, again) // Their tasks must not be seen without them.
}

// ungroup forgets pods that are no longer gated, so that they could arrive again.
func (in *Intake) ungroup(pods []*corev1.Pod) {
	for _, g := range in.groupsOf(pods) {
		g.unassigned = slices.DeleteFunc(g.unassigned, func(p *corev1.Pod) bool { return !in.Pods.IsGated(p.UID) })
		for _, task := range g.tasks {
			in.Pods.VacateUngated(task.TaskPods)
		}
	}
	for _, p := range pods {
		in.pods.edit(p.UID).group = ""
	}
}

func (in *Intake) groupsOf(pods []*corev1.Pod) (groups []*group) {
	for _, p := range pods {
		if g := in.groups[in.pods.of(p.UID).group]; g != nil && !slices.Contains(groups, g) {
			groups = append(groups, g)
		}
	}
	return groups
}

func (in *Intake) admitStandIns(ctx context.Context, jobs ...*waitingJob) {
	var all []*corev1.Pod
	for _, job := range jobs {
		r := in.jobs.edit(job.UID)
		r.suspended, r.resumed = job, nil
		job.standIns = job.stored.Pods(job.Ref.Namespace, job.UID)
		in.ungroup(job.standIns) // Earlier ones may have had the same names.
		for _, p := range job.standIns {
			in.UpdatePod(p, false /* gone */)
		}
		all = append(all, job.standIns...)
	}
	in.admitArrivals(ctx, all)
}

// leaveActive lets a job wait with gated pods.
func (in *Intake) leaveActive(job *waitingJob, why string) {
	in.jobs.edit(job.UID).leftAloneUntil = time.Now().Add(forGood)
	in.warn(job.Ref, "waits without being suspended, so its deadline, launcher and ResourceQuota are not spared, because "+why)
}
