package workload

import (
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

const (
	labelReplicatedJob = "jobset.sigs.k8s.io/replicatedjob-name"
	// With this annotation, JobSet's webhook rejects the other pods of a Job until its first one is scheduled.
	annotationExclusive = "alpha.jobset.sigs.k8s.io/exclusive-topology"
)

// jobSet is a JobSet. Its replicated Jobs are one gang, except those that wait for another to complete.
type jobSet struct {
	Spec struct {
		ReplicatedJobs []replicatedJob
		StartupPolicy  struct{ StartupPolicyOrder string }
		Suspend        bool
		// ActiveDeadlineSeconds is new in JobSet 0.13, behind the feature gate JobSetActiveDeadlineSeconds. It does not
		// run while the JobSet is suspended, and restarts when it is resumed.
		ActiveDeadlineSeconds int64
	}
	Metadata metav1.ObjectMeta
	Status   struct{ Conditions conditions }
}

type replicatedJob struct {
	Name      string
	Replicas  *int
	DependsOn []struct{ Name, Status string }
	Template  struct {
		Metadata metav1.ObjectMeta
		Spec     struct {
			Parallelism, Completions *int
			Template                 corev1.PodTemplateSpec
		}
	}
}

// Gang implements Kind. Each replicated Job is a role (a pod template with a count), and the roles that run at the same
// time form a stage. For example, if "train" waits for "download" to complete, they are in stages 1 and 0, and so in
// different gangs. If it waits only for "download" to be ready, they share a stage, and the gang is staggered: some of
// its pods are created only once others run.
func (s *jobSet) Gang(p *corev1.Pod, childGang Gang) Gang {
	podRole := p.Labels[labelReplicatedJob]
	staggered := s.Spec.StartupPolicy.StartupPolicyOrder == "InOrder" || s.Metadata.Annotations[annotationExclusive] != ""
	stages := map[string]int{}
	var roles []Role
	for i := range s.Spec.ReplicatedJobs {
		j := &s.Spec.ReplicatedJobs[i]
		r := Role{Name: j.Name, Template: &j.Template.Spec.Template}
		for _, d := range j.DependsOn { // DependsOn can only name earlier Jobs, so their stages are known.
			if d.Status == "Complete" {
				r.Stage = max(r.Stage, stages[d.Name]+1)
			} else {
				r.Stage = max(r.Stage, stages[d.Name])
				staggered = true
			}
		}
		stages[j.Name] = r.Stage
		staggered = staggered || j.Template.Metadata.Annotations[annotationExclusive] != ""
		parallelism := valueOr(j.Template.Spec.Parallelism, 1)
		completions := valueOr(j.Template.Spec.Completions, parallelism)
		if completions <= parallelism { // All its pods run at once.
			r.MinPods = completions * valueOr(j.Replicas, 1)
			r.DesiredPods = r.MinPods
			roles = append(roles, r)
		} else if j.Name == podRole { // Its pods do not all run at once, so each Job is its own unit.
			childGang.Unit = p.Labels["batch.kubernetes.io/job-name"]
			return childGang
		}
	}
	g := gangOf(roles, podRole)
	g.Staggered = staggered
	g.CountsSucceeded = true
	return g
}

// SuspendField implements Kind.
func (*jobSet) SuspendField() []string { return []string{"spec", "suspend"} }

// State implements Kind.
func (s *jobSet) State() State { return s.Status.Conditions.state(s.Spec.Suspend) }

// trainJob is a TrainJob of Kubeflow Trainer, which runs as a JobSet.
type trainJob struct {
	Spec struct {
		Suspend bool
		// ActiveDeadlineSeconds is new in Trainer 2.2, and is not passed on to the JobSet. It counts from the TrainJob's
		// creation or last resumption, and does not run while the TrainJob is suspended.
		ActiveDeadlineSeconds int64
	}
	Status struct{ Conditions conditions }
}

// Gang implements Kind.
func (*trainJob) Gang(_ *corev1.Pod, childGang Gang) Gang { return childGang }

// SuspendField implements Kind.
func (*trainJob) SuspendField() []string { return []string{"spec", "suspend"} }

// State implements Kind.
func (j *trainJob) State() State { return j.Status.Conditions.state(j.Spec.Suspend) }

// noteDeadline records the activeDeadlineSeconds of a JobSet or TrainJob, which is 0 if it has none. Each owner of a pod
// enforces its own deadline, so the shortest counts.
func (w *Workload) noteDeadline(seconds int64) {
	if seconds > 0 && (w.DeadlineSeconds == 0 || seconds < w.DeadlineSeconds) {
		w.DeadlineSeconds = seconds
	}
}
