package workload

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	batchv1 "k8s.io/api/batch/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// LabelOrigin marks a Job that another cluster has dispatched here. Only the sending cluster may suspend or resume the
// Job.
const LabelOrigin = "gpupool.dev/visitor"

// job is a batch/v1 Job. It is a gang if all its pods run at once.
type job struct {
	Metadata struct{ Labels map[string]string }
	Spec     struct {
		Parallelism, Completions *int
		CompletionMode           batchv1.CompletionMode
		Suspend                  bool
		ActiveDeadlineSeconds    int64
		PodFailurePolicy         *batchv1.PodFailurePolicy
		PodReplacementPolicy     batchv1.PodReplacementPolicy
		BackoffLimitPerIndex     *int
		Template                 *corev1.PodTemplateSpec // nil unless it may still create pods with GPUs
	}
	Status struct {
		Active        int
		Succeeded     int
		Failed        int
		StartTime     metav1.Time
		FailedIndexes string
		Conditions    conditions
	}
}

// Gang implements Kind. Size is the number of pods that must start together: all completions if parallelism covers
// them, and otherwise 1. DesiredPods is parallelism, capped at the completions that remain.
//
// For example, a Job with 4 completions and a parallelism of 4 is a gang of 4. That gang is Essential: the Job cannot
// run without it, so preemption suspends the Job. With a parallelism of 2, Size is 1 and DesiredPods starts at 2.
func (j *job) Gang(p *corev1.Pod, _ Gang) Gang {
	g := Gang{Size: 1, DesiredPods: valueOr(j.Spec.Parallelism, 1)}
	if j.Spec.Completions == nil { // a work queue creates no pod after the first has succeeded
		if j.Status.Succeeded > 0 {
			g.DesiredPods = 0
		}
		return g
	}
	completions := *j.Spec.Completions
	if g.DesiredPods >= completions {
		g.Size, g.Essential = max(1, completions), true
		// Only an Indexed Job with a subdomain, by which its pods find each other, is certain to be a gang.
		g.MaybeIndependent = g.Size > 1 && (j.Spec.CompletionMode != batchv1.IndexedCompletion || p.Spec.Subdomain == "")
	}
	g.DesiredPods = max(0, min(g.DesiredPods, completions-j.Status.Succeeded-countIndexes(j.Status.FailedIndexes)))
	return g
}

// countIndexes counts a list such as "1,3-5".
func countIndexes(list string) (n int) {
	for text := range strings.SplitSeq(list, ",") {
		var first, last int
		if read, _ := fmt.Sscanf(text, "%d-%d", &first, &last); read > 0 {
			n += max(last, first) - first + 1
		}
	}
	return n
}

// SuspendField implements Kind.
func (j *job) SuspendField() []string {
	if j.Metadata.Labels[LabelOrigin] != "" {
		return nil
	}
	return []string{"spec", "suspend"}
}

// State implements Kind.
func (j *job) State() State { return j.Status.Conditions.state(j.Spec.Suspend) }

// ignoresDisruptions reports whether its podFailurePolicy is the one rule that gpupool adds.
func (j *job) ignoresDisruptions() bool {
	p := j.Spec.PodFailurePolicy
	if p == nil || len(p.Rules) != 1 || p.Rules[0].Action != batchv1.PodFailurePolicyActionIgnore {
		return false
	}
	return slices.Contains(p.Rules[0].OnPodConditions, batchv1.PodFailurePolicyOnPodConditionsPattern{
		Type:   corev1.DisruptionTarget,
		Status: corev1.ConditionTrue,
	})
}

// asJob returns the zero value for another kind.
func (o *Object) asJob() *job {
	j, _ := o.kind.(*job)
	return cmp.Or(j, &job{})
}

// DeadlineSeconds is the activeDeadlineSeconds of a Job, or 0.
func (o *Object) DeadlineSeconds() int64 { return o.asJob().Spec.ActiveDeadlineSeconds }

// StartTime is when a Job's deadline began to run, or zero.
func (o *Object) StartTime() time.Time { return o.asJob().Status.StartTime.Time }

// HasActivePods reports whether the object is a Job that counts pods as active, be they gated or running.
func (o *Object) HasActivePods() bool { return o.asJob().Status.Active > 0 }

// RunsWithoutGPUs reports whether it is such a Job, and none of its pods is gated.
func (o *Object) RunsWithoutGPUs() bool {
	return o.HasActivePods() && o.asJob().Spec.Template == nil && !o.StartTime().IsZero()
}

// HasFailedPods reports whether the object is a Job that may be backing off. byIndex says that a suspension would then make it
// forget how often an index has failed.
func (o *Object) HasFailedPods() (has, byIndex bool) {
	j := o.asJob()
	return j.Status.Failed > 0, j.Status.Failed > 0 && j.Spec.BackoffLimitPerIndex != nil
}

// TemplatePod returns a pod as the controller of a Job that CanBeHeld would create it, and how many of those it would create
// now (getPodFromTemplate in Kubernetes' pkg/controller/controller_utils.go).
func (o *Object) TemplatePod() (p *corev1.Pod, count int) {
	j, m := o.asJob(), &o.Metadata
	p = Role{Template: j.Spec.Template}.Pod()
	p.ObjectMeta = metav1.ObjectMeta{
		GenerateName: m.Name + "-", Namespace: m.Namespace, Labels: maps.Clone(p.Labels), Annotations: maps.Clone(p.Annotations),
		OwnerReferences: []metav1.OwnerReference{{APIVersion: "batch/v1", Kind: "Job", Name: m.Name, UID: m.UID, Controller: new(true)}},
	}
	return p, j.Gang(p, Gang{}).DesiredPods
}

// LacksFailurePolicy reports whether the object is a Job with GPUs to which admission adds a podFailurePolicy.
func (o *Object) LacksFailurePolicy() bool {
	spec := &o.asJob().Spec
	return spec.Template != nil && spec.Template.Spec.RestartPolicy == corev1.RestartPolicyNever && spec.PodFailurePolicy == nil
}
