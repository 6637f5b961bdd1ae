package workload

import (
	"cmp"
	"encoding/json"
	"maps"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
)

// The training operator names a pod's role in the first label, and the MPI operator in the second.
const (
	labelReplicaType = "training.kubeflow.org/replica-type"
	labelJobRole     = "training.kubeflow.org/job-role"
)

// kubeflowJob is a job of Kubeflow's training operator, such as a PyTorchJob, or an MPIJob of the MPI operator.
type kubeflowJob struct {
	Kind   string
	Spec   kubeflowSpec
	Status struct{ Conditions conditions }
}

type kubeflowSpec struct {
	RunPolicy struct {
		Suspend               bool
		ActiveDeadlineSeconds int64
		SchedulingPolicy      struct{ MinAvailable *int }
	}
	ElasticPolicy struct{ MinReplicas *int }

	roles []Role
}

// UnmarshalJSON finds the roles, which each kind keeps under its own key, such as pytorchReplicaSpecs.
func (s *kubeflowSpec) UnmarshalJSON(text []byte) error {
	type plain kubeflowSpec
	var fields map[string]json.RawMessage
	if err := cmp.Or(json.Unmarshal(text, (*plain)(s)), json.Unmarshal(text, &fields)); err != nil {
		return err
	}
	var specs map[string]struct {
		Replicas *int
		Template corev1.PodTemplateSpec
	}
	for key, value := range fields { // map order is irrelevant: there is one
		if strings.HasSuffix(key, "ReplicaSpecs") {
			if err := json.Unmarshal(value, &specs); err != nil {
				return err
			}
		}
	}
	for _, name := range slices.Sorted(maps.Keys(specs)) {
		n := valueOr(specs[name].Replicas, 1)
		r := Role{Name: strings.ToLower(name), MinPods: n, DesiredPods: n, Template: new(specs[name].Template)}
		if r.Name == "worker" {
			r.MinPods = min(n, valueOr(s.ElasticPolicy.MinReplicas, n))
		}
		s.roles = append(s.roles, r)
	}
	return nil
}

// Gang implements Kind. The gang consists of the job's GPU pods, and its Size is how many of them must start together.
func (j *kubeflowJob) Gang(p *corev1.Pod, _ Gang) Gang {
	g := gangOf(j.Spec.roles, strings.ToLower(cmp.Or(p.Labels[labelReplicaType], p.Labels[labelJobRole])))
	totalPods := 0
	for _, r := range j.Spec.roles {
		totalPods += r.DesiredPods
	}

	// minAvailable also counts pods without GPUs, which are never gated. So all pods that it makes optional are
	// subtracted from the GPU gang. For example, with a CPU launcher, 4 GPU workers and a minAvailable of 3, two pods
	// are optional, so 2 workers must start together.
	optionalPods := totalPods - valueOr(j.Spec.RunPolicy.SchedulingPolicy.MinAvailable, totalPods)
	g.Size = max(1, min(g.Size, g.DesiredPods-optionalPods))
	g.Elastic = g.Size < g.DesiredPods

	g.CountsSucceeded = true // A pod that has succeeded still counts towards DesiredPods.
	// In a staggered gang, some pods are created only once others run. An MPI launcher may wait for its workers that way.
	g.Staggered = j.Kind == "MPIJob" && slices.ContainsFunc(g.Roles, func(r Role) bool { return r.Name == roleLauncher })
	return g
}

// SuspendField implements Kind.
func (*kubeflowJob) SuspendField() []string { return []string{"spec", "runPolicy", "suspend"} }

// State implements Kind.
func (j *kubeflowJob) State() State { return j.Status.Conditions.state(j.Spec.RunPolicy.Suspend) }
