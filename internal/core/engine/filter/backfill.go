package filter

import (
	"iter"
	"slices"

	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/forecast"
	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
)

// A pool can set GPUs aside for inference and interactive work (work.Pool.LatencyReserveGPUs): the latency reserve.
// Training tasks are admitted, preempt and reserve as if the pool were smaller by that amount. For example, with 16
// GPUs and a reserve of 2, training may use any 14 of them.
//
// The latency reserve is only an amount. A reservation, in contrast, holds particular GPUs for one queued task.

// No GPUs are reserved behind a parked task, because it may never wake. But a reservation that already exists outlives a
// short park. Otherwise any tenant could void it by parking a job for a moment.

// Backfill says how long reserved GPUs will wait for the first task, and which later tasks may use them meanwhile. It
// changes no state; reserver makes the reservations.
type Backfill struct {
	*state.Env
	Predictor *state.Predictor
	pools     *state.PoolStore
	Leases    *state.LeaseStore
	placer    *Placer

	// These are fields so that mutation tests can plant bugs in them; New sets the defaults.
	EndByLimit func(*state.Lease) work.Time                          // LimitOrAnHour
	TermsFor   func(*state.Task, Window) (state.Backfill, work.Time) // terms
}

// NewBackfill takes the stores and components that it uses.
func NewBackfill(s *state.Stores, pl *Placer) *Backfill {
	bf := &Backfill{Env: s.Env, Predictor: s.Predictor, pools: s.Pools, Leases: s.Leases, placer: pl}
	bf.EndByLimit, bf.TermsFor = bf.LimitOrAnHour, bf.Terms
	return bf
}

// Window is how long the GPUs of a backfill reservation are expected to wait.
type Window struct {
	First      *state.Task
	ByLimits   work.Time  // when the time limits of the tasks in the way end
	fixedModel *gpu.Model // the GPUs' model, if an admin has partitioned them
	openUntil  work.Time  // see Reservation.OpenUntil
	Predicted  work.Time  // when those tasks are predicted to end; 0 if a prediction lets no task pass
}

// WindowOf returns the terms on which other tasks may use the GPUs of a reservation.
func (bf *Backfill) WindowOf(r *state.Reservation) Window {
	w := Window{First: bf.Tasks[r.Task], ByLimits: bf.Now, openUntil: r.OpenUntil}
	if gpus := state.GPUsOf(r.Parts); len(gpus) > 0 && bf.HasFixedLayout(gpus[0]) {
		w.fixedModel = &bf.Cluster.Geometry(gpus[0]).Model
	}
	if r.InForce {
		bf.SuspendReservation(r)
		defer bf.EnforceReservation(r)
	}
	if at := bf.ReadyAt(w.First, r.Parts, bf.EndByLimit); at < state.Never {
		w.ByLimits = at
	}
	if bf.placer.awaitsPause(r) { // Each request moves the pause along.
		w.ByLimits = max(w.ByLimits, bf.Now.Add(work.FloorQuiet))
	}
	if w.First.HasRestrictedPriority() || bf.pools.WithinGuarantee(w.First) {
		return w
	}
	predictedEnd := func(l *state.Lease) work.Time {
		if l.OwningTask.Backfill.For == r.Task && l.Since >= r.Since.Add(state.Patience) {
			return bf.Now
		}
		return bf.ExpectedEnd(l)
	}
	if at := bf.ReadyAt(w.First, r.Parts, predictedEnd); at < state.Someday {
		w.Predicted = at
	}
	return w
}

// MayBackfill reports whether a task may start now on capacity that is reserved for another. A reservation of its own is
// for one GPU model, and does not keep it off the others. But it does not give up its turn for a loan.
func (bf *Backfill) MayBackfill(t *state.Task, w Window) bool {
	b, last := bf.TermsFor(t, w)
	if bf.Now > last || !t.IsQueued() || t == w.First {
		return false
	}
	own := t.Reservation()
	return own == nil || !own.Preempts() && (bf.passesOpen(t, w) || b.Stays && bf.AcceptsSeveralModels(t))
}

