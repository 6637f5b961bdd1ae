package inventory

import (
	"cmp"
	"slices"

	corev1 "k8s.io/api/core/v1"

	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
)

// This file has the placement checks that depend on the pods already bound to nodes.

// domains is a set of topology domains. It maps a topology key (a node label) to a set of values.
type domains map[string]map[string]bool

func (d domains) contain(n *node) bool {
	for key, values := range d { // map order is irrelevant: any one is enough
		if value := n.Labels[key]; value != "" && values[value] {
			return true
		}
	}
	return false
}

// avoidedDomains evaluates a pod's required anti-affinity against the GPU pods. The caller holds the lock.
func (inv *Inventory) avoidedDomains(p *corev1.Pod) domains {
	if p.Spec.Affinity == nil || p.Spec.Affinity.PodAntiAffinity == nil {
		return nil
	}
	avoided := domains{}
	for _, term := range p.Spec.Affinity.PodAntiAffinity.RequiredDuringSchedulingIgnoredDuringExecution {
		if avoided[term.TopologyKey] == nil {
			avoided[term.TopologyKey] = map[string]bool{}
		}
		for name, n := range inv.byName { // map order is irrelevant: a set
			for _, r := range inv.boundPods[name] { // map order is irrelevant: the same
				// A term that names no namespaces applies to the pod's own.
				inTermNamespace := slices.Contains(term.Namespaces, r.pod.Namespace) ||
					term.Namespaces == nil && term.NamespaceSelector == nil && r.pod.Namespace == p.Namespace
				if inTermNamespace && r.gpus != nil && podinfo.Selects(term.LabelSelector, r.pod.Labels) {
					avoided[term.TopologyKey][n.Labels[term.TopologyKey]] = true
				}
			}
		}
	}
	return avoided
}

// NeedsAnotherNode reports whether a pod's anti-affinity excludes a node, while other nodes are eligible.
func (inv *Inventory) NeedsAnotherNode(p *corev1.Pod, node string) bool {
	eligible := inv.EligibleNodes(p, false /* usesClaims */)
	return podinfo.DependsOnOtherPods(p) && !eligible.allows(node) && len(eligible.Names) > 0
}

// forEachCandidateNode visits, with the lock held, the nodes that could take a pod if they had room.
func (inv *Inventory) forEachCandidateNode(p *corev1.Pod, visit func(*node)) {
	eligible := inv.EligibleNodes(p, false /* usesClaims */)
	inv.mu.Lock()
	defer inv.mu.Unlock()
	for name, n := range inv.byName { // map order is irrelevant: the callers take a sum or a minimum
		if eligible.allows(name) && isReady(n.Node) && inv.untoleratedReason(n.Node, p.Spec.Tolerations) == "" {
			visit(n)
		}
	}
}

func (inv *Inventory) freeGPUs(n *node, resource corev1.ResourceName) int {
	free := podinfo.Amount(n.Status.Allocatable, resource)
	for _, r := range inv.boundPods[n.Name] { // map order is irrelevant: a sum
		free -= r.gpus[resource]
	}
	return free
}

// FitsNow reports whether the nodes have enough free for some pods that are like the first.
func (inv *Inventory) FitsNow(pods []*corev1.Pod) bool {
	return inv.FitsWithout(pods, nil)
}

// FitsWithout is FitsNow once some other pods have ended.
func (inv *Inventory) FitsWithout(pods, others []*corev1.Pod) bool {
	ends := func(p *corev1.Pod) bool {
		return slices.ContainsFunc(others, func(x *corev1.Pod) bool { return x.UID == p.UID })
	}
	return inv.countFitting(pods[0], ends) >= len(pods)
}

// FitsPartially reports whether only a part of a gang of identical pods would fit, even after all GPU pods that
// run to completion have ended.
func (inv *Inventory) FitsPartially(p *corev1.Pod, pods int) bool {
	// The fit is partial if some pods fit, but not all. If none fits, one may still start by preempting pods without
	// GPUs.
	podsThatFit := inv.countFitting(p, func(x *corev1.Pod) bool { return !podinfo.RunsIndefinitely(x) })
	return podsThatFit < pods && (podsThatFit > 0 || inv.NodeForPreemption(p) != "")
}

// countFitting counts the copies of a pod that fit once some of the GPU pods have ended.
func (inv *Inventory) countFitting(p *corev1.Pod, ends func(*corev1.Pod) bool) (pods int) {
	// Only returns zero values unless the pod requests exactly one kind of GPU resource.
	resource, gpusPerPod := podinfo.GPUsOf(p).Only()
	needs := podinfo.HostRequestsOf(p)
	inv.forEachCandidateNode(p, func(n *node) {
		gpus := inv.freeGPUs(n, resource)
		free, _ := inv.freeCPUAndMemory(n)
		for _, r := range inv.boundPods[n.Name] { // map order is irrelevant: sums
			if r.gpus != nil && ends(r.pod) {
				gpus += r.gpus[resource]
				free.CPUMilli += r.CPUMilli
				free.MemoryBytes += r.MemoryBytes
			}
		}
		pods += min(gpus/max(gpusPerPod, 1), int(free.CPUMilli/max(needs.CPUMilli, 1)),
			int(free.MemoryBytes/max(needs.MemoryBytes, 1)))
	})
	return pods
}

// NodeForPreemption returns a node that has enough free GPUs for p, and enough CPU and memory once kube-scheduler
// preempts lower-priority pods without GPUs. Nodes with a lower-priority GPU pod of another namespace are excluded. It
// returns "" if there is no such node, or if p fits somewhere without preemption.
func (inv *Inventory) NodeForPreemption(p *corev1.Pod) (name string) {
	if podinfo.PriorityOf(p) <= 0 || !podinfo.MayPreempt(p) || p.Spec.NodeName != "" {
		return ""
	}
	resource, gpus := podinfo.GPUsOf(p).Only()
	needs := podinfo.HostRequestsOf(p)
	fitsWithoutPreemption := false
	inv.forEachCandidateNode(p, func(n *node) {
		if inv.freeGPUs(n, resource) < gpus {
			return
		}
		free, _ := inv.freeCPUAndMemory(n)
		enough := func() bool { return needs.CPUMilli <= free.CPUMilli && needs.MemoryBytes <= free.MemoryBytes }
		fitsWithoutPreemption = fitsWithoutPreemption || enough()
		for _, r := range inv.boundPods[n.Name] { // map order is irrelevant: sums
			switch {
			case r.priority >= podinfo.PriorityOf(p): // This pod cannot be preempted.
			case r.gpus == nil: // Preempting this pod frees its CPU and memory.
				free.CPUMilli += r.CPUMilli
				free.MemoryBytes += r.MemoryBytes
			case r.pod.Namespace != p.Namespace: // Another namespace's GPU pod could be preempted, so skip the node.
				return
			}
		}
		if enough() {
			name = min(cmp.Or(name, n.Name), n.Name) // The first name in alphabetical order wins.
		}
	})
	if fitsWithoutPreemption {
		return ""
	}
	return name
}
