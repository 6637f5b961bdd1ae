package schedule

import (
	"slices"
)

// device is one GPU of a worker, with its memory ledger.
type device struct {
	engines        []*engine
	requests, late rate      // those that ended here, and those of them that missed an SLO
	scratch        []*engine // see neighbours

	// GPU memory left in this cycle's plan: right now, and once the changes under way are complete.
	// Demands that wait here subtract their needs, which reserves the memory for them.
	freeNow, freeSoon int64
	contended         bool // a demand is waiting here
	pausing           bool // and counts on the memory of a busy engine
}

// slot is the adjacent GPUs of a worker on which an engine runs. It holds the same memory on each.
type slot struct {
	worker       *worker
	first, width int
}

// slots divides the worker into slots for a class's engines.
func (w *worker) slots(c *class) (all []slot) {
	width := min(c.width(), len(w.devices))
	for first := 0; first+width <= len(w.devices); first += width {
		all = append(all, slot{w, first, width})
	}
	return all
}

func (at slot) devices() []*device { return at.worker.devices[at.first:][:at.width] }

func (at slot) overlaps(other slot) bool {
	return at.worker == other.worker && at.first < other.first+other.width && other.first < at.first+at.width
}

// occupants returns the engines on any of the slot's GPUs.
func (at slot) occupants() []*engine {
	if at.width == 1 {
		return at.devices()[0].engines
	}
	return slices.DeleteFunc(slices.Clone(at.worker.engines), func(e *engine) bool { return !e.overlaps(at) })
}

// freeMiB is the memory that this cycle's plan leaves on the slot's fullest GPU, now and later.
func (at slot) freeMiB() int64 {
	free := at.worker.capacity()
	for _, d := range at.devices() {
		free = min(free, d.freeNow, d.freeSoon)
	}
	return free
}

func (at slot) contended() bool {
	return slices.ContainsFunc(at.devices(), func(d *device) bool { return d.contended })
}

// transferring reports whether an engine is moving its weights in order to reach a state. Sleeps and
// wakes on one GPU must not overlap: vLLM asserts that free memory has grown during its sleep.
func (at slot) transferring(to State) bool {
	return !at.worker.Fake && slices.ContainsFunc(at.occupants(), func(e *engine) bool { return e.ready && e.want == to && e.state != to })
}

// capacity is the memory of each of the worker's GPUs. If that is unknown, it is a single unit, which only an awake
// engine takes.
func (w *worker) capacity() int64 { return max(w.GPUMiB, 1) }

// resetPlan starts a cycle's plan from the ledgers.
func (w *worker) resetPlan() {
	for _, d := range w.devices {
		d.freeNow, d.freeSoon = w.capacity(), w.capacity()
		d.contended, d.pausing = false, false
		for _, e := range d.engines {
			e.claimed, e.draining = false, false
			d.freeNow -= e.gpuMiB
			d.freeSoon -= e.targetMiB()
		}
	}
}

// targetMiB is the GPU memory that the engine will hold once it is in the state that it was told.
func (e *engine) targetMiB() int64 {
	switch {
	case e.want == Cold:
		return 0
	case e.want == Asleep && e.state != Asleep:
		return e.restingMiB()
	}
	return e.gpuMiB
}

// restingMiB is the GPU memory that the engine is expected to keep if it is told to sleep.
func (e *engine) restingMiB() int64 {
	if !e.ready {
		return e.loadedMiB
	}
	return min(e.asleepMiB, e.gpuMiB)
}

// leftMiB is what the engine's fullest GPU has left if each other engine there holds so much.
func (e *engine) leftMiB(holds func(*engine) int64) int64 {
	var most int64
	for _, d := range e.devices() {
		var sum int64
		for _, x := range d.engines {
			if x != e && x.want != Cold {
				sum += holds(x)
			}
		}
		most = max(most, sum)
	}
	return e.worker.capacity() - most
}

// awakeFootprint is what the engine needs to be awake. One of unknown size takes all that the other
// engines leave when they rest.
func (e *engine) awakeFootprint() int64 {
	if e.awakeMiB > 0 {
		return min(e.awakeMiB, e.worker.capacity())
	}
	left := e.leftMiB(func(x *engine) int64 {
		if (x.Sleeps || !x.ready) && !e.model.alone {
			return x.restingMiB()
		}
		return 0
	})
	return max(left, (e.worker.capacity()+1)/2) // Sleepers are stopped if they leave it less than half.
}

// blockedByPinned reports whether pinned models leave the engine no room to be awake.
func (e *engine) blockedByPinned() bool {
	return e.awakeFootprint() > e.leftMiB(func(x *engine) int64 {
		if x.model.Pinned && x.want == Awake && !x.retired {
			return x.gpuMiB
		}
		return 0
	})
}
