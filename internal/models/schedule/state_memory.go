package schedule

import (
	"cmp"
	"slices"

	"github.com/gpupool/gpupool/internal/models/cost"
	"github.com/gpupool/gpupool/internal/models/phase"
	"github.com/gpupool/gpupool/internal/models/schedule/ledger"
	"github.com/gpupool/gpupool/internal/models/schedule/load"
)

// device is one GPU of a worker (a task that runs inference engines), with its memory ledger.
type device struct {
	ledger.Ledger
	engines             []*engine
	requests, sloMisses load.Counter // requests that finished here, and those that missed an SLO
	scratch             []*engine    // reused buffer for the result of engine.neighbours

	// GPU memory left in this cycle: right now, and once the state changes under way are complete. The memory
	// for models that wait for this GPU is subtracted, which reserves it for them.
	freeNow, freeSoon int64
	contended         bool // a model is waiting for this GPU
	pauseExpected     bool // a waiting model is going to pause a busy engine here
}

// slot is the range of a worker's GPUs on which an engine runs. The engine holds the same memory on each. It is
// unrelated to an inference engine's slots for concurrent requests.
type slot struct {
	worker                *worker
	firstDevice, gpuCount int
}

// slots divides the worker into slots for a class's engines. For example, 8 GPUs are 4 slots for 2-GPU engines.
func (w *worker) slots(c *class) (all []slot) {
	width := min(c.gpuCount(), len(w.devices))
	for first := 0; first+width <= len(w.devices); first++ {
		if len(w.Indexes) != len(w.devices) || c.Request.AcceptsIndexes(w.Indexes[first:][:width]) {
			all = append(all, slot{w, first, width})
			first += width - 1
		}
	}
	return all
}

func (sl slot) devices() []*device { return sl.worker.devices[sl.firstDevice:][:sl.gpuCount] }

func (sl slot) overlaps(other slot) bool {
	return sl.worker == other.worker &&
		sl.firstDevice < other.firstDevice+other.gpuCount && other.firstDevice < sl.firstDevice+sl.gpuCount
}

// occupants returns the engines on any of the slot's GPUs.
func (sl slot) occupants() []*engine {
	if sl.gpuCount == 1 {
		return sl.devices()[0].engines
	}
	return slices.DeleteFunc(slices.Clone(sl.worker.engines), func(e *engine) bool { return !e.overlaps(sl) })
}

// freeMiB is the memory that this cycle's reservations leave on the slot's fullest GPU, now and later.
func (sl slot) freeMiB() int64 {
	free := sl.worker.capacity()
	for _, d := range sl.devices() {
		free = min(free, d.freeNow, d.freeSoon)
	}
	return free
}

func (sl slot) contended() bool {
	return slices.ContainsFunc(sl.devices(), func(d *device) bool { return d.contended })
}

// transferring reports whether an engine is moving its weights in order to reach a state. Sleeps and
// wakes on one GPU must not overlap: vLLM asserts that free memory has grown during its sleep. A reload
// takes too long to wait for, so the worker keeps its allocations apart from sleeps.
func (sl slot) transferring(to phase.State) bool {
	return slices.ContainsFunc(sl.occupants(), func(e *engine) bool { return e.movesWeights(to) })
}

func (e *engine) movesWeights(to phase.State) bool {
	return !e.worker.Fake && e.Started() && e.Desired() == to && e.State() != to && !e.readsDisk()
}

// capacity is the memory of each of the worker's GPUs. If that is unknown, it is 1. An awake engine takes that whole
// unit and a sleeping one takes none, so one engine is awake at a time.
func (w *worker) capacity() int64 { return max(w.UsableGPUMiB, 1) }

// headroomMiB is about the memory that cost.Usable has left out of the capacity.
func (w *worker) headroomMiB() int64 { return w.UsableGPUMiB - cost.Usable(w.UsableGPUMiB) }

// driverMiB is how far the capacity falls short of that of an empty GPU, as far as the headroom makes up for it.
func (w *worker) driverMiB() int64 {
	return min(max(cost.Usable(w.DeviceMiB)-w.UsableGPUMiB, 0), w.headroomMiB())
}

// isTooFullFor reports whether other programs hold so much of the worker's GPUs that a model's start would fail.
func (w *worker) isTooFullFor(m cost.Model) bool {
	return w.UsableGPUMiB > 0 && m.LeastMiB > w.UsableGPUMiB+w.headroomMiB() && m.LeastMiB <= cost.Usable(w.DeviceMiB)
}

