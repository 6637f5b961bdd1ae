package placement

import (
	"math"
	"slices"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
)

// A host's loss estimates how much of its idle GPU capacity the expected requests cannot use, in thousandths of a GPU
// times expected gang members. Expected requests are grouped into classes with the same GPU requirements (demand.go).
// These are unrelated to workload classes such as training. A class's weight is its expected number of members. The
// score of a placement is the increase in its host's loss, and the lowest score wins. The score has four terms, which
// ./DESIGN.md derives:
//
//   - Fragmentation is idle capacity in pieces too small for a class, such as the third free GPU for 2-GPU requests.
//   - Stranded GPUs would fit a class, but their host lacks the CPU or memory to use them.
//   - Packing is the cost of using a nearly empty host, which a large request may need.
//   - Scarcity is the cost of using a GPU model that is in higher demand than the others.
//
// GPU capacity is measured in milli-GPUs: 1000 is one whole GPU. Idle means unallocated. A fractional request gets a
// MIG instance or a share (MPS or time-slicing). A mask is the set of MIG memory units that are in use on a GPU.

// scoreTable holds the precomputed fragmentation losses of one model under a pool's expected demand.
type scoreTable struct {
	classFits           []classFit // by class
	freeGPUsLoss        []int64    // [n] is the loss of n free GPUs in one host
	migLoss             []int64    // [mask] is the loss of a partitioned GPU
	sharedLoss          []int64    // [idle milli-GPUs] is the loss of a shared GPU
	migUnallocatedMilli []int64    // [mask] is the idle milli-GPUs of a partitioned GPU
	starts              [][]int8   // [profile][mask] caches bestStart
	scarcity            float64    // the cost of each milli-GPU that is taken
}

// classFit describes how one model serves one class.
type classFit struct {
	servable     bool
	gpus         int // whole GPUs of each member; 0 for a fraction
	profile      int // the MIG profile, or -1
	profileMilli int // the size of that profile
	shareMilli   int // the size of one member as a share; 0 if it cannot be one
	freeCapacity int // milli-GPUs of a free GPU that fractional members can fill
}

// onFreeGPUs returns the milli-GPUs that the class can fill of n free GPUs in one host.
func (f *classFit) onFreeGPUs(n int) int64 {
	if f.gpus > 0 {
		return int64(n / f.gpus * f.gpus * 1000)
	}
	return int64(n * f.freeCapacity)
}

// wastedMilli returns how much of an idle remainder is useless to requests of a larger size. Part of it still counts as
// usable, because neighbouring tasks will end, and a larger remainder reaches that size sooner.
// For example, of 500 idle milli-GPUs, 375 are wasted for requests of 1000.
func wastedMilli(idle, size int64) int64 { return idle - idle*idle/(2*size) }

// priorWeight is the weight of one request for a whole GPU, which is always expected. It keeps a free
// GPU from being partitioned while a partitioned one has room.
const priorWeight = 1

// refreshScores recomputes a pool's score tables if its demand or its supply has changed.
func (c *Cluster) refreshScores(p *poolIndex) {
	d := &p.demand
	if d.scoreTablesValid {
		return
	}
	for _, m := range p.modelsByMemory {
		mi := p.byModel[m]
		mi.scores.classFits = mi.scores.classFits[:0]
		for i := range d.Expected {
			mi.scores.classFits = append(mi.scores.classFits, mi.fitClass(d.Expected[i].Request, c.MaxSharers))
		}
	}
	cpu, mem := p.minHostSupply()
	d.computeWeights(p.classMilli, cpu, mem)
	for _, m := range p.modelsByMemory {
		p.byModel[m].buildScores(d)
	}
	p.computeScarcity()
	d.packingWeight = p.packingWeight()
	d.scoreTablesValid = true
}

// classMilli returns the thousandths of a GPU that one member of a class takes, maximized over the pool's models.
func (p *poolIndex) classMilli(class int) int {
	n := p.demand.Expected[class].Request.GPUs * 1000
	for _, m := range p.modelsByMemory {
		f := &p.byModel[m].scores.classFits[class]
		n = max(n, f.profileMilli, f.shareMilli)
	}
	return max(n, 1)
}

