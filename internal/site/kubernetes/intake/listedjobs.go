package intake

import (
	"context"
	"encoding/json"
	"maps"
	"net/http"
	"path"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/gpupool/gpupool/internal/site/kubernetes/kubeapi"
	"github.com/gpupool/gpupool/internal/site/kubernetes/standin"
	"github.com/gpupool/gpupool/internal/site/kubernetes/workload"
)

// A suspended job has no pods, so the watch of pods says nothing of it. The intake lists those that it has suspended, and
// those that were written for Kueue.

// labelKueueQueue names a job's queue in Kueue.
const labelKueueQueue = "kueue.x-k8s.io/queue-name"

// absentKindPause is how long a kind that the cluster does not serve is not listed.
const absentKindPause = 30 * time.Second

// listedJob is the part of a job that a listing needs.
type listedJob struct {
	Metadata metav1.ObjectMeta
	Spec     struct {
		Suspend   bool
		RunPolicy struct{ Suspend bool }
	}
	collection string
}

func (j *listedJob) workload() workload.Workload {
	group, plural := path.Split(j.collection)
	m := &j.Metadata
	return workload.Workload{UID: m.UID, Path: group + "namespaces/" + m.Namespace + "/" + plural + "/" + m.Name}
}

// listJobs lists the jobs of all kinds that have a label, the oldest first. It leaves out what it cannot read.
func (in *Intake) listJobs(ctx context.Context, label string) (jobs []*listedJob) {
	ctx, cancel := context.WithTimeout(ctx, resyncEvery)
	defer cancel()
	for _, collection := range workload.SuspendableCollections() {
		if time.Now().Before(in.absentUntil[collection]) {
			continue
		}
		var list struct{ Items []json.RawMessage }
		text, err := in.API.GetJSON(ctx, collection+"?resourceVersion=0&labelSelector="+label)
		if kubeapi.HasStatus(err, http.StatusNotFound, http.StatusForbidden) {
			in.absentUntil[collection] = time.Now().Add(absentKindPause)
		}
		if err != nil || json.Unmarshal(text, &list) != nil {
			continue
		}
		for _, item := range list.Items {
			job := &listedJob{collection: collection}
			json.Unmarshal(item, job) //nolint:errcheck // Fields of another type are left out.
			jobs = append(jobs, job)
		}
	}
	slices.SortStableFunc(jobs, func(a, b *listedJob) int {
		return a.Metadata.CreationTimestamp.Compare(b.Metadata.CreationTimestamp.Time)
	})
	return jobs
}

// syncListedJobs is called at each resync. A Kueue that runs in other namespaces may have thousands of jobs, so slow
// listings are repeated less often.
func (in *Intake) syncListedJobs(ctx context.Context) {
	began := time.Now()
	if began.Before(in.nextJobList) {
		return
	}
	queued, forKueue := in.listJobs(ctx, workload.LabelQueued), in.listJobs(ctx, labelKueueQueue)
	in.nextJobList = began.Add(min(listPause*time.Since(began), 3*resyncEvery))

	isListed := map[types.UID]bool{}
	for _, x := range forKueue {
		isListed[x.Metadata.UID] = true
	}
	maps.DeleteFunc(in.staysSuspended, func(job types.UID, _ int64) bool { return !isListed[job] })
	unchanged := map[types.UID]bool{}
	for _, x := range queued {
		m := &x.Metadata
		job := in.jobs.of(m.UID).suspended
		if job == nil {
			in.takeOver(ctx, x)
		}
		unchanged[m.UID] = job == nil || m.Generation == job.stored.Generation && m.DeletionTimestamp == nil && m.Annotations[workload.AnnotationSuspended] != ""
	}
	began = time.Now()
	for _, job := range in.suspendedJobs() {
		if !unchanged[job.UID] && time.Since(began) < writeBudget {
			in.checkSuspended(ctx, job)
		}
	}
	began = time.Now()
	for _, x := range forKueue {
		if time.Since(began) < 2*writeBudget {
			in.resumeForKueue(ctx, x)
		}
	}
}