// Terms returns the terms on which t would use reserved GPUs if it started now, and the last time at which it may start
// on them. That is 0 if it may not.
func (bf *Backfill) Terms(t *state.Task, w Window) (b state.Backfill, last work.Time) {
	if bf.passesOpen(t, w) { // Nothing is kept yet, so the task starts on no terms, as it would on any free GPU.
		w.openUntil, last = 0, w.openUntil-1
		_, lastIfKept := bf.Terms(t, w)
		return state.Backfill{}, max(last, lastIfKept)
	}
	b, last = bf.TermsByLimit(t, w)
	if t.Spec.Request.NeedsNoGPU() { // Only tasks with GPUs are preempted, and nothing predicts who waits for CPUs.
		return b, last
	}
	if w.fixedModel != nil && !competeForInstances(t, w.First, *w.fixedModel) {
		return b, state.Never
	}
	endsInTime := bf.Now <= last
	byPrediction, isEstimate := bf.lastStartByPrediction(t, w)
	last = max(last, byPrediction)
	borrows := t.AgreedToRequeue() && w.ByLimits > bf.Now // Otherwise the first task is about to start.
	if borrows {
		last = state.Never
	}
	switch {
	case endsInTime:
	case isEstimate && bf.Now <= byPrediction:
		b = state.Backfill{For: w.First.ID, Until: w.Predicted}
	case borrows:
		b = state.Backfill{For: w.First.ID, Until: bf.Now}
	default:
		b.Until = w.Predicted
	}
	return b, last
}

// competeForInstances reports whether two tasks can run on the same MIG instance of a fixed layout.
func competeForInstances(t, other *state.Task, m gpu.Model) bool {
	others := other.Request().FractionalFits(m)
	return slices.ContainsFunc(t.Request().FractionalFits(m), func(fit work.Fit) bool {
		return slices.ContainsFunc(others, func(o work.Fit) bool { return o.Profile == fit.Profile })
	})
}

// TermsByLimit is like terms, for a task of which only the time limit counts.
func (bf *Backfill) TermsByLimit(t *state.Task, w Window) (b state.Backfill, last work.Time) {
	return state.Backfill{For: w.First.ID, Until: w.ByLimits, Stays: true}, bf.LastStartToEndBy(t, w.ByLimits)
}

// lastStartByPrediction is the last time at which t can start and is predicted, at p90, to end in time, or 0. isEstimate
// says that the prediction is its user's own word, so that it is requeued if it overstays.
func (bf *Backfill) lastStartByPrediction(t *state.Task, w Window) (last work.Time, isEstimate bool) {
	if w.Predicted == 0 || t.Spec.MaxRuntime > 0 || t.Spec.IsExternalLease() { // Its user's own limit overrides a prediction.
		return 0, false
	}
	predicted := bf.Predictor.QueuedRunTime(t)
	isEstimate = t.Spec.Estimate > 0 && !t.NonPreemptible()
	isTrusted := predicted.Samples >= state.MinSamples
	if predicted.Basis == forecast.Estimate {
		isTrusted = isEstimate
	}
	hasOverstayed := t.PriorRunTime-t.SavedRunTime > predicted.P90 // It would lose its work again.
	if !isTrusted || !predicted.HasEvidence() || hasOverstayed {
		return 0, false
	}
	return w.Predicted.Add(-predicted.P90), isEstimate
}

// LatestExtension is until when a user may extend the time limit of a lease that is in a reservation's way. A task that
// needs one GPU takes whichever is free first, so it prevents no extension.
func (bf *Backfill) LatestExtension(l *state.Lease, r *state.Reservation) work.Time {
	switch {
	case r.Preempts():
		return r.At
	case bf.BorrowsFrom(l, bf.Tasks[r.Task]) || !bf.Tasks[r.Task].GathersGPUs():
		return state.Never
	case l.OwningTask.Backfill.For == r.Task || r.ExpectedAt(bf.Now) == 0:
		return bf.WindowOf(r).ByLimits
	}
	return max(r.At, bf.WindowOf(r).ByLimits)
}

