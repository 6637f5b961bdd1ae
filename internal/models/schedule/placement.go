package schedule

import (
	"math"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
)

// Weights of crowding.
const (
	computeWeight   = 0.4
	memoryWeight    = 2   // for two engines that just fill a GPU
	exclusiveWeight = 4   // for two that do not fit together
	awakeWeight     = 0.3 // a factor on that, if all engines there can be awake together
	coldWeight      = 10  // in its place, if they cannot even sleep together
	widthWeight     = 2   // a factor for different widths: the wide engine waits for the slowest of its GPUs

	tolerableCrowding = 0.5 // Below this crowding an engine has no need to move.
)

// resident reports whether the engine is to stay on its GPUs.
func (e *engine) resident() bool {
	return e.usable() && (e.successor == nil || e.successor.want == Cold)
}

func (e *engine) established() bool { return e.ready && e.resident() }

// neighbours returns the other models' engines that stay on one of an engine's GPUs. The list is valid until the next call.
func (e *engine) neighbours(d *device) []*engine {
	d.scratch = d.scratch[:0]
	for _, x := range d.engines {
		if x.model != e.model && x.resident() {
			d.scratch = append(d.scratch, x)
		}
	}
	return d.scratch
}

// stake is how much a replica has to lose. That keeps growing once it is never idle, since a pause or a busy neighbour
// stalls all its streams.
func (m *model) stake() float64 {
	return m.duty + 3*max(m.inFlight-neverIdle, 0)
}

func (w *worker) pressure() (sum float64) {
	for _, e := range w.engines {
		if e.resident() {
			sum += e.model.stake()
		}
	}
	return sum
}

// room returns the memory that a GPU has left with an engine and its neighbours asleep, and what they need of that in order
// to be awake together. It also reports whether one cannot wake at all unless another is stopped.
func (e *engine) room(neighbours []*engine) (room, needed int64, cold bool) {
	var largest int64
	room = e.worker.capacity()
	for _, x := range append(neighbours, e) {
		least, needs := x.sizes()
		room -= x.asleepMiB
		needed += needs - x.asleepMiB
		largest = max(largest, least-x.asleepMiB)
	}
	return room, needed, largest > room
}

// crowding is how much an engine and its neighbours are in each other's way, as the share of time in which a neighbour
// is active, weighted by what that costs. Any two share compute. They also displace each other, the more often the
// more of the GPU they take together.
func (e *engine) crowding() (sum float64) {
	m := e.model
	_, size := e.sizes()
	hostFull := e.since == 0 && m.Memory.Sleeps && e.worker.host.spareMiB() < m.Memory.WeightsMiB && !slices.ContainsFunc(m.engines, func(x *engine) bool { return x.worker.host == e.worker.host })
	for _, d := range e.devices() {
		others := e.neighbours(d)
		room, needed, cold := e.room(others)
		for _, x := range others {
			_, other := x.sizes()
			pair := float64(size-e.asleepMiB+other-x.asleepMiB) / float64(max(room, 1))
			conflict := memoryWeight * pair * pair
			if pair > 1 {
				conflict = exclusiveWeight
			}
			if needed <= room {
				conflict *= awakeWeight
			} else if cold || hostFull {
				conflict = coldWeight
			}
			if x.width != e.width {
				conflict *= widthWeight
			}
			sum += (computeWeight + conflict) * (m.stake()*x.model.duty + x.model.stake()*m.duty) / float64(min(e.width, x.width))
		}
	}
	if c := e.worker.class; c != m.class && !e.worker.gathers(m.class) { // Its own models will need it, and have nowhere else to go.
		sum += 2 * m.duty * c.coldDuty * memoryWeight * widthWeight / float64(len(c.workers))
	}
	return sum / (m.duty + m.stake())
}

// missing reports whether more than a share of the requests on one of the slot's GPUs have missed an SLO lately.
func (at slot) missing(now work.Time, share float64) bool {
	return slices.ContainsFunc(at.devices(), func(d *device) bool { return d.late.recent(now) > 1+share*d.requests.recent(now) })
}

// cramped reports whether an engine or its neighbours would be served better apart.
func (e *engine) cramped(now work.Time) bool {
	return slices.ContainsFunc(e.devices(), func(d *device) bool {
		others := e.neighbours(d)
		if !slices.ContainsFunc(others, func(x *engine) bool { return x.model.inUse(now) }) {
			return false
		}
		_, _, cold := e.room(others)
		return e.missing(now, maxLate) || cold || slices.ContainsFunc(append(others, e), func(x *engine) bool { return x.model.inFlight > neverIdle })
	})
}

// hasRoom reports whether a further replica would take little from other models.
func (e *engine) hasRoom(now work.Time) bool {
	return e.crowding() < tolerableCrowding && !e.cramped(now)
}

// coldStarts returns the new engines that could serve a demand. An engine stays where it starts, so for a while the demand
// rather waits for a good place, or for a worker that the pool is about to grant, than takes a crowded one that is free.
func (s *Scheduler) coldStarts(d demand) (all []*engine) {
	m, least := d.model, math.Inf(1)
	for _, w := range s.workers {
		for _, at := range w.slots(m.class) {
			if !s.accepts(w, m) || m.runsOn(at, nil) {
				continue
			}
			if e := defaultEngine(at, m); !e.blockedByPinned() && (!d.replica || e.hasRoom(s.now)) {
				all = append(all, e)
				least = min(least, e.crowding())
			}
		}
	}
	if len(all) == 0 {
		return nil
	}
	start := m.timesOn(all[0].worker).Start
	if least > tolerableCrowding && m.class.blocked == 0 && !s.reached(d.due.Add(min(start/10, 5*time.Second)-m.TTFT)) {
		m.class.crowded = true
		return nil
	}
	return slices.DeleteFunc(all, func(e *engine) bool {
		return e.crowding() > least+tolerableCrowding/12 && !s.reached(d.due.Add(3*start))
	})
}

// gathers reports whether the worker is the one of several wide ones that a class without workers of its own should fill.
// It is on the host with the most, since its guests need less host memory than wide models.
func (w *worker) gathers(guests *class) bool {
	all := w.class.workers
	return len(all) > 2 && len(guests.workers) == 0 && guests.blocked != 0 &&
		w == slices.MaxFunc(all, func(a, b *worker) int { return len(a.host.workers) - len(b.host.workers) })
}
