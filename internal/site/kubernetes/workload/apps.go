package workload

import corev1 "k8s.io/api/core/v1"

// replicaSet is a ReplicaSet, a Deployment or a StatefulSet. Its pods are independent unless they declare a gang.
type replicaSet struct {
	Spec struct{ Replicas *int }
}

// Gang implements Kind. The gang is staggered, because a rolling update creates each pod only once the previous one is
// ready. An ordered StatefulSet always does so.
// Size is 1 because each pod is scheduled alone.
func (s *replicaSet) Gang(*corev1.Pod, Gang) Gang {
	return Gang{Size: 1, DesiredPods: valueOr(s.Spec.Replicas, 1), Staggered: true}
}

// SuspendField implements Kind.
func (*replicaSet) SuspendField() []string { return nil }

// State implements Kind.
func (*replicaSet) State() State { return Active }
