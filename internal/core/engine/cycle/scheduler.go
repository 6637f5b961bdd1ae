package cycle

import (
	"slices"

	"github.com/gpupool/gpupool/internal/core/engine/filter"
	"github.com/gpupool/gpupool/internal/core/engine/lease"
	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/work"
)

// Scheduler runs the scheduling cycle. For each queued task in rank order it tries to place it, then to preempt for it
// (preempt/victims.go), then to reserve GPUs for it (reservation.go). A queue consists of sub-queues of
// equivalent tasks, so that if the first does not fit, the rest can be skipped.
//
// A pool has a reservation for each task that waits for its victims to leave (Reservation.Preempts), and a backfill
// reservation for its first task, which waits for tasks to end by themselves. Suspending a reservation lets placement
// see its GPUs, and enforcing it hides them again.
//
// A parked task is suspended and has lent its GPUs. Waking it puts it in the queue, still in state Parked, to get GPUs
// again. So in this file, State == Parked means a woken task.
type Scheduler struct {
	*state.Step
	pools      *state.PoolStore
	placer     *filter.Placer
	lifecycle  *lease.Lifecycle
	Preemption preemptionPolicy
	backfill   *filter.Backfill
	reserver   *Reserver
	foreignMiB func(gpu int) int64

	NextKeptLimitReview work.Time // of the timer that is set; not stored

	schedule func(*state.Pool) // schedulePool, unless a benchmark baseline replaces it
}

// NewScheduler takes the stores and components that it uses.
func NewScheduler(st *state.Step, s *state.Stores, pl *filter.Placer, lc *lease.Lifecycle, pp preemptionPolicy, bf *filter.Backfill, rs *Reserver, foreignMiB func(gpu int) int64) *Scheduler {
	sc := &Scheduler{
		Step:       st,
		pools:      s.Pools,
		placer:     pl,
		lifecycle:  lc,
		Preemption: pp,
		backfill:   bf,
		reserver:   rs,
		foreignMiB: foreignMiB,
	}
	sc.schedule = sc.schedulePool
	return sc
}

// preemptionPolicy is the scheduler's view of preempt.Policy, which documents these methods.
type preemptionPolicy interface {
	MayClaimQuota(*state.Task) bool
	PreemptFor(*state.Task) bool
	PreemptForQuotaLimit(*state.Task) bool
	AwaitsOwnQuota(*state.Reservation) bool
}

// outcome is the result of trying to place a task.
type outcome int

const (
	placed        outcome = iota
	noCapacity            // it must wait for other tasks to end
	preempting            // other tasks are being preempted for it
	overQuota             // a limit blocks it and the rest of its sub-queue
	backingOff            // it is retried later; the rest of its sub-queue may start
	unschedulable         // no usable host could hold it, so it blocks no other task
)

// Run schedules every pool that has new tasks or needs a full pass. A backlogged pool, whose queue is longer than its
// BacklogThreshold, then gets another pass if it may borrow GPUs from another pool.
func (sc *Scheduler) Run() {
	timesKept := sc.placer.TimesKept
	for _, p := range sc.pools.All {
		if p.ConfigPosition == work.PoolRemoved && (p.NeedsPass || len(p.Arrivals) > 0) {
			sc.migrateQueue(p)
		}
	}
	for _, p := range sc.pools.All {
		p.Scheduled = p.NeedsPass || len(p.Arrivals) > 0
		if p.Scheduled {
			sc.schedule(p)
		}
		sc.pools.MarkScheduled(p)
		sc.requestScaleOut(p)
	}
	for _, p := range sc.pools.All {
		if p.Backlogged() && slices.ContainsFunc(p.BorrowFrom, sc.mayLendNow) {
			sc.pass(p)
			sc.pools.MarkScheduled(p)
		}
	}
	if sc.placer.TimesKept != timesKept {
		sc.planKeptLimitReview()
	}
}

// schedulePool makes a full pass over a pool's queue, unless trying its new tasks is enough.
func (sc *Scheduler) schedulePool(p *state.Pool) {
	if !p.NeedsPass {
		sc.tryArrivals(p)
	}
	if p.NeedsPass {
		sc.pass(p)
	}
}

// mayLendNow reports whether a pool was scheduled in this Step and has an empty queue.
func (sc *Scheduler) mayLendNow(name string) bool {
	p := sc.pools.ByName[name]
	return p != nil && p.Scheduled && p.Queue.Len() == 0
}

