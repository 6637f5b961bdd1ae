package engine

import (
	"cmp"
	"iter"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine/booking"
	"github.com/gpupool/gpupool/internal/core/engine/quota"
	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/placement"
	"github.com/gpupool/gpupool/internal/core/work"
)

// placer finds capacity for a task within quotas, bookings and the claims of parked tasks on the GPUs that they lent.
// Package placement chooses among the GPUs that remain. A result is a list of parts, one allocation per gang member.
// placer changes no durable state.
//
// GPUs are lent in two ways. A parked (suspended) task lends the GPUs that it freed, and keeps a claim to get them back
// when it is woken (parkedTasksByGPU). A pool lends free GPUs to a pool with a long queue (borrow). To keep a search
// off a GPU, placer hides it: "defer pl.hideFromPlacement(gpus)()" hides the GPUs until the function returns. Sizes
// named milli are in thousandths of a GPU.
type placer struct {
	*env
	quota      *quota.Ledger
	bookings   *booking.Calendar
	pools      *poolStore
	leases     *leaseStore
	guarantees *guarantees
}

// newPlacer takes the stores and components that it uses.
func newPlacer(s *stores, g *guarantees) *placer {
	return &placer{env: s.env, quota: s.quota, bookings: s.bookings, pools: s.pools, leases: s.leases, guarantees: g}
}

// query builds the placement query for a queued task. It excludes GPU models for which the tenant has reached its quota
// limit. For a task without GPUs it also excludes the CPU and memory set aside for GPU tasks.
func (pl *placer) query(t *Task) placement.Query {
	q := placement.Query{Pool: t.pool.Name, Tenant: t.Tenant(), Party: t.party(), Request: t.request()}
	if pl.quota.HasLimits(q.Tenant) {
		q.BlockedModels = pl.quota.ExhaustedModels(q.Tenant, pl.minMilli(t))
	}
	if t.pool.mustLeaveCPUAndMemForGPUs(t.Spec) {
		q.HostReserve = pl.cpuAndMemKeptForGPUs
	}
	return q
}

// choose finds the parts for a task, in its own pool or in a pool that lends to it. If a quota forbids the parts that
// it found, it returns the reason instead.
func (pl *placer) choose(t *Task, q placement.Query) (parts []work.Part, reason work.Reason) {
	parts = pl.sparingBookings(t, func() (found []work.Part) {
		found, reason = pl.chooseAmongVisible(t, q)
		return found
	})
	if parts != nil {
		return pl.offBookings(t, q, parts), work.Reason{}
	}
	return nil, reason
}

// offBookings returns parts, or equal ones that no booking would take from t if those are free.
func (pl *placer) offBookings(t *Task, q placement.Query, parts []work.Part) []work.Part {
	if len(pl.bookings.All()) == 0 || t.IsModelWorker() { // find has tried the same for a worker.
		return parts
	}
	isAmongParts := func(g int) bool { return anyGPU(parts, func(own int) bool { return own == g }) }
	var hidden []int
	for _, b := range pl.bookings.All() {
		switch gpus := pl.bookings.GPUs(b); {
		case b.Tenant == t.Tenant() && b.From <= pl.now && slices.ContainsFunc(gpus, isAmongParts):
			return parts // Its tenant's own booking would stand empty.
		case b.Tenant != t.Tenant() && !b.All && pl.latestReleaseTime(t) > b.From:
			hidden = append(hidden, gpus...)
		}
	}
	if !slices.ContainsFunc(hidden, isAmongParts) {
		return parts
	}

	// A GPU that the models or a parked task can take back is no better.
	hidden = append(hidden, pl.floorGPUs(t.pool)...)
	for g := range pl.leases.parkedTasksByGPU { // map order is irrelevant: a set
		hidden = append(hidden, g)
	}
	defer pl.hideFromPlacement(hidden)()
	q.Request.Models = []string{pl.cluster.Geometry(gpusOf(parts)[0]).Model.Key}
	others, _ := pl.chooseAmongVisible(t, q)
	if work.TotalMilli(others) != work.TotalMilli(parts) || pl.hostAt(others[0].Host).Pool != t.pool.Name {
		return parts
	}
	return others
}