// checkSuspended reads a job that has changed or gone, unless the listing was stale.
func (in *Intake) checkSuspended(ctx context.Context, job *waitingJob) {
	owner, err := in.Owners.Read(ctx, job.Workload)
	if err == nil && !in.letGoUnlessOurs(ctx, job, owner) && owner.Metadata.Generation != job.stored.Generation {
		err = in.resume(ctx, job) // Its pods may differ now, as after a change of its parallelism or node selector.
	}
	if err != nil {
		in.Log.Warn("cannot check a suspended job yet", "job", job.Path, "err", err)
	}
}

// takeOver gives a job that an earlier server has suspended its stand-ins. If it has none that make sense, it is resumed, and
// is queued by its real pods.
func (in *Intake) takeOver(ctx context.Context, x *listedJob) {
	w := x.workload()
	owner, err := in.Owners.Read(ctx, w)
	switch {
	case err != nil, owner.Metadata.Labels[workload.LabelQueued] == "":
		return
	case !owner.IsSuspended() || owner.ResumeField() == nil:
		in.unmark(ctx, w.Path, owner)
		return
	}
	stored, err := standin.Decode(owner.Metadata.Annotations[workload.AnnotationQueuedPods])
	if err != nil {
		in.warn(owner.Reference(), "is resumed, because gpupool cannot read its annotation "+workload.AnnotationQueuedPods+": "+err.Error())
	} else if job := in.jobOf(ctx, stored, x); job != nil {
		in.admitStandIns(ctx, job)
		return
	}
	if err := in.Evictor.SetSuspended(ctx, w.Path, owner.ResumeField(), false /* suspend */); err != nil {
		in.Log.Warn("cannot resume a queued job yet", "job", w.Path, "err", err)
	}
}

// jobOf returns nil unless all stand-ins are the job's own. A copy of a job has the annotation of its original.
func (in *Intake) jobOf(ctx context.Context, stored *standin.Set, x *listedJob) *waitingJob {
	job := &waitingJob{stored: stored}
	isForeign := func(p *corev1.Pod) bool {
		var err error
		job.Workload, err = in.workloadOf(ctx, p, time.Time{})
		return err != nil || job.UID != x.Metadata.UID
	}
	if slices.ContainsFunc(stored.Pods(x.Metadata.Namespace, x.Metadata.UID), isForeign) {
		return nil
	}
	return job
}

// resumeForKueue resumes a job that was created suspended, for Kueue to resume. That changes its generation, so it happens
// only once, and never to a job that someone has suspended later.
func (in *Intake) resumeForKueue(ctx context.Context, x *listedJob) {
	m, w := &x.Metadata, x.workload()
	controller := metav1.GetControllerOfNoCopy(m)
	isOperators := controller != nil && controller.Kind != "CronJob"
	isSuspended := x.Spec.Suspend || x.Spec.RunPolicy.Suspend
	if !isSuspended || isOperators || m.Annotations[workload.AnnotationSuspended] != "" || !in.Pods.IsManaged(m.Namespace) ||
		in.staysSuspended[m.UID] == m.Generation && m.Generation > 0 {
		return
	}
	owner, err := in.Owners.Read(ctx, w)
	switch {
	case err == nil && owner.IsMalformed():
		in.staysSuspended[m.UID] = owner.Metadata.Generation
		in.warn(owner.Reference(), "stays suspended, because gpupool cannot read its spec: resume it yourself")
	case err != nil, !owner.IsSuspended(), owner.ResumeField() != nil:
	case owner.Metadata.Generation == 1 && owner.SuspendField() != nil:
		if err = in.Evictor.PatchOwner(ctx, w.Path, owner.UnmarkedPatch(false /* suspend */)); err == nil {
			in.offer(podEvent{owner: owner.Reference(), text: "is resumed to be queued, because it was created with the label " + labelKueueQueue})
		}
	default:
		in.staysSuspended[m.UID] = owner.Metadata.Generation
		in.warn(owner.Reference(), "stays suspended, because it was suspended or changed after its creation: resume it yourself. "+
			"If a GitOps tool keeps setting the suspend field, let it ignore that field")
	}
	if err != nil && !kubeapi.HasStatus(err, http.StatusConflict) {
		in.Log.Warn("cannot resume a job that was written for Kueue yet", "job", w.Path, "err", err)
	}
}
