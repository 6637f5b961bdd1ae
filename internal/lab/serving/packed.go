package serving

import (
	"cmp"
	"slices"

	"github.com/gpupool/gpupool/internal/models/cost"
	"github.com/gpupool/gpupool/internal/models/schedule/event"
)

// A packed layout is a split by hand whose first GPUs are filled with engines that never sleep. Those need no copy in RAM,
// and never wait for a swap. The other models swap by LRU on the remaining GPUs.
type packedLayout struct {
	traffic   *Traffic    // in which the models that never sleep are pinned
	awakeGPUs int         // how many GPUs those have
	gpuOf     map[int]int // by pinned model
}

// packTighter returns a packed layout's score on the fewest GPUs, if those are fewer than the swapping alone needs.
func (b *Baselines) packTighter(t *Traffic, swapping Score) Score {
	best := swapping
	for gpus := best.PeakGPUs - 1; b.packingMayWin(t, gpus); gpus-- {
		s, found := b.findPacked(t, gpus)
		if found == nil {
			break
		}
		best = s
	}
	return best
}

// packingMayWin bounds the search. With quick swaps and RAM for every copy, engines that never sleep only take up room.
func (b *Baselines) packingMayWin(t *Traffic, gpus int) bool {
	var hostMiB int64
	for i, m := range t.Models {
		if m.devices() > 1 || m.Pinned {
			return false
		}
		if t.base(i) == i {
			hostMiB += m.Memory.ProcessMiB() + m.Memory.WeightsMiB
		}
	}
	// A last host with few GPUs takes few engines, so most of its RAM is of no use.
	fullHosts := max(gpus/b.costs.hostGPUs(), 1)
	return gpus > 1 && (b.costs.Switch > 0 || hostMiB > int64(fullHosts)*b.costs.HostMiB)
}

// findPacked tries each division of the GPUs, with the largest or the busiest models awake. It returns the first layout
// that reaches the goal, or nil.
func (b *Baselines) findPacked(t *Traffic, gpus int) (Score, *packedLayout) {
	for awakeGPUs := gpus - 1; awakeGPUs > 0; awakeGPUs-- {
		for _, busiestFirst := range []bool{false, true} {
			p := newPackedLayout(t, b.costs, awakeGPUs, busiestFirst)
			if s := p.run(gpus, b.costs, b.objectives); b.objectives.servedBy(s) {
				return s, p
			}
		}
	}
	return Score{}, nil
}

// newPackedLayout puts each model, with its smallest KV cache, on the least loaded GPU that still has room for it.
func newPackedLayout(t *Traffic, c ClusterConfig, awakeGPUs int, busiestFirst bool) *packedLayout {
	p := &packedLayout{traffic: new(*t), awakeGPUs: awakeGPUs, gpuOf: map[int]int{}}
	p.traffic.Models = slices.Clone(t.Models)
	engines := newLRU(t.withDefaultLoaders(), c, 1, false /* allowSwap */).engines
	if busiestFirst {
		slices.SortStableFunc(engines, func(a, b *lruEngine) int { return cmp.Compare(b.load, a.load) })
	}
	gpus := make([]lruGPU, awakeGPUs)
	for _, e := range engines {
		best := -1
		for i, g := range gpus {
			if g.awakeMiB+e.GPUMiB <= cost.Usable(c.deviceMiB()) && (best < 0 || g.load < gpus[best].load) {
				best = i
			}
		}
		if best >= 0 {
			gpus[best].add(e)
			model := parseNumericName(e.EngineName)
			p.gpuOf[model] = best
			p.traffic.Models[model].Pinned, p.traffic.Models[model].Memory = true, e.memory
		}
	}
	return p
}

func (g *lruGPU) add(e *lruEngine) {
	g.engines = append(g.engines, e)
	g.load += e.load
	g.awakeMiB += e.GPUMiB
}

// run simulates the layout on so many GPUs in all.
func (p *packedLayout) run(gpus int, c ClusterConfig, o Objectives) Score {
	c.Pods = false // Its one worker has the whole host.
	l := newLRU(p.traffic, c, 1, true /* allowSwap */)
	all := l.engines
	l.engines = slices.DeleteFunc(slices.Clone(all), func(e *lruEngine) bool { return e.pinned })
	if !l.placeSomehow(gpus-p.awakeGPUs, true /* allowSwap */) {
		return Score{EndedEarly: true}
	}
	l.engines = all

	awake := make([]lruGPU, p.awakeGPUs)
	for _, e := range all {
		gpu := p.awakeGPUs + int(e.Worker-1)*l.hostGPUs + e.FirstDevice
		if e.pinned {
			gpu = p.gpuOf[parseNumericName(e.EngineName)]
			e.KVMiB = e.memory.RequiredKVMiB()
			e.GPUMiB = e.memory.BaseMiB() + e.KVMiB
			e.gpus = awake[gpu:][:1]
			awake[gpu].add(e)
		}
		e.Worker, e.FirstDevice = event.WorkerID(gpu/l.hostGPUs+1), gpu%l.hostGPUs
	}
	return c.holding(gpus, l.start(newBaselineCluster(p.traffic, c, o, l), true /* allowSwap */).run())
}
