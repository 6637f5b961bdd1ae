package explain

import (
	"cmp"
	"slices"

	"github.com/gpupool/gpupool/internal/core/engine/calendar"
	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/work"
)

// simulation is the head of a queue and the GPUs that are or will be free.
type simulation struct {
	now               work.Time
	groups            []gpuGroup   // the first is the GPUs that are neither booked nor reserved
	runningReleases   []gpuRelease // of running tasks, in time order
	simulatedReleases []gpuRelease // of tasks that the simulation started
	queue             []queuedTask // in the expected order

	hasUnknownLengths bool // a running task has no predicted run time

	// These summarise groups, and countFree sets them. On a full pool they spare most tasks a look at each group.
	withRoom  []int // the groups whose free capacity is not zero, in order
	freeMilli int   // no wider task fits
}

// gpuGroup is the GPUs that have the same next booking and the same reservation.
type gpuGroup struct {
	free         []int              // free capacity in thousandths of a GPU, by GPU model index
	booking      *calendar.Entry    // nil for unbooked GPUs
	reservation  *state.Reservation // nil for unreserved GPUs, and once its task has started
	claimedUntil work.Time          // when the claims of parked tasks on them end; 0 if there are none
}

// isKeptFrom reports whether parked tasks keep the group's GPUs from t at some time.
func (g gpuGroup) isKeptFrom(t *state.Task, at work.Time) bool {
	isReservedForIt := g.reservation != nil && g.reservation.Task == t.ID
	return at < g.claimedUntil && !isReservedForIt && !t.IsParked() && !t.MayBorrowParked()
}

// gpuRelease is GPUs of one model that become free.
type gpuRelease struct {
	at    work.Time
	model int
	milli int // the amount, in thousandths of a GPU
	group int // an index into simulation.groups

	atLimit bool // its time is a time limit, or follows from one
}

func (r gpuRelease) compare(b gpuRelease) int {
	return cmp.Or(cmp.Compare(r.at, b.at), cmp.Compare(r.model, b.model), cmp.Compare(r.milli, b.milli), r.group-b.group)
}

type queuedTask struct {
	*subQueueRequest
	task          *state.Task
	runTime       work.Time // 0 if unknown
	start         work.Time // 0 if unknown
	runsToLimit   bool      // runTime is only its time limit
	startsAtLimit bool      // start is that of a release with atLimit
	notBefore     work.Time // the start of its own reservation

	latestOn func(group int) latestStart
}

// latestStart is the last time at which a task may start on a group's GPUs.
type latestStart struct {
	beforeBooking work.Time // unlimited (never) unless another tenant has booked the group
	asBackfill    work.Time // if the GPUs are reserved for another task
}

// onDemand computes a task's latestStart on each of so many groups at most once. Most are never needed.
func onDemand(groups int, compute func(group int) latestStart) func(group int) latestStart {
	type entry struct {
		latestStart
		isKnown bool
	}
	var entries []entry
	return func(group int) latestStart {
		if entries == nil {
			entries = make([]entry, groups)
		}
		if !entries[group].isKnown {
			entries[group] = entry{compute(group), true}
		}
		return entries[group].latestStart
	}
}

// subQueueRequest is the request shared by the tasks of one sub-queue, which are all equivalent.
type subQueueRequest struct {
	models        []int // the GPU models on which it can run
	milli         int   // its size, in thousandths of a GPU
	unschedulable bool  // it needs no GPU or is blocked, and gets no estimate
	blocked       bool  // it could run, but a quota limit or a reserve stops it for now

	hostFreeAt work.Time // see Estimator.hostFreeAt; 0 if it was not computed
}

// run ends and starts tasks in time order. With allowBackfill, tasks that fit start ahead of those that do not.
func (sim *simulation) run(allowBackfill bool) {
	const maxSteps = 50_000 // tasks not reached by then get no estimate
	waiting := make([]*queuedTask, 0, len(sim.queue))
	for i := range sim.queue {
		if !sim.queue[i].unschedulable {
			waiting = append(waiting, &sim.queue[i])
		}
	}
	for steps := 0; len(waiting) > 0 && steps < maxSteps; {
		at, atLimit, ok := sim.releaseNext()
		if !ok {
			return
		}
		headBlocked := false
		// Try the waiting tasks in order, and remove those that start.
		waiting = slices.DeleteFunc(waiting, func(x *queuedTask) bool {
			steps++
			mayTry := x.milli <= sim.freeMilli && (!headBlocked || sim.fitsOwnBooking(x, at))
			if !mayTry || !sim.tryStart(x, max(at, sim.now), atLimit) {
				headBlocked = !allowBackfill // Without backfill, this task holds up those behind it.
				return false
			}
			return true
		})
	}
}

