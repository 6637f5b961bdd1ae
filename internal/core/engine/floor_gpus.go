package engine

import (
	"cmp"
	"reflect"
	"slices"

	"github.com/gpupool/gpupool/internal/core/engine/booking"
	"github.com/gpupool/gpupool/internal/core/placement"
	"github.com/gpupool/gpupool/internal/core/work"
)

// The floor is the GPUs that a pool keeps for its models. The model endpoint says how many it needs (work.Floor), and
// floorGPUs picks them. Placement, reservations and victim searches do not see them, with three exceptions (keptFrom):
//
//   - A task that agreed to be preempted borrows those that have long been unneeded.
//   - An oversized task, which cannot fit beside the floor, takes as few as it must.
//   - A guaranteed quota that cannot be honoured otherwise overrides the default floor.

// FloorSet records what the models of a pool need.
type FloorSet struct {
	Pool  string      `json:"pool"`
	Floor *work.Floor `json:"floor,omitempty"` // nil if the pool has no models
}

// Kind names the fact in the journal and in the event stream.
func (FloorSet) Kind() string { return "pool.floor" }

// SetFloor replaces what the models of a pool need.
type SetFloor FloorSet

func (ev SetFloor) apply(e *Engine) {
	if p := e.pools.byName[ev.Pool]; p != nil && !reflect.DeepEqual(p.Floor, ev.Floor) {
		e.step.emit(FloorSet(ev))
	}
}

// Loan says whose GPUs a task was told at its start that it borrows.
type Loan string

const (
	floorLoan Loan = "floor"
	quotaLoan Loan = "quota" // another tenant's guaranteed quota

	// excessLoan is GPUs beyond the task's own tenant's guarantee, which no other tenant could claim at its start.
	excessLoan Loan = "excess"
)

// hasFloor reports whether a pool has models, and no admin has turned their floor off.
func (ps *poolStore) hasFloor(p *pool) bool {
	return p.Floor != nil && ps.quota.Tenant(work.ModelsTenant) != nil && !ps.quota.Tenant(work.ModelsTenant).ZeroGuarantee
}

func (ps *poolStore) floorIsGuaranteed() bool { return ps.quota.Guarantee(work.ModelsTenant) > 0 }

// floorSize is the number of GPUs in a pool's floor, with some more for a successor.
func (ps *poolStore) floorSize(p *pool, successorGPUs int) int {
	if !ps.hasFloor(p) {
		return p.Floor.PinnedGPUs
	}
	capacity, _, _ := ps.cluster.Capacity(p.Name)
	size := min(p.Floor.GPUs, max(capacity/1000-1, p.Floor.Request.GPUs, 1))
	if left := (ps.quota.Guarantee(work.ModelsTenant) + 999) / 1000; left > 0 {
		// A guarantee spans all pools. Each gets what its models need, and the first gets what is left.
		var first *pool
		for _, o := range slices.Backward(ps.all) {
			if o.Floor != nil {
				share := min(o.Floor.GPUs, left)
				first, left = o, left-share
				if o == p {
					size = share
				}
			}
		}
		if p == first {
			size += left
		}
	}
	size = max(size, p.Floor.PinnedGPUs) + successorGPUs
	if limit := ps.quota.LimitMilli(work.ModelsTenant); limit > 0 {
		size = min(size, (limit+999)/1000)
	}
	return size
}

// withinFloor reports whether a queued task is a model worker that the floor has room for.
func (ps *poolStore) withinFloor(t *Task) bool {
	if ps.inheritsGPUs(t) {
		return true
	}
	if !t.IsModelWorker() || !ps.hasFloor(t.pool) {
		return false
	}
	successorGPUs := t.pool.Floor.SuccessorGPUs
	if max(t.Spec.Request.GPUs, 1) < successorGPUs { // It would take a part of a wider worker's place.
		successorGPUs = 0
	}
	return ps.workerMilliWith(t) <= 1000*ps.floorSize(t.pool, successorGPUs)
}

// aboveFloor reports whether a queued task is a model worker that gets only GPUs which no other task wants.
func (ps *poolStore) aboveFloor(t *Task) bool {
	return t.IsModelWorker() && ps.hasFloor(t.pool) && !t.Spec.Request.NeedsNoGPU() && !ps.withinFloor(t) && !ps.withinGuarantee(t)
}

