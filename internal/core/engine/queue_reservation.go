package engine

import (
	"cmp"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/placement"
	"github.com/gpupool/gpupool/internal/core/work"
)

// reserver gives the first task in a pool's queue the next GPUs. The first task that does not fit gets a backfill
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
type reserver struct {
	*step
	predictor *predictor
	pools     *poolStore
	placer    *placer
	backfill  *backfill

	reserves func(*Task) bool // mayBeFirst, unless a benchmark baseline replaces it
}

// newReserver takes the stores and components that it uses.
func newReserver(st *step, s *stores, pl *placer, bf *backfill) *reserver {
	rs := &reserver{step: st, predictor: s.predictor, pools: s.pools, placer: pl, backfill: bf}
	rs.reserves = rs.mayBeFirst
	return rs
}

const (
	// reviewInterval is how long after it was due a reservation is recomputed.
	reviewInterval = 5 * time.Minute
	// maxReviewInterval bounds the time between two reviews, each of which charges its tenant for the empty GPUs.
	maxReviewInterval = time.Hour
	// maxReservations bounds a pool's backfill reservations. Pods that each select another node could have thousands.
	maxReservations = 16
	// maxSearchedHosts bounds the hosts that the failed searches of one pass look at.
	maxSearchedHosts = 4096
)

// mayBeFirst reports whether a task can get a reservation. The floor gathers a model worker's GPUs instead, so that
// smaller workers can use them meanwhile.
func (rs *reserver) mayBeFirst(t *Task) bool {
	return t.IsQueued() && !t.Spec.Request.NeedsNoGPU() && t.Spec.Request.QuotaOnlyMilli == 0 &&
		!(t.IsModelWorker() && rs.pools.hasFloor(t.pool))
}

// beginPass renews a pool's budget of searches.
func (rs *reserver) beginPass(p *pool) { p.searchedHosts = 0 }

// reserve makes or renews a reservation for t, which does not fit now, if it is first. The caller must have suspended
// t's own reservation and those that t may take.
func (rs *reserver) reserve(t *Task) {
	if !rs.reserves(t) {
		return
	}
	own := t.Reservation()
	ahead, behind := rs.splitByTurn(t)
	if rs.allClaimed(t, ahead) {
		if own != nil {
			rs.keepOnly(own, nil)
		}
		return
	}
	if own == nil && (len(ahead) >= maxReservations || t.pool.searchedHosts >= maxSearchedHosts) {
		return
	}

	parts := rs.chooseParts(t, ahead)
	switch {
	case parts == nil && own != nil && len(ahead) > 0 && len(gpusOf(own.Parts)) == 0:
		rs.keepOnly(own, nil) // It is still behind the task that displaced it.
		return
	case parts == nil:
		t.pool.searchedHosts += len(rs.cluster.Hosts)
		return
	}
	rs.set(t, parts, rs.takeTurn(t, parts, behind))
}

// takeTurn takes the GPUs that t claims with parts from the reservations behind it. It returns the task whose turn will
// follow t's, or 0. t gets the earliest turn among theirs and its own. Turns thus go only to better ranks, which keeps
// tasks from displacing each other in a circle.
func (rs *reserver) takeTurn(t *Task, parts []work.Part, behind []*Reservation) (next work.TaskID) {
	later := t.pool.backfillReservations()
	for len(later) > 0 && later[0].Task != t.ID && !slices.Contains(behind, later[0]) {
		later = later[1:]
	}
	for _, r := range behind {
		switch displaced := anyGPU(r.Parts, rs.claimOf(t, parts)); {
		case displaced && rs.hasWaitingGPU(r):
			rs.keepOnly(r, nil)
		case displaced:
			rs.emit(ReservationSet{Task: r.Task}) // A record without parts cancels the reservation.
		}
	}
	for _, r := range later {
		if r.Task != t.ID && rs.tasks[r.Task].Reservation() != nil {
			return r.Task
		}
	}
	return 0
}

// splitByTurn divides the other tasks' backfill reservations into those that go before t's, and the rest.
func (rs *reserver) splitByTurn(t *Task) (ahead, behind []*Reservation) {
	for _, r := range t.pool.Reservations {
		owner := rs.tasks[r.Task]
		switch {
		case r.preempts() || owner == t:
		case !r.inForce && (t.precedes(r) || rs.pools.ranksBefore(t, owner) && !rs.pools.hasRightOver(owner, t)):
			behind = append(behind, r)
		default:
			ahead = append(ahead, r)
		}
	}
	return ahead, behind
}

