package cycle

import (
	"cmp"
	"slices"

	"github.com/gpupool/gpupool/internal/core/engine/filter"
	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/placement"
	"github.com/gpupool/gpupool/internal/core/work"
)

// Reserver gives the first task in a pool's queue the next GPUs. The first task that does not fit gets a backfill
// reservation on the GPUs that will be free soonest, unless it would have to wait for an endless task. The reservation
// moves to other GPUs only if they are free sooner than expected.
//
// A reservation claims one GPU model, on the hosts that its task may use. A later task gets a reservation of its own
// only outside those claims, since more would idle too many GPUs. A pool's reservations are in the order of their turns.
// A task that loses waiting GPUs to one with a right to them keeps its turn, in a reservation that has no GPUs.
//
// A reservation is "in force" while its GPUs are withheld from placement. The scheduler suspends it while it tries to
// start a task that may use them, and then calls restore. Its parts are the resources that it sets aside, one part for
// each gang member.
type Reserver struct {
	*state.Step
	predictor *state.Predictor
	pools     *state.PoolStore
	placer    *filter.Placer
	backfill  *filter.Backfill

	Reserves func(*state.Task) bool // MayBeFirst, unless a benchmark baseline replaces it
}

// NewReserver takes the stores and components that it uses.
func NewReserver(st *state.Step, s *state.Stores, pl *filter.Placer, bf *filter.Backfill) *Reserver {
	rs := &Reserver{Step: st, predictor: s.Predictor, pools: s.Pools, placer: pl, backfill: bf}
	rs.Reserves = rs.MayBeFirst
	return rs
}

// MayBeFirst reports whether a task can get a reservation. The floor gathers a model worker's GPUs instead, so that
// smaller workers can use them meanwhile.
func (rs *Reserver) MayBeFirst(t *state.Task) bool {
	return t.IsQueued() && !t.Spec.Request.NeedsNoGPU() && t.Spec.Request.QuotaOnlyMilli == 0 &&
		!(t.IsModelWorker() && rs.pools.HasFloor(t.Pool))
}

// beginPass renews a pool's budget of searches.
func (rs *Reserver) beginPass(p *state.Pool) { p.SearchedHosts = 0 }

// reserve makes or renews a reservation for t, which does not fit now, if it is first. The caller must have suspended
// t's own reservation and those that t may take.
func (rs *Reserver) reserve(t *state.Task) {
	if !rs.Reserves(t) {
		return
	}
	own := t.Reservation()
	ahead, behind := rs.splitByTurn(t)
	if rs.placer.AllClaimed(t, ahead) {
		if own != nil {
			rs.keepOnly(own, nil)
		}
		return
	}
	if own == nil && (len(ahead) >= state.MaxReservations || t.Pool.SearchedHosts >= state.MaxSearchedHosts) {
		return
	}

	parts := rs.ChooseParts(t, ahead)
	switch {
	case parts == nil && own != nil && len(ahead) > 0 && len(state.GPUsOf(own.Parts)) == 0:
		rs.keepOnly(own, nil) // It is still behind the task that displaced it.
		return
	case parts == nil:
		t.Pool.SearchedHosts += len(rs.Cluster.Hosts)
		return
	}
	rs.set(t, parts, rs.takeTurn(t, parts, behind))
}

// takeTurn takes the GPUs that t claims with parts from the reservations behind it. It returns the task whose turn will
// follow t's, or 0. t gets the earliest turn among theirs and its own. Turns thus go only to better ranks, which keeps
// tasks from displacing each other in a circle.
func (rs *Reserver) takeTurn(t *state.Task, parts []work.Part, behind []*state.Reservation) (next work.TaskID) {
	later := t.Pool.BackfillReservations()
	for len(later) > 0 && later[0].Task != t.ID && !slices.Contains(behind, later[0]) {
		later = later[1:]
	}
	for _, r := range behind {
		switch displaced := state.AnyGPU(r.Parts, rs.claimOf(t, parts)); {
		case displaced && rs.HasWaitingGPU(r):
			rs.keepOnly(r, nil)
		case displaced:
			rs.Emit(state.ReservationSet{Task: r.Task}) // A record without parts cancels the reservation.
		}
	}
	for _, r := range later {
		if r.Task != t.ID && rs.Tasks[r.Task].Reservation() != nil {
			return r.Task
		}
	}
	return 0
}

