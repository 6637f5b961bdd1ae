package schedule

import (
	"cmp"
	"slices"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/cost"
)

// An engine's caches are sized when it starts, so a resize is a replacement.

// defaultEngine returns an engine of a model's default size for a slot, without entering it in the ledgers.
func defaultEngine(at slot, m *model) *engine {
	e := &engine{model: m, slot: at, state: Cold, want: Cold}
	e.setSize(0)
	return e
}

// newEngine is defaultEngine with caches that suit the model's load and its neighbours.
func (s *Scheduler) newEngine(at slot, m *model, replaces *engine) *engine {
	e := defaultEngine(at, m)
	e.replaces = replaces
	if !m.Memory.Elastic() || e.awakeMiB == 0 {
		return e
	}
	wantedGPU, spareHost := s.coldModelsWant(e)
	if m.Memory.Share == 1 && len(s.byName) > 1 {
		wantedGPU = at.worker.capacity() // Its declared size leaves the rest to the others.
	}
	size, swaps := e.pinnedLimit(s.byName), wantedGPU > 0
	for _, d := range at.devices() {
		share, fits := e.shareOf(e.neighbours(d), wantedGPU)
		size, swaps = min(size, share), swaps || !fits
	}
	memory := m.memory()
	if size == at.worker.capacity() { // A low estimate would hurt no other engine, so it needs no margin.
		size += min(e.awakeMiB-e.kvMiB-memory.BaseMiB()-m.marginMiB, marginStep)
	}
	_, needed := e.sizes()
	needed += e.kvMiB - e.awakeMiB
	e.setSize(min(size-e.awakeMiB+e.kvMiB, cmp.Or(m.maxKVMiB, size), max(cmp.Or(memory.TokensMiB(memory.MaxTokens), size), e.kvMiB)))
	// A host cache is of use only if it holds much of what a sleep discards.
	if kv := max(needed, memory.TokensMiB(4*cost.RequestTokens)) * int64(e.width); swaps && m.Memory.Offloads && !at.worker.Fake && spareHost >= kv/2 {
		e.offloadMiB = min(spareHost, 3*kv)
	}
	return e
}

// pinnedLimit is the most that an engine may take. A pinned one never sleeps, so it leaves room for any one of some models
// that fits beside it at all.
func (e *engine) pinnedLimit(models []*model) int64 {
	least, _ := e.sizes()
	limit := e.worker.capacity()
	for _, m := range models {
		if e.model.Pinned && m != e.model && e.worker.canRun(m) {
			if left := e.worker.capacity() - defaultEngine(e.slot, m).awakeFootprint(); left >= least {
				limit = min(limit, left)
			}
		}
	}
	return limit
}

// setSize sets the engine's footprints for a KV cache, or for the default one if that is 0.
func (e *engine) setSize(kvMiB int64) {
	w, m := e.worker, e.model
	if w.GPUMiB == 0 {
		return
	}
	size := m.memory().Size(w.DeviceMiB, w.GPUMiB)
	e.kvMiB, e.leastKVMiB = cmp.Or(kvMiB, size.KVMiB), size.KVMiB
	if m.Memory.Elastic() && m.Memory.Share == 0 && m.Memory.Parallel == 0 {
		e.leastKVMiB = min(size.KVMiB, m.memory().RequiredKVMiB())
	}
	if size.AwakeMiB > 0 && size.AwakeMiB < w.GPUMiB && !m.exclusive {
		e.awakeMiB = size.AwakeMiB + e.kvMiB - size.KVMiB + m.marginMiB
		if m.measuredMiB == 0 && m.Memory.Sizable && !w.Fake {
			e.awakeMiB += marginStep // The estimate may be low.
		}
		e.awakeMiB = min(e.awakeMiB, w.GPUMiB)
	}
	if !w.Fake {
		e.asleepMiB = cmp.Or(m.residueMiB, size.AsleepMiB)
	}
}

// sizes returns the engine's footprint with the smallest KV cache, and with the one that its load needs.
func (e *engine) sizes() (least, needed int64) {
	m, size := e.model, e.awakeFootprint()
	if !m.Memory.Elastic() || e.awakeMiB == 0 {
		return size, size
	}
	base := size - e.kvMiB
	return base + e.leastKVMiB, min(base+max(e.leastKVMiB, m.Memory.TokensMiB(m.kvTokens)), e.worker.capacity())
}