// claimOf returns a test for the GPUs that t claims with a reservation of parts.
func (rs *reserver) claimOf(t *Task, parts []work.Part) func(gpu int) bool {
	gpus := gpusOf(parts)
	return func(g int) bool {
		return len(gpus) > 0 && rs.cluster.ModelOf(g) == rs.cluster.ModelOf(gpus[0]) &&
			rs.cluster.AllowsHost(&t.Spec.Request, rs.hostAt(rs.gpuAt(g).Host))
	}
}

// claimedModel returns the GPU model that a reservation claims on all hosts that t may use, if there is one.
func (rs *reserver) claimedModel(r *Reservation, t *Task) (model int, ok bool) {
	theirs, ours := &rs.tasks[r.Task].Spec.Request, &t.Spec.Request
	sameHosts := theirs.NodeSet == ours.NodeSet && slices.Equal(theirs.Hosts, ours.Hosts)
	anyHost := theirs.NodeSet == "" && len(theirs.Hosts) == 0
	for _, p := range r.Parts {
		if len(p.Slices) > 0 {
			return rs.cluster.ModelOf(p.Slices[0].GPU), anyHost || sameHosts
		}
	}
	return 0, false
}

// allClaimed reports whether reservations claim every GPU model that t can use. It spares most tasks a search.
func (rs *reserver) allClaimed(t *Task, reservations []*Reservation) bool {
	return !slices.ContainsFunc(rs.cluster.CandidateModels(t.pool.Name, t.request()), func(model int) bool {
		return !slices.ContainsFunc(reservations, func(r *Reservation) bool {
			claimed, ok := rs.claimedModel(r, t)
			return ok && claimed == model
		})
	})
}

// chooseParts returns what to reserve for t outside the claims of the reservations ahead of it, or nil.
func (rs *reserver) chooseParts(t *Task, ahead []*Reservation) []work.Part {
	hidden := rs.backfill.latencyGPUs(t) // These are kept for latency-sensitive tasks.
	for _, r := range ahead {
		claims := rs.claimOf(rs.tasks[r.Task], r.Parts)
		for _, g := range rs.cluster.GPUs {
			if !g.Removed() && rs.hostAt(g.Host).Pool == t.pool.Name && claims(g.Number) {
				hidden = append(hidden, g.Number)
			}
		}
	}
	defer rs.hideFromPlacement(rs.backfill.unreservableGPUs(t))()
	defer rs.hideFromPlacement(hidden)()

	q := rs.placer.query(t)
	if own := t.Reservation(); own != nil && rs.suffices(own, q) {
		return rs.gatherFreeGPUs(own, q)
	}
	if parts := rs.earliestFit(t, q); parts != nil {
		return parts
	}

	// Preemptors may have reserved some of the GPUs that it needs. It keeps the rest until they have started.
	preempting := slices.DeleteFunc(slices.Clone(t.pool.Reservations), func(r *Reservation) bool { return !r.preempts() })
	if len(preempting) == 0 {
		return nil
	}
	rs.suspendReservations(preempting)
	parts := rs.earliestFit(t, q)
	rs.reinstateReservations(t.pool, preempting)
	return rs.unreservedOf(parts)
}

// earliestFit finds where t is expected to fit first without the end of an endless task, or returns nil.
func (rs *reserver) earliestFit(t *Task, q placement.Query) []work.Part {
	parts, at, ok := rs.cluster.EarliestFit(q, rs.now, leaseEnds{rs.backfill.leases, t, rs.backfill.expectedEnd})
	if !ok || at == never {
		return nil
	}
	return parts
}

// suffices reports whether a suspended reservation has all the GPUs that its task needs, and can still get them.
func (rs *reserver) suffices(r *Reservation, q placement.Query) bool {
	lacksGPUs := func(p work.Part) bool { return len(p.Slices) != max(q.Request.GPUs, 1) }
	lost := func(g int) bool { return !rs.cluster.Usable(g) || q.BlockedModels[rs.cluster.ModelOf(g)] }
	lostHost := func(p work.Part) bool { return !rs.cluster.AllowsHost(&q.Request, rs.hostAt(p.Host)) }
	return len(r.Parts) == q.Request.MemberCount() && !slices.ContainsFunc(r.Parts, lacksGPUs) &&
		!slices.ContainsFunc(r.Parts, lostHost) && !anyGPU(r.Parts, lost) &&
		rs.backfill.readyAt(rs.tasks[r.Task], r.Parts, rs.backfill.expectedEnd) < never
}