// splitByTurn divides the other tasks' backfill reservations into those that go before t's, and the rest.
func (rs *Reserver) splitByTurn(t *state.Task) (ahead, behind []*state.Reservation) {
	for _, r := range t.Pool.Reservations {
		owner := rs.Tasks[r.Task]
		switch {
		case r.Preempts() || owner == t:
		case !r.InForce && (t.Precedes(r) || rs.pools.RanksBefore(t, owner) && !rs.pools.HasRightOver(owner, t)):
			behind = append(behind, r)
		default:
			ahead = append(ahead, r)
		}
	}
	return ahead, behind
}

// claimOf returns a test for the GPUs that t claims with a reservation of parts.
func (rs *Reserver) claimOf(t *state.Task, parts []work.Part) func(gpu int) bool {
	gpus := state.GPUsOf(parts)
	return func(g int) bool {
		return len(gpus) > 0 && rs.Cluster.ModelOf(g) == rs.Cluster.ModelOf(gpus[0]) &&
			rs.Cluster.AllowsHost(&t.Spec.Request, rs.HostAt(rs.GPUAt(g).Host))
	}
}

// ChooseParts returns what to reserve for t outside the claims of the reservations ahead of it, or nil.
func (rs *Reserver) ChooseParts(t *state.Task, ahead []*state.Reservation) []work.Part {
	hidden := rs.backfill.LatencyGPUs(t) // These are kept for latency-sensitive tasks.
	for _, r := range ahead {
		claims := rs.claimOf(rs.Tasks[r.Task], r.Parts)
		for _, g := range rs.Cluster.GPUs {
			if !g.Removed() && rs.HostAt(g.Host).Pool == t.Pool.Name && claims(g.Number) {
				hidden = append(hidden, g.Number)
			}
		}
	}
	defer rs.HideFromPlacement(rs.backfill.UnreservableGPUs(t))()
	defer rs.HideFromPlacement(hidden)()

	q := rs.placer.Query(t)
	if own := t.Reservation(); own != nil && rs.suffices(own, q) {
		return rs.gatherFreeGPUs(own, q)
	}
	if parts := rs.earliestFit(t, q); parts != nil {
		return parts
	}

	// Preemptors may have reserved some of the GPUs that it needs. It keeps the rest until they have started.
	preempting := slices.DeleteFunc(slices.Clone(t.Pool.Reservations), func(r *state.Reservation) bool { return !r.Preempts() })
	if len(preempting) == 0 {
		return nil
	}
	rs.SuspendReservations(preempting)
	parts := rs.earliestFit(t, q)
	rs.ReinstateReservations(t.Pool, preempting)
	return rs.unreservedOf(parts)
}

// earliestFit finds where t is expected to fit first without the end of an endless task, or returns nil.
func (rs *Reserver) earliestFit(t *state.Task, q placement.Query) []work.Part {
	parts, at, ok := rs.Cluster.EarliestFit(q, rs.Now, filter.LeaseEnds{Leases: rs.backfill.Leases, Task: t, End: rs.backfill.ExpectedEnd})
	if !ok || at == state.Never {
		return nil
	}
	return parts
}

// suffices reports whether a suspended reservation has all the GPUs that its task needs, and can still get them.
func (rs *Reserver) suffices(r *state.Reservation, q placement.Query) bool {
	lacksGPUs := func(p work.Part) bool { return len(p.Slices) != max(q.Request.GPUs, 1) }
	lost := func(g int) bool { return !rs.Cluster.Usable(g) || q.BlockedModels[rs.Cluster.ModelOf(g)] }
	lostHost := func(p work.Part) bool { return !rs.Cluster.AllowsHost(&q.Request, rs.HostAt(p.Host)) }
	return len(r.Parts) == q.Request.MemberCount() && !slices.ContainsFunc(r.Parts, lacksGPUs) &&
		!slices.ContainsFunc(r.Parts, lostHost) && !state.AnyGPU(r.Parts, lost) &&
		rs.backfill.ReadyAt(rs.Tasks[r.Task], r.Parts, rs.backfill.ExpectedEnd) < state.Never
}