// floorGPUs lists the GPUs of a pool's floor, starting with those that are given up last. While other tasks hold some
// of them, the floor moves to the next GPUs that become free. The first call after a state change walks all GPUs.
func (pl *placer) floorGPUs(p *pool) []int {
	if p.Floor == nil {
		return nil
	}
	if c := &p.floorCache; c.at != pl.factsApplied+1 {
		c.gpus, c.at = pl.chooseFloor(p, pl.pools.floorSize(p, p.Floor.SuccessorGPUs)), pl.factsApplied+1
	}
	return p.floorCache.gpus
}

func (pl *placer) chooseFloor(p *pool, size int) (gpus []int) {
	for _, l := range pl.modelWorkers(p) {
		if len(gpus) < size || slices.Contains(p.Floor.PinnedWorkers, l.Task) {
			gpus = append(gpus, slices.DeleteFunc(gpusOf(l.heldParts()), func(g int) bool { return slices.Contains(gpus, g) })...)
			if slices.Contains(p.Floor.LeftoverWorkers, l.Task) {
				gpus = gpus[:min(size, len(gpus))]
			}
		}
	}
	if len(gpus) >= size {
		return gpus
	}

	var free, lent, taken []int
	onHost := map[int]int{} // GPUs that a worker could have at once
	for _, g := range slices.Backward(pl.suitableGPUs(p, p.Floor.Request)) {
		jobs := slices.DeleteFunc(pl.leasesOnGPU(g.Number), func(l *Lease) bool { return l.task.IsModelWorker() })
		booked := func(b *booking.Entry) bool { return pl.now >= b.From && slices.Contains(b.GPUs, g.Number) }
		switch {
		case !pl.inService(g) || slices.Contains(gpus, g.Number) || slices.ContainsFunc(pl.bookings.All(), booked):
		case slices.ContainsFunc(pl.leasesOnGPU(g.Number), (*Lease).isReplaced):
		case slices.ContainsFunc(pl.leases.parkedTasksByGPU[g.Number], (*Task).wantsItsGPUs) || slices.ContainsFunc(jobs, func(l *Lease) bool { return l.task.Loan != floorLoan }):
			taken = append(taken, g.Number)
		case len(jobs) > 0:
			lent = append(lent, g.Number)
			onHost[g.Host]++
		default:
			free = append(free, g.Number)
			onHost[g.Host]++
		}
	}
	// A worker needs all its GPUs on one host.
	slices.SortStableFunc(free, func(a, b int) int { return onHost[pl.gpuAt(b).Host] - onHost[pl.gpuAt(a).Host] })
	// For the part of the floor that may be lent, a borrower's GPU is as good as a free one, which other tasks can use.
	needed := min(max(p.Floor.Needed-len(gpus), 0), len(free))
	if p.replacesWorkers() {
		needed = len(free)
	}
	gpus = slices.Concat(gpus, free[:needed], lent, free[needed:], taken)
	return gpus[:min(size, len(gpus))]
}

// modelWorkers lists the leases of a pool's model workers that are in service: pinned ones first, then those that stay,
// then the largest, then those with engines, then the oldest.
func (pl *placer) modelWorkers(p *pool) (out []*Lease) {
	for _, l := range pl.leases.byKey { // map order is irrelevant: sorted below
		if l.task.pool == p && l.task.IsModelWorker() && !l.Closing && !l.isReplaced() && !pl.borrows(l) && pl.hostAt(l.Parts[0].Host).Up {
			out = append(out, l)
		}
	}
	pinned, leaving, empty := p.Floor.PinnedWorkers, p.Floor.LeavingWorkers, p.Floor.EmptyWorkers
	slices.SortFunc(out, func(a, b *Lease) int {
		return cmp.Or(slices.Index(pinned, b.Task)-slices.Index(pinned, a.Task),
			slices.Index(leaving, a.Task)-slices.Index(leaving, b.Task), b.milli()-a.milli(),
			slices.Index(empty, a.Task)-slices.Index(empty, b.Task), a.compare(b))
	})
	return out
}

func (en *env) suitableGPUs(p *pool, r work.Request) []*placement.GPU {
	models := en.cluster.CandidateModels(p.Name, r)
	return slices.DeleteFunc(slices.Clone(en.cluster.GPUs), func(g *placement.GPU) bool {
		return g.Removed() || en.hostAt(g.Host).Pool != p.Name || !slices.Contains(models, en.cluster.ModelOf(g.Number)) ||
			!en.cluster.AllowsHost(&r, en.hostAt(g.Host)) || len(r.Indexes) > 0 && !slices.Contains(r.Indexes, en.cluster.IndexOf(g.Number))
	})
}

func (en *env) inService(g *placement.GPU) bool {
	return !g.Health.OutOfService() && en.hostAt(g.Host).Up
}