// chooseAmongVisible is choose, on the GPUs that are not hidden from placement. A training task cannot use a pool's
// latency reserve, which is the GPU capacity kept for inference.
func (pl *placer) chooseAmongVisible(t *Task, q placement.Query) ([]work.Part, work.Reason) {
	var parts []work.Part
	if !pl.blockedByLatencyReserve(t) {
		parts = pl.findLargest(t, q)
	}
	if parts == nil {
		parts = pl.borrow(t.pool, t, q)
	}
	if parts == nil {
		return nil, work.Reason{}
	}

	reason := pl.whyPlacementForbidden(t, parts)
	if reason.Code == "" {
		return parts, reason
	}

	// Package placement may have spread a gang's slices, so retry on fewer GPUs, which may satisfy the quota. If the
	// obstacle is other tenants' guaranteed quota, a GPU that already runs non-preemptible work costs them nothing more.
	alreadyNonPreemptible := func(g int) bool {
		return reason.Code == work.WaitGuarantee && pl.guarantees.nonPreemptibleUsage().UsesGPU(g)
	}
	spread := slices.DeleteFunc(gpusOf(gpusOnly(parts)), alreadyNonPreemptible)
	// Allow those non-preemptible GPUs plus the first n others of the rejected placement, for n = 0, 1, 2 and so on.
	for n := range min(len(spread), maxRepacks) {
		if packed := pl.findAmong(t, q, func(g int) bool { return alreadyNonPreemptible(g) || slices.Contains(spread[:n], g) }); packed != nil {
			return packed, work.Reason{}
		}
	}
	return nil, reason
}

// maxRepacks bounds the searches for a tighter placement, each of which walks all GPUs.
const maxRepacks = 16

// findAmong searches only the allowed GPUs, and returns the placement if quotas permit it.
func (pl *placer) findAmong(t *Task, q placement.Query, allowed func(gpu int) bool) []work.Part {
	var excluded []int
	for _, g := range pl.cluster.GPUs {
		if !g.Removed() && !allowed(g.Number) {
			excluded = append(excluded, g.Number)
		}
	}
	defer pl.hideFromPlacement(excluded)()
	if parts := pl.find(t, q); pl.whyPlacementForbidden(t, parts).Code == "" {
		return parts
	}
	return nil
}

// findLargest searches the task's own pool. It places an elastic task at the largest size that fits if nothing else is
// queued, and any other task at its requested size.
func (pl *placer) findLargest(t *Task, q placement.Query) []work.Part {
	// A quota-only request is placed by kube-scheduler, so it gets a placeholder host and no slices.
	if q.Request.QuotaOnlyMilli > 0 {
		parts := pl.cluster.Find(q)
		for i := range parts {
			parts[i].QuotaOnlyMilli = q.Request.QuotaOnlyMilli
		}
		return parts
	}

	// Prefer the requested size on a host that the task does not avoid, by its spec or after a failure.
	for n := len(t.Spec.AvoidHosts); n > 0 || n == 0 && len(t.AvoidHosts) > 0; n-- {
		if parts := pl.findElsewhere(t, q, t.Spec.AvoidHosts[:n]); parts != nil {
			return parts
		}
	}

	if preferred := q; len(t.Spec.PreferHosts) > 0 {
		preferred.Request.Hosts = t.Spec.PreferHosts
		if parts := pl.find(t, preferred); parts != nil && pl.whyPlacementForbidden(t, parts).Code == "" {
			return parts
		}
	}

	if maxGPUs := t.Spec.MaxMilli / 1000; maxGPUs > q.Request.GPUs && q.Request.GPUs > 0 && // It can use more whole GPUs.
		t.SizePinnedBy == "" && // No user has fixed its size.
		t.pool.queue.Len() <= 1 && (t.Reservation() == nil || !t.Reservation().preempts()) && // No other task waits, or is leaving for it.
		t.pool.slicesGPUsFor(t.Tenant()) { // The pool resizes tasks for this tenant.
		for n := maxGPUs; n > q.Request.GPUs; n-- {
			larger := q
			larger.Request.GPUs = n
			if parts := pl.find(t, larger); parts != nil &&
				pl.whyPlacementForbidden(t, parts).Code == "" &&
				!pl.overLatencyReserve(t, work.TotalMilli(parts)) {
				return parts
			}
		}
	}
	return pl.find(t, q)
}

