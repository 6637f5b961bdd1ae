package workload

import (
	"encoding/json"
	"maps"
	"slices"

	batchv1 "k8s.io/api/batch/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// A job has one state, which says whether it is suspended and who will resume it
// (docs/adr/026-suspending-queued-jobs.md). nextstate.go decides how a write changes it.

// JobState is stored in a job's suspend field and marks.
type JobState int

// The states of a job. It is suspended in all but the first.
const (
	JobAdmitted  JobState = iota // its controller creates pods
	JobQueued                    // gpupool resumes it when it is placed
	JobPreempted                 // gpupool resumes it when its pods have ended
	JobPaused                    // by AnnotationPaused
	JobSuspended                 // by its user, as without gpupool
)

// AnnotationPaused pauses a job. Unlike the suspend field, no sync of a manifest undoes it.
const AnnotationPaused = "gpupool.dev/paused"

// The values that gpupool gives AnnotationPaused. A patch of the suspend field lifts these too.
const (
	PausedAtLimit     = "limit"    // a time limit or an idle policy has stopped the job
	PausedByUnmarking = "unqueued" // its user has removed AnnotationSuspended
)

// The marks that gpupool leaves on a job.
const (
	AnnotationSuspended  = "gpupool.dev/suspended"   // gpupool will resume it
	LabelQueued          = "gpupool.dev/queued"      // once it is placed
	annotationPausing    = "gpupool.dev/pausing"     // or once AnnotationPaused is gone
	AnnotationQueuedPods = "gpupool.dev/queued-pods" // see package standin
	AnnotationTimeRun    = "gpupool.dev/time-run"    // see intake/clock.go
)

// LabelNeighbour names the cluster to which a Job has been sent.
const LabelNeighbour = "gpupool.dev/neighbour"

// JobState returns the state that an object of a suspendable kind is in.
func (o *Object) JobState() JobState {
	switch m := &o.Metadata; {
	case !o.suspend:
		return JobAdmitted
	case m.Annotations[annotationPausing] != "":
		return JobPaused
	case m.Annotations[AnnotationSuspended] == "":
		return JobSuspended
	case m.Labels[LabelQueued] == "":
		return JobPreempted
	}
	return JobQueued
}

// Marks returns the labels and annotations that make up a state. As in a merge patch, nil stands for an absent key.
func (s JobState) Marks() (labels, annotations map[string]any) {
	labels = map[string]any{LabelQueued: nil}
	annotations = map[string]any{AnnotationSuspended: nil, annotationPausing: nil, AnnotationQueuedPods: nil}
	switch s {
	case JobQueued:
		labels[LabelQueued], annotations[AnnotationSuspended] = "true", "true"
		delete(annotations, AnnotationQueuedPods)
	case JobPreempted:
		annotations[AnnotationSuspended] = "true"
	case JobPaused:
		annotations[annotationPausing] = "true"
	case JobAdmitted, JobSuspended:
	}
	return labels, annotations
}

// hasMarks reports whether the object has any mark of a state.
func (o *Object) hasMarks() bool {
	m := &o.Metadata
	return m.Labels[LabelQueued]+m.Annotations[AnnotationSuspended]+m.Annotations[annotationPausing] != ""
}

// Change is a write of gpupool's to a job.
type Change struct {
	State       JobState
	Annotations map[string]any // further ones; nil removes one
	IfVersion   string         // if set, the write fails once the job has changed
}

// Patch returns the merge patch for a job with the given suspend field.
func (c Change) Patch(field []string) []byte {
	labels, annotations := c.State.Marks()
	maps.Copy(annotations, c.Annotations)
	metadata := map[string]any{"labels": labels, "annotations": annotations}
	if c.IfVersion != "" {
		metadata["resourceVersion"] = c.IfVersion
	}
	patch := map[string]any{"metadata": metadata}
	if field != nil {
		var value any = c.State != JobAdmitted
		for _, name := range slices.Backward(field[1:]) {
			value = map[string]any{name: value}
		}
		patch[field[0]] = value
	}
	text, _ := json.Marshal(patch) // maps of strings and booleans
	return text
}

// StopAtLimit is the change that stops a job until its user resumes it.
func StopAtLimit() Change {
	return Change{State: JobPaused, Annotations: map[string]any{AnnotationPaused: PausedAtLimit}}
}

// SuspendField is the field that suspends the object, or nil.
func (o *Object) SuspendField() []string { return o.kind.SuspendField() }

// IsPaused reports whether the object has AnnotationPaused.
func (o *Object) IsPaused() bool {
	value := o.Metadata.Annotations[AnnotationPaused]
	return value != "" && value != "false"
}

func (o *Object) hasGpupoolsPause() bool {
	return slices.Contains([]string{PausedAtLimit, PausedByUnmarking}, o.Metadata.Annotations[AnnotationPaused])
}

// IsTopJob reports whether gpupool may suspend the object, and no operator would undo that.
func (o *Object) IsTopJob() bool {
	controller := metav1.GetControllerOfNoCopy(&o.Metadata)
	return o.SuspendField() != nil && (controller == nil || controller.Kind == "CronJob")
}

// HasEnded reports whether the object is deleted, or will create no pod again.
func (o *Object) HasEnded() bool {
	if j, isJob := o.kind.(*job); isJob && j.Status.Conditions.has(string(batchv1.JobFailureTarget), string(batchv1.JobSuccessCriteriaMet)) {
		return true
	}
	state := o.kind.State()
	return o.IsDeleted() || state == Succeeded || state == Failed
}

// CanBeHeld reports whether the object is a Job with GPUs that can be queued by its template, without any pod.
func (o *Object) CanBeHeld() bool {
	j, isJob := o.kind.(*job)
	if !isJob || !o.IsTopJob() || o.HasEnded() || o.Metadata.Labels[LabelNeighbour] != "" {
		return false
	}
	return j.Spec.Template != nil && j.Gang(&corev1.Pod{}, Gang{}).DesiredPods > 0
}

// NeedsHold reports whether waiting with gated pods would harm such a Job. One that was written for Kueue expects to be held.
func (o *Object) NeedsHold(hasResourceQuota bool) bool {
	return o.CanBeHeld() && (hasResourceQuota || o.IsForKueue() || o.DeadlineSeconds() > 0)
}