// floorBeside is how many of the floor's GPUs can stay while a request runs on the pool's other GPUs. If the request
// does not fit even without a floor, all stay.
func (pl *placer) floorBeside(p *pool, r work.Request, onlyUsable bool) int {
	floor := pl.floorGPUs(p)
	if len(floor) == 0 || r.NeedsNoGPU() || r.QuotaOnlyMilli > 0 {
		return len(floor)
	}
	missing, width := r.MemberCount(), max(r.GPUs, 1)
	if r.IsFractional() { // Its members can share GPUs.
		missing = (pl.cluster.MinMilli(p.Name, r) + 999) / 1000
	}
	groups := map[[2]int]int{} // by host and GPU model
	fitsWith := func(g *placement.GPU) bool {
		group := [2]int{g.Host, pl.cluster.ModelOf(g.Number)}
		if groups[group]++; groups[group]%width == 0 {
			missing--
		}
		return missing <= 0
	}
	suitable := pl.suitableGPUs(p, r)
	for _, g := range suitable {
		if (!onlyUsable || pl.inService(g)) && !slices.Contains(floor, g.Number) && fitsWith(g) {
			return len(floor)
		}
	}
	for i, n := range slices.Backward(floor) {
		if g := pl.gpuAt(n); slices.Contains(suitable, g) && fitsWith(g) {
			return i
		}
	}
	return len(floor)
}

// oversized reports whether a task cannot fit beside its pool's floor.
func (pl *placer) oversized(t *Task) bool {
	return t.pool.Floor != nil && !t.IsModelWorker() &&
		pl.floorBeside(t.pool, t.request(), true /* onlyUsable */) < len(pl.floorGPUs(t.pool))
}

// keptFrom lists the GPUs of p's floor that a queued task may not have.
func (pl *placer) keptFrom(t *Task, p *pool) []int {
	floor := pl.floorGPUs(p)
	if len(floor) == 0 || t.IsModelWorker() || t.IsParked() {
		return nil
	}
	if p != t.pool {
		return floor
	}
	guaranteed := pl.pools.floorIsGuaranteed()
	if !guaranteed && pl.pools.withinGuarantee(t) && pl.now >= t.QueuedAt.Add(p.MinRuntime) {
		return nil
	}
	if p.replacesWorkers() { // The models are moving to the floor's free GPUs.
		return floor
	}
	keep := pl.floorBeside(p, p.requestOf(t), true /* onlyUsable */)
	evictable := keep == len(floor) || guaranteed
	if p.Floor.Busy { // An oversized task's reservation would idle GPUs with no end in sight.
		keep = len(floor)
	}
	if guaranteed { // The next request would preempt an oversized task, so it waits as long as other borrowers.
		keep = max(keep, p.Floor.Needed)
	}
	if evictable && pl.mayBorrowFloor(t) {
		keep = min(keep, p.Floor.Needed)
	}
	return floor[:min(max(keep, p.Floor.PinnedGPUs), len(floor))]
}

// forbiddenFloorGPUs lists the GPUs of all floors that a task may not use. It may use what a worker leaves of a GPU.
func (pl *placer) forbiddenFloorGPUs(t *Task) (gpus []int) {
	for _, p := range pl.pools.all {
		gpus = append(gpus, pl.keptFrom(t, p)...)
	}
	gpus = slices.DeleteFunc(gpus, func(g int) bool {
		return t.request().IsFractional() &&
			slices.ContainsFunc(pl.leasesOnGPU(g), func(l *Lease) bool { return l.task.IsModelWorker() && l.milli() < 1000 })
	})
	return append(gpus, pl.pools.keptForSuccessor(t)...)
}

func (pl *placer) onFloor(p *pool, parts []work.Part) bool {
	return p.Floor != nil && anyGPU(parts, func(g int) bool { return slices.Contains(pl.floorGPUs(p), g) })
}

// loanFor says whose GPUs a queued task would borrow if it started on parts.
func (pl *placer) loanFor(t *Task, parts []work.Part) Loan {
	if t.nonPreemptible() || pl.pools.withinGuarantee(t) {
		return ""
	}
	if !t.IsModelWorker() && pl.onFloor(t.pool, parts) {
		if oversized := pl.oversized(t); oversized && pl.pools.floorIsGuaranteed() || !oversized && pl.mayBorrowFloor(t) {
			return floorLoan
		}
	}
	switch milli := work.TotalMilli(parts); {
	case milli == 0 || !pl.quota.AnyGuarantee():
	case pl.usesOthersGuarantee(t, parts, milli):
		return quotaLoan
	case !t.IsModelWorker() && pl.pools.hasFloor(t.pool) && pl.quota.AnyGuaranteeBut(work.ModelsTenant):
		return excessLoan
	}
	return ""
}

