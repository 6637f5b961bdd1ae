package engine

import (
	"slices"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/placement"
	"github.com/gpupool/gpupool/internal/core/work"
)

// A Kubernetes node describes itself by labels and taints, which can come late or change while pods use its GPUs.

// isNode reports whether a host is a Kubernetes node.
func (hw *hardware) isNode(h *placement.Host) bool {
	p := hw.pools.byName[h.Pool]
	return p != nil && p.RunsPods()
}

func (hw *hardware) hasPods(h *placement.Host) bool {
	return hw.isNode(h) && slices.ContainsFunc(hw.leases.leasesOnHost(h.Number), func(l *Lease) bool { return !l.Closing })
}

// liftRelabelled takes the pods' allocations off those GPUs of a node that info describes as another model, because only
// an empty GPU can change its model. putBack returns them to the same devices. Otherwise these GPUs would be cordoned
// until their pods end, and no guarantee could reclaim them.
func (hw *hardware) liftRelabelled(h *placement.Host, info gpu.HostInfo) (putBack func()) {
	type lifted struct {
		owner work.Owner
		part  work.Part
		ids   []string
	}
	var all []lifted
	staysAsItIs := func(s work.Slice) bool { return s.Mode != gpu.ModeWhole || !hw.canRelabel(s.GPU, info) }
	for _, l := range hw.leases.leasesOnHost(h.Number) {
		for i, p := range l.Parts {
			hasPod := hw.isNode(h) && !l.Closing && (p.Phase == PhaseStarting || p.Phase == PhaseRunning)
			if hasPod && p.Host == h.Number && len(p.Slices) > 0 && !slices.ContainsFunc(p.Slices, staysAsItIs) {
				all = append(all, lifted{l.owner(i), p.Part, hw.leases.gpuIDs(p.Slices)})
			}
		}
	}
	for _, x := range all {
		hw.emit(PodBindingChanged{x.owner, work.Part{Host: h.Number, QuotaOnlyMilli: x.part.Milli()}})
	}
	return func() {
		for _, x := range all {
			x.part.Slices = slices.Clone(x.part.Slices)
			for i, id := range x.ids {
				x.part.Slices[i].GPU = hw.cluster.GPUByID(id).Number
			}
			hw.emit(PodBindingChanged{x.owner, x.part})
		}
	}
}

// canRelabel reports whether info has GPU n as another model of whole GPU, and only its pod keeps it from becoming that.
// A model of unknown size comes from missing labels, and replaces nothing that is in use.
func (hw *hardware) canRelabel(n int, info gpu.HostInfo) bool {
	g := hw.gpuAt(n)
	i := slices.IndexFunc(info.GPUs, func(x gpu.GPUInfo) bool { return x.ID == g.ID && x.Model != g.Model })
	if i < 0 || g.Reserved || hw.inventory.Health(n).OperatorVerdict != nil {
		return false
	}
	_, known := hw.cluster.Model(info.GPUs[i].Model)
	return known != nil && known.Model.MemoryMiB > 0 && known.Model.MIGOnlyBaseKey == ""
}

// taintedGPUs lists the GPUs that are in service only for pods with tolerations of their own, if gpupool would create t's pod.
// Such a task must preempt nobody there. The request of an adopted task names its nodes.
func (pl *placer) taintedGPUs(t *Task) (gpus []int) {
	if !t.pool.RunsPods() || t.Spec.AdoptedWorkload != "" || t.Spec.IsExternalLease() {
		return nil
	}
	for _, h := range pl.cluster.Hosts {
		if h.Info.Labels[gpu.LabelTainted] != "" {
			gpus = append(gpus, h.GPUs...)
		}
	}
	return gpus
}