// HasRoom reports whether a reservation withholds anything that another task could use.
func (bf *Backfill) HasRoom(r *state.Reservation) bool {
	return bf.EmptyMilli(r.Parts) > 0 || state.AnyGPU(r.Parts, bf.HasFixedLayout) || slices.ContainsFunc(r.Parts, func(p work.Part) bool { return p.CPUMilli > 0 || p.MemMiB > 0 })
}

// ExpectedEnd is when a lease is predicted to end, or never if it is endless.
func (bf *Backfill) ExpectedEnd(l *state.Lease) work.Time {
	if bf.Now >= bf.EndlessFrom(l) {
		return state.Never
	}
	return min(bf.Predictor.ExpectedEnd(l), bf.ReleaseAtLimit(l), state.Someday)
}

// LimitOrAnHour is when a lease ends as far as backfill by time limits is concerned.
func (bf *Backfill) LimitOrAnHour(l *state.Lease) work.Time {
	if l.Closing {
		return bf.Now
	}
	if end := bf.LatestReleaseTime(l.OwningTask); end < state.Never {
		return end
	}
	return bf.Now.Add(state.AssumedTimeLeft + bf.Cfg.Grace) // With the grace period, a limit of exactly an hour ends in time.
}

// ReadyAt is when t will fit on parts, which must not be reserved, if leases end as end says. It is never if t will not.
func (bf *Backfill) ReadyAt(t *state.Task, parts []work.Part, end func(*state.Lease) work.Time) work.Time {
	at, ok := bf.Cluster.ReadyAt(bf.placer.Query(t), parts, bf.Now, LeaseEnds{bf.Leases, t, end})
	if !ok {
		return state.Never
	}
	for _, p := range parts {
		for _, s := range p.Slices {
			for _, l := range bf.BrieflyParkedOn(s.GPU, t) {
				at = max(at, end(l), bf.Now+1)
			}
		}
	}
	return at
}

// EndlessInTheWay lists the endless tasks for whose end t would have to wait, if it cannot start without that.
func (bf *Backfill) EndlessInTheWay(t *state.Task) []work.TaskID {
	parts, at := bf.FitAlone(t, bf.ExpectedEnd)
	if at < state.Never {
		return nil
	}
	return bf.EndlessOn(t, parts)
}

// FitAlone is where and when t would fit without reservations and the lifted claims, if leases ended as end says. It
// returns no parts if t would not fit even after every lease.
func (bf *Backfill) FitAlone(t *state.Task, end func(*state.Lease) work.Time, lifted ...Obstacle) (parts []work.Part, at work.Time) {
	defer bf.LiftReservations(t.Pool)()
	defer bf.HideFromPlacement(bf.placer.ExcludedGPUs(t, lifted...))()
	parts, at, ok := bf.Cluster.EarliestFit(bf.placer.Query(t), bf.Now, LeaseEnds{bf.Leases, t, end})
	if !ok {
		return nil, state.Never
	}
	return parts, at
}

// EndlessOn lists the endless tasks that keep t off parts.
func (bf *Backfill) EndlessOn(t *state.Task, parts []work.Part) (out []work.TaskID) {
	var onHosts []work.TaskID
	for _, p := range parts {
		for _, l := range bf.Leases.OnHost[p.Host] {
			switch {
			case !bf.Blocks(l, t) || bf.Now < bf.EndlessFrom(l):
			case (&state.Reservation{Parts: parts}).Overlaps(l.HeldParts()):
				out = append(out, l.Task)
			default:
				onHosts = append(onHosts, l.Task)
			}
		}
	}
	if len(out) == 0 { // It waits for CPUs or memory.
		return onHosts
	}
	return out
}

// LeaseEnds tells package placement what each lease holds, and when that will be free for a queued task.
type LeaseEnds struct {
	Leases *state.LeaseStore
	Task   *state.Task
	End    func(*state.Lease) work.Time // of a lease that the task has to wait for
}

// ExpectedEnd returns when o's lease will end, or leave for the task.
func (f LeaseEnds) ExpectedEnd(o work.Owner) work.Time {
	switch l := f.Leases.LeaseOf(o); {
	case l == nil || l.YieldsTo(f.Task):
		return f.Leases.Now
	case f.Leases.BorrowsFrom(l, f.Task): // It may end by itself before it can be preempted.
		return min(l.OwningTask.Backfill.Until, max(f.End(l), f.Leases.Now+1))
	case l.Closing:
		return f.End(l)
	default:
		return max(f.End(l), f.Leases.Now+1) // One that is overdue must not tie with a free GPU.
	}
}