// gatherFreeGPUs returns the parts of a suspended reservation, or others on which its task has to wait for fewer GPUs.
// A better prediction alone moves nothing, or wrong ones would move it from one new task to the next.
func (rs *Reserver) gatherFreeGPUs(r *state.Reservation, q placement.Query) []work.Part {
	t, parts := rs.Tasks[r.Task], slices.Clone(r.Parts)
	unreservedFree := func() int {
		isBusy := func(g int) bool { return !rs.GPUAt(g).IsUnallocated() }
		return rs.Cluster.FreeGPUs(q.Pool) - len(slices.DeleteFunc(state.GPUsOf(parts), isBusy))
	}
	if unreservedFree() == 0 {
		return parts
	}
	for i, p := range parts {
		parts[i].Slices = slices.Clone(p.Slices)
		for _, g := range rs.HostAt(p.Host).GPUs {
			isFree := rs.GPUAt(g).IsUnallocated() && len(rs.backfill.BrieflyParkedOn(g, t)) == 0 &&
				rs.Cluster.Usable(g) && !slices.Contains(state.GPUsOf(parts), g)
			if isFree && rs.Cluster.ModelOf(g) == rs.Cluster.ModelOf(p.Slices[0].GPU) {
				rs.replaceLastToBeFree(t, parts[i], g)
			}
		}
	}
	if blocked := rs.blockedGPUs(t, parts); blocked > 0 && unreservedFree() > 0 { // Another host may have more.
		if elsewhere := rs.earliestFit(t, q); elsewhere != nil && rs.blockedGPUs(t, elsewhere) < blocked {
			return elsewhere
		}
	}
	return parts
}

// replaceLastToBeFree puts a free GPU in the place of the one in p for which t would wait longest, if it waits for any.
func (rs *Reserver) replaceLastToBeFree(t *state.Task, p work.Part, free int) {
	last, lastEnd := -1, work.Time(0)
	for i, s := range p.Slices {
		for _, l := range rs.backfill.HoldersOf(s.GPU, t) {
			if end := rs.backfill.ExpectedEnd(l); rs.Blocks(l, t) && end > lastEnd {
				last, lastEnd = i, end
			}
		}
	}
	if last >= 0 {
		p.Slices[last] = work.Slice{GPU: free}
	}
}

// blockedGPUs counts the GPUs of parts on which t has to wait for a task to end.
func (rs *Reserver) blockedGPUs(t *state.Task, parts []work.Part) (n int) {
	for _, g := range state.GPUsOf(parts) {
		if slices.ContainsFunc(rs.backfill.HoldersOf(g, t), func(l *state.Lease) bool { return rs.Blocks(l, t) }) {
			n++
		}
	}
	return n
}

// unreservedOf returns a copy of parts without the GPUs that are withheld from placement.
func (rs *Reserver) unreservedOf(parts []work.Part) []work.Part {
	parts = slices.Clone(parts)
	for i, p := range parts {
		parts[i].Slices = slices.DeleteFunc(slices.Clone(p.Slices), func(s work.Slice) bool { return rs.GPUAt(s.GPU).Reserved })
	}
	return parts
}

// keepOnly reduces a suspended reservation to parts, or with nil to its turn.
func (rs *Reserver) keepOnly(r *state.Reservation, parts []work.Part) {
	if len(state.GPUsOf(parts)) == 0 {
		parts = []work.Part{{Host: r.Parts[0].Host}}
	}
	rs.set(rs.Tasks[r.Task], parts, rs.nextAfter(r))
}

// nextAfter returns the task whose turn follows r's, or 0.
func (rs *Reserver) nextAfter(r *state.Reservation) work.TaskID {
	all := rs.Tasks[r.Task].Pool.BackfillReservations()
	if i := slices.Index(all, r); i+1 < len(all) {
		return all[i+1].Task
	}
	return 0
}

