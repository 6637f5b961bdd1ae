package workload

import (
	"encoding/json"
	"slices"

	corev1 "k8s.io/api/core/v1"
)

// A job that waiting would harm is suspended while it is queued (docs/adr/026-suspending-queued-jobs.md).

// The marks of such a job, beside AnnotationSuspended.
const (
	LabelQueued          = "gpupool.dev/queued"
	AnnotationQueuedPods = "gpupool.dev/queued-pods" // see package standin
)

const roleLauncher = "launcher"

// noteWaiting records what waiting costs one of a pod's owners. It reports whether a suspension would cost that owner
// nothing while no GPU pod runs.
func (w *Workload) noteWaiting(k Kind, p *corev1.Pod) (isHarmless bool) {
	switch k := k.(type) {
	case *job:
		return k.Spec.Completions != nil || k.Status.Succeeded == 0
	case *trainJob:
		w.noteDeadline(k.Spec.ActiveDeadlineSeconds)
		return true
	case *kubeflowJob:
		w.DeadlineSeconds = max(w.DeadlineSeconds, k.Spec.RunPolicy.ActiveDeadlineSeconds)
		w.HasLauncher = slices.ContainsFunc(k.Spec.roles, func(r Role) bool { return r.Name == roleLauncher && !r.usesGPUs() })
		return true
	case *jobSet:
		w.noteDeadline(k.Spec.ActiveDeadlineSeconds)
		roles := k.activeRolesWithoutGPUs(p.Labels[labelReplicatedJob])
		w.HasLauncher = slices.Contains(roles, roleLauncher)
		return len(roles) == 0 || len(roles) == 1 && w.HasLauncher
	}
	return false
}

func (r Role) usesGPUs() bool {
	_, _, uses := r.devices()
	return uses
}

// activeRolesWithoutGPUs names the replicated Jobs without GPUs that may be running while the pods of a role exist.
func (s *jobSet) activeRolesWithoutGPUs(role string) (names []string) {
	hasCompleted := map[string]bool{}
	for i := range slices.Backward(s.Spec.ReplicatedJobs) { // DependsOn can only name earlier Jobs.
		j := &s.Spec.ReplicatedJobs[i]
		for _, d := range j.DependsOn {
			hasBegun := j.Name == role || hasCompleted[j.Name]
			hasCompleted[d.Name] = hasCompleted[d.Name] || hasBegun && d.Status == "Complete"
		}
		if j.Name != role && !hasCompleted[j.Name] && !(Role{Template: &j.Template.Spec.Template}).usesGPUs() {
			names = append(names, j.Name)
		}
	}
	return names
}

// SuspendField is the field that suspends the object, or nil.
func (o *Object) SuspendField() []string { return o.kind.SuspendField() }

// IsSuspended reports whether its suspend field is set, whoever has set it.
func (o *Object) IsSuspended() bool { return !o.IsDeleted() && o.kind.State() == Suspended }

// QueuePatch is the merge patch that suspends a queued job, unless it has changed since it was read.
func (o *Object) QueuePatch(pods string) []byte {
	return patchOf(o.SuspendField(), true, map[string]any{
		"resourceVersion": o.Metadata.ResourceVersion,
		"labels":          map[string]any{LabelQueued: "true"},
		"annotations":     map[string]any{AnnotationSuspended: "true", AnnotationQueuedPods: pods},
	})
}

// UnmarkedPatch is the merge patch that sets the suspend field and removes gpupool's marks, unless the object has changed
// since it was read.
func (o *Object) UnmarkedPatch(suspend bool) []byte {
	metadata := marks(nil)
	metadata["resourceVersion"] = o.Metadata.ResourceVersion
	return patchOf(o.SuspendField(), suspend, metadata)
}

// marks is the metadata of a job that is not suspended in the queue. In a merge patch, null removes a key.
func marks(suspended any) map[string]any {
	return map[string]any{
		"labels":      map[string]any{LabelQueued: nil},
		"annotations": map[string]any{AnnotationSuspended: suspended, AnnotationQueuedPods: nil},
	}
}

func patchOf(field []string, suspend bool, metadata map[string]any) []byte {
	patch := map[string]any{"metadata": metadata}
	if field != nil {
		var value any = suspend
		for _, name := range slices.Backward(field[1:]) {
			value = map[string]any{name: value}
		}
		patch[field[0]] = value
	}
	text, _ := json.Marshal(patch) // maps of strings and booleans
	return text
}
