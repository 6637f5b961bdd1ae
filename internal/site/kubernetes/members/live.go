package members

import (
	corev1 "k8s.io/api/core/v1"

	"github.com/gpupool/gpupool/internal/core/work"
)

// Live returns the pod of each member that has one. Unlike Started, it includes those that no kubelet has taken yet.
func (t *Table) Live() map[work.Owner]*corev1.Pod {
	t.mu.Lock()
	defer t.mu.Unlock()
	out := map[work.Owner]*corev1.Pod{}
	for id, m := range t.members { // map order is irrelevant: the result is a map
		if m.hasPod() {
			out[id.Owner()] = m.pod
		}
	}
	return out
}