// minHostSupply returns the least CPU and memory that any usable host has for each milli-GPU.
func (p *poolIndex) minHostSupply() (cpu, mem float64) {
	cpu, mem = math.Inf(1), math.Inf(1)
	for _, s := range p.shapes {
		if gpuMilli := s.gpusPerHost() * 1000; s.usableHostCount > 0 && gpuMilli > 0 {
			cpu = min(cpu, float64(s.cpu)/float64(gpuMilli))
			mem = min(mem, float64(s.mem)/float64(gpuMilli))
		}
	}
	return cpu, mem
}

// buildScores computes the model's fragmentation losses.
func (mi *modelIndex) buildScores(d *demand) {
	t := &mi.scores
	t.freeGPUsLoss = t.freeGPUsLoss[:0]
	for n := range work.MaxGPUsPerMember + 1 {
		loss := int64(0)
		for i, f := range t.classFits {
			if gpusPerMember := f.gpus; gpusPerMember > 0 {
				loss += d.classes[i].weight * wastedMilli(int64(n%gpusPerMember)*1000, int64(gpusPerMember)*1000)
			}
		}
		t.freeGPUsLoss = append(t.freeGPUsLoss, loss)
	}

	t.migLoss = t.migLoss[:0]
	t.migUnallocatedMilli = t.migUnallocatedMilli[:0]
	t.sharedLoss = t.sharedLoss[:0]
	t.starts = t.starts[:0]
	if mi.geo.Model.HasMIG() {
		for state := range gpu.Mask(1) << mi.geo.Model.MemoryUnits {
			t.migLoss = append(t.migLoss, mi.lossMIG(d, state))
			t.migUnallocatedMilli = append(t.migUnallocatedMilli, mi.unallocatedMIGMilli(state))
		}
	}
	for unallocatedMilli := range 1001 {
		t.sharedLoss = append(t.sharedLoss, mi.lossShare(d, unallocatedMilli))
	}
}

// fitClass computes how the model serves the class of a request.
func (mi *modelIndex) fitClass(r work.Request, maxSharers int) classFit {
	m := mi.geo.Model
	f := classFit{profile: -1, servable: serves(m, r)}
	if !f.servable {
		return f
	}
	f.gpus = r.GPUs
	if f.gpus > 0 {
		return f
	}

	// A fraction can be served as a MIG instance, or as a share, which has no profile (Profile < 0). The fits are in
	// order of preference, and a free GPU is used only in the first form. For example, shares of 300 fill 900 of a free
	// GPU, or 600 if maxSharers is 2.
	fits := r.FractionalFits(m)
	for i, x := range fits {
		if x.Profile < 0 {
			f.shareMilli = max(x.Milli, 1)
			if i == 0 {
				f.freeCapacity = min(1000/f.shareMilli, maxSharers) * f.shareMilli
			}
			continue
		}
		f.profile = x.Profile
		f.profileMilli = x.Milli
		if i == 0 {
			f.freeCapacity = mi.geo.Count(x.Profile, 0) * x.Milli
		}
	}
	return f
}

// lossMIG returns the fragmentation loss of a partitioned GPU. Classes that cannot use MIG lose its
// idle part. The others lose the instances that no longer fit, with every expected profile weighted
// equally. Of the measures tried, this rejects the fewest MIG requests, and weighting by demand
// rejects more (gpupool lab bench mig).
func (mi *modelIndex) lossMIG(d *demand, state gpu.Mask) int64 {
	nonMIGWeight, migWeight := int64(priorWeight), int64(0)
	var profiles []int
	for i, f := range mi.scores.classFits {
		switch {
		case !f.servable:
		case f.profile < 0: // The class cannot use MIG.
			nonMIGWeight += d.classes[i].weight
		default:
			migWeight += d.classes[i].weight
			if !slices.Contains(profiles, f.profile) {
				profiles = append(profiles, f.profile)
			}
		}
	}

	lostUnits := 0
	for _, p := range profiles {
		lostUnits += mi.geo.Model.Profiles[p].MemoryUnits * (mi.geo.Count(p, 0) - mi.geo.Count(p, state))
	}
	loss := nonMIGWeight * wastedMilli(mi.unallocatedMIGMilli(state), 1000)
	if len(profiles) > 0 {
		// Average the lost memory units over the profiles, and convert them to milli-GPUs.
		loss += int64(lostUnits) * 1000 * migWeight / int64(mi.geo.Model.MemoryUnits*len(profiles))
	}
	return loss
}