// findElsewhere searches without the hosts on which the task's last attempts failed, and the named ones.
func (pl *placer) findElsewhere(t *Task, q placement.Query, named []string) []work.Part {
	var others []string
	for _, h := range pl.cluster.Hosts {
		avoided := slices.Contains(t.AvoidHosts, h.Number) || slices.Contains(named, h.Info.Name)
		if h.Up && !avoided && pl.cluster.AllowsHost(&q.Request, h) {
			others = append(others, h.Info.Name)
		}
	}
	if len(others) == 0 {
		return nil
	}
	q.Request.Hosts = others
	q.Request.NodeSet = ""
	return pl.find(t, q)
}

// find searches for capacity that t may use. Listing and hiding the other GPUs costs far more than a search, so it first
// asks whether t fits anywhere. On a full pool it does not.
func (pl *placer) find(t *Task, q placement.Query) []work.Part {
	hasClaims := len(pl.bookings.All()) > 0 || len(pl.leases.parkedTasksByGPU) > 0 || t.pool.Floor != nil
	isGreedy := q.Request.IsFractional() && q.Request.MemberCount() > 1 // That search may succeed on fewer GPUs, and fail on all.
	if hasClaims && !isGreedy && pl.cluster.Find(q) == nil && pl.findBooked(t, q) == nil {
		return nil
	}
	return pl.findAllowed(t, q)
}

// findAllowed implements find. It prefers the tenant's booked GPUs, and uses GPUs lent by parked tasks last: those
// with the fewest claims first.
func (pl *placer) findAllowed(t *Task, q placement.Query) []work.Part {
	defer pl.hideForbidden(t)()
	if parts := pl.findBooked(t, q); parts != nil {
		return parts
	}
	if len(pl.bookings.All()) > 0 && (t.IsModelWorker() || t.nonPreemptible() && !t.Spec.NoPreempt) {
		// These have no end in sight, so they use other tenants' booked GPUs last.
		var booked []int
		for _, b := range pl.bookings.All() {
			if b.Tenant != t.Tenant() {
				booked = append(booked, pl.bookings.GPUs(b)...)
			}
		}
		unhide := pl.hideFromPlacement(booked)
		parts := pl.cluster.Find(q)
		unhide()
		if parts != nil {
			return parts
		}
	}
	if len(pl.leases.parkedTasksByGPU) == 0 {
		return pl.cluster.Find(q)
	}

	var lent []int
	for g := range pl.leases.parkedTasksByGPU { // map order is irrelevant: sorted below
		if x := pl.gpuAt(g); x.IsUnallocated() && !x.Reserved && pl.hostAt(x.Host).Pool == q.Pool {
			lent = append(lent, g)
		}
	}
	slices.SortFunc(lent, func(a, b int) int {
		return cmp.Or(len(pl.leases.parkedTasksByGPU[a])-len(pl.leases.parkedTasksByGPU[b]), a-b)
	})

	// Search without the lent GPUs first. Then admit those that at most 1, 2, 4, ... parked tasks claim, until the task
	// fits or all are admitted.
	for maxClaims := 0; ; maxClaims = max(1, 2*maxClaims) {
		eligible := 0
		for eligible < len(lent) && len(pl.leases.parkedTasksByGPU[lent[eligible]]) <= maxClaims {
			eligible++
		}
		unhide := pl.hideFromPlacement(lent[eligible:])
		parts := pl.cluster.Find(q)
		unhide()
		if parts != nil || eligible == len(lent) {
			return parts
		}
	}
}

