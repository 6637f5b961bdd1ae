package schedule

import (
	"cmp"
	"slices"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/cost"
	"github.com/gpupool/gpupool/internal/models/layout"
	"github.com/gpupool/gpupool/internal/models/phase"
)

// A pin is an engine that must stay awake: a pinned model's first replica, or a minimum replica. This file describes a
// pool to layout.FitPins. pin_size.go places and sizes engines by the result, and pin_recall.go takes lent memory back.

// pinPlan is a packing of a pool's pins, with what its indexes stand for. Package layout knows only numbers:
//
//   - A GPU is an index of gpus. A worker's GPUs are consecutive, from firstGPU on.
//   - A pin is an index of replicas, and also of the packing's Pins and At.
//   - A class is an index of the packing's Places. Each model's Size holds that of its class.
//
// So if At[2] is {4, 5}, then replicas[2] belongs on gpus[4] and gpus[5].
type pinPlan struct {
	*layout.Packing
	madeAt work.Time

	gpus     []plannedGPU
	firstGPU map[*worker]int
	replicas []pinnedReplica
	sizes    map[*model]layout.Size
}

type plannedGPU struct {
	host   string
	worker *worker // nil if it is free
}

type pinnedReplica struct {
	model  *model
	engine *engine // nil if it has yet to start
}

// pinsOf returns the plan for a model's pool, or nil if no pin can be in its way.
func (s *planner) pinsOf(m *model) *pinPlan {
	p := m.class.pool
	if !p.hasPinned {
		return nil
	}
	if p.pins == nil || s.now >= p.pins.madeAt.Add(pinPlanLife) {
		p.pins = s.planPins(p, false /* withoutJobs */)
	}
	if _, known := p.pins.sizes[m.current]; !known {
		return nil
	}
	return p.pins
}

func (p *pool) invalidatePins() { p.pins = nil }

// planPins packs the pins onto the pool's workers and free GPUs. withoutJobs counts the jobs' GPUs as free too.
func (s *planner) planPins(p *pool, withoutJobs bool) *pinPlan {
	plan := &pinPlan{madeAt: s.now, firstGPU: map[*worker]int{}, sizes: map[*model]layout.Size{}}
	workers := slices.DeleteFunc(slices.Clone(s.workers), func(w *worker) bool {
		return w.class.pool != p || w.class.Request.NeedsNoGPU() || w.exit.phase >= reclaimed
	})
	if len(workers) == 0 {
		return plan
	}
	in := layout.PinInput{CapacityMiB: plan.listGPUs(workers, p.hosts, withoutJobs)}
	for _, c := range s.classes {
		if c.pool != p || len(c.models) == 0 || c.Request.NeedsNoGPU() {
			continue
		}
		isRefused := !withoutJobs && s.isRefusedFreeGPUs(c)
		classIndex := len(in.Places)
		in.Places = append(in.Places, slices.Concat(plan.slotPlaces(c, workers), plan.newWorkerPlaces(c, isRefused)))
		sample := slices.MinFunc(workers, func(a, b *worker) int {
			return cmp.Or(trueFirst(c.ownsOrBorrows(a), c.ownsOrBorrows(b)), cmp.Compare(b.capacity(), a.capacity()))
		})
		for _, m := range c.models {
			size := defaultEngine(slot{sample, 0, min(c.gpuCount(), len(sample.devices))}, m).pinSize(classIndex)
			plan.sizes[m] = size
			switch {
			case m.broken(s.now):
			case m.Pinned:
				in.Pins = append(in.Pins, plan.addPins(m)...)
			default:
				in.Others = append(in.Others, size)
			}
		}
	}
	plan.Packing = layout.FitPins(in)
	return plan
}

// isRefusedFreeGPUs reports whether a class waits for a worker, although the pool has had the time to hand over all GPUs
// that are free.
func (s *planner) isRefusedFreeGPUs(c *class) bool {
	isLeaving := func(w *worker) bool { return w.class.pool == c.pool && w.exit.phase >= reclaimed }
	hadTime := s.now >= max(c.awaitingGPUsSince, c.pool.freedAt).Add(grantTimeout)
	return c.awaitingGPUsSince != 0 && hadTime && !slices.ContainsFunc(s.workers, isLeaving)
}