// resetReservations starts a cycle's reservations from the ledgers.
func (w *worker) resetReservations() {
	for _, d := range w.devices {
		d.freeNow, d.freeSoon = d.Free(w.capacity())
		d.contended, d.pauseExpected = false, false
		for _, e := range d.engines {
			e.neededByWaitingModel = false
			e.endDrain()
		}
	}
}

// afterSleepMiB is the GPU memory that the engine is expected to keep if it is told to sleep. An engine that is still
// starting is suspended instead, and is expected to keep what it held at its last suspension.
func (e *engine) afterSleepMiB() int64 {
	if !e.Started() {
		return e.suspendedStartMiB
	}
	return min(e.asleepMiB, e.gpu.MiB())
}

// availableMiB is the memory left for the engine on its fullest GPU, if each other engine x there holds heldMiB(x).
func (e *engine) availableMiB(heldMiB func(*engine) int64) int64 {
	var maxUsed int64
	for _, d := range e.devices() {
		var sum int64
		for _, x := range d.engines {
			if x != e && x.Desired() != phase.Cold {
				sum += heldMiB(x)
			}
		}
		maxUsed = max(maxUsed, sum)
	}
	return e.worker.capacity() - maxUsed
}

// awakeFootprint is the memory per GPU that the engine needs to be awake. If its size is unknown, it takes all that is
// left with the other engines asleep. Pinned ones stay awake, unless it is known to need more than they leave.
func (e *engine) awakeFootprint() int64 {
	if e.model.Memory.NoOtherGPUs {
		if room := e.availableMiB((*engine).pinnedMiB); room < cmp.Or(e.awakeMiB, e.worker.capacity()) && room > cost.CUDAContextMiB {
			return room
		}
	}
	if e.awakeMiB > 0 {
		return min(e.awakeMiB, e.worker.capacity())
	}
	m, room := e.model.memory(), e.availableMiB((*engine).pinnedMiB)
	if !e.Started() && e.Desired() != phase.Awake && e.worker.isTooFullFor(m) {
		return m.LeastMiB // No wakeup finds this much, so the model waits or goes elsewhere.
	}
	isPlanned := e.Phase() == phase.Planned
	if missing := e.worker.missingBesideJobsMiB(e.model); isPlanned && missing > 0 {
		return e.worker.capacity() + missing // No wakeup finds this much either.
	}
	needed := e.knownNeedMiB()
	if needed > room || e.model.startWithOthersStopped && room <= e.model.failedInMiB {
		room = e.worker.capacity()
	}
	left := e.availableMiB(func(x *engine) int64 {
		if mib := x.pinnedMiB(); mib > 0 && room < e.worker.capacity() {
			return mib
		}
		// An engine that sleeps, or whose start is suspended, keeps some memory. One that is stopped keeps none.
		if (x.CanSleep || !x.Started()) && !e.model.startWithOthersStopped {
			return x.afterSleepMiB()
		}
		return 0
	})
	if room < e.worker.capacity() || m.UserKVMiB > 0 { // Sleepers may then leave less than it is known to need.
		left = max(left, min(needed, room))
	}
	if e.worker.BesideJobs { // What the sleepers keep would otherwise come out of a job's memory.
		left = max(left, min(e.model.leastFootprintMiB(e.worker), room))
	}
	return max(left, (room+1)/2) // At least half, even if sleeping engines must be stopped.
}

// knownNeedMiB is what an engine without a footprint is known to need at least.
func (e *engine) knownNeedMiB() int64 {
	m := e.model.memory()
	if m.MeasuredMiB > 0 { // The measurement includes a cache of the user's size.
		m.UserKVMiB = 0
	}
	needed := max(m.BaseMiB()+m.UserKVMiB, int64(m.UserGPUMemoryFraction*float64(e.worker.DeviceMiB)), cost.WorkspaceMiB)
	if !m.EngineSizesKVCache(e.kvMiB) {
		needed += e.kvMiB
	}
	return needed
}

// blockedByPinned reports whether pinned (always awake) models leave the engine no room to be awake.
func (e *engine) blockedByPinned() bool {
	return e.awakeFootprint() > e.availableMiB((*engine).pinnedMiB)
}

// pinnedMiB is the GPU memory that the engine will not give up.
func (e *engine) pinnedMiB() int64 {
	if e.pinned() && e.Desired() == phase.Awake && !e.retired() {
		return e.gpu.MiB()
	}
	return 0
}