// PartsOn yields the allocations on a host.
func (f LeaseEnds) PartsOn(host int) iter.Seq2[work.Owner, *work.Part] {
	return func(yield func(work.Owner, *work.Part) bool) {
		for _, l := range f.Leases.OnHost[host] {
			for i, p := range l.Parts {
				if p.Host == host && p.Phase != state.PhaseFreed && !yield(l.Owner(i), &p.Part) {
					return
				}
			}
		}
	}
}

// LatencyGPUs picks enough GPUs that run no training to cover the latency reserve. The caller excludes them from t's
// backfill reservation, so the GPUs that it already has are picked last.
func (bf *Backfill) LatencyGPUs(t *state.Task) (out []int) {
	isTraining := func(l *state.Lease) bool { return !l.OwningTask.Spec.Class.LatencySensitive() }
	isOwn := func(g int) bool {
		return t.Reservation() != nil && slices.Contains(state.GPUsOf(t.Reservation().Parts), g)
	}
	for _, own := range []bool{false, true} {
		for _, g := range slices.Backward(bf.Cluster.GPUs) {
			if 1000*len(out) >= t.MilliReservedForInference() {
				return out
			}
			isUsable := bf.HostAt(g.Host).Pool == t.Pool.Name && bf.Cluster.Usable(g.Number)
			if isUsable && !slices.ContainsFunc(bf.HoldersOf(g.Number, t), isTraining) && isOwn(g.Number) == own {
				out = append(out, g.Number)
			}
		}
	}
	return out
}

// BrieflyParkedOn lists the parked leases that keep a GPU of t's reservation from t, if all of them count as running.
func (bf *Backfill) BrieflyParkedOn(gpu int, t *state.Task) (out []*state.Lease) {
	lenders := bf.Leases.ParkedTasksByGPU[gpu]
	if len(lenders) == 0 || t.MayBorrowParked() || t.Reservation() == nil {
		return nil
	}
	if reserved := state.GPUsOf(t.Reservation().Parts); len(reserved) < 2 || !slices.Contains(reserved, gpu) {
		return nil // A task that needs one GPU takes whichever is free first.
	}
	for _, lender := range lenders {
		switch {
		case !bf.placer.KeepsGPUsFrom(lender, t):
		case bf.Now >= bf.ShortParkEnd(lender):
			return nil
		default:
			out = append(out, lender.CurrentLease)
		}
	}
	return out
}

// FirstShortParkEnd is when a parked task on these parts of t's reservation stops counting as running, or never.
func (bf *Backfill) FirstShortParkEnd(t *state.Task, parts []work.Part) work.Time {
	end := state.Never
	for _, g := range state.GPUsOf(parts) {
		for _, l := range bf.BrieflyParkedOn(g, t) {
			end = min(end, bf.ShortParkEnd(l.OwningTask))
		}
	}
	return end
}

// HoldersOf lists the leases on a GPU, with those that are briefly parked on it.
func (bf *Backfill) HoldersOf(gpu int, t *state.Task) []*state.Lease {
	return append(bf.LeasesOnGPU(gpu), bf.BrieflyParkedOn(gpu, t)...)
}

// UnreservableGPUs lists the GPUs that t may not use, except those that only a short park keeps from it, and those
// that it could use with a lower time limit that it accepts.
func (bf *Backfill) UnreservableGPUs(t *state.Task) []int {
	defer state.TryShortestLimit(t)()
	lent := slices.DeleteFunc(bf.placer.ForbiddenLentGPUs(t), func(g int) bool { return len(bf.BrieflyParkedOn(g, t)) > 0 })
	return append(bf.placer.ExcludedGPUs(t, ByParkedTask), lent...)
}

// passesOpen reports whether a task may use a window's GPUs merely because they are not kept yet.
func (bf *Backfill) passesOpen(t *state.Task, w Window) bool {
	return bf.Now < w.openUntil && bf.MayPass(t, w.First)
}