// tryArrivals is the fast path when only a new task arrived: the tasks before it still do not fit. It sets p.NeedsPass
// if a full pass is needed after all, to order several arrivals, to borrow, to preempt by quota, or to change a
// reservation.
func (sc *Scheduler) tryArrivals(p *state.Pool) {
	mayStartBorrowing := len(p.BorrowFrom) > 0 && p.Backlogged() && p.Queue.Len() == p.BacklogThreshold+1
	if len(p.Arrivals) > 1 || mayStartBorrowing {
		sc.pools.RequestPass(p)
		return
	}
	t := sc.Tasks[p.Arrivals[0]]
	if !t.InQueue {
		return
	}
	result := sc.tryPlace(t, nil, state.Backfill{})
	if result == overQuota {
		sc.Preemption.PreemptForQuotaLimit(t)
	}
	switch {
	case result != placed && t.Spec.Request.BesideMiB > 0: // Only a pass places a task beside other programs.
		sc.pools.RequestPass(p)
	case result != noCapacity:
	case sc.mayClaimGPUs(p, t):
		sc.pools.RequestPass(p)
	case sc.Preemption.PreemptFor(t): // Preemption that depends on no quota needs no pass.
	case sc.mayBackfillOrReserve(p, t) || t.MayLowerLimit():
		sc.pools.RequestPass(p)
	}
}

// mayClaimGPUs reports whether a new task may have a right to GPUs that other tasks hold or have reserved.
func (sc *Scheduler) mayClaimGPUs(p *state.Pool, t *state.Task) bool {
	mayTakeReserved := slices.ContainsFunc(p.Reservations, func(r *state.Reservation) bool {
		return !r.Preempts() && sc.pools.MayTakeReservationOf(t, r)
	})
	ownGPUsMayBeReserved := t.IsParked() && len(p.Reservations) > 0
	mayReclaimLent := p.Borrowers > 0
	if mayTakeReserved || ownGPUsMayBeReserved || mayReclaimLent {
		return true
	}
	return sc.Preemption.MayClaimQuota(t) || sc.pools.WithinFloor(t)
}

// mayBackfillOrReserve reports whether a new task may use reserved GPUs, or get a reservation of its own.
func (sc *Scheduler) mayBackfillOrReserve(p *state.Pool, t *state.Task) bool {
	reservations := p.BackfillReservations()
	mayBackfill := func(r *state.Reservation) bool {
		closesIt := r.IsOpen(sc.Now) && !sc.RunsToCompletion(t)
		return closesIt || sc.backfill.HasRoom(r) && sc.backfill.MayBackfill(t, sc.backfill.WindowOf(r))
	}
	return slices.ContainsFunc(reservations, mayBackfill) || sc.reserver.Reserves(t) && !sc.placer.AllClaimed(t, reservations)
}

// pass visits a pool's queue in rank order. The pass restarts whenever a reservation ends or moves, so that the
// released GPUs go to the first task that can use them.
func (sc *Scheduler) pass(p *state.Pool) {
	for done := false; !done; {
		reserved := len(p.Reservations)
		sc.tryPreemptors(p)
		done = len(p.Reservations) == reserved && sc.walk(p) && sc.backfillAll(p)
	}
}

// backfillAll backfills every reservation of a pool. It reports false if the pass must begin again, because a start has
// changed who is first, or has taken a reserved GPU that a free one could replace.
func (sc *Scheduler) backfillAll(p *state.Pool) (done bool) {
	for _, r := range p.BackfillReservations() {
		queued, restarts := p.Queue.Len(), p.PassRestarts
		sc.backfillOn(r)
		mayGatherMore := p.Queue.Len() < queued && sc.Cluster.FreeGPUs(p.Name) > 0
		if mayGatherMore || p.PassRestarts != restarts {
			return false
		}
		sc.reserver.recordKept(r)
	}
	return true
}