// releaseNext frees the GPUs of the next release time, and returns that time if there is one. atLimit says that
// one of the releases has it.
func (sim *simulation) releaseNext() (at work.Time, atLimit, ok bool) {
	releaseLists := []*[]gpuRelease{&sim.runningReleases, &sim.simulatedReleases}
	for _, ends := range releaseLists {
		if len(*ends) > 0 && (!ok || (*ends)[0].at < at) {
			at, ok = (*ends)[0].at, true
		}
	}
	for _, ends := range releaseLists {
		for len(*ends) > 0 && (*ends)[0].at == at {
			x := (*ends)[0]
			sim.groups[x.group].free[x.model] += x.milli
			atLimit = atLimit || x.atLimit
			*ends = (*ends)[1:]
		}
	}
	sim.countFree()
	return at, atLimit, ok
}

// countFree must follow each change of the groups' free capacity.
func (sim *simulation) countFree() {
	sim.withRoom, sim.freeMilli = sim.withRoom[:0], 0
	for i := range sim.groups {
		hasRoom := false
		for _, milli := range sim.groups[i].free {
			hasRoom = hasRoom || milli != 0
			sim.freeMilli += max(milli, 0)
		}
		if hasRoom {
			sim.withRoom = append(sim.withRoom, i)
		}
	}
}

// fitsOwnBooking reports whether a task fits on its tenant's booking, where it waits for no other task.
func (sim *simulation) fitsOwnBooking(x *queuedTask, at work.Time) bool {
	for _, i := range sim.withRoom {
		group := &sim.groups[i]
		ownBooking := group.booking != nil && group.booking.Tenant == x.task.Tenant()
		if ownBooking && at >= group.booking.From && at < group.booking.To &&
			slices.ContainsFunc(x.models, func(m int) bool { return group.free[m] >= x.milli }) {
			return true
		}
	}
	return false
}

// tryStart starts a task if it fits. It takes reserved and booked GPUs first, which other tasks may be unable to use.
func (sim *simulation) tryStart(task *queuedTask, at work.Time, atLimit bool) bool {
	if at < task.notBefore {
		return false
	}
	for _, m := range task.models {
		free := 0
		for _, i := range sim.withRoom {
			if milli := sim.groups[i].free[m]; milli != 0 && sim.mayUse(task, i, at) {
				free += milli
			}
		}
		if free < task.milli {
			continue
		}

		task.start, task.startsAtLimit = at, atLimit
		// Go backwards, because the unrestricted GPUs are group 0.
		for i, left := len(sim.groups)-1, task.milli; left > 0; i-- {
			if take := min(left, sim.groups[i].free[m]); take > 0 && sim.mayUse(task, i, at) {
				sim.groups[i].free[m] -= take
				left -= take
				if task.runTime > 0 { // A task with an unknown run time never releases its GPUs.
					end := gpuRelease{at + task.runTime, m, take, i, atLimit || task.runsToLimit}
					n, _ := slices.BinarySearchFunc(sim.simulatedReleases, end, gpuRelease.compare)
					sim.simulatedReleases = slices.Insert(sim.simulatedReleases, n, end)
				}
			}
		}
		for i, group := range sim.groups {
			if group.reservation != nil && group.reservation.Task == task.task.ID {
				sim.groups[i].reservation = nil
			}
		}
		sim.countFree()
		return true
	}
	return false
}

// mayUse reports whether a task may start on a group's GPUs at some time.
func (sim *simulation) mayUse(task *queuedTask, group int, at work.Time) bool {
	g := &sim.groups[group]
	return !g.isKeptFrom(task.task, at) &&
		(g.booking == nil || at >= g.booking.To || at <= task.latestOn(group).beforeBooking) &&
		(g.reservation == nil || at <= task.latestOn(group).asBackfill)
}
