package lease

import (
	"maps"
	"path"
	"slices"

	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/placement"
	"github.com/gpupool/gpupool/internal/core/work"
)

// A Kubernetes node describes itself by labels and taints, which can come late or change while pods use its GPUs.

// isNode reports whether a host is a Kubernetes node.
func (hw *Hardware) isNode(h *placement.Host) bool {
	p := hw.pools.ByName[h.Pool]
	return p != nil && p.RunsPods()
}

func (hw *Hardware) hasPods(h *placement.Host) bool {
	return hw.isNode(h) && slices.ContainsFunc(hw.leases.LeasesOnHost(h.Number), func(l *state.Lease) bool { return !l.Closing })
}

// liftRelabelled takes the pods' allocations off those GPUs of a node that info describes as another model, because only
// an empty GPU can change its model. putBack returns them to the same devices. Otherwise these GPUs would be cordoned
// until their pods end, and no guarantee could reclaim them.
func (hw *Hardware) liftRelabelled(h *placement.Host, info gpu.HostInfo) (putBack func()) {
	type lifted struct {
		owner work.Owner
		part  work.Part
		ids   []string
	}
	var all []lifted
	staysAsItIs := func(s work.Slice) bool { return s.Mode != gpu.ModeWhole || !hw.canRelabel(s.GPU, info) }
	for _, l := range hw.leases.LeasesOnHost(h.Number) {
		for i, p := range l.Parts {
			hasPod := hw.isNode(h) && !l.Closing && (p.Phase == state.PhaseStarting || p.Phase == state.PhaseRunning)
			if hasPod && p.Host == h.Number && len(p.Slices) > 0 && !slices.ContainsFunc(p.Slices, staysAsItIs) {
				all = append(all, lifted{l.Owner(i), p.Part, hw.leases.GPUIDs(p.Slices)})
			}
		}
	}
	for _, x := range all {
		hw.Emit(state.PodBindingChanged{Owner: x.owner, Part: work.Part{Host: h.Number, QuotaOnlyMilli: x.part.Milli()}})
	}
	return func() {
		for _, x := range all {
			x.part.Slices = slices.Clone(x.part.Slices)
			for i, id := range x.ids {
				x.part.Slices[i].GPU = hw.Cluster.GPUByID(id).Number
			}
			hw.Emit(state.PodBindingChanged{Owner: x.owner, Part: x.part})
		}
	}
}

// canRelabel reports whether info has GPU n as another model of whole GPU, and only its pod keeps it from becoming that.
// A model of unknown size comes from missing labels, and replaces nothing that is in use.
func (hw *Hardware) canRelabel(n int, info gpu.HostInfo) bool {
	g := hw.GPUAt(n)
	i := slices.IndexFunc(info.GPUs, func(x gpu.GPUInfo) bool { return x.ID == g.ID && x.Model != g.Model })
	if i < 0 || g.Reserved || hw.inventory.Health(n).OperatorVerdict != nil {
		return false
	}
	_, known := hw.Cluster.Model(info.GPUs[i].Model)
	return known != nil && known.Model.MemoryMiB > 0 && known.Model.MIGOnlyBaseKey == ""
}

// PoolFor is the first pool with a pattern that matches the host, or else the first without patterns.
func PoolFor(pools []work.Pool, host string) string {
	catchAll := ""
	for _, p := range pools {
		if len(p.Hosts) == 0 && catchAll == "" {
			catchAll = p.Name
		}
		for _, pattern := range p.Hosts {
			if ok, err := path.Match(pattern, host); ok && err == nil {
				return p.Name
			}
		}
	}
	return catchAll
}

// SetNodeSets records which hosts are in each set.
func (hw *Hardware) SetNodeSets(sets map[string][]string) {
	added := false
	for _, name := range slices.Sorted(maps.Keys(sets)) {
		hosts := slices.Compact(slices.Sorted(slices.Values(sets[name])))
		previous := hw.Cluster.NodeSets[name]
		if slices.Equal(previous, hosts) {
			continue
		}
		added = added || previous == nil
		hw.Emit(state.NodeSetChanged{Name: name, Hosts: hosts})
	}
	if !added {
		return
	}
	used := map[string]bool{}
	for _, t := range hw.Tasks { // map order is irrelevant: it only builds a set
		if !t.HasEnded() {
			used[t.Spec.Request.NodeSet] = true
		}
	}
	for _, name := range slices.Sorted(maps.Keys(hw.Cluster.NodeSets)) {
		if !used[name] && sets[name] == nil {
			hw.Emit(state.NodeSetChanged{Name: name}) // Without hosts, this deletes the set.
		}
	}
}