// walk attempts to start the first task of each sub-queue. The tasks that have a backfill reservation go before all that
// cannot take it. walk reports false as soon as such a reservation has ended or moved.
func (sc *Scheduler) walk(p *state.Pool) (done bool) {
	p.BackfillSubQueues = p.BackfillSubQueues[:0]
	sc.reserver.beginPass(p)
	restarts, unvisited := p.PassRestarts, p.BackfillReservations()
	tried := map[work.TaskID]bool{}
	for w := p.Queue.Walk(sc.pools.Rank(p)); ; {
		subQueue, item, ok := w.Next()
		if !ok {
			break
		}
		t := sc.Tasks[item.ID]
		unvisited = slices.DeleteFunc(unvisited, func(r *state.Reservation) bool {
			goesFirst := r.Task != t.ID && p.PassRestarts == restarts && !sc.pools.MayTakeReservationOf(t, r)
			if goesFirst {
				sc.attempt(sc.Tasks[r.Task])
			}
			return goesFirst || r.Task == t.ID
		})
		if p.PassRestarts == restarts {
			sc.attemptWideTasksAhead(t, tried)
		}
		if p.PassRestarts != restarts {
			return false
		}
		result := sc.attempt(t)
		if p.PassRestarts != restarts {
			return false
		}

		// Note each sub-queue that does not fit, once, for backfillOn.
		if result == noCapacity && !t.IsParked() &&
			(item == subQueue.First() || !slices.Contains(p.BackfillSubQueues, subQueue)) {
			p.BackfillSubQueues = append(p.BackfillSubQueues, subQueue)
		}
		switch {
		case result == placed:
			w.Advance()
		case result == preempting || result == backingOff || sc.placer.TooLongForBooking(t):
			w.SkipTask() // The next task of its sub-queue may still start, or preempt others.
		default:
			w.SkipSubQueue()
		}
	}

	// The walk can miss a reservation's task, if that is no longer first in its sub-queue.
	return !slices.ContainsFunc(unvisited, func(r *state.Reservation) bool {
		sc.attempt(sc.Tasks[r.Task])
		return p.PassRestarts != restarts
	})
}

// attempt places a task, or else preempts for it, or else reserves GPUs for it.
func (sc *Scheduler) attempt(t *state.Task) outcome {
	own := t.Reservation()
	if own != nil && own.Preempts() {
		return preempting
	}
	if t.IsParked() && sc.wakeDespitePreemptors(t) {
		return placed
	}
	result, suspended := sc.tryPlaceOverriding(t)
	switch {
	case result == noCapacity && sc.Preemption.PreemptFor(t),
		result == overQuota && sc.Preemption.PreemptForQuotaLimit(t):
		result = preempting
	case (result == noCapacity || result == unschedulable) && sc.placeBesideOthers(t),
		result == noCapacity && sc.placeBesideOwner(t),
		result == noCapacity && sc.placeWithLowerLimit(t, nil, filter.Window{}):
		result = placed
	case result == noCapacity:
		sc.reserver.reserve(t)
		if r := t.Reservation(); r != nil && r != own && r.At <= sc.Now {
			// Only borrowers are left on its new GPUs, so preempt them.
			sc.SuspendReservation(r)
			if sc.Preemption.PreemptFor(t) {
				result = preempting
			}
			sc.ReinstateReservations(t.Pool, []*state.Reservation{r})
		}
	}
	sc.reserver.restore(suspended, t)
	return result
}

// wakeDespitePreemptors tries to place a woken task, and reports whether it did. If there is no capacity, queued
// preemptors may have reserved the GPUs that t held before it was parked. Their reservations are then cancelled, since
// t would preempt those tasks as soon as they started.
func (sc *Scheduler) wakeDespitePreemptors(t *state.Task) bool {
	result := sc.tryWake(t)
	if t.HasLostClaim() { // It could not preempt them.
		return false
	}
	for _, r := range slices.Clone(t.Pool.Reservations) {
		owner := sc.Tasks[r.Task]
		if result == noCapacity && r.Preempts() && owner.IsQueued() &&
			(sc.pools.WithinGuarantee(t) || !sc.pools.WithinGuarantee(owner)) && // t's quota claim is no weaker.
			r.ConflictsWith(t.CurrentLease.Parts[0].OriginalParts()) {
			sc.Emit(state.ReservationSet{Task: r.Task}) // An empty reservation cancels the old one.
		}
	}
	return result == placed
}

// tryPlaceOverriding is like tryPlace, but suspends t's own backfill reservation. If t fits nowhere else, it also suspends
// those that t may take from their owners. The caller must pass the suspended reservations to Reserver.restore.
func (sc *Scheduler) tryPlaceOverriding(t *state.Task) (result outcome, suspended []*state.Reservation) {
	if own := t.Reservation(); own != nil && !own.Preempts() {
		sc.SuspendReservation(own)
		suspended = append(suspended, own)
	}
	if result = sc.tryPlace(t, nil, state.Backfill{}); result != noCapacity {
		return result, suspended
	}
	own := len(suspended)
	for _, r := range t.Pool.Reservations {
		if !r.Preempts() && r.Task != t.ID && sc.pools.MayTakeReservationOf(t, r) {
			sc.SuspendReservation(r)
			suspended = append(suspended, r)
		}
	}
	if len(suspended) > own {
		result = sc.tryPlace(t, nil, state.Backfill{})
	}
	return result, suspended
}