// usesOthersGuarantee reports whether a task's tenant is above its own guaranteed quota while the free GPUs do not cover
// what other tenants could still claim, in the pool or on a kind of parts. extraMilli is what the task does not hold yet.
func (pl *placer) usesOthersGuarantee(t *Task, parts []work.Part, extraMilli int) bool {
	headroom := pl.quota.Headroom(t.Tenant())
	if headroom >= extraMilli {
		return false
	}
	capacity, _, _ := pl.cluster.Capacity(t.pool.Name)
	return pl.quota.UnusedGuarantees()-max(headroom, 0) > max(capacity-t.pool.shares.HeldMilli()-extraMilli, 0) ||
		pl.shortfallByKind(t, parts) > 0
}

// shortfallByKind is how much other tenants could claim on a kind of parts beyond its free GPUs, once t has them. The owner
// of a guarantee preempts on the kind that it names, however many GPUs of other kinds are free.
func (pl *placer) shortfallByKind(t *Task, parts []work.Part) (milli int) {
	if !pl.quota.AnyGuarantee() {
		return 0
	}
	except := []string{t.Tenant()}
	if pl.pools.hasFloor(t.pool) { // The models have their guarantee in the floor, whichever kind that is on.
		except = append(except, work.ModelsTenant)
	}
	taken := map[string]int{} // the free GPUs among parts, by kind
	for _, g := range slices.Compact(slices.Sorted(slices.Values(gpusOf(parts)))) {
		kind := pl.cluster.Geometry(g).Model.Key
		n := taken[kind]
		if pl.gpuAt(g).IsUnallocated() {
			n++
		}
		taken[kind] = n
	}
	for kind, n := range taken { // map order is irrelevant: a maximum
		if free, isMixed := pl.cluster.FreeGPUsOfKind(t.pool.Name, kind); isMixed {
			milli = max(milli, pl.quota.UnusedGuaranteesOn(kind, except...)-1000*max(free-n, 0))
		}
	}
	return milli
}

// checkPinned rejects a task that could run only on the GPUs of pinned models. A cluster may still grow.
func (pl *placer) checkPinned(p *pool, s *work.Spec) error {
	r := p.effectiveRequest(s, s.Request)
	if p.Floor == nil || p.RunsPods() || s.IsModelWorker() || r.IsFractional() && p.Floor.Request.IsFractional() {
		return nil
	}
	if s.ByOwner && pl.couldShareFloor(p, r) {
		return nil
	}
	if pinned := min(p.Floor.PinnedGPUs, len(pl.floorGPUs(p))); pl.floorBeside(p, r, false /* onlyUsable */) < pinned {
		total := len(pl.suitableGPUs(p, work.Request{GPUs: 1}))
		return work.Errorf(work.CodeImpossible, "pinned models keep %d of the %d GPUs of pool %s, which leaves %d, and this task needs %s: "+
			"request less, or ask an admin to unpin a model (gpupool models set NAME --pinned=false)", pinned, total, p.Name, total-pinned, r)
	}
	return nil
}

// awaitsQuiet reports whether a task gets workers of the floor only after work.FloorQuiet. Models go on beside a small
// slice, and beside a borrower that leaves them the GPUs that they need, so neither ends a conversation.
func (pl *placer) awaitsQuiet(t *Task) bool {
	takesOnlyUnneeded := pl.mayBorrowFloor(t) && len(pl.keptFrom(t, t.pool)) > 0 && !pl.oversized(t)
	return pl.pools.hasFloor(t.pool) && pl.minMilli(t) > 500 && !takesOnlyUnneeded
}

// awaitsPause reports whether a reservation's task has to wait for a pause in the requests of the models on its GPUs.
func (pl *placer) awaitsPause(r *Reservation) bool {
	t := pl.tasks[r.Task]
	floor := t.pool.Floor
	if floor == nil || !floor.InUse || !pl.awaitsQuiet(t) {
		return false
	}
	serves := func(l *Lease) bool {
		stays := !l.Closing && !pl.reclaimable(l) && !slices.Contains(floor.EmptyWorkers, l.Task)
		return l.yieldsTo(t) && stays
	}
	return anyGPU(r.Parts, func(g int) bool { return slices.ContainsFunc(pl.leasesOnGPU(g), serves) })
}
