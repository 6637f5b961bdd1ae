package inventory

import (
	"fmt"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
)

// RecordPriorityAndChoosePreemption adds the pod's priority to those seen so far, and returns the preemption policy for
// its task. A pod may preempt lower-priority tasks of its tenant, as it could without gpupool. For a pod with the
// lowest priority seen so far it returns "", which selects the pool's policy.
func (inv *Inventory) RecordPriorityAndChoosePreemption(p *corev1.Pod) work.Preemption {
	inv.mu.Lock()
	defer inv.mu.Unlock()
	inv.lowestPriority = min(inv.lowestPriority, podinfo.PriorityOf(p))
	switch {
	case !podinfo.MayPreempt(p):
		return work.PreemptNever
	case podinfo.PriorityOf(p) > inv.lowestPriority:
		return work.PreemptLower
	}
	return ""
}

// GPURequest translates a pod's GPU limits into a scheduler request for the eligible nodes. placeable is false if a
// work.Request cannot express the limits, or if no eligible node has such GPUs.
func (inv *Inventory) GPURequest(p *corev1.Pod, nodes Eligibility) (r work.Request, placeable bool, err error) {
	resource, n := podinfo.GPUsOf(p).Only()
	fraction := p.Annotations[podinfo.AnnotationGPUs]
	// whole is true if the resource can be a whole GPU. mig lists the models on which it is a MIG instance.
	whole, mig := inv.modelsOffering(resource, nodes)

	// The first two cases reject limits that gpupool cannot place. The others read a MIG profile or a fraction.
	switch profile := podinfo.ProfileOf(resource); {
	case n == 0, // The pod requests no GPU resource, or several different ones.
		resource == podinfo.ResourceSharedGPU,
		!nodes.All && len(nodes.Names) == 0,       // No node is eligible.
		profile != "" && (n > 1 || len(mig) == 0), // It requests several MIG instances, or a profile that no node offers.
		!whole && len(mig) > 0 && n > 1:           // It requests several MIG instances under the name nvidia.com/gpu.
		return r, false, nil
	case n > 1 && inv.hasOnlySharedGPUReplicas(nodes):
		// The nodes offer only the device plugin's replicas of shared GPUs. The plugin decides if a pod may have several.
		return r, false, nil
	case profile != "":
		r.Profile = profile
	case fraction != "":
		// The annotation must either equal the pod's GPU limit, or be a fraction with a limit of 1.
		r, err = work.ParseGPUs(fraction)
		if err == nil && r.GPUs != n && (n > 1 || !r.IsFractional()) {
			err = fmt.Errorf("%q conflicts with a limit of %d %s", fraction, n, podinfo.ResourceGPU)
		}
		if err != nil {
			return r, false, fmt.Errorf("the annotation %s must be a fraction of one GPU, such as 1/7 or 20GiB: %w",
				podinfo.AnnotationGPUs, err)
		}
	case !whole && len(mig) > 0: // Those nodes offer MIG instances as nvidia.com/gpu.
		r.Profile = mig[0].Profiles[0].Name
	}

	r.Models = nil
	// Restrict a fraction to the models that have a suitable MIG instance. If there is none, it gets a whole GPU.
	for _, m := range mig {
		if len(r.FractionalFits(m)) > 0 {
			r.Models = append(r.Models, m.Key)
		}
	}

	if !r.IsFractional() || len(r.Models) == 0 {
		return work.Request{GPUs: n, GPUMemMiB: r.GPUMemMiB}, true, nil
	}
	if inv.countMIGModels(r) == len(r.Models) { // No model is excluded.
		r.Models = nil
	}
	return r, true, nil
}

// QuotaFor returns an upper bound on the quota that GPUs and MIG instances use, in thousandths of a GPU.
func (inv *Inventory) QuotaFor(counts podinfo.GPUCounts) (milli int) {
	for r, n := range counts { // map order is irrelevant: a sum
		milliPerDevice := 0
		if profile := strings.TrimSuffix(podinfo.ProfileOf(r), "+shared"); profile != "" {
			_, models := inv.modelsOffering(r, Eligibility{All: true})
			if len(models) == 0 {
				models = gpu.Builtin()
			}
			for _, m := range models {
				if p, has := m.Profile(profile); has {
					milliPerDevice = max(milliPerDevice, m.Milli(p))
				}
			}
		}
		if milliPerDevice == 0 { // Anything but a known MIG profile counts as a whole GPU.
			milliPerDevice = 1000
		}
		milli += n * milliPerDevice
	}
	return milli
}

// RequestInputs identifies the inputs from which a task's request was computed.
type RequestInputs struct {
	Pods           string // the pods' UIDs, and their volumes with node affinity
	nodeGeneration int    // Inventory.generation
}

// RequestInputsOf returns the current inputs for pods. Their request is stale once the result changes.
func (inv *Inventory) RequestInputsOf(pods []*corev1.Pod) RequestInputs {
	inv.mu.Lock()
	defer inv.mu.Unlock()
	var all []string
	for _, p := range pods {
		localVolumes, _ := inv.volumes.constraints(p)
		all = append(append(all, string(p.UID)), localVolumes...)
	}
	return RequestInputs{strings.Join(all, " "), inv.generation}
}

// AnyAwaitsPlugin reports whether one of a pod's eligible nodes is waiting for its device plugin to register the GPUs
// again, as after a restart of the kubelet.
func (inv *Inventory) AnyAwaitsPlugin(p *corev1.Pod) bool {
	requested, _ := podinfo.GPUsOf(p).Only()
	nodes := inv.EligibleNodes(p, false /* usesClaims */)
	inv.mu.Lock()
	defer inv.mu.Unlock()
	for name, n := range inv.byName { // map order is irrelevant: any one is enough
		if n.awaitsPlugin(requested) && nodes.allows(name) {
			return true
		}
	}
	return false
}

// RequestOnNode returns the request that a bound pod would have had on its node. It returns nil if a work.Request
// cannot express that, or if the pod has ResourceClaims, whose devices are already chosen.
func (inv *Inventory) RequestOnNode(p *corev1.Pod, members int) *work.Request {
	r, placeable, err := inv.GPURequest(p, Eligibility{Names: []string{p.Spec.NodeName}})
	if err != nil || !placeable || len(p.Spec.ResourceClaims) > 0 {
		return nil
	}
	r.Members = members
	r.CPUMilli, r.MemMiB = podinfo.MaxRequests([]*corev1.Pod{p})
	return &r
}