// borrow searches the pools that lend to a backlogged pool. A borrower must be preemptible.
func (pl *placer) borrow(p *pool, t *Task, q placement.Query) []work.Part {
	if !p.backlogged() || t.nonPreemptible() || q.Request.QuotaOnlyMilli > 0 {
		return nil
	}
	for _, name := range p.BorrowFrom {
		if lender := pl.pools.byName[name]; lender != nil && lender != p &&
			lender.queue.Len() == 0 && len(lender.Reservations) == 0 { // None of the lender's own tasks waits.
			q.Pool = name
			q.BlockedModels = pl.query(t).BlockedModels
			q.Request = lender.requestOf(t)
			parts := pl.find(t, q)
			switch n := work.TotalMilli(parts); {
			case parts == nil, lender.trainingMilli+lender.lentMilli+n > pl.trainingCapacity(lender):
				// It does not fit, or only in the GPUs kept for inference.
			case lender.LendGPUs > 0 && lender.lentMilli+n > int(lender.LendGPUs*1000): // This would exceed its lending limit.
			default:
				return parts
			}
		}
	}
	return nil
}

// wakeQuery is the query for a woken task: GPUs of the same model on its host.
func (pl *placer) wakeQuery(t *Task) placement.Query {
	p := t.lease.Parts[0]
	return placement.Query{
		Pool:            pl.hostAt(p.Host).Pool,
		Tenant:          t.Tenant(),
		OnlyHostPlusOne: 1 + p.Host,
		Request:         work.Request{GPUs: len(p.ParkedSlices), Models: []string{pl.gpuAt(p.ParkedSlices[0].GPU).Model}},
	}
}

// bookedGPUs lists the GPUs that a task may not use because another tenant has booked them.
func (pl *placer) bookedGPUs(t *Task) (booked []int) {
	for b := range pl.closedBookings(t) {
		if t.nonPreemptible() && pl.now < b.From { // The booking may yet need its open GPUs.
			booked = append(booked, pl.bookings.GPUs(b)...)
		} else {
			booked = append(booked, pl.bookings.KeptGPUs(b)...)
		}
	}
	return booked
}

// closedBookings yields the bookings for which mayUseBooked is false. A pass asks this for every queued task, so it skips
// those that begin after one for which the task is in time.
func (pl *placer) closedBookings(t *Task) iter.Seq[*booking.Entry] {
	return func(yield func(*booking.Entry) bool) {
		inTimeFrom := never
		for _, b := range pl.bookings.All() {
			switch {
			case b.From >= inTimeFrom:
			case pl.now < b.From && !b.All && pl.now <= pl.latestStart(t, b): // Maintenance is more lenient than the others.
				inTimeFrom = b.From
			case !pl.mayUseBooked(t, b) && !yield(b):
				return
			}
		}
	}
}

// mayUseBooked reports whether a queued task may start on a booking's GPUs now.
func (pl *placer) mayUseBooked(t *Task, b *booking.Entry) bool {
	return t.Tenant() == b.Tenant || // The booking is its tenant's own.
		pl.now >= b.To || // The booking is over.
		pl.now < b.From && (pl.now <= pl.latestStart(t, b) || pl.mayStartLate(t, b))
}

// mayStartLate reports whether t may start on a booking's GPUs after latestStart. It may if it was parked on those
// GPUs, or if tasks there have already been preempted for it. t is itself preempted if it still runs when the booking
// begins.
func (pl *placer) mayStartLate(t *Task, b *booking.Entry) bool {
	if t.IsParked() {
		return slices.ContainsFunc(b.GPUs, t.lease.Parts[0].heldBeforeParking)
	}
	r := t.Reservation()
	return r != nil && r.preempts() && !t.nonPreemptible() && anyGPU(r.Parts, func(g int) bool { return slices.Contains(b.GPUs, g) })
}

