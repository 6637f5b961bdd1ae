package assess

import (
	"cmp"
	"slices"

	"github.com/gpupool/gpupool/internal/core/gpu"
)

// This file turns each device's history into the allocations that the simulator replays. The history is a list of
// spans: ranges of time steps in which the device's pod and state are constant. A board is a physical GPU, and a device
// is a board or one of its MIG instances.

// pool groups the GPUs of one model. The replay never moves work between models.
type pool struct {
	name        string
	gpuModel    *gpu.Model // nil = unknown model
	boards      int        // number of physical GPUs
	gpusPerHost int        // the most common host size
	held        []int32    // allocated GPUs at each time step
	allocations []allocation
}

// allocation is a continuous period in which one holder (a pod or a job) had GPUs of a pool.
type allocation struct {
	pod      *pod         // nil = use of an unallocated GPU
	profile  *gpu.Profile // its MIG profile; nil = whole GPUs
	segments []segment
}

// segment is a range of steps in which an allocation's size and state are constant.
type segment struct {
	from, to int32
	gpus     int32
	state    state
}

// pools groups the GPUs by model, and builds each group's allocations.
func (h *usageHistory) pools() (list []*pool) {
	byName := map[string]*pool{}
	hosts := map[*pool]map[string]int{}
	for _, b := range h.boards {
		b.gpuModel = modelOf(h.models, b.model, b.memMiB)
		name := cmp.Or(b.model, "model not known")
		if b.gpuModel != nil {
			name = b.gpuModel.Key
		}
		p := byName[name]
		if p == nil {
			p = &pool{name: name, gpuModel: b.gpuModel, held: make([]int32, h.stepCount)}
			byName[name] = p
			hosts[p] = map[string]int{} // GPUs by host name
			list = append(list, p)
		}
		b.pool = p
		p.boards++
		hosts[p][b.host]++
	}
	for _, p := range list {
		p.gpusPerHost = commonHostSize(hosts[p])
	}
	h.buildAllocations()
	return list
}

// buildAllocations groups all devices' spans by holder, and counts each pool's allocated GPUs per step.
func (h *usageHistory) buildAllocations() {
	// A pod's whole GPUs in one pool have one holder. Each MIG instance, and each GPU used without a pod, has its own.
	type holder struct {
		pool   *pool
		pod    int32 // an index into h.pods, or -1 for use without a pod
		device int   // an index into h.devices, or -1 for all of the pod's whole GPUs
	}
	var order []holder
	spansByHolder := map[holder][]span{}
	spansByBoard := map[int][]span{} // a GPU counts as allocated if any of its instances is
	for i, d := range h.devices {
		for _, s := range d.spans {
			if s.state == free || s.state == freeUnmeasured {
				continue
			}
			key := holder{h.boards[d.board].pool, s.pod, -1}
			if d.instance != "" || s.pod < 0 {
				key.device = i
			}
			if spansByHolder[key] == nil {
				order = append(order, key)
			}
			spansByHolder[key] = append(spansByHolder[key], s)
			spansByBoard[d.board] = append(spansByBoard[d.board], s)
		}
	}
	for b, all := range spansByBoard { // map order is irrelevant: only sums
		for _, seg := range timeline(all) {
			for at := seg.from; at < seg.to; at++ {
				h.boards[b].pool.held[at]++
			}
		}
	}
	// Split each holder's timeline into allocations.
	for _, key := range order {
		alloc := allocation{}
		if key.pod >= 0 {
			alloc.pod = h.pods[key.pod]
		}
		if key.device >= 0 && key.pool.gpuModel != nil {
			if p, ok := key.pool.gpuModel.Profile(h.devices[key.device].profile); ok {
				alloc.profile = &p
			}
		}
		for _, seg := range timeline(spansByHolder[key]) {
			if n := len(alloc.segments); n > 0 && alloc.segments[n-1].to < seg.from { // A gap ends the allocation.
				key.pool.allocations = append(key.pool.allocations, alloc)
				alloc.segments = nil
			}
			alloc.segments = append(alloc.segments, seg)
		}
		key.pool.allocations = append(key.pool.allocations, alloc)
	}
}

// mig reports whether the pool's model is known to support MIG.
func (p *pool) mig() bool { return p.gpuModel != nil && p.gpuModel.HasMIG() }

// commonHostSize returns the most common number of GPUs per host.
func commonHostSize(hosts map[string]int) int {
	hostsBySize := map[int]int{}
	for name, n := range hosts { // map order is irrelevant: only counts
		if name != "" {
			hostsBySize[n]++
		}
	}
	best := 1
	for n, count := range hostsBySize { // map order is irrelevant: ties go to the larger size
		if count > hostsBySize[best] || count == hostsBySize[best] && n > best {
			best = n
		}
	}
	return best
}

// timeline merges the spans of a holder's devices. The holder is idle only while all of them are.
//
// It sweeps over the spans' starts and ends in time order. For example, one GPU that is idle in steps [0, 10) and
// another that is busy in [5, 10) give two segments: [0, 5) with one GPU, idle, and [5, 10) with two, busy.
func timeline(spans []span) (out []segment) {
	type edge struct {
		at    int32
		delta int32 // 1 where a span starts, -1 where it ends
		state state
	}
	edges := make([]edge, 0, 2*len(spans))
	for _, s := range spans {
		edges = append(edges, edge{s.from, 1, s.state}, edge{s.to, -1, s.state})
	}
	slices.SortFunc(edges, func(a, b edge) int { return cmp.Or(cmp.Compare(a.at, b.at), cmp.Compare(a.delta, b.delta)) })
	var devicesIn [heldUnmeasured + 1]int32 // by state, of which heldUnmeasured is the last
	for i, e := range edges {
		devicesIn[e.state] += e.delta
		if i+1 < len(edges) && edges[i+1].at == e.at {
			continue // Apply all edges at this time first.
		}
		all := devicesIn[idle] + devicesIn[busy] + devicesIn[heldUnmeasured] + devicesIn[usedUnallocated]
		if i+1 == len(edges) || all == 0 {
			continue
		}
		x := segment{e.at, edges[i+1].at, all, busy}
		switch {
		case devicesIn[busy]+devicesIn[usedUnallocated] > 0: // A device is in use, so the segment stays busy.
		case devicesIn[heldUnmeasured] > 0: // An allocated device's utilisation is unknown.
			x.state = heldUnmeasured
		default:
			x.state = idle
		}
		// Extend the previous segment if this one continues it unchanged.
		if k := len(out); k > 0 && out[k-1].to == x.from && out[k-1].gpus == x.gpus && out[k-1].state == x.state {
			out[k-1].to = x.to
			continue
		}
		out = append(out, x)
	}
	return out
}

// dropShortIdleSpans reclassifies idle spans shorter than minSteps as busy.
func (h *usageHistory) dropShortIdleSpans(minSteps int) {
	for _, d := range h.devices {
		var out []span
		for _, s := range d.spans {
			if s.state == idle && s.steps() < minSteps {
				s.state = busy
			}
			out = appendSpan(out, s)
		}
		d.spans = out
	}
}
