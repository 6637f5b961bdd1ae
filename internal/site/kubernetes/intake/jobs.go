package intake

import (
	"cmp"
	"context"
	"maps"
	"net/http"
	"slices"
	"sync"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/types"

	"github.com/gpupool/gpupool/internal/site/kubernetes/kubeapi"
	"github.com/gpupool/gpupool/internal/site/kubernetes/standin"
	"github.com/gpupool/gpupool/internal/site/kubernetes/workload"
)

// A suspended job has no pods, so the intake watches jobs too. What the watch says may predate the intake's last write. It only
// says which jobs to look at, and each is read again before anything is done to it.

// watchedJob is a job as the watch has last reported it.
type watchedJob struct {
	*workload.Object // nil once it is deleted
	uid              types.UID
	path             string
	serial           int // the order in which jobs were first reported
}

func (j *watchedJob) workload() workload.Workload { return workload.Workload{UID: j.uid, Path: j.path} }

// jobFeed passes jobs from the watches to the intake's goroutine.
type jobFeed struct {
	mu      sync.Mutex
	changed []*watchedJob
	serial  int
	wake    chan struct{} // also for probes that have ended
}

func (f *jobFeed) report(job *watchedJob) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.serial++
	job.serial = f.serial
	f.changed = append(f.changed, job)
	f.notify()
}

func (f *jobFeed) notify() {
	select {
	case f.wake <- struct{}{}:
	default:
	}
}

func (f *jobFeed) take() (changed []*watchedJob) {
	f.mu.Lock()
	defer f.mu.Unlock()
	changed, f.changed = f.changed, nil
	return changed
}

func (in *Intake) watchJobs(ctx context.Context, wg *sync.WaitGroup) {
	for _, collection := range workload.SuspendableCollections() {
		report := func(uid types.UID, u *unstructured.Unstructured) {
			job := &watchedJob{uid: uid}
			if u != nil {
				job.Object = workload.FromUnstructured(u)
				job.path = job.PathIn(collection)
				in.Owners.NoteNew(job.Object, job.path)
			}
			in.feed.report(job)
		}
		var logged sync.Once
		failed := func(err error) {
			if kubeapi.HasStatus(err, http.StatusForbidden) {
				logged.Do(func() { in.Log.Warn("cannot watch jobs yet", "kind", collection, "err", kubeapi.WithRightsRemedy(err)) })
			}
		}
		wg.Go(func() { in.API.WatchAll(ctx, collection, report, failed) })
	}
}

// handleJobChanges takes what the watches have reported, and the probes that have ended.
func (in *Intake) handleJobChanges(ctx context.Context) {
	var changed []*jobRecord
	isReprioritised := false
	for _, job := range in.feed.take() {
		if job.Object == nil || job.HasEnded() {
			in.endJob(ctx, job)
			continue
		}
		r := in.jobs.edit(job.uid)
		if r.watched != nil {
			job.serial = r.watched.serial
			if job.Metadata.Generation != r.watched.Metadata.Generation {
				r.retryAt = time.Time{}
			}
			isReprioritised = isReprioritised || job.Metadata.Labels[workload.LabelKueuePriority] != r.watched.Metadata.Labels[workload.LabelKueuePriority]
		}
		r.watched = job
		changed = append(changed, r)
	}
	if isReprioritised {
		in.reconcileGroups(ctx, slices.Sorted(maps.Keys(in.groups)))
	}
	in.syncJobs(ctx, changed)
	in.admitProbed(ctx)
}

func (in *Intake) endJob(ctx context.Context, job *watchedJob) {
	r := in.jobs[job.uid]
	if r == nil {
		return
	}
	if r.suspended != nil {
		in.dropStandIns(r.suspended)
	}
	if job.Object != nil {
		in.restoreDeadline(ctx, r, job)
	}
	r.watched, r.refusal = nil, ""
}

// syncAllJobs is called at each tick, since a job's next step may wait for its pods, or for another attempt.
func (in *Intake) syncAllJobs(ctx context.Context) {
	in.syncJobs(ctx, slices.Collect(maps.Values(in.jobs)))
	in.startProbes(ctx)
}

func (in *Intake) syncJobs(ctx context.Context, records []*jobRecord) {
	records = slices.DeleteFunc(records, func(r *jobRecord) bool { return r.watched == nil || !in.needsStep(r) })
	if len(records) == 0 {
		return
	}
	slices.SortFunc(records, func(a, b *jobRecord) int { return cmp.Compare(a.watched.serial, b.watched.serial) })
	began, groups := time.Now(), in.groupsByJob()
	for _, r := range slices.Compact(records) {
		if time.Since(began) > writeBudget { // The next tick takes the rest.
			return
		}
		err := in.stepJob(ctx, r, groups[r.watched.uid])
		if kubeapi.IgnoreStatus(err, http.StatusConflict, http.StatusNotFound) != nil {
			r.retryAt = time.Now().Add(resyncEvery)
			in.Log.Warn("cannot update a job yet", "job", r.watched.path, "err", err)
		}
	}
}

func (in *Intake) groupsByJob() map[types.UID][]*group {
	byJob := map[types.UID][]*group{}
	for _, g := range in.groups { // map order is irrelevant: sets
		byJob[g.UID] = append(byJob[g.UID], g)
	}
	return byJob
}