// lossShare returns the fragmentation loss of a shared GPU.
func (mi *modelIndex) lossShare(d *demand, unallocatedMilli int) int64 {
	unservedWeight := int64(priorWeight)
	for i, f := range mi.scores.classFits {
		if f.servable && (f.shareMilli == 0 || f.shareMilli > unallocatedMilli) {
			unservedWeight += d.classes[i].weight
		}
	}
	return unservedWeight * wastedMilli(int64(unallocatedMilli), 1000)
}

// computeScarcity raises the cost of the models on which restricted requests depend. The demand of each
// class is spread over the usable GPUs of all models that can serve it.
func (p *poolIndex) computeScarcity() {
	pressure := make([]float64, len(p.byModel)) // by model: the demand for each usable GPU
	total := 0.0
	for i := range p.demand.classes {
		need := float64(p.demand.Expected[i].Members) * float64(p.classMilli(i))
		supply := 0.0
		for _, m := range p.modelsByMemory {
			if p.byModel[m].scores.classFits[i].servable {
				supply += float64(p.byModel[m].usable)
			}
		}
		for _, m := range p.modelsByMemory {
			if p.byModel[m].scores.classFits[i].servable && supply > 0 {
				pressure[m] += need / supply
			}
		}
		total += need
	}

	totalGPUs, minPressure := 0.0, math.Inf(1)
	for _, m := range p.modelsByMemory {
		if usable := p.byModel[m].usable; usable > 0 {
			totalGPUs += float64(usable)
			minPressure = min(minPressure, pressure[m])
		}
	}
	for _, m := range p.modelsByMemory {
		t := &p.byModel[m].scores
		t.scarcity = 0
		if total > 0 && totalGPUs > 0 {
			// The cost is a tenth of the relative excess, weighted by the demand like the other terms.
			excessPressure := max(pressure[m]-minPressure, 0)
			meanPressure := total / totalGPUs
			t.scarcity = excessPressure / meanPressure / 10 * float64(p.demand.weight)
		}
	}
}

// strandedWeight weights the GPUs that lack the CPU for an average request. On the openb trace, values
// from 2 to 6 pack about equally well, and 1 packs worse.
const strandedWeight = 3

// wholeHostWeight weights keeping hosts free for large requests, relative to the expected demand for
// whole GPUs. On the openb trace, values from 0 to this pack about equally well. On the ITP trace,
// tasks wait a third less than with 0.
const wholeHostWeight = 0.8

// packingWeight scales wholeHostWeight to the pool's demand. It fades to zero where CPU runs out
// before GPUs do, because there the fullest hosts lack the CPU for their remaining GPUs.
func (p *poolIndex) packingWeight() float64 {
	// Add up the capacity of the usable hosts, leaving out the CPUs of hosts without GPUs.
	poolCPUMilli, poolGPUMilli := 0.0, 0.0
	for _, s := range p.shapes {
		poolGPUMilli += float64(s.usableHostCount*s.gpusPerHost()) * 1000
		if len(s.gpusByModel) > 0 {
			poolCPUMilli += float64(s.usableHostCount) * float64(s.cpu)
		}
	}
	d := &p.demand
	fullWeight := 0.0
	for i := range d.classes {
		if d.classes[i].gpus > 0 {
			fullWeight += wholeHostWeight * float64(d.classes[i].weight)
		}
	}
	if d.gpuMilli == 0 || poolCPUMilli == 0 || poolGPUMilli == 0 {
		return fullWeight
	}
	cpuFraction := d.cpuMilli / d.gpuMilli * poolGPUMilli / poolCPUMilli // the fraction of the CPU in use when all GPUs are allocated
	// The weight falls linearly from its full value at 75 % CPU use to zero at 100 %.
	return fullWeight * min(1, max(0, 4*(1-cpuFraction)))
}