// tryPreemptors places the tasks for which others were preempted, and drops their stale reservations.
func (sc *Scheduler) tryPreemptors(p *state.Pool) {
	for _, r := range slices.Clone(p.Reservations) {
		if !r.Preempts() {
			continue
		}
		t := sc.Tasks[r.Task]
		sc.SuspendReservation(r)
		result, suspended := sc.tryPlaceOverriding(t)
		switch {
		case result == placed: // The reservation has served its purpose.
		case (result == noCapacity || result == overQuota && sc.Preemption.AwaitsOwnQuota(r)) && sc.reserver.stillValid(r):
			// The victims have not yet released their GPUs or their quota, so keep waiting.
			sc.EnforceReservation(r)
		default:
			sc.Emit(state.ReservationSet{Task: r.Task}) // An empty reservation cancels the old one.
		}
		sc.reserver.restore(suspended, t)
	}
}

// backfillOn starts the tasks that may use what is waiting for a reservation's task.
func (sc *Scheduler) backfillOn(r *state.Reservation) {
	if !sc.backfill.HasRoom(r) {
		return
	}
	p, w := sc.Tasks[r.Task].Pool, sc.backfill.WindowOf(r)
	sc.SuspendReservation(r)
	defer sc.EnforceReservation(r)
	for _, subQueue := range p.BackfillSubQueues {
		// Placing a task removes it from the sub-queue, so i advances only past those that stay.
		for i := 0; i < min(subQueue.Len(), state.MaxBackfillDepth); {
			t := sc.Tasks[subQueue.Items()[i].ID]
			mayPass := sc.backfill.MayBackfill(t, w)
			if !mayPass && !sc.mayBackfillWithLowerLimit(t, w) {
				i++
				continue
			}
			terms, _ := sc.backfill.TermsFor(t, w)
			own := t.Reservation()
			if own != nil && sc.AcceptsSeveralModels(t) { // It may need the CPUs and memory that are set aside for it.
				sc.SuspendReservation(own)
			}
			result := backingOff
			if mayPass {
				result = sc.tryPlace(t, r, terms)
			}
			if result != placed && sc.placeWithLowerLimit(t, r, w) {
				result = placed
			}
			if own != nil && result != placed && !own.InForce {
				sc.EnforceReservation(own)
			}
			if result == overQuota || result == noCapacity && !sc.placer.TooLongForBooking(t) {
				break
			}
			if result != placed {
				i++
			} else if r.IsOpen(sc.Now) || own != nil { // Ranks decide who gets the next open GPU, or those that t had reserved.
				sc.pools.RestartPass(p)
				return
			}
		}
	}
}

// tryPlace starts a task if it fits. backfilling is nil, or a suspended reservation that it may use on the given terms.
func (sc *Scheduler) tryPlace(t *state.Task, backfilling *state.Reservation, terms state.Backfill) outcome {
	if t.IsParked() {
		return sc.tryWake(t)
	}
	if sc.Now < sc.BackoffUntil(t) {
		return backingOff
	}
	if sc.placer.WhyBlocked(t).Code != "" {
		return overQuota
	}

	q := sc.placer.Query(t)
	switch parts, reason := sc.placer.Choose(t, q); {
	case reason.Code != "":
		return overQuota
	case parts != nil && sc.pools.AboveFloor(t) && sc.placer.GathersGPUs(t.Pool):
		return backingOff
	case parts != nil:
		f := state.Placed{Parts: parts, Loan: sc.placer.LoanFor(t, parts), KeepsLentGPUs: sc.placer.KeepsLentGPUs(t, parts), LoweredLimit: t.TrialLimit}
		if backfilling != nil && backfilling.ConflictsWith(parts) {
			f.Backfill = terms
		}
		sc.start(t, f)
		return placed
	}

	if !sc.Cluster.Feasible(t.Pool.Name, q.Request, true /* onlyUsable */) || // It would not fit even if the usable hosts were empty.
		t.MilliReservedForInference() > 0 && sc.MinMilli(t) > sc.TrainingCapacity(t.Pool) { // It would need GPUs that are kept for inference.
		return unschedulable
	}
	return noCapacity
}

// start places a task. That can change who is first, because the models' floor may move to other GPUs, or the tenant may
// reach its limit while another of its tasks has a reservation. The pass then begins again.
func (sc *Scheduler) start(t *state.Task, f state.Placed) {
	p := t.Pool
	floor := sc.placer.FloorGPUs(p)
	sc.lifecycle.Place(t, f)
	if p.Queue.Len() == 0 {
		return
	}
	isBlocked := func(r *state.Reservation) bool {
		return !r.Preempts() && sc.placer.WhyBlocked(sc.Tasks[r.Task]).Code != ""
	}
	mayUnblockWake := len(t.PassedByWakeOf) > 0
	if mayUnblockWake || sc.mayUnblockTeam(t) || !slices.Equal(floor, sc.placer.FloorGPUs(p)) || slices.ContainsFunc(p.Reservations, isBlocked) {
		sc.pools.RequestPass(p)
		sc.pools.RestartPass(p)
	}
}