// needsStep reports whether a job differs from what the intake knows of it. It makes no call.
func (in *Intake) needsStep(r *jobRecord) bool {
	job := r.watched
	switch state := job.JobState(); {
	case r.suspended != nil && (state != workload.JobQueued || job.Metadata.Generation != r.suspended.stored.Generation):
		return true
	case !job.IsTopJob() || r.probe != nil || time.Now().Before(r.retryAt):
		return false
	case r.suspended == nil && (state == workload.JobQueued || state == workload.JobPreempted):
		return true
	}
	_, needsRepair := in.repairOf(r, job.Object)
	return needsRepair
}

// repairPause is for a repair that only admission can complete, in case that is not reached.
const repairPause = 10 * time.Second

func (in *Intake) repairOf(r *jobRecord, job *workload.Object) (workload.Change, bool) {
	namespace := job.Metadata.Namespace
	change, isNeeded := job.Repair(len(in.rooms.byNamespace[namespace]) > 0)
	isDue := change.State != job.JobState() || time.Since(r.repairedAt) > repairPause
	return change, isNeeded && isDue && in.Pods.IsManaged(namespace)
}

// stepJob does the next thing that a job needs.
func (in *Intake) stepJob(ctx context.Context, r *jobRecord, groups []*group) error {
	job := r.watched
	_, needsRepair := in.repairOf(r, job.Object)
	if r.suspended == nil && !needsRepair {
		switch state := job.JobState(); {
		case state == workload.JobPreempted && len(groups) > 0: // It is resumed when its task has ended.
			return nil
		case state == workload.JobQueued && slices.ContainsFunc(groups, in.hasRealPods): // They would be counted twice.
			return nil
		case state == workload.JobQueued && in.mustProbe(job.Object):
			in.probeLater(r)
			return nil
		}
	}
	owner, err := in.Owners.Read(ctx, job.workload())
	if err != nil || owner.HasEnded() || !owner.IsTopJob() {
		return err
	}
	if change, isNeeded := in.repairOf(r, owner); isNeeded {
		r.repairedAt = time.Now()
		return in.Evictor.Change(ctx, job.path, owner.SuspendField(), change)
	}
	switch state := owner.JobState(); {
	case r.suspended != nil:
		return in.checkSuspended(ctx, r.suspended, owner)
	case state == workload.JobQueued && !in.mustProbe(owner) && !slices.ContainsFunc(groups, in.hasRealPods):
		return in.takeOver(ctx, job.path, owner)
	case state == workload.JobPreempted && len(groups) == 0: // Its task has ended, or was another installation's.
		return in.Evictor.ResumeJob(ctx, job.path, owner)
	}
	return nil
}

// hasRealPods reports whether a group has gated pods, or a task that is not done with the pods that it has started.
func (in *Intake) hasRealPods(g *group) bool {
	return slices.ContainsFunc(g.tasks, func(k *podTask) bool { return in.Pods.HasStartedMember(k.TaskPods) }) ||
		slices.ContainsFunc(in.gatedPodsOf(g), func(p *corev1.Pod) bool { return !standin.Is(p) })
}

// checkSuspended gives up a job's stand-ins if it has left the queue, or its pods may differ now, as after a change of its
// parallelism or its node selector.
func (in *Intake) checkSuspended(ctx context.Context, job *waitingJob, owner *workload.Object) error {
	switch {
	case in.letGoUnlessQueued(job, owner), owner.Metadata.Generation == job.stored.Generation:
	case owner.CanBeHeld(): // It is probed next.
		in.dropStandIns(job)
	default:
		return in.resume(ctx, job)
	}
	return nil
}

// storedStandIns returns nil unless a queued job has stored some that still hold.
func storedStandIns(owner *workload.Object) (*standin.Set, error) {
	stored, err := standin.Decode(owner.Metadata.Annotations[workload.AnnotationQueuedPods])
	if err != nil || stored.Generation != owner.Metadata.Generation {
		return nil, err
	}
	return stored, nil
}

// takeOver gives a job that an earlier server has suspended its stand-ins. If it has none that make sense, it is resumed, and
// is queued by its real pods.
func (in *Intake) takeOver(ctx context.Context, path string, owner *workload.Object) error {
	stored, err := storedStandIns(owner)
	if err != nil && owner.Metadata.Annotations[workload.AnnotationQueuedPods] != "" {
		in.warn(owner.Reference(), "is resumed, because gpupool cannot read its annotation "+workload.AnnotationQueuedPods+": "+err.Error())
	}
	if stored != nil {
		if job := in.jobOf(ctx, stored, owner); job != nil {
			in.admitStandIns(ctx, job)
			return nil
		}
	}
	return in.Evictor.ResumeJob(ctx, path, owner)
}

// jobOf returns nil unless all stand-ins are the job's own. A copy of a job has the annotation of its original.
func (in *Intake) jobOf(ctx context.Context, stored *standin.Set, owner *workload.Object) *waitingJob {
	job, m := &waitingJob{stored: stored}, &owner.Metadata
	isForeign := func(p *corev1.Pod) bool {
		var err error
		job.Workload, err = in.workloadOf(ctx, p, time.Time{})
		return err != nil || job.UID != m.UID
	}
	if slices.ContainsFunc(stored.Pods(m.Namespace, m.UID), isForeign) {
		return nil
	}
	return job
}
