package workload

import (
	"slices"

	corev1 "k8s.io/api/core/v1"
)

// A job that waiting would harm is suspended while it is queued (docs/adr/026-suspending-queued-jobs.md).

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