// tryWake gives a woken task GPUs on its host.
func (sc *Scheduler) tryWake(t *state.Task) outcome {
	h := sc.HostAt(t.CurrentLease.Parts[0].Host)
	switch {
	case !h.Up:
		return unschedulable
	case sc.placer.WhyWakeForbidden(t).Code != "":
		return overQuota
	case sc.placer.YieldsToPassedTask(t):
		sc.pools.RequestPass(t.Pool)
		return backingOff
	}
	defer sc.placer.HideForbidden(t)()
	parts := sc.placer.SparingBookings(t, func() []work.Part { return sc.Cluster.Find(sc.placer.WakeQuery(t)) })
	if parts == nil {
		return noCapacity
	}

	original := t.CurrentLease.Parts[0].ParkedSlices
	unavailable := func(s work.Slice) bool {
		return !sc.Cluster.Usable(s.GPU) || !sc.GPUAt(s.GPU).IsUnallocated()
	}
	sparesBookings := sc.placer.CountEndangered(t, t.CurrentLease.Parts[0].OriginalParts()) <= sc.placer.CountEndangered(t, parts)
	if sparesBookings && !slices.ContainsFunc(original, unavailable) {
		parts[0].Slices = original // prefer its own GPUs: other parked tasks have claims on the rest
	}
	if t.HasLostClaim() && sc.placer.WhyPlacementForbidden(t, parts).Code != "" {
		return overQuota
	}
	parts[0].CPUMilli, parts[0].MemMiB = t.Spec.Request.CPUMilli, t.Spec.Request.MemMiB

	sc.Emit(state.Placed{Task: t.ID, Epoch: t.Epoch + 1, Parts: parts, ResumedFromEpoch: t.CurrentLease.ProcessEpoch(),
		KeepsLentGPUs: sc.placer.KeepsLentGPUs(t, parts)})
	sc.lifecycle.Send(t.CurrentLease, 0, work.CreateSlices)
	sc.lifecycle.Quarantine.StartProbation(t.CurrentLease)
	return placed
}

// migrateQueue moves the queued tasks of a removed pool to the first pool that can hold them, preferring those that
// took over its hosts.
func (sc *Scheduler) migrateQueue(removed *state.Pool) {
	successors := slices.DeleteFunc(sc.pools.Configured(), func(p work.Pool) bool { return !slices.Contains(removed.Successors, p.Name) })
	pools := slices.Concat(successors, sc.pools.Configured())
	for _, t := range sc.pools.QueuedTasks(removed) {
		i := slices.IndexFunc(pools, func(p work.Pool) bool {
			// Hosts and GPUs that are out of service count too.
			return sc.Cluster.Feasible(p.Name, sc.pools.ByName[p.Name].EffectiveRequest(t.Spec, t.Spec.Request), false /* onlyUsable */)
		})
		if t.IsQueued() && i >= 0 {
			sc.Emit(lease.SpecChangeFromCurrent(t, pools[i].Name))
		}
	}
}

// requestScaleOut triggers a backlogged pool's scale-out hook, at most once for each cooldown.
func (sc *Scheduler) requestScaleOut(p *state.Pool) {
	coolingDown := p.ScaleOutAt != 0 && sc.Now < p.ScaleOutAt.Add(p.ScaleOutEvery)
	if p.ScaleOutEvery == 0 || !p.Backlogged() || coolingDown {
		return
	}

	waiting, milli := 0, 0
	for subQueue := range p.Queue.AllSubQueues() { // map order is irrelevant: sums of whole numbers
		// More GPUs do not help a tenant that is at its quota limit.
		if t := sc.Tasks[subQueue.First().ID]; sc.placer.WhyBlocked(t).Code != work.WaitLimit {
			runnable := subQueue.Len()
			if a := sc.Arrays[subQueue.Array]; a != nil {
				runnable = min(runnable, a.FreeSlots())
			}
			waiting += runnable
			milli += runnable * sc.MinMilli(t)
		}
	}
	if waiting > p.BacklogThreshold {
		sc.Emit(state.ScaleOutRequested{Pool: p.Name, Waiting: waiting, GPUs: state.MilliToGPUs(milli)})
	}
}

// MaxBookingRounds bounds how often one Step refits the bookings. Two rules move them, and the server would hang if
// those ever disagreed. The next scheduling cycle takes up what is left.
const MaxBookingRounds = 16