// shareOf divides a GPU between a new engine of the default size and its neighbours. It returns the engine's footprint,
// and whether all have what they need while they are awake together.
func (e *engine) shareOf(neighbours []*engine, coldMiB int64) (int64, bool) {
	least, needed := e.sizes()
	capacity := e.worker.capacity()
	spare := capacity - needed - coldMiB
	unused := capacity
	left := capacity - least
	weight := func(x *engine) int64 { return x.model.Memory.TokensMiB(x.model.kvTokens + 4*cost.RequestTokens) }
	weights, together := weight(e)+coldMiB/8, true
	for _, x := range neighbours {
		smallest, needs := x.sizes()
		left -= x.asleepMiB
		if smallest+least > capacity { // They can only take turns.
			residue := max(x.asleepMiB, x.model.Memory.AsleepMiB()) // So much is booked again if its command changes.
			spare, unused = spare-residue, unused-residue
			together = false
			continue
		}
		spare, unused = spare-needs, unused-x.awakeFootprint()
		weights += weight(x)
	}
	if spare > 16*cost.ResidueMiB { // It costs little to let a model that is added later sleep here.
		spare -= cost.ResidueMiB
	}
	if spare >= 0 {
		return max(needed, min(needed+spare*weight(e)/weights, unused)), together
	}

	// They take turns. The engine leaves room for its busy neighbours, and for one of the quiet ones at a time.
	wants := max(needed, e.awakeMiB) - least
	if m := e.model; m.kvTokens == 0 { // Until its load is known, long prompts in its class suggest a larger cache.
		wants = max(wants, min(m.Memory.TokensMiB(m.Memory.CacheTokens(m.class.prompt)*8)-e.leastKVMiB, e.leastKVMiB*3/5))
	}
	if e.model.inFlight > 4*neverIdle { // Its neighbours will move away, and a second resize would be costly.
		wants = max(wants, left/2)
	}
	allWant, quiet := wants, int64(0)
	beside := left // with the busy ones awake at their present sizes
	for _, x := range neighbours {
		switch smallest, needs := x.sizes(); {
		case smallest-x.asleepMiB > left:
		case x.model.duty > busyDuty:
			left, allWant = left-smallest+x.asleepMiB, allWant+needs-smallest
			beside -= x.awakeFootprint() - x.asleepMiB
		default:
			quiet = max(quiet, smallest-x.asleepMiB)
		}
	}
	if quiet+wants <= left {
		left -= quiet
	}
	share := min(wants, max(left, 0)*wants/max(allWant, 1))
	if beside >= share/4 { // Busy engines lose more by taking turns than by a smaller cache.
		share = min(share, beside)
	}
	return least + share, false
}

// coldModelsWant returns what the other models that have no engine yet would take of each GPU that they can use. It also
// returns each engine's part of the host memory that would be left with all of them asleep, less a sixth.
func (s *Scheduler) coldModelsWant(e *engine) (gpuMiB, spareHostMiB int64) {
	w := e.worker
	var gpus, hostMiB, cold, unmet int64
	for _, x := range s.workers {
		if x == w || x.stays() && x.canRun(e.model) {
			gpus += int64(len(x.devices))
		}
		for _, d := range x.devices {
			if !slices.Contains(e.devices(), d) {
				unmet += e.unmetMiB(s.now, d)
			}
		}
	}
	for _, m := range s.byName {
		if m == e.model || slices.ContainsFunc(m.engines, (*engine).usable) {
			continue
		}
		size := m.Memory.Size(w.DeviceMiB, w.GPUMiB)
		hostMiB, cold = hostMiB+size.HostMiB, cold+1
		if w.canRun(m) && !m.unloaded {
			wants := cmp.Or(size.AwakeMiB, w.GPUMiB/2)
			if wants+e.awakeMiB > w.GPUMiB {
				wants = size.AsleepMiB
			}
			gpuMiB += wants * int64(m.class.width())
		}
	}
	partOf := func(h *host) int64 {
		var here, engines, offloadMiB int64
		for _, x := range h.workers {
			here = min(here+int64(len(x.devices)), gpus)
		}
		for x := range h.engines {
			engines++
			offloadMiB += x.offloadMiB
		}
		spare := h.spareMiB() - e.startHostMiB() - e.model.Memory.WeightsMiB - hostMiB*here/gpus
		return min(spare, (spare+offloadMiB)*5/6/(1+engines+cold*here/gpus))
	}
	spareHostMiB = partOf(w.host)
	if w.host.sharesMachine() {
		spareHostMiB = min(spareHostMiB, partOf(w.host.machine))
	}
	return gpuMiB/gpus + unmet, spareHostMiB
}

// starved reports whether the engine's KV cache has made more than a share of its model's requests wait lately.
func (e *engine) starved(now work.Time, share float64) bool {
	return e.overflows.recent(now) > 3+share*e.model.rate.recent(now)
}

// unmetMiB is the size of an engine that lacks room to be awake on another GPU, and could move beside this one.
func (e *engine) unmetMiB(now work.Time, d *device) int64 {
	var sum, largest int64
	for _, x := range e.neighbours(d) {
		_, needed := x.sizes()
		sum += needed
		if needed+e.awakeMiB <= e.worker.capacity() && x.model.inUse(now) && e.worker.canRun(x.model) {
			largest = max(largest, needed)
		}
	}
	if sum <= e.worker.capacity() {
		return 0
	}
	return largest
}
