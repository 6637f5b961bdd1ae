package filter

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/internal/core/engine/calendar"
	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/placement"
	"github.com/gpupool/gpupool/internal/core/work"
)

// A GPU on which another program runs is cordoned. A job could crowd that program out, but a model worker measures the
// free memory and keeps within it. So a worker gets such a GPU when it can neither find nor reclaim another.

// The floor is the GPUs that a pool keeps for its models. The model endpoint says how many it needs (work.Floor), and
// FloorGPUs picks them. Placement, reservations and victim searches do not see them, with three exceptions (KeptFrom):
//
//   - A task that agreed to be preempted borrows those that have long been unneeded.
//   - An oversized task, which cannot fit beside the floor, takes as few as it must.
//   - A guaranteed quota that cannot be honoured otherwise overrides the default floor.

// This file says which GPUs jobs leave to a pool's models, so that those can be packed beside the pinned ones.

// FloorGPUs lists the GPUs of a pool's floor, starting with those that are given up last. While other tasks hold some
// of them, the floor moves to the next GPUs that become free. The first call after a state change walks all GPUs.
func (pl *Placer) FloorGPUs(p *state.Pool) []int {
	if p.Floor == nil {
		return nil
	}
	if c := &p.FloorCache; c.At != pl.FactsApplied+1 {
		c.GPUs, c.At = pl.chooseFloor(p, pl.Pools.FloorSize(p, p.Floor.SuccessorGPUs)), pl.FactsApplied+1
	}
	return p.FloorCache.GPUs
}