// setHosts notes which GPUs the pool's models have or could get.
func (p *pool) setHosts(now work.Time, hosts []work.HostGPUs) {
	p.hosts = hosts
	p.freedAt = now
	p.invalidatePins()
}

// listGPUs notes the workers' GPUs and then the free ones, and returns their capacities.
func (p *pinPlan) listGPUs(workers []*worker, hosts []work.HostGPUs, withoutJobs bool) (capacityMiB []int64) {
	heldMilli := map[string]int{}
	for _, w := range workers {
		p.firstGPU[w] = len(p.gpus)
		heldMilli[w.Host] += w.class.Milli
		mib := w.capacity()
		if w.class.Request.IsFractional() { // A worker that replaces it may get the whole GPU.
			mib = max(mib, cost.Usable(w.DeviceMiB))
		}
		for range w.devices {
			p.gpus = append(p.gpus, plannedGPU{w.Host, w})
			capacityMiB = append(capacityMiB, mib)
		}
	}
	largest := slices.Max(capacityMiB)
	for _, h := range hosts {
		free := h.ForModels - (heldMilli[h.Host]+999)/1000
		if withoutJobs {
			free += h.WithJobs
		}
		for range free {
			p.gpus = append(p.gpus, plannedGPU{host: h.Host})
			capacityMiB = append(capacityMiB, largest)
		}
	}
	return capacityMiB
}

func (c *class) runsOn(w *worker) bool { return slices.ContainsFunc(c.models, w.canRun) }

// slotPlaces lists a class's slots on the present workers.
func (p *pinPlan) slotPlaces(c *class, workers []*worker) (all []layout.Place) {
	for _, w := range workers {
		if c.runsOn(w) {
			for _, gpus := range w.slots(c) {
				all = append(all, layout.Place{GPUs: p.indexes(gpus), Width: gpus.gpuCount, SliceMiB: w.capacity()})
			}
		}
	}
	return all
}

// newWorkerPlaces lists for each host the GPUs that another worker of a class could get: the free ones, and those of the
// workers that it can displace. isRefused says that the pool grants it none, so that free GPUs which would suffice must be
// of the wrong kind.
func (p *pinPlan) newWorkerPlaces(c *class, isRefused bool) (all []layout.Place) {
	var hosts []string
	free, held := map[string][]int{}, map[string][]int{}
	for i, g := range p.gpus {
		if !slices.Contains(hosts, g.host) {
			hosts = append(hosts, g.host)
		}
		switch w := g.worker; {
		case w == nil:
			free[g.host] = append(free[g.host], i)
		case w.Cordoned || c.runsOn(w) || !w.hasGPUFor(c):
		case !w.hasPinned() || w.modelsCanMoveTo(c) || w.hasSpareGPU(i-p.firstGPU[w]):
			held[g.host] = append(held[g.host], i)
		}
	}
	for _, host := range hosts {
		if isRefused && len(free[host]) >= c.gpuCount() {
			delete(free, host)
		}
		if gpus := slices.Concat(free[host], held[host]); len(gpus) >= c.gpuCount() && c.acceptsHost(host) {
			all = append(all, layout.Place{GPUs: gpus, Width: c.gpuCount(), NeedsNewWorker: true})
		}
	}
	return all
}

// addPins notes the pins of a model, and describes them.
func (p *pinPlan) addPins(m *model) (pins []layout.Pin) {
	running := slices.DeleteFunc(slices.Clone(m.engines), func(e *engine) bool { return !e.staysAwake() || p.indexes(e.slot) == nil })
	modelID := len(p.sizes) // Any number will do that no other model has, and each model adds one size before its pins.
	for i := range min(max(m.MinReplicas, 1), len(p.gpus)) {
		pin := layout.Pin{Size: p.sizes[m], Model: modelID}
		x := pinnedReplica{model: m}
		if i < len(running) {
			x.engine = running[i]
			pin.Size = x.engine.pinSize(pin.Class)
			pin.GPUs = p.indexes(x.engine.slot)
			pin.HeldMiB = x.engine.gpu.MiB()
		} else if i == len(running) {
			pin.GPUs, pin.HeldMiB = p.indexes(m.recalledOn), m.recalledToMiB
		}
		pins = append(pins, pin)
		p.replicas = append(p.replicas, x)
	}
	return pins
}