// gatherFreeGPUs returns the parts of a suspended reservation, or others on which its task has to wait for fewer GPUs.
// A better prediction alone moves nothing, or wrong ones would move it from one new task to the next.
func (rs *reserver) gatherFreeGPUs(r *Reservation, q placement.Query) []work.Part {
	t, parts := rs.tasks[r.Task], slices.Clone(r.Parts)
	unreservedFree := func() int {
		isBusy := func(g int) bool { return !rs.gpuAt(g).IsUnallocated() }
		return rs.cluster.FreeGPUs(q.Pool) - len(slices.DeleteFunc(gpusOf(parts), isBusy))
	}
	if unreservedFree() == 0 {
		return parts
	}
	for i, p := range parts {
		parts[i].Slices = slices.Clone(p.Slices)
		for _, g := range rs.hostAt(p.Host).GPUs {
			isFree := rs.gpuAt(g).IsUnallocated() && len(rs.backfill.brieflyParkedOn(g, t)) == 0 &&
				rs.cluster.Usable(g) && !slices.Contains(gpusOf(parts), g)
			if isFree && rs.cluster.ModelOf(g) == rs.cluster.ModelOf(p.Slices[0].GPU) {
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
func (rs *reserver) replaceLastToBeFree(t *Task, p work.Part, free int) {
	last, lastEnd := -1, work.Time(0)
	for i, s := range p.Slices {
		for _, l := range rs.backfill.holdersOf(s.GPU, t) {
			if end := rs.backfill.expectedEnd(l); rs.blocks(l, t) && end > lastEnd {
				last, lastEnd = i, end
			}
		}
	}
	if last >= 0 {
		p.Slices[last] = work.Slice{GPU: free}
	}
}

// blockedGPUs counts the GPUs of parts on which t has to wait for a task to end.
func (rs *reserver) blockedGPUs(t *Task, parts []work.Part) (n int) {
	for _, g := range gpusOf(parts) {
		if slices.ContainsFunc(rs.backfill.holdersOf(g, t), func(l *Lease) bool { return rs.blocks(l, t) }) {
			n++
		}
	}
	return n
}

// unreservedOf returns a copy of parts without the GPUs that are withheld from placement.
func (rs *reserver) unreservedOf(parts []work.Part) []work.Part {
	parts = slices.Clone(parts)
	for i, p := range parts {
		parts[i].Slices = slices.DeleteFunc(slices.Clone(p.Slices), func(s work.Slice) bool { return rs.gpuAt(s.GPU).Reserved })
	}
	return parts
}

// keepOnly reduces a suspended reservation to parts, or with nil to its turn.
func (rs *reserver) keepOnly(r *Reservation, parts []work.Part) {
	if len(gpusOf(parts)) == 0 {
		parts = []work.Part{{Host: r.Parts[0].Host}}
	}
	rs.set(rs.tasks[r.Task], parts, rs.nextAfter(r))
}

// nextAfter returns the task whose turn follows r's, or 0.
func (rs *reserver) nextAfter(r *Reservation) work.TaskID {
	all := rs.tasks[r.Task].pool.backfillReservations()
	if i := slices.Index(all, r); i+1 < len(all) {
		return all[i+1].Task
	}
	return 0
}

// set reserves parts for t, with a turn before another task's. t's own reservation must be suspended, and is put back in
// force if nothing has changed.
func (rs *reserver) set(t *Task, parts []work.Part, before work.TaskID) {
	own := t.Reservation()
	parts = rs.withCPUAndMemory(t, parts)
	f := ReservationSet{Task: t.ID, Parts: parts, Before: before, Since: rs.now, KeptMilli: rs.keptMilli(t, parts)}
	f.OpenUntil = rs.openUntil(t, parts)
	parksEnd := rs.backfill.firstShortParkEnd(t, parts)
	if own != nil {
		sameResources := func(a, b work.Part) bool { return a.Host == b.Host && a.CPUMilli == b.CPUMilli && a.MemMiB == b.MemMiB }
		f.Since = cmp.Or(own.Since, rs.now)
		f.Renewed = slices.Equal(gpusOf(parts), gpusOf(own.Parts))
		isUnchanged := f.Renewed && slices.EqualFunc(parts, own.Parts, sameResources) && f.KeptMilli == own.KeptMilli &&
			f.OpenUntil == own.OpenUntil
		if isUnchanged && before == rs.nextAfter(own) && rs.now < own.reviewAt() && own.reviewAt() <= parksEnd {
			rs.enforceReservation(own)
			return
		}
	}

	f.ReviewAt = min(rs.now.Add(maxReviewInterval), parksEnd, cmp.Or(f.OpenUntil, never))
	if at := rs.backfill.readyAt(t, parts, rs.backfill.expectedEnd); at < someday && len(gpusOf(parts)) > 0 {
		f.At = at
		f.ReviewAt = min(f.ReviewAt, max(at, rs.now.Add(reviewInterval)))
	}
	for _, g := range gpusOf(parts) {
		for _, l := range rs.backfill.holdersOf(g, t) {
			changesAt := l.task.Backfill.Until // It can be preempted from then on.
			if rs.blocks(l, t) {
				changesAt = rs.endlessFrom(l)
				f.Uncertain = f.Uncertain || !rs.predictor.timeLeft(l.task).HasEvidence()
			}
			if changesAt > rs.now {
				f.ReviewAt = min(f.ReviewAt, changesAt)
			}
		}
	}
	rs.emit(f)
}

// withCPUAndMemory returns a copy of parts with the CPUs and memory to set aside: what t needs beyond those that the
// tasks on its GPUs will leave.
func (rs *reserver) withCPUAndMemory(t *Task, parts []work.Part) []work.Part {
	request := t.request()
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
			for _, a := range rs.gpuAt(s.GPU).Allocations {
				if _, held := rs.part(a.Owner); held != nil && len(held.Slices) > 0 && held.Slices[0].GPU == s.GPU { // It counts once.
					p.CPUMilli = max(p.CPUMilli-held.CPUMilli, 0)
					p.MemMiB = max(p.MemMiB-held.MemMiB, 0)
				}
			}
		}
	}
	return parts
}

// keptMilli is how much a reservation of parts keeps empty for t.
func (rs *reserver) keptMilli(t *Task, parts []work.Part) int {
	return min(rs.emptyMilli(parts), rs.minMilli(t))
}

// recordKept renews a reservation if tasks have started on its GPUs.
func (rs *reserver) recordKept(r *Reservation) {
	if t := rs.tasks[r.Task]; rs.keptMilli(t, r.Parts) != r.KeptMilli {
		rs.suspendReservation(r)
		rs.keepOnly(r, r.Parts)
	}
}

// restore puts suspended backfill reservations back in force after an attempt to start t. It cancels t's own if that was
// not renewed. The others lose the GPUs that t has reserved.
func (rs *reserver) restore(suspended []*Reservation, t *Task) {
	for _, r := range suspended {
		switch own := t.Reservation(); {
		case r.inForce || rs.tasks[r.Task].Reservation() != r: // It was renewed, used or cancelled meanwhile.
		case r == own:
			rs.emit(ReservationSet{Task: r.Task}) // A record without parts cancels the reservation.
		case own != nil && r.overlaps(own.Parts):
			rs.keepOnly(r, rs.unreservedOf(r.Parts))
		case t.lease != nil && r.overlaps(t.lease.heldParts()): // Its task must choose again, before any later one starts.
			rs.enforceReservation(r)
			rs.pools.restartPass(t.pool)
		default:
			rs.enforceReservation(r)
		}
	}
}

// stillValid reports whether a preemptor's suspended reservation is not due for review, and its GPUs are still available
// to its task.
func (rs *reserver) stillValid(r *Reservation) bool {
	forbidden := rs.placer.forbiddenLentGPUs(rs.tasks[r.Task])
	lost := func(g int) bool {
		return !rs.cluster.Usable(g) || // It is out of service, or something else is withholding it.
			slices.Contains(forbidden, g) // A parked (suspended) task has lent it, and r's task may not borrow it.
	}
	return rs.now < r.reviewAt() && !anyGPU(r.Parts, lost)
}