// packingCost returns the packing term for taking some milli-GPUs of a host. A host whose idle
// fraction is x is worth x²/2 of its size to requests that need all of it.
func (d *demand) packingCost(h *Host, milli int64) int64 {
	if milli == 0 {
		return 0
	}
	idle, taken := float64(h.unallocatedMilli), float64(milli)
	// The host's worth falls by (idle² − (idle−taken)²) / (2·size).
	return int64(d.packingWeight * (2*idle - taken) * taken / float64(2*1000*len(h.GPUs)))
}

// gpuState is what the score needs to know about one GPU.
type gpuState struct {
	mode             gpu.Mode // free, mig or shared
	mask             gpu.Mask
	unallocatedMilli int // used only if it is shared
}

func stateOf(g *GPU) gpuState { return gpuState{g.Mode, g.Mask, 1000 - g.AllocatedMilli} }

// loss returns the fragmentation loss of a partitioned or shared GPU.
func (t *scoreTable) loss(x gpuState) int64 {
	switch x.mode {
	case gpu.ModeMIG:
		return t.migLoss[x.mask]
	case gpu.ModeShared:
		return t.sharedLoss[max(x.unallocatedMilli, 0)]
	}
	return 0
}

// classCapacity returns the milli-GPUs that a class could still fill of a partitioned or shared GPU.
func (mi *modelIndex) classCapacity(class int, x gpuState) int64 {
	f := &mi.scores.classFits[class]
	switch x.mode {
	case gpu.ModeMIG:
		if f.profile >= 0 {
			return int64(mi.geo.Count(f.profile, x.mask) * f.profileMilli)
		}
	case gpu.ModeShared:
		if f.shareMilli > 0 {
			return int64(x.unallocatedMilli / f.shareMilli * f.shareMilli)
		}
	}
	return 0
}

// hostScore caches the terms of the loss that depend on a whole host.
type hostScore struct {
	epoch, generation uint32  // of the demand and the host from which it was computed
	capacity          []int64 // [class] is the milli-GPUs that it could fill, ignoring CPU and memory
	stranded          int64   // the host's strandedLoss
}

// scoreHost returns a host's score, and recomputes it if the host or the demand has changed.
func (c *Cluster) scoreHost(p *poolIndex, h *Host) *hostScore {
	score := &h.score
	if score.epoch == p.demand.epoch && score.generation == h.generation && score.capacity != nil {
		return score
	}
	score.epoch = p.demand.epoch
	score.generation = h.generation
	score.capacity = append(score.capacity[:0], make([]int64, len(p.demand.classes))...)
	for i := range h.groups {
		dg := &h.groups[i]
		mi, free := p.byModel[dg.model], dg.freeCount()
		for k := range score.capacity {
			score.capacity[k] += mi.scores.classFits[k].onFreeGPUs(free)
		}
		for _, n := range dg.gpus {
			g := c.GPUs[n]
			if !g.schedulable() || g.Mode == gpu.ModeFree || g.Mode == gpu.ModeWhole {
				continue
			}
			for k := range score.capacity {
				score.capacity[k] += mi.classCapacity(k, stateOf(g))
			}
		}
	}
	score.stranded = p.demand.strandedLoss(h.available(), h.unallocatedMilli, score.capacity, nil)
	return score
}

// strandedLoss returns the loss from GPUs that a host cannot use for lack of CPU or memory. It
// subtracts capacityLoss, if that is not nil, from the capacity for each class.
func (d *demand) strandedLoss(free resources, unallocatedMilli int64, capacity, capacityLoss []int64) int64 {
	cpu, mem := float64(free.cpu), float64(free.mem)
	sum := int64(0)
	for k := range d.classes {
		class := &d.classes[k]
		if !class.needsCPUOrMemory {
			continue
		}
		// Compare the GPU capacity that the class could fill with the amount that the free CPU and memory support.
		fillable := capacity[k]
		if capacityLoss != nil {
			fillable -= capacityLoss[k]
		}
		if supported := int64(min(cpu*class.gpuPerCPU, mem*class.gpuPerMem)); fillable > supported {
			sum += class.weight * (fillable - supported)
		}
	}
	// Make the same comparison for the average request, by CPU alone.
	if supported := int64(cpu * d.gpuPerCPU); unallocatedMilli > supported {
		sum += strandedWeight * d.weight * (unallocatedMilli - supported)
	}
	return sum
}