// staysAwake reports whether the engine will be a pin once the moves under way have ended.
func (e *engine) staysAwake() bool {
	if !e.model.Pinned || e.Desired() != phase.Awake || !e.staysOnGPUs() {
		return false
	}
	return cmp.Or(e.replaces(), e).pinned()
}

// pinSize describes an engine, running or planned, to layout.FitPins.
func (e *engine) pinSize(classIndex int) layout.Size {
	size := layout.Size{Class: classIndex, LeastMiB: min(e.leastMiB(), e.worker.capacity())}
	size.NeededMiB = size.LeastMiB
	if e.canShrink() {
		loadMiB := e.model.Memory.TokensMiB(e.model.kvTokens)
		size.NeededMiB = min(size.LeastMiB+max(loadMiB-e.leastKVMiB(), 0), e.worker.capacity())
	}
	if !e.model.Pinned { // Spare memory should not cost it its default cache either.
		size.NeededMiB = max(size.NeededMiB, e.awakeMiB)
	}
	return size
}

// indexes returns a slot's GPUs, or nil if its worker is not in the plan.
func (p *pinPlan) indexes(gpus slot) (all []int) {
	if first, ok := p.firstGPU[gpus.worker]; ok {
		for i := range gpus.gpuCount {
			all = append(all, first+gpus.firstDevice+i)
		}
	}
	return all
}

// slotOf returns the slot that some GPUs are for a model. It reports false if the model needs a new worker on them.
func (p *pinPlan) slotOf(m *model, gpus []int) (slot, bool) {
	w := p.gpus[gpus[0]].worker
	return slot{w, gpus[0] - p.firstGPU[w], len(gpus)}, w != nil && w.canRun(m)
}

// pinOf returns the pin of a model's running engine. For any other engine, that is the model's next pin to start.
func (p *pinPlan) pinOf(m *model, e *engine) int {
	if i := slices.Index(p.replicas, pinnedReplica{m, e}); i >= 0 && e != nil {
		return i
	}
	for i, x := range p.replicas {
		if x == (pinnedReplica{model: m}) && p.At[i] != nil {
			return i
		}
	}
	return layout.NoPin
}

// placeFor returns the GPUs for a model's next engine, or nil if the pins leave it none.
func (p *pinPlan) placeFor(m *model) []int {
	if !m.Pinned {
		return p.PlaceFor(p.sizes[m])
	}
	if pin := p.pinOf(m, nil); pin != layout.NoPin {
		return p.At[pin]
	}
	return nil
}

// fitsInsteadOf reports whether a model's current revision would have room once an outdated engine has ended.
func (p *pinPlan) fitsInsteadOf(old *engine) bool {
	m := old.model.current
	pin := slices.Index(p.replicas, pinnedReplica{m, old})
	if pin == layout.NoPin {
		return m.Pinned || p.placeFor(m) != nil
	}
	if !old.worker.canRun(m) { // Its worker is replaced too; see lacksLayout.
		return true
	}
	in := p.PinInput
	in.Pins = slices.Clone(in.Pins)
	in.Pins[pin] = layout.Pin{Size: p.sizes[m], Model: in.Pins[pin].Model}
	return layout.FitPins(in).At[pin] != nil
}

// largestMiB is how large a model's engines can be, up to mostMiB, once the pins have returned what they were lent. The plan
// may be nil.
func (p *pinPlan) largestMiB(m *model, mostMiB int64) int64 {
	if p == nil {
		return mostMiB
	}
	var own []int
	for pin, x := range p.replicas {
		if x.model == m {
			own = append(own, pin)
		}
	}
	return p.LargestMiB(p.sizes[m].Class, own, mostMiB)
}
