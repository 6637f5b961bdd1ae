package intake

import (
	"context"
	"slices"
	"sync/atomic"
	"time"

	corev1 "k8s.io/api/core/v1"

	"github.com/gpupool/gpupool/internal/site/kubernetes/kubeapi"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
	"github.com/gpupool/gpupool/internal/site/kubernetes/standin"
	"github.com/gpupool/gpupool/internal/site/kubernetes/webhook"
	"github.com/gpupool/gpupool/internal/site/kubernetes/workload"
)

// A Job that is held has never had a pod to copy. Its stand-ins come from a dry run of one. That calls every admission webhook
// of the cluster, so it runs beside the intake, and a slow namespace delays no other.

// probe is one such dry run. Its goroutine sets the last three fields, and then isDone.
type probe struct {
	job       *watchedJob
	isFirst   bool // nothing has been done to the Job yet, so what the watch says will do
	isStarted bool
	isDone    atomic.Bool

	owner *workload.Object // nil unless the Job is still held
	pod   *corev1.Pod
	err   error
}

const (
	probesPerNamespace = 8
	probeTimeout       = 5 * time.Second
	// refusalPause is how soon a Job is probed again whose pods cannot be created.
	refusalPause = 10 * time.Second
	// trialPause is how soon a Job is resumed again, without GPUs, of which only that can show whether its pods are refused.
	trialPause = 30 * time.Second
	// fewStandIns are made for a Job even if its ResourceQuota could not hold them.
	fewStandIns = 16
)

func (in *Intake) mustProbe(job *workload.Object) bool {
	stored, _ := storedStandIns(job)
	return stored == nil && job.CanBeHeld() && !in.lostManagedLabel[job.Metadata.Namespace]
}

func (in *Intake) probeLater(r *jobRecord) {
	r.probe = &probe{job: r.watched, isFirst: !r.wasProbed && r.watched.Metadata.Generation == 1}
	r.wasProbed = true
	in.probes = append(in.probes, r.probe)
}

func (in *Intake) startProbes(ctx context.Context) {
	earlier := map[string]int{}
	for _, p := range in.probes {
		namespace := p.job.Metadata.Namespace
		if earlier[namespace]++; earlier[namespace] <= probesPerNamespace && !p.isStarted {
			p.isStarted = true
			go in.runProbe(ctx, p)
		}
	}
}

func (in *Intake) runProbe(ctx context.Context, p *probe) {
	defer in.feed.notify()
	defer p.isDone.Store(true)
	owner := p.job.Object
	if !p.isFirst {
		owner, p.err = in.Owners.Read(ctx, p.job.workload())
	}
	if p.err != nil || owner.JobState() != workload.JobQueued || !owner.CanBeHeld() {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	template, _ := owner.TemplatePod()
	p.owner = owner
	p.pod, p.err = in.API.ProbePod(ctx, template)
}

// admitProbed queues the Jobs whose probes have ended, each namespace's in the order of their creation.
func (in *Intake) admitProbed(ctx context.Context) {
	var done []*probe
	hasEarlier := map[string]bool{}
	in.probes = slices.DeleteFunc(in.probes, func(p *probe) bool {
		namespace := p.job.Metadata.Namespace
		if hasEarlier[namespace] || !p.isDone.Load() {
			hasEarlier[namespace] = true
			return false
		}
		done = append(done, p)
		return true
	})
	in.startProbes(ctx)
	if len(done) == 0 {
		return
	}
	in.syncRooms(ctx)
	var held []*waitingJob
	for _, p := range done {
		r := in.jobs.edit(p.job.uid)
		r.probe, r.refusal = nil, ""
		if job := in.heldJobOf(ctx, r, p); job != nil {
			held = append(held, job)
		}
	}
	in.admitStandIns(ctx, held...)
}

// heldJobOf returns nil if a Job cannot be queued now.
func (in *Intake) heldJobOf(ctx context.Context, r *jobRecord, p *probe) *waitingJob {
	if p.owner == nil || r.watched == nil || r.suspended != nil {
		if p.err != nil {
			r.retryAt = time.Now().Add(time.Second)
		}
		return nil
	}
	template, count := p.owner.TemplatePod()
	pod, err := p.pod, p.err
	room := in.rooms.byNamespace[template.Namespace]
	if refusal, isCertain := refusalOf(r, p, room); refusal != "" { // If it were placed, it would only take GPUs from others.
		if !isCertain && time.Since(r.triedAt) > trialPause {
			r.triedAt = time.Now()
			in.queueByRealPods(ctx, r, p)
			return nil
		}
		r.retryAt, r.refusal = time.Now().Add(refusalPause), "its pods cannot be created: "+refusal
		in.warn(p.owner.Reference(), "cannot be queued, because "+r.refusal)
		return nil
	}
	if err != nil {
		in.Log.Debug("queueing a Job by its template", "job", p.job.path, "err", err)
		pod, err = in.guessPod(ctx, template)
	}
	// Only a real pod can lose the gate of another controller.
	if err == nil && !slices.ContainsFunc(pod.Spec.SchedulingGates, func(g corev1.PodSchedulingGate) bool { return g.Name != podinfo.Gate }) {
		pod.CreationTimestamp, pod.OwnerReferences = p.owner.Metadata.CreationTimestamp, template.OwnerReferences
		count = min(count, max(room.CouldHold(pod, count), fewStandIns)) // Each may become a task.
		if job := in.jobOf(ctx, standin.Copies(pod, count, p.owner.Metadata.Generation), p.owner); job != nil {
			job.isProbed, job.announceAt = true, time.Now().Add(suspendAfter)
			return job
		}
	}
	in.queueByRealPods(ctx, r, p)
	return nil
}

// refusalOf says why a Job would get no pods, or returns "".
func refusalOf(r *jobRecord, p *probe, room kubeapi.Room) (refusal string, isCertain bool) {
	switch {
	case p.err != nil && (kubeapi.RefusesAnyCreator(p.err) || kubeapi.IsDeniedByPolicy(p.err)):
		r.gotNoPods = false // This explains it, and a probe will show when it is over.
		return p.err.Error(), kubeapi.RefusesAnyCreator(p.err)
	case p.err == nil && room.Unspecified(p.pod) != "":
		r.gotNoPods = false
		return room.Unspecified(p.pod), true
	case r.gotNoPods:
		return "none came when it was last resumed; see its controller's events", false
	}
	return "", false
}

// queueByRealPods resumes a Job that has no GPUs. If no pod comes, holdPodlessJobs holds it again.
func (in *Intake) queueByRealPods(ctx context.Context, r *jobRecord, p *probe) {
	r.retryAt = time.Now().Add(resyncEvery)
	if err := in.Evictor.ResumeJob(ctx, p.job.path, p.owner); err != nil {
		in.Log.Warn("cannot resume a queued job yet", "job", p.job.path, "err", err)
	}
}

// guessPod applies to a template what gpupool knows of admission.
func (in *Intake) guessPod(ctx context.Context, template *corev1.Pod) (*corev1.Pod, error) {
	if name := template.Spec.PriorityClassName; name != "" {
		if class := in.readPriorityClass(ctx, priorityClasses+name); class.isFound {
			template.Spec.Priority, template.Spec.PreemptionPolicy = &class.Value, class.PreemptionPolicy
		}
	}
	return webhook.Mutated(template, in.publishedAnnotations)
}