func (pl *Placer) chooseFloor(p *state.Pool, size int) (gpus []int) {
	for _, l := range pl.ModelWorkers(p) {
		if len(gpus) < size || slices.Contains(p.Floor.PinnedWorkers, l.Task) {
			gpus = append(gpus, slices.DeleteFunc(state.GPUsOf(l.HeldParts()), func(g int) bool { return slices.Contains(gpus, g) })...)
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
	for _, g := range slices.Backward(pl.SuitableGPUs(p, p.Floor.Request)) {
		jobs := slices.DeleteFunc(pl.LeasesOnGPU(g.Number), func(l *state.Lease) bool { return l.OwningTask.IsModelWorker() })
		booked := func(b *calendar.Entry) bool { return pl.Now >= b.From && slices.Contains(b.GPUs, g.Number) }
		switch {
		case !pl.InService(g) || slices.Contains(gpus, g.Number) || slices.ContainsFunc(pl.Bookings.All(), booked):
		case slices.ContainsFunc(pl.LeasesOnGPU(g.Number), (*state.Lease).IsReplaced):
		case slices.ContainsFunc(pl.Leases.ParkedTasksByGPU[g.Number], (*state.Task).WantsItsGPUs) || slices.ContainsFunc(jobs, func(l *state.Lease) bool { return l.OwningTask.Loan != state.FloorLoan }):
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
	slices.SortStableFunc(free, func(a, b int) int { return onHost[pl.GPUAt(b).Host] - onHost[pl.GPUAt(a).Host] })
	// For the part of the floor that may be lent, a borrower's GPU is as good as a free one, which other tasks can use.
	needed := min(max(p.Floor.Needed-len(gpus), 0), len(free))
	if p.ReplacesWorkers() {
		needed = len(free)
	}
	gpus = slices.Concat(gpus, free[:needed], lent, free[needed:], taken)
	return gpus[:min(size, len(gpus))]
}

// ModelWorkers lists the leases of a pool's model workers that are in service: pinned ones first, then those that stay,
// then the largest, then those with engines, then the oldest.
func (pl *Placer) ModelWorkers(p *state.Pool) (out []*state.Lease) {
	for _, l := range pl.Leases.ByKey { // map order is irrelevant: sorted below
		if l.OwningTask.Pool == p && l.OwningTask.IsModelWorker() && !l.Closing && !l.IsReplaced() && !pl.Borrows(l) && pl.HostAt(l.Parts[0].Host).Up {
			out = append(out, l)
		}
	}
	pinned, leaving, empty := p.Floor.PinnedWorkers, p.Floor.LeavingWorkers, p.Floor.EmptyWorkers
	slices.SortFunc(out, func(a, b *state.Lease) int {
		return cmp.Or(slices.Index(pinned, b.Task)-slices.Index(pinned, a.Task),
			slices.Index(leaving, a.Task)-slices.Index(leaving, b.Task), b.Milli()-a.Milli(),
			slices.Index(empty, a.Task)-slices.Index(empty, b.Task), a.Compare(b))
	})
	return out
}

// FloorBeside is how many of the floor's GPUs can stay while a request runs on the pool's other GPUs. If the request
// does not fit even without a floor, all stay.
func (pl *Placer) FloorBeside(p *state.Pool, r work.Request, onlyUsable bool) int {
	floor := pl.FloorGPUs(p)
	if len(floor) == 0 || r.NeedsNoGPU() || r.QuotaOnlyMilli > 0 {
		return len(floor)
	}
	missing, width := r.MemberCount(), max(r.GPUs, 1)
	if r.IsFractional() { // Its members can share GPUs.
		missing = (pl.Cluster.MinMilli(p.Name, r) + 999) / 1000
	}
	groups := map[[2]int]int{} // by host and GPU model
	fitsWith := func(g *placement.GPU) bool {
		group := [2]int{g.Host, pl.Cluster.ModelOf(g.Number)}
		if groups[group]++; groups[group]%width == 0 {
			missing--
		}
		return missing <= 0
	}
	suitable := pl.SuitableGPUs(p, r)
	for _, g := range suitable {
		if (!onlyUsable || pl.InService(g)) && !slices.Contains(floor, g.Number) && fitsWith(g) {
			return len(floor)
		}
	}
	for i, n := range slices.Backward(floor) {
		if g := pl.GPUAt(n); slices.Contains(suitable, g) && fitsWith(g) {
			return i
		}
	}
	return len(floor)
}

// Oversized reports whether a task cannot fit beside its pool's floor.
func (pl *Placer) Oversized(t *state.Task) bool {
	return t.Pool.Floor != nil && !t.IsModelWorker() &&
		pl.FloorBeside(t.Pool, t.Request(), true /* onlyUsable */) < len(pl.FloorGPUs(t.Pool))
}

// KeptFrom lists the GPUs of p's floor that a queued task may not have.
func (pl *Placer) KeptFrom(t *state.Task, p *state.Pool) []int {
	floor := pl.FloorGPUs(p)
	if len(floor) == 0 || t.IsModelWorker() || t.IsParked() {
		return nil
	}
	if p != t.Pool {
		return floor
	}
	guaranteed := pl.Pools.FloorIsGuaranteed()
	if !guaranteed && pl.Pools.WithinGuarantee(t) && pl.Now >= t.QueuedAt.Add(p.MinRuntime) {
		return nil
	}
	if p.ReplacesWorkers() { // The models are moving to the floor's free GPUs.
		return floor
	}
	keep := pl.FloorBeside(p, p.RequestOf(t), true /* onlyUsable */)
	evictable := keep == len(floor) || guaranteed
	if p.Floor.Busy { // An oversized task's reservation would idle GPUs with no end in sight.
		keep = len(floor)
	}
	if guaranteed { // The next request would preempt an oversized task, so it waits as long as other borrowers.
		keep = max(keep, p.Floor.Needed)
	}
	if evictable && pl.MayBorrowFloor(t) {
		keep = min(keep, p.Floor.Needed)
	}
	return floor[:min(max(keep, p.Floor.PinnedGPUs), len(floor))]
}

// forbiddenFloorGPUs lists the GPUs of all floors that a task may not use. It may use what a worker leaves of a GPU.
func (pl *Placer) forbiddenFloorGPUs(t *state.Task) (gpus []int) {
	for _, p := range pl.Pools.All {
		gpus = append(gpus, pl.KeptFrom(t, p)...)
	}
	gpus = slices.DeleteFunc(gpus, func(g int) bool {
		return t.Request().IsFractional() &&
			slices.ContainsFunc(pl.LeasesOnGPU(g), func(l *state.Lease) bool { return l.OwningTask.IsModelWorker() && l.Milli() < 1000 })
	})
	return append(gpus, pl.Pools.KeptForSuccessor(t)...)
}

// OnFloor reports whether the parts use a GPU that the pool keeps for its models.
func (pl *Placer) OnFloor(p *state.Pool, parts []work.Part) bool {
	return p.Floor != nil && state.AnyGPU(parts, func(g int) bool { return slices.Contains(pl.FloorGPUs(p), g) })
}

// LoanFor says whose GPUs a queued task would borrow if it started on parts.
func (pl *Placer) LoanFor(t *state.Task, parts []work.Part) state.Loan {
	if t.NonPreemptible() || pl.Pools.WithinGuarantee(t) {
		return ""
	}
	if !t.IsModelWorker() && pl.OnFloor(t.Pool, parts) {
		if oversized := pl.Oversized(t); oversized && pl.Pools.FloorIsGuaranteed() || !oversized && pl.MayBorrowFloor(t) {
			return state.FloorLoan
		}
	}
	switch milli := work.TotalMilli(parts); {
	case milli == 0 || !pl.Quota.AnyGuarantee():
	case pl.UsesOthersGuarantee(t, parts, milli):
		return state.QuotaLoan
	case !t.IsModelWorker() && pl.Pools.HasFloor(t.Pool) && pl.Quota.AnyGuaranteeBut(work.ModelsTenant):
		return state.ExcessLoan
	}
	return ""
}

// UsesOthersGuarantee reports whether a task's tenant is above its own guaranteed quota while the free GPUs do not cover
// what other tenants could still claim, in the pool or on a kind of parts. extraMilli is what the task does not hold yet.
func (pl *Placer) UsesOthersGuarantee(t *state.Task, parts []work.Part, extraMilli int) bool {
	if pl.Quota.HasHeadroom(t.Tenant(), extraMilli) {
		return false
	}
	headroom := pl.Quota.Headroom(t.Tenant())
	capacity, _, _ := pl.Cluster.Capacity(t.Pool.Name)
	return pl.Quota.UnusedGuarantees()-max(headroom, 0) > max(capacity-t.Pool.Shares.HeldMilli()-extraMilli, 0) ||
		pl.ShortfallByKind(t, parts) > 0
}

// ShortfallByKind is how much other tenants could claim on a kind of parts beyond its free GPUs, once t has them. The owner
// of a guarantee preempts on the kind that it names, however many GPUs of other kinds are free.
func (pl *Placer) ShortfallByKind(t *state.Task, parts []work.Part) (milli int) {
	if !pl.Quota.AnyGuarantee() {
		return 0
	}
	except := []string{pl.Quota.PartyOf(t.Tenant())}
	if pl.Pools.HasFloor(t.Pool) { // The models have their guarantee in the floor, whichever kind that is on.
		except = append(except, work.ModelsTenant)
	}
	taken := map[string]int{} // the free GPUs among parts, by kind
	for _, g := range slices.Compact(slices.Sorted(slices.Values(state.GPUsOf(parts)))) {
		kind := pl.Cluster.Geometry(g).Model.Key
		n := taken[kind]
		if pl.GPUAt(g).IsUnallocated() {
			n++
		}
		taken[kind] = n
	}
	for kind, n := range taken { // map order is irrelevant: a maximum
		if free, isMixed := pl.Cluster.FreeGPUsOfKind(t.Pool.Name, kind); isMixed {
			milli = max(milli, pl.Quota.UnusedGuaranteesOn(kind, except...)-1000*max(free-n, 0))
		}
	}
	return milli
}

// CheckPinned rejects a task that could run only on the GPUs of pinned models. A cluster may still grow.
func (pl *Placer) CheckPinned(p *state.Pool, s *work.Spec) error {
	r := p.EffectiveRequest(s, s.Request)
	if p.Floor == nil || p.RunsPods() || s.IsModelWorker() || r.IsFractional() && p.Floor.Request.IsFractional() {
		return nil
	}
	if s.ByOwner && pl.couldShareFloor(p, r) {
		return nil
	}
	if pinned := min(p.Floor.PinnedGPUs, len(pl.FloorGPUs(p))); pl.FloorBeside(p, r, false /* onlyUsable */) < pinned {
		total := len(pl.SuitableGPUs(p, work.Request{GPUs: 1}))
		return work.Errorf(work.CodeImpossible, "pinned models keep %d of the %d GPUs of pool %s, which leaves %d, and this task needs %s: "+
			"request less, or ask an admin to unpin a model (gpupool models set NAME --pinned=false)", pinned, total, p.Name, total-pinned, r)
	}
	return nil
}

// AwaitsQuiet reports whether a task gets workers of the floor only after work.FloorQuiet. Models go on beside a small
// slice, and beside a borrower that leaves them the GPUs that they need, so neither ends a conversation.
func (pl *Placer) AwaitsQuiet(t *state.Task) bool {
	takesOnlyUnneeded := pl.MayBorrowFloor(t) && len(pl.KeptFrom(t, t.Pool)) > 0 && !pl.Oversized(t)
	return pl.Pools.HasFloor(t.Pool) && pl.MinMilli(t) > 500 && !takesOnlyUnneeded
}

// awaitsPause reports whether a reservation's task has to wait for a pause in the requests of the models on its GPUs.
func (pl *Placer) awaitsPause(r *state.Reservation) bool {
	t := pl.Tasks[r.Task]
	floor := t.Pool.Floor
	if floor == nil || !floor.InUse || !pl.AwaitsQuiet(t) {
		return false
	}
	serves := func(l *state.Lease) bool {
		stays := !l.Closing && !pl.Reclaimable(l) && !slices.Contains(floor.EmptyWorkers, l.Task)
		return l.YieldsTo(t) && stays
	}
	return state.AnyGPU(r.Parts, func(g int) bool { return slices.ContainsFunc(pl.LeasesOnGPU(g), serves) })
}

// DescribeOversized says what happens to a task that cannot fit beside the floor, or returns "" for any other.
func (pl *Placer) DescribeOversized(t *state.Task) string {
	if !pl.Oversized(t) || !pl.Cluster.Feasible(t.Pool.Name, t.Request(), true /* onlyUsable */) {
		return ""
	}
	if pl.needsPinnedGPUs(t) {
		return pl.describePins(t.Pool)
	}
	outcome := "it is not preempted for them, so requests that need its GPUs are refused until it ends"
	quiet := "for " + work.FormatDuration(work.FloorQuiet)
	if !pl.AwaitsQuiet(t) {
		quiet = "for a moment"
	}
	if pl.Pools.FloorIsGuaranteed() {
		quiet = "for long enough that their GPUs are lent (2h)"
		outcome = "the floor is guaranteed, so it is preempted when a request needs its GPUs"
	}
	if t.Pool.Floor.Busy {
		outcome += "; they have had no such pause lately, so it may wait until an admin stops their traffic or turns their floor off"
	}
	if pl.couldShareFloor(t.Pool, t.Request()) {
		switch {
		case t.Spec.ByOwner:
			return describeJoiningModels(t, quiet)
		case !t.Pool.CrossTenantTimeSlicing:
			outcome += "; only an admin's own jobs share a GPU with the models, unless an admin sets trust: true on pool " + t.Pool.Name
		}
	}
	condition := ""
	if pl.FloorBeside(t.Pool, t.Request(), false /* onlyUsable */) == len(pl.FloorGPUs(t.Pool)) {
		condition = "while GPUs are out of service (gpupool gpus), "
	}
	return condition + fmt.Sprintf("it does not fit beside the models' floor of %d GPU(s), and starts once the models are idle %s; %s",
		len(pl.FloorGPUs(t.Pool)), quiet, outcome)
}

// WhyFloor describes the floor to a task that would fit without it.
func (pl *Placer) WhyFloor(t *state.Task) work.Reason {
	p, kept := t.Pool, pl.KeptFrom(t, t.Pool)
	reason := work.WaitGPUs.Reasonf("%s kept for models (their floor; see gpupool gpus)", GPUsAre(kept))
	switch {
	case pl.Oversized(t): // It need not opt in to borrowing; DescribeOversized says when it starts.
	case t.InQueue && p.Queue.Ahead(p.Queue.SubQueue(t.SubQueueKey), t.Item, pl.Pools.Rank(p), len(kept)) == len(kept):
		reason.Msg = "other tasks are ahead of it for the next free GPUs; " + reason.Msg
	case p.Floor.PinnedGPUs >= len(kept):
		reason.Msg += "; pinned models never lend them"
	case pl.HeldByPins(p) >= len(kept):
		reason.Msg += "; pinned models never lend the GPUs of their workers"
	case pl.MayBorrowFloor(t):
		reason.Msg += "; once they have been unused for 2h, this task can borrow them"
	default:
		reason.Msg += "; once unused for 2h, they are lent to tasks that agreed to be requeued and stop within " +
			work.FormatDuration(pl.Cfg.BorrowerGrace())
	}
	return reason
}

// unlistedGPUs returns the GPUs that a task's Request.Indexes rule out.
func (pl *Placer) unlistedGPUs(t *state.Task) (gpus []int) {
	indexes := t.Spec.Request.Indexes
	for n := 0; len(indexes) > 0 && n < len(pl.Cluster.GPUs); n++ {
		if !pl.GPUAt(n).Removed() && !slices.Contains(indexes, pl.Cluster.IndexOf(n)) {
			gpus = append(gpus, n)
		}
	}
	return gpus
}

// HeldByPins counts the first GPUs of a pool's floor, which no task gets while its models stay pinned. A pin keeps its whole
// worker, which may have been started for a wider model.
func (pl *Placer) HeldByPins(p *state.Pool) int {
	if p.Floor == nil {
		return 0
	}
	gpus := map[int]bool{}
	for _, id := range p.Floor.PinnedWorkers {
		if t := pl.Tasks[id]; t != nil && t.CurrentLease != nil && !t.CurrentLease.Closing && !t.CurrentLease.IsReplaced() {
			for _, g := range state.GPUsOf(t.CurrentLease.HeldParts()) {
				gpus[g] = true
			}
		}
	}
	return max(len(gpus), p.Floor.PinnedGPUs)
}

// needsPinnedGPUs reports whether a task fits only on GPUs that pins hold, and has no right to them.
func (pl *Placer) needsPinnedGPUs(t *state.Task) bool {
	p := t.Pool
	overridesFloor := !pl.Pools.FloorIsGuaranteed() && pl.Pools.WithinGuarantee(t)
	if overridesFloor || t.Spec.ByOwner && pl.couldShareFloor(p, t.Request()) || t.Request().IsFractional() && p.Floor.Request.IsFractional() {
		return false
	}
	return pl.FloorBeside(p, t.Request(), true /* onlyUsable */) < min(pl.HeldByPins(p), len(pl.FloorGPUs(p)))
}

// describePins tells such a task what keeps it waiting, and how to end that.
func (pl *Placer) describePins(p *state.Pool) string {
	const maxNamed = 3
	var commands []string
	for _, arguments := range p.Floor.Unpins[:min(len(p.Floor.Unpins), maxNamed)] {
		commands = append(commands, "gpupool models set "+arguments)
	}
	if len(commands) == 0 || len(p.Floor.Unpins) > maxNamed {
		commands = append(commands, "gpupool models set NAME --pinned=false")
	}
	return fmt.Sprintf("pinned models keep all %d GPU(s) of their workers, even empty ones, and it does not fit beside those: "+
		"ask an admin to unpin them until it has started (%s); it then waits for a pause in the models' requests",
		pl.HeldByPins(p), strings.Join(commands, "; "))
}
