// Package workload interprets a pod's controllers: which pods form a gang, how many there will be, how to suspend
// them, and whether they have ended. It reads owners as JSON and imports no operator's code.
//
// To support another operator, implement Kind, add a row to the table in kinds.go, and grant access in
// deploy/kubernetes/rights.yaml, which the Helm chart includes. Admission gates pods regardless of their owner,
// and needs no change. Each owner is read once for all pods that it creates within a few seconds.
package workload

import (
	"path"
	"slices"
	"strings"

	batchv1 "k8s.io/api/batch/v1"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/types"
)

// Kind is a controller's object, decoded from its JSON.
type Kind interface {
	// Gang returns the gang of one of its pods. childGang is the result of the next lower owner in the chain, such as a
	// JobSet's Job.
	Gang(p *corev1.Pod, childGang Gang) Gang
	// SuspendField is the path of the boolean that suspends it, or nil if it cannot be suspended.
	SuspendField() []string
	// State says whether it still creates pods.
	State() State
}

// State is the lifecycle phase of a workload.
type State int

// The states of a workload. Only an active one creates pods.
const (
	Active State = iota
	Suspended
	Succeeded
	Failed // or deleted
)

// AnnotationStopped is how Kubeflow stops a notebook. Its web UI starts it again.
const AnnotationStopped = "kubeflow-resource-stopped"

// Workload is the object at the top of a pod's chain of controllers, and the pod's gang in it.
type Workload struct {
	Path  string // of the object in the API; "" if the pod has no controller
	UID   types.UID
	Name  string                 // for users, such as Job/train
	Ref   corev1.ObjectReference // for events
	Gang  Gang
	State State // when its top owner was last read

	// Top is the top owner as it was last read, or nil.
	Top *Object
	// SuspendField is set if the workload is preempted by suspending it.
	SuspendField []string
	// UnreadableOwner names the pod's controller if gpupool may not read it, and so cannot know whether it recreates
	// pods.
	UnreadableOwner string
	// IgnoresDisruptions says that the pod's Job has the podFailurePolicy that gpupool adds.
	IgnoresDisruptions bool
	// Reruns says that the pod belongs to a Job without a podFailurePolicy of its own, and so gets podinfo.LabelRerun.
	Reruns bool
	// OwnFailurePolicy is the podFailurePolicy of the pod's Job, if its user wrote that.
	OwnFailurePolicy *batchv1.PodFailurePolicy
	// CountsDeletions says that the pod's Job counts a pod as failed as soon as it is deleted.
	CountsDeletions bool
	// DeadlineSeconds is the activeDeadlineSeconds of the pod's owners, or 0.
	DeadlineSeconds int64
	// HasLauncher says that a pod without GPUs starts at once, and fails without the gang.
	HasLauncher bool
	// MayWaitSuspended says that suspending it destroys nothing while none of its GPU pods runs.
	MayWaitSuspended bool
	// Malformed names an owner of a known kind that does not have that kind's schema.
	Malformed string
	// Replaceable is true if the pod can be evicted before it starts without a failure being counted; its controller
	// just recreates it.
	Replaceable bool

	inJob bool // one of the pod's owners is a job
}

// RecreatesPods reports whether an evicted pod is known to be created again.
func (w Workload) RecreatesPods() bool { return w.Path != "" && w.UnreadableOwner == "" }

// IsNotebook reports whether it is a Kubeflow notebook.
func (w Workload) IsNotebook() bool {
	return strings.HasPrefix(w.Path, "/apis/kubeflow.org/") && w.resource() == "notebooks"
}

// IsPlainJob reports whether it is a batch/v1 Job that no operator controls.
func (w Workload) IsPlainJob() bool {
	return strings.HasPrefix(w.Path, "/apis/batch/") && w.resource() == "jobs"
}

func (w Workload) resource() string { return path.Base(path.Dir(w.Path)) }

// conditions are those of an object's status.
type conditions []struct{ Type, Status string }

func (all conditions) has(types ...string) bool {
	return slices.ContainsFunc(all, func(c struct{ Type, Status string }) bool {
		return c.Status == string(corev1.ConditionTrue) && slices.Contains(types, c.Type)
	})
}

// state reads the conditions with which Kubernetes and most operators end a job.
func (all conditions) state(suspended bool) State {
	for _, c := range all {
		if c.Status != string(corev1.ConditionTrue) {
			continue
		}
		switch c.Type {
		case "Complete", "Completed", "Succeeded", "Finished":
			return Succeeded
		case "Failed":
			return Failed
		}
	}
	if suspended {
		return Suspended
	}
	return Active
}

// unknownOwner is an owner whose kind is not listed in kinds.go. Only the conventional spec.suspend and
// status.conditions are read.
type unknownOwner struct {
	Spec   struct{ Suspend bool }
	Status struct{ Conditions conditions }
}

// Gang implements Kind. Its pods may need each other, so those that appear together are kept together.
func (*unknownOwner) Gang(*corev1.Pod, Gang) Gang {
	return Gang{DesiredPods: DesiredPodsUnknown, SizeUnknown: true}
}

// SuspendField implements Kind.
func (*unknownOwner) SuspendField() []string { return nil }

// State implements Kind.
func (o *unknownOwner) State() State { return o.Status.Conditions.state(o.Spec.Suspend) }

// independent is an owner whose pods do not depend on each other.
type independent struct{ unknownOwner }

// Gang implements Kind.
func (*independent) Gang(*corev1.Pod, Gang) Gang { return singlePodGang() }

// valueOr returns an optional count, or fallback if it is unset. A negative count becomes 0.
func valueOr(n *int, fallback int) int {
	if n == nil {
		return fallback
	}
	return max(*n, 0)
}