// latestStart is the last time at which t may start on GPUs that another tenant has booked, or 0 if it may not. A task
// that agreed to be requeued always may. Any other must be expected to end before the booking begins. Within
// distantBooking of that, only its user's own word counts: a time limit or an estimate.
func (pl *placer) latestStart(t *Task, b *booking.Entry) work.Time {
	switch {
	case t.nonPreemptible() && !t.Spec.NoPreempt: // It is an external lease, which has no time limit.
		return b.From.Add(-distantBooking)
	case t.nonPreemptible():
		return pl.lastStartToEndBy(t, b.From)
	case t.agreedToRequeue(), b.All && t.IsModelWorker(): // The models have no other GPUs, and lose no work.
		return b.From
	}
	runTime := cmp.Or(t.RunTimeLimit(), assumedRunTime)
	if t.Spec.MaxRuntime == 0 && t.Prediction.HasEvidence() {
		runTime = min(t.Prediction.P50, cmp.Or(t.RunTimeLimit(), t.Prediction.P50))
	}
	// Work that checkpoints have saved need not be done again.
	expected := b.From.Add(-(runTime - min(t.SavedRunTime, runTime)))
	if t.Spec.Estimate > 0 && t.Spec.MaxRuntime == 0 || t.IsModelWorker() || pl.pools.withinGuarantee(t) {
		return expected
	}
	return max(min(expected, b.From.Add(-distantBooking)), pl.lastStartToEndBy(t, b.From))
}

// distantBooking is how far off a booking must be for a task to start on its GPUs without consent. The task is told, and
// is preempted if it is still there when the booking begins. Otherwise a booking could idle its GPUs for weeks.
const distantBooking = 24 * time.Hour

// assumedRunTime stands in for the run time of a task that has no prediction and no limit.
const assumedRunTime = time.Hour

// tooLongForBooking reports whether only its run time keeps a task off GPUs that are booked for later.
func (pl *placer) tooLongForBooking(t *Task) bool {
	for b := range pl.closedBookings(t) {
		if b.Pool == t.pool.Name && pl.now < b.From {
			return true
		}
	}
	return false
}

// findBooked places a task on its tenant's booked GPUs, which would otherwise stay idle.
func (pl *placer) findBooked(t *Task, q placement.Query) (parts []work.Part) {
	r := q.Request
	if r.GPUs == 0 {
		return nil
	}
	for _, b := range pl.bookings.All() {
		if b.Tenant != t.Tenant() || b.Pool != q.Pool || pl.now < b.From || pl.now >= b.To {
			continue
		}
		parts = nil
		for _, h := range pl.cluster.Hosts {
			if h.Pool != b.Pool || !pl.cluster.AllowsHost(&r, h) {
				continue
			}
			var free []work.Slice
			for _, n := range h.GPUs {
				g, m := pl.gpuAt(n), pl.cluster.Geometry(n).Model
				available := slices.Contains(b.GPUs, n) &&
					!q.BlockedModels[pl.cluster.ModelOf(n)] &&
					g.IsUnallocated() &&
					pl.cluster.Usable(n)
				if available && (len(r.Models) == 0 || slices.Contains(r.Models, m.Key)) && m.ServesWhole(r.GPUs, r.GPUMemMiB) {
					free = append(free, work.Slice{GPU: n, Mode: gpu.ModeWhole, Milli: 1000})
				}
			}

			// Put as many gang members on this host as its free GPUs, CPUs and memory allow.
			cpu, mem := h.FreeCPUMilli, h.FreeMemMiB
			for len(free) >= r.GPUs && cpu >= r.CPUMilli && mem >= r.MemMiB && len(parts) < r.MemberCount() {
				parts = append(parts, work.Part{Host: h.Number, Slices: free[:r.GPUs:r.GPUs], CPUMilli: r.CPUMilli, MemMiB: r.MemMiB})
				free = free[r.GPUs:]
				cpu -= r.CPUMilli
				mem -= r.MemMiB
			}
		}
		if len(parts) == r.MemberCount() {
			return parts
		}
	}
	return nil
}