// set reserves parts for t, with a turn before another task's. t's own reservation must be suspended, and is put back in
// force if nothing has changed.
func (rs *Reserver) set(t *state.Task, parts []work.Part, before work.TaskID) {
	own := t.Reservation()
	parts = rs.withCPUAndMemory(t, parts)
	f := state.ReservationSet{Task: t.ID, Parts: parts, Before: before, Since: rs.Now, KeptMilli: rs.keptMilli(t, parts)}
	f.OpenUntil = rs.openUntil(t, parts)
	parksEnd := rs.backfill.FirstShortParkEnd(t, parts)
	if own != nil {
		sameResources := func(a, b work.Part) bool { return a.Host == b.Host && a.CPUMilli == b.CPUMilli && a.MemMiB == b.MemMiB }
		f.Since = cmp.Or(own.Since, rs.Now)
		f.Renewed = slices.Equal(state.GPUsOf(parts), state.GPUsOf(own.Parts))
		isUnchanged := f.Renewed && slices.EqualFunc(parts, own.Parts, sameResources) && f.KeptMilli == own.KeptMilli &&
			f.OpenUntil == own.OpenUntil
		if isUnchanged && before == rs.nextAfter(own) && rs.Now < own.NextReview() && own.NextReview() <= parksEnd {
			rs.EnforceReservation(own)
			return
		}
	}

	f.ReviewAt = min(rs.Now.Add(state.MaxReviewInterval), parksEnd, cmp.Or(f.OpenUntil, state.Never))
	if at := rs.backfill.ReadyAt(t, parts, rs.backfill.ExpectedEnd); at < state.Someday && len(state.GPUsOf(parts)) > 0 {
		f.At = at
		f.ReviewAt = min(f.ReviewAt, max(at, rs.Now.Add(state.ReviewInterval)))
	}
	for _, g := range state.GPUsOf(parts) {
		for _, l := range rs.backfill.HoldersOf(g, t) {
			changesAt := l.OwningTask.Backfill.Until // It can be preempted from then on.
			if rs.Blocks(l, t) {
				changesAt = rs.EndlessFrom(l)
				f.Uncertain = f.Uncertain || !rs.predictor.TimeLeft(l.OwningTask).HasEvidence()
			}
			if changesAt > rs.Now {
				f.ReviewAt = min(f.ReviewAt, changesAt)
			}
		}
	}
	rs.Emit(f)
}

// withCPUAndMemory returns a copy of parts with the CPUs and memory to set aside: what t needs beyond those that the
// tasks on its GPUs will leave.
func (rs *Reserver) withCPUAndMemory(t *state.Task, parts []work.Part) []work.Part {
	request := t.Request()
	parts = slices.Clone(parts)
	for i := range parts {
		p := &parts[i]
		if len(p.Slices) == 0 {
			p.CPUMilli, p.MemMiB = 0, 0
			continue
		}
		p.CPUMilli, p.MemMiB = request.CPUMilli, request.MemMiB
		if request.GPUs == 0 { // A fraction does not wait for all tasks on its GPU.
			continue
		}
		for _, s := range p.Slices {
			for _, a := range rs.GPUAt(s.GPU).Allocations {
				if _, held := rs.Part(a.Owner); held != nil && len(held.Slices) > 0 && held.Slices[0].GPU == s.GPU { // It counts once.
					p.CPUMilli = max(p.CPUMilli-held.CPUMilli, 0)
					p.MemMiB = max(p.MemMiB-held.MemMiB, 0)
				}
			}
		}
	}
	return parts
}

// keptMilli is how much a reservation of parts keeps empty for t.
func (rs *Reserver) keptMilli(t *state.Task, parts []work.Part) int {
	return min(rs.EmptyMilli(parts), rs.MinMilli(t))
}

// recordKept renews a reservation if tasks have started on its GPUs.
func (rs *Reserver) recordKept(r *state.Reservation) {
	if t := rs.Tasks[r.Task]; rs.keptMilli(t, r.Parts) != r.KeptMilli {
		rs.SuspendReservation(r)
		rs.keepOnly(r, r.Parts)
	}
}

// restore puts suspended backfill reservations back in force after an attempt to start t. It cancels t's own if that was
// not renewed. The others lose the GPUs that t has reserved.
func (rs *Reserver) restore(suspended []*state.Reservation, t *state.Task) {
	for _, r := range suspended {
		switch own := t.Reservation(); {
		case r.InForce || rs.Tasks[r.Task].Reservation() != r: // It was renewed, used or cancelled meanwhile.
		case r == own:
			rs.Emit(state.ReservationSet{Task: r.Task}) // A record without parts cancels the reservation.
		case own != nil && r.Overlaps(own.Parts):
			rs.keepOnly(r, rs.unreservedOf(r.Parts))
		case t.CurrentLease != nil && r.Overlaps(t.CurrentLease.HeldParts()): // Its task must choose again, before any later one starts.
			rs.EnforceReservation(r)
			rs.pools.RestartPass(t.Pool)
		default:
			rs.EnforceReservation(r)
		}
	}
}

// stillValid reports whether a preemptor's suspended reservation is not due for review, and its GPUs are still available
// to its task.
func (rs *Reserver) stillValid(r *state.Reservation) bool {
	forbidden := rs.placer.ForbiddenLentGPUs(rs.Tasks[r.Task])
	lost := func(g int) bool {
		return !rs.Cluster.Usable(g) || // It is out of service, or something else is withholding it.
			slices.Contains(forbidden, g) // A parked (suspended) task has lent it, and r's task may not borrow it.
	}
	return rs.Now < r.NextReview() && !state.AnyGPU(r.Parts, lost)
}
