package inventory

import (
	"maps"
	"slices"
	"strconv"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/labels"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
)

// An autoscaler knows only what a pod's spec says. This file puts there which nodes suit a model worker: on its placeholder
// for a new node, and on its own pod for a node that replaces or absorbs its present one.

// These labels are each GPU's MiB, which Karpenter's AWS provider (LabelInstanceGPUMemory) and EKS Auto Mode ("Create a
// Node Pool" in the EKS User Guide) know before they have bought a node. Other autoscalers know labelMemory from a node
// group's template or its present nodes.
const (
	labelAWSMemory      = "karpenter.k8s.aws/instance-gpu-memory"
	labelAutoModeMemory = "eks.amazonaws.com/instance-gpu-memory"
)

func memoryLabels() []string { return []string{labelAWSMemory, labelAutoModeMemory, labelMemory} }

// sameSizePercent allows for the memory labels' different figures for one GPU, such as with and without ECC.
const sameSizePercent = 90

// NodesWith lists the GPU nodes that have all of these labels, sorted.
func (inv *Inventory) NodesWith(wanted map[string]string) (names []string) {
	inv.mu.Lock()
	defer inv.mu.Unlock()
	for name, n := range inv.byName { // map order is irrelevant: sorted below
		if hadGPUs(n.Node) && labels.ValidatedSetSelector(wanted).Matches(labels.Set(n.described.Labels)) {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}

// learnInstanceType remembers a node's GPUs beyond its life, so that a type that proved too small is not bought again.
func (inv *Inventory) learnInstanceType(n *node) {
	isDescribed := n.Labels[podinfo.LabelProduct] != "" || n.nodeBeforeDRA != nil
	if kind := n.Labels[corev1.LabelInstanceTypeStable]; kind != "" && n.hasGPUs() && isDescribed {
		inv.instanceTypes[kind] = n.models[n.host.GPUs[0].Model]
	}
}

// Require adds a queued worker's request to the pod that stands in for it.
func (inv *Inventory) Require(p *corev1.Pod, r work.Request) {
	gpus := podinfo.GPUCounts{podinfo.ResourceGPU: r.WholeGPUs().GPUs}
	if r.Profile != "" {
		gpus, r.GPUMemMiB = podinfo.GPUCounts{podinfo.ResourceOf(r.Profile): 1}, 0
	}
	needs := corev1.ResourceRequirements{Limits: gpus.AddedTo(nil)}
	if podinfo.HostRequestsOf(p).MemoryBytes == 0 { // More would rule out the types that have less RAM than GPU memory.
		needs.Requests = podinfo.Quantities(0, r.GPUMemMiB*int64(max(r.GPUs, 1))/2)
	}
	p.Spec.Containers = append(p.Spec.Containers, corev1.Container{Resources: needs})
	p.Spec.NodeSelector = r.NodeSelector()

	terms := []corev1.NodeSelectorTerm{{}}
	if r.GPUMemMiB > 0 { // A type of unknown size is worth a try. Karpenter takes the first term that it can meet.
		terms = append(withGPUMemory(r.GPUMemMiB), withUnknownGPUMemory())
	}
	if unfit := inv.unfitInstanceTypes(r); len(unfit) > 0 {
		for i := range terms {
			terms[i].MatchExpressions = append(terms[i].MatchExpressions, label(corev1.LabelInstanceTypeStable, corev1.NodeSelectorOpNotIn, unfit...))
		}
	}
	p.Spec.Affinity = anyOf(terms)
}

// unfitInstanceTypes lists the types whose GPUs a request does not accept. An autoscaler adds nothing for a pod that
// would fit there.
func (inv *Inventory) unfitInstanceTypes(r work.Request) []string {
	inv.mu.Lock()
	defer inv.mu.Unlock()
	present := map[string]bool{}   // Request.Models was chosen among these, and says nothing of the others.
	for _, n := range inv.byName { // map order is irrelevant: a set
		present[n.Labels[corev1.LabelInstanceTypeStable]] = true
	}
	return slices.DeleteFunc(slices.Sorted(maps.Keys(inv.instanceTypes)), func(kind string) bool {
		m := inv.instanceTypes[kind]
		return m.MemoryMiB >= r.GPUMemMiB && (len(r.Models) == 0 || slices.Contains(r.Models, m.Key) || !present[kind])
	})
}

// PlaceWorker puts a worker's pod on a node, and tells autoscalers that any node with GPUs as large would do. Its models
// change while it runs, so it cannot ask for less.
//
// cluster-autoscaler keeps the node of a pod whose affinity names it, so the pod gets a nodeName instead, unless it needs
// kube-scheduler. Karpenter ignores that part of an affinity (newPodRequirements).
func (inv *Inventory) PlaceWorker(p *corev1.Pod, host string) {
	inv.mu.Lock()
	defer inv.mu.Unlock()
	n := inv.byName[host]
	if n == nil || !n.hasGPUs() {
		return
	}
	sameType := label(corev1.LabelInstanceTypeStable, corev1.NodeSelectorOpDoesNotExist)
	if kind, known := n.Labels[sameType.Key]; known {
		sameType = label(sameType.Key, corev1.NodeSelectorOpIn, kind)
	}
	terms := append(withGPUMemory(n.models[n.host.GPUs[0].Model].MemoryMiB*sameSizePercent/100), allOf(sameType))
	if inv.needsScheduler(p) {
		for i := range terms {
			terms[i].MatchFields = []corev1.NodeSelectorRequirement{label("metadata.name", corev1.NodeSelectorOpIn, host)}
		}
	} else {
		p.Spec.NodeName = host
	}
	p.Spec.Affinity = anyOf(terms)
}

// needsScheduler reports whether a pod has claims that a scheduler must bind, or rules that neither CheckFit nor the
// kubelet checks.
func (inv *Inventory) needsScheduler(p *corev1.Pod) bool {
	s := p.Spec
	isUnbound := func(v corev1.Volume) bool {
		claim := v.PersistentVolumeClaim
		return v.Ephemeral != nil || claim != nil && inv.volumes.claims[p.Namespace+"/"+claim.ClaimName].volume == ""
	}
	return len(inv.draPools) > 0 || len(s.ResourceClaims)+len(s.SchedulingGates)+len(s.TopologySpreadConstraints) > 0 ||
		s.SchedulerName != "" || slices.ContainsFunc(s.Volumes, isUnbound)
}

func withGPUMemory(mib int64) (terms []corev1.NodeSelectorTerm) {
	below := strconv.FormatInt(max(mib-1, 0), 10)
	for _, key := range memoryLabels() {
		terms = append(terms, allOf(label(key, corev1.NodeSelectorOpGt, below)))
	}
	return terms
}

func withUnknownGPUMemory() (term corev1.NodeSelectorTerm) {
	for _, key := range memoryLabels() {
		term.MatchExpressions = append(term.MatchExpressions, label(key, corev1.NodeSelectorOpDoesNotExist))
	}
	return term
}

func label(key string, op corev1.NodeSelectorOperator, values ...string) corev1.NodeSelectorRequirement {
	return corev1.NodeSelectorRequirement{Key: key, Operator: op, Values: values}
}

func allOf(all ...corev1.NodeSelectorRequirement) corev1.NodeSelectorTerm {
	return corev1.NodeSelectorTerm{MatchExpressions: all}
}

func anyOf(terms []corev1.NodeSelectorTerm) *corev1.Affinity {
	return &corev1.Affinity{NodeAffinity: &corev1.NodeAffinity{
		RequiredDuringSchedulingIgnoredDuringExecution: &corev1.NodeSelector{NodeSelectorTerms: terms},
	}}
}
