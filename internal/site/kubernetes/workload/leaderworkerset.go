package workload

import (
	"cmp"
	"strconv"

	corev1 "k8s.io/api/core/v1"
)

const (
	labelGroupIndex  = "leaderworkerset.sigs.k8s.io/group-index"
	labelWorkerIndex = "leaderworkerset.sigs.k8s.io/worker-index"
)

// leaderWorkerSet is a LeaderWorkerSet. Each group is a gang. It has no suspend field, so gpupool preempts a group by
// evicting its pods.
type leaderWorkerSet struct {
	Spec struct {
		Replicas             *int
		LeaderWorkerTemplate struct {
			Size           *int
			LeaderTemplate *corev1.PodTemplateSpec
			WorkerTemplate corev1.PodTemplateSpec
		}
	}
}

// Gang implements Kind. The gang is staggered (its pods do not all appear at once), because workers are created only
// once their leader exists, is scheduled or is ready, depending on the configuration.
func (s *leaderWorkerSet) Gang(p *corev1.Pod, childGang Gang) Gang {
	t := &s.Spec.LeaderWorkerTemplate
	workers := max(valueOr(t.Size, 1)-1, 0) // Size includes the leader.
	podRole := "worker"
	if p.Labels[labelWorkerIndex] == "0" {
		podRole = "leader"
	}
	g := gangOf([]Role{
		{Name: "leader", MinPods: 1, DesiredPods: 1, Template: cmp.Or(t.LeaderTemplate, &t.WorkerTemplate)},
		{Name: "worker", MinPods: workers, DesiredPods: workers, Template: &t.WorkerTemplate},
	}, podRole)
	g.Unit = "group" + p.Labels[labelGroupIndex]
	g.Essential = false // The other groups can run without this one.
	g.Staggered = true
	// A group whose index is beyond the replica count is being scaled down, and wants no pods.
	// childGang comes from the leaders' StatefulSet, which has more replicas than the spec during a surge.
	// With groupIdentity: Hash, the label is no number.
	if index, err := strconv.Atoi(p.Labels[labelGroupIndex]); err == nil && index >= max(valueOr(s.Spec.Replicas, 1), childGang.DesiredPods) {
		g.DesiredPods = 0
	}
	return g
}

// SuspendField implements Kind.
func (*leaderWorkerSet) SuspendField() []string { return nil }

// State implements Kind.
func (*leaderWorkerSet) State() State { return Active }
