package kubernetes

import (
	"fmt"
	"slices"

	corev1 "k8s.io/api/core/v1"

	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
)

func hasPod(pods []*corev1.Pod, p *corev1.Pod) bool {
	return slices.ContainsFunc(pods, func(x *corev1.Pod) bool { return x.UID == p.UID })
}

// explainLosses excuses the pods that the fault or a higher priority has taken since the last look. The loss of one
// excuses the rest of a real gang.
func (s *side) explainLosses(before []*corev1.Pod) {
	for _, p := range before {
		if !hasPod(s.pods, p) && (s.struck && p.Spec.NodeName == s.name+"-0" || podinfo.PriorityOf(p) == 0 && s.isNeeded(p.Spec.NodeName, before)) {
			s.excused[string(p.UID)], s.excused[p.Spec.Subdomain] = true, p.Spec.Subdomain != ""
		}
	}
}

// isNeeded reports whether pods of a high priority were missing that may run on a node, and did not fit beside its pods.
func (s *side) isNeeded(node string, before []*corev1.Pod) bool {
	for i, n := range s.Nodes {
		if node != fmt.Sprint(s.name, "-", i) {
			continue
		}
		gpus, cpus, wanted := 0, 0, 0
		for _, w := range s.Workloads[:s.created] {
			missing, here := w.Pods-s.done[w.Name], 0
			for k, p := range slices.Concat(before, s.pods) {
				if p.Labels["app"] != w.Name {
					continue
				}
				if k < len(before) && p.Spec.NodeName != "" && !s.isLost(p) && hasPod(s.pods, p) {
					missing--
				}
				if p.Spec.NodeName == node && (k < len(before) || !w.High && !hasPod(before, p)) {
					here++
				}
			}
			if w.High && s.accepts(i, w) && w.GPUs <= n.GPUs && missing > 0 {
				here, wanted = here+missing, wanted+missing
			}
			gpus, cpus = gpus+here*w.GPUs, cpus+here*w.CPUs
		}
		return wanted > 0 && (gpus > n.GPUs || cpus > nodeCPUs)
	}
	return false
}

// accepts reports whether a node takes new pods of a workload.
func (s *side) accepts(i int, w drawnWorkload) bool {
	return (i > 0 || !s.struck || s.Fault == "pods deleted") && (!s.Nodes[i].Tainted || w.Tolerates) && (w.Wish != "zone" || i%2 == 1)
}

// killed lists the healthy pods that are gone without an excuse.
func (s *side) killed() []*corev1.Pod {
	return slices.DeleteFunc(s.gone(), func(p *corev1.Pod) bool {
		return s.excused[string(p.UID)] || s.excused[p.Spec.Subdomain] || s.mayFail(p.Labels["app"])
	})
}

// gone lists the pods that were healthy, and no longer exist.
func (s *side) gone() (pods []*corev1.Pod) {
	for _, p := range s.healthy { // map order is irrelevant: of no matter
		if !hasPod(s.pods, p) {
			pods = append(pods, p)
		}
	}
	return pods
}
