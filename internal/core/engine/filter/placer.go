package filter

import (
	"cmp"
	"iter"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine/calendar"
	"github.com/gpupool/gpupool/internal/core/engine/quota"
	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/placement"
	"github.com/gpupool/gpupool/internal/core/work"
)

// A GPU is useless without CPU and memory, so a pool keeps a fraction of each host for its GPUs (work.Pool.HostShare).
// Tasks without GPUs get the rest. They do not borrow what running GPU tasks leave unused, because nothing could take
// it back for the next GPU task.
//
// In this file, the GPUs' share is that CPU and memory, and not a fraction of a GPU. With a HostShare of 75 %, it is 48
// of a host's 64 CPUs, which leaves 16 for tasks without GPUs.

// Placer finds capacity for a task within quotas, bookings and the claims of parked tasks on the GPUs that they lent.
// Package placement chooses among the GPUs that remain. A result is a list of parts, one allocation per gang member.
// placer changes no durable state.
//
// GPUs are lent in two ways. A parked (suspended) task lends the GPUs that it freed, and keeps a claim to get them back
// when it is woken (ParkedTasksByGPU). A pool lends free GPUs to a pool with a long queue (borrow). To keep a search
// off a GPU, placer hides it: "defer pl.HideFromPlacement(gpus)()" hides the GPUs until the function returns. Sizes
// named milli are in thousandths of a GPU.
type Placer struct {
	*state.Env
	Quota      *quota.Ledger
	Bookings   *calendar.Calendar
	Pools      *state.PoolStore
	Leases     *state.LeaseStore
	Guarantees *Guarantees

	wide wideTasks

	// TimesKept counts the checks that found a team's quota kept for a wide task.
	TimesKept uint64
}

// NewPlacer takes the stores and components that it uses.
func NewPlacer(s *state.Stores, g *Guarantees) *Placer {
	return &Placer{Env: s.Env, Quota: s.Quota, Bookings: s.Bookings, Pools: s.Pools, Leases: s.Leases, Guarantees: g}
}

// Query builds the placement query for a queued task. It excludes GPU models for which the tenant has reached its quota
// limit. For a task without GPUs it also excludes the CPU and memory set aside for GPU tasks.
func (pl *Placer) Query(t *state.Task) placement.Query {
	q := placement.Query{Pool: t.Pool.Name, Tenant: t.Tenant(), Party: t.Party(), Request: t.Request()}
	if pl.Quota.HasLimits(q.Tenant) {
		q.BlockedModels = pl.exhaustedModels(t)
	}
	if t.Pool.MustLeaveCPUAndMemForGPUs(t.Spec) {
		q.HostReserve = pl.cpuAndMemKeptForGPUs
	}
	return q
}

// Choose finds the parts for a task, in its own pool or in a pool that lends to it. If a quota forbids the parts that
// it found, it returns the reason instead.
func (pl *Placer) Choose(t *state.Task, q placement.Query) (parts []work.Part, reason work.Reason) {
	parts = pl.SparingBookings(t, func() (found []work.Part) {
		found, reason = pl.chooseAmongVisible(t, q)
		return found
	})
	if parts != nil {
		return pl.offBookings(t, q, parts), work.Reason{}
	}
	return nil, reason
}

// offBookings returns parts, or equal ones that no booking would take from t if those are free.
func (pl *Placer) offBookings(t *state.Task, q placement.Query, parts []work.Part) []work.Part {
	if len(pl.Bookings.All()) == 0 || t.IsModelWorker() { // find has tried the same for a worker.
		return parts
	}
	isAmongParts := func(g int) bool { return state.AnyGPU(parts, func(own int) bool { return own == g }) }
	var hidden []int
	for _, b := range pl.Bookings.All() {
		switch gpus := pl.Bookings.GPUs(b); {
		case b.Tenant == t.Tenant() && b.From <= pl.Now && slices.ContainsFunc(gpus, isAmongParts):
			return parts // Its tenant's own booking would stand empty.
		case b.Tenant != t.Tenant() && !b.All && pl.LatestReleaseTime(t) > b.From:
			hidden = append(hidden, gpus...)
		}
	}
	if !slices.ContainsFunc(hidden, isAmongParts) {
		return parts
	}

	// A GPU that the models or a parked task can take back is no better.
	hidden = append(hidden, pl.FloorGPUs(t.Pool)...)
	for g := range pl.Leases.ParkedTasksByGPU { // map order is irrelevant: a set
		hidden = append(hidden, g)
	}
	defer pl.HideFromPlacement(hidden)()
	q.Request.Models = []string{pl.Cluster.Geometry(state.GPUsOf(parts)[0]).Model.Key}
	others, _ := pl.chooseAmongVisible(t, q)
	if work.TotalMilli(others) != work.TotalMilli(parts) || pl.HostAt(others[0].Host).Pool != t.Pool.Name {
		return parts
	}
	return others
}

// chooseAmongVisible is choose, on the GPUs that are not hidden from placement. A training task cannot use a pool's
// latency reserve, which is the GPU capacity kept for inference.
func (pl *Placer) chooseAmongVisible(t *state.Task, q placement.Query) ([]work.Part, work.Reason) {
	var parts []work.Part
	if !pl.BlockedByLatencyReserve(t) {
		parts = pl.findLargest(t, q)
	}
	if parts == nil {
		parts = pl.borrow(t.Pool, t, q)
	}
	if parts == nil {
		return nil, work.Reason{}
	}

	reason := pl.WhyPlacementForbidden(t, parts)
	if reason.Code == "" {
		return parts, reason
	}

	// Package placement may have spread a gang's slices, so retry on fewer GPUs, which may satisfy the quota. If the
	// obstacle is other tenants' guaranteed quota, a GPU that already runs non-preemptible work costs them nothing more.
	alreadyNonPreemptible := func(g int) bool {
		return reason.Code == work.WaitGuarantee && pl.Guarantees.NonPreemptibleUsage().UsesGPU(g)
	}
	spread := slices.DeleteFunc(state.GPUsOf(state.GPUsOnly(parts)), alreadyNonPreemptible)
	// Allow those non-preemptible GPUs plus the first n others of the rejected placement, for n = 0, 1, 2 and so on.
	for n := range min(len(spread), maxRepacks) {
		if n == 0 && reason.Code != work.WaitGuarantee { // That would allow no GPU.
			continue
		}
		if packed := pl.findAmong(t, q, func(g int) bool { return alreadyNonPreemptible(g) || slices.Contains(spread[:n], g) }); packed != nil {
			return packed, work.Reason{}
		}
	}
	return nil, reason
}

// maxRepacks bounds the searches for a tighter placement, each of which walks all GPUs.
const maxRepacks = 16

// findAmong searches only the allowed GPUs, and returns the placement if quotas permit it.
func (pl *Placer) findAmong(t *state.Task, q placement.Query, allowed func(gpu int) bool) []work.Part {
	var excluded []int
	for _, g := range pl.Cluster.GPUs {
		if !g.Removed() && !allowed(g.Number) {
			excluded = append(excluded, g.Number)
		}
	}
	defer pl.HideFromPlacement(excluded)()
	if parts := pl.Find(t, q); pl.WhyPlacementForbidden(t, parts).Code == "" {
		return parts
	}
	return nil
}

// findLargest searches the task's own pool. It places an elastic task at the largest size that fits if nothing else is
// queued, and any other task at its requested size.
func (pl *Placer) findLargest(t *state.Task, q placement.Query) []work.Part {
	// A quota-only request is placed by kube-scheduler, so it gets a placeholder host and no slices.
	if q.Request.QuotaOnlyMilli > 0 {
		parts := pl.Cluster.Find(q)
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
		if parts := pl.Find(t, preferred); parts != nil && pl.WhyPlacementForbidden(t, parts).Code == "" {
			return parts
		}
	}

	if maxGPUs := t.Spec.MaxMilli / 1000; maxGPUs > q.Request.GPUs && q.Request.GPUs > 0 && // It can use more whole GPUs.
		t.SizePinnedBy == "" && // No user has fixed its size.
		t.Pool.Queue.Len() <= 1 && (t.Reservation() == nil || !t.Reservation().Preempts()) && // No other task waits, or is leaving for it.
		t.Pool.SlicesGPUsFor(t.Tenant()) { // The pool resizes tasks for this tenant.
		for n := maxGPUs; n > q.Request.GPUs; n-- {
			larger := q
			larger.Request.GPUs = n
			if parts := pl.Find(t, larger); parts != nil &&
				pl.WhyPlacementForbidden(t, parts).Code == "" &&
				!pl.OverLatencyReserve(t, work.TotalMilli(parts)) {
				return parts
			}
		}
	}
	return pl.Find(t, q)
}

// findElsewhere searches without the hosts on which the task's last attempts failed, and the named ones.
func (pl *Placer) findElsewhere(t *state.Task, q placement.Query, named []string) []work.Part {
	var others []string
	for _, h := range pl.Cluster.Hosts {
		avoided := slices.Contains(t.AvoidHosts, h.Number) || slices.Contains(named, h.Info.Name)
		if h.Up && !avoided && pl.Cluster.AllowsHost(&q.Request, h) {
			others = append(others, h.Info.Name)
		}
	}
	if len(others) == 0 {
		return nil
	}
	q.Request.Hosts = others
	q.Request.NodeSet = ""
	return pl.Find(t, q)
}

// Find searches for capacity that t may use. Listing and hiding the other GPUs costs far more than a search, so it first
// asks whether t fits anywhere. On a full pool it does not.
func (pl *Placer) Find(t *state.Task, q placement.Query) []work.Part {
	mayHideGPUs := len(pl.Bookings.All()) > 0 || len(pl.Leases.ParkedTasksByGPU) > 0 || t.Pool.Floor != nil || pl.Quota.HasLimits(q.Tenant)
	isGreedy := q.Request.IsFractional() && q.Request.MemberCount() > 1 // That search may succeed on fewer GPUs, and fail on all.
	if mayHideGPUs && !isGreedy && pl.Cluster.Find(q) == nil && pl.findBooked(t, q) == nil {
		return nil
	}
	return pl.FindAllowed(t, q)
}

// FindAllowed implements find. It prefers the tenant's booked GPUs, and uses GPUs lent by parked tasks last: those
// with the fewest claims first.
func (pl *Placer) FindAllowed(t *state.Task, q placement.Query) []work.Part {
	defer pl.HideForbidden(t)()
	if parts := pl.findBooked(t, q); parts != nil {
		return parts
	}
	if len(pl.Bookings.All()) > 0 && (t.IsModelWorker() || t.NonPreemptible() && !t.Spec.NoPreempt) {
		// These have no end in sight, so they use other tenants' booked GPUs last.
		var booked []int
		for _, b := range pl.Bookings.All() {
			if b.Tenant != t.Tenant() {
				booked = append(booked, pl.Bookings.GPUs(b)...)
			}
		}
		unhide := pl.HideFromPlacement(booked)
		parts := pl.Cluster.Find(q)
		unhide()
		if parts != nil {
			return parts
		}
	}
	if len(pl.Leases.ParkedTasksByGPU) == 0 {
		return pl.Cluster.Find(q)
	}

	var lent []int
	for g := range pl.Leases.ParkedTasksByGPU { // map order is irrelevant: sorted below
		if x := pl.GPUAt(g); x.IsUnallocated() && !x.Reserved && pl.HostAt(x.Host).Pool == q.Pool {
			lent = append(lent, g)
		}
	}
	slices.SortFunc(lent, func(a, b int) int {
		return cmp.Or(len(pl.Leases.ParkedTasksByGPU[a])-len(pl.Leases.ParkedTasksByGPU[b]), a-b)
	})

	// Search without the lent GPUs first. Then admit those that at most 1, 2, 4, ... parked tasks claim, until the task
	// fits or all are admitted.
	for maxClaims := 0; ; maxClaims = max(1, 2*maxClaims) {
		eligible := 0
		for eligible < len(lent) && len(pl.Leases.ParkedTasksByGPU[lent[eligible]]) <= maxClaims {
			eligible++
		}
		unhide := pl.HideFromPlacement(lent[eligible:])
		parts := pl.Cluster.Find(q)
		unhide()
		if parts != nil || eligible == len(lent) {
			return parts
		}
	}
}

// borrow searches the pools that lend to a backlogged pool. A borrower must be preemptible.
func (pl *Placer) borrow(p *state.Pool, t *state.Task, q placement.Query) []work.Part {
	if !p.Backlogged() || t.NonPreemptible() || q.Request.QuotaOnlyMilli > 0 {
		return nil
	}
	for _, name := range p.BorrowFrom {
		if lender := pl.Pools.ByName[name]; lender != nil && lender != p &&
			lender.Queue.Len() == 0 && len(lender.Reservations) == 0 { // None of the lender's own tasks waits.
			q.Pool = name
			q.BlockedModels = pl.Query(t).BlockedModels
			q.Request = lender.RequestOf(t)
			parts := pl.Find(t, q)
			switch n := work.TotalMilli(parts); {
			case parts == nil, lender.TrainingMilli+lender.LentMilli+n > pl.TrainingCapacity(lender):
				// It does not fit, or only in the GPUs kept for inference.
			case lender.LendGPUs > 0 && lender.LentMilli+n > int(lender.LendGPUs*1000): // This would exceed its lending limit.
			default:
				return parts
			}
		}
	}
	return nil
}

// WakeQuery is the query for a woken task: GPUs of the same model on its host.
func (pl *Placer) WakeQuery(t *state.Task) placement.Query {
	p := t.CurrentLease.Parts[0]
	return placement.Query{
		Pool:            pl.HostAt(p.Host).Pool,
		Tenant:          t.Tenant(),
		OnlyHostPlusOne: 1 + p.Host,
		Request:         work.Request{GPUs: len(p.ParkedSlices), Models: []string{pl.GPUAt(p.ParkedSlices[0].GPU).Model}},
	}
}

// BookedGPUs lists the GPUs that a task may not use because another tenant has booked them.
func (pl *Placer) BookedGPUs(t *state.Task) (booked []int) {
	for b := range pl.ClosedBookings(t) {
		if t.NonPreemptible() && pl.Now < b.From { // The booking may yet need its open GPUs.
			booked = append(booked, pl.Bookings.GPUs(b)...)
		} else {
			booked = append(booked, pl.Bookings.KeptGPUs(b)...)
		}
	}
	return booked
}

// ClosedBookings yields the bookings for which MayUseBooked is false. A pass asks this for every queued task, so it skips
// those that begin after one for which the task is in time.
func (pl *Placer) ClosedBookings(t *state.Task) iter.Seq[*calendar.Entry] {
	return func(yield func(*calendar.Entry) bool) {
		inTimeFrom := state.Never
		for _, b := range pl.Bookings.All() {
			switch {
			case b.From >= inTimeFrom:
			case pl.Now < b.From && !b.All && pl.Now <= pl.LatestStart(t, b): // Maintenance is more lenient than the others.
				inTimeFrom = b.From
			case !pl.MayUseBooked(t, b) && !yield(b):
				return
			}
		}
	}
}

// MayUseBooked reports whether a queued task may start on a booking's GPUs now.
func (pl *Placer) MayUseBooked(t *state.Task, b *calendar.Entry) bool {
	return t.Tenant() == b.Tenant || // The booking is its tenant's own.
		pl.Now >= b.To || // The booking is over.
		pl.Now < b.From && (pl.Now <= pl.LatestStart(t, b) || pl.mayStartLate(t, b))
}

// mayStartLate reports whether t may start on a booking's GPUs after LatestStart. It may if it was parked on those
// GPUs, or if tasks there have already been preempted for it. t is itself preempted if it still runs when the booking
// begins.
func (pl *Placer) mayStartLate(t *state.Task, b *calendar.Entry) bool {
	if t.IsParked() {
		return slices.ContainsFunc(b.GPUs, t.CurrentLease.Parts[0].HeldBeforeParking)
	}
	r := t.Reservation()
	return r != nil && r.Preempts() && !t.NonPreemptible() && state.AnyGPU(r.Parts, func(g int) bool { return slices.Contains(b.GPUs, g) })
}

// LatestStart is the last time at which t may start on GPUs that another tenant has booked, or 0 if it may not. A task
// that agreed to be requeued always may. Any other must be expected to end before the booking begins. Within
// DistantBooking of that, only its user's own word counts: a time limit or an estimate.
func (pl *Placer) LatestStart(t *state.Task, b *calendar.Entry) work.Time {
	switch {
	case t.NonPreemptible() && !t.Spec.NoPreempt: // It is an external lease, which has no time limit.
		return b.From.Add(-DistantBooking)
	case t.NonPreemptible():
		return pl.LastStartToEndBy(t, b.From)
	case t.AgreedToRequeue(), b.All && t.IsModelWorker(): // The models have no other GPUs, and lose no work.
		return b.From
	}
	runTime := cmp.Or(t.RunTimeLimit(), assumedRunTime)
	if t.Spec.MaxRuntime == 0 && t.Prediction.HasEvidence() {
		runTime = min(t.Prediction.P50, cmp.Or(t.RunTimeLimit(), t.Prediction.P50))
	}
	// Work that checkpoints have saved need not be done again.
	expected := b.From.Add(-(runTime - min(t.SavedRunTime, runTime)))
	if t.Spec.Estimate > 0 && t.Spec.MaxRuntime == 0 || t.IsModelWorker() || pl.Pools.WithinGuarantee(t) {
		return expected
	}
	return max(min(expected, b.From.Add(-DistantBooking)), pl.LastStartToEndBy(t, b.From))
}

// DistantBooking is how far off a booking must be for a task to start on its GPUs without consent. The task is told, and
// is preempted if it is still there when the booking begins. Otherwise a booking could idle its GPUs for weeks.
const DistantBooking = 24 * time.Hour

// assumedRunTime stands in for the run time of a task that has no prediction and no limit.
const assumedRunTime = time.Hour

// TooLongForBooking reports whether only its run time keeps a task off GPUs that are booked for later.
func (pl *Placer) TooLongForBooking(t *state.Task) bool {
	for b := range pl.ClosedBookings(t) {
		if b.Pool == t.Pool.Name && pl.Now < b.From {
			return true
		}
	}
	return false
}

// findBooked places a task on its tenant's booked GPUs, which would otherwise stay idle.
func (pl *Placer) findBooked(t *state.Task, q placement.Query) (parts []work.Part) {
	r := q.Request
	if r.GPUs == 0 {
		return nil
	}
	for _, b := range pl.Bookings.All() {
		if b.Tenant != t.Tenant() || b.Pool != q.Pool || pl.Now < b.From || pl.Now >= b.To {
			continue
		}
		parts = nil
		for _, h := range pl.Cluster.Hosts {
			if h.Pool != b.Pool || !pl.Cluster.AllowsHost(&r, h) {
				continue
			}
			var free []work.Slice
			for _, n := range h.GPUs {
				g, m := pl.GPUAt(n), pl.Cluster.Geometry(n).Model
				available := slices.Contains(b.GPUs, n) &&
					!q.BlockedModels[pl.Cluster.ModelOf(n)] &&
					g.IsUnallocated() &&
					pl.Cluster.Usable(n)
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

// TaintedGPUs lists the GPUs that are in service only for pods with tolerations of their own, if gpupool would create t's pod.
// Such a task must preempt nobody there. The request of an adopted task names its nodes.
func (pl *Placer) TaintedGPUs(t *state.Task) (gpus []int) {
	if !t.Pool.RunsPods() || t.Spec.AdoptedWorkload != "" || t.Spec.IsExternalLease() {
		return nil
	}
	for _, h := range pl.Cluster.Hosts {
		if h.Info.Labels[gpu.LabelTainted] != "" {
			gpus = append(gpus, h.GPUs...)
		}
	}
	return gpus
}

// cpuAndMemKeptForGPUs is the CPU and memory that tasks without GPUs must leave free on a host: the GPUs' share, minus
// what GPU tasks already hold. Each GPU task counts only up to the share of its own GPUs. For example, if 8 GPUs have a
// share of 48 CPUs, a task with 1 GPU and 10 CPUs counts for 6, and 42 must stay free.
func (pl *Placer) cpuAndMemKeptForGPUs(h *placement.Host) (cpuMilli, memMiB int64) {
	shareCPU, shareMem := pl.Pools.ByName[h.Pool].GPUShareOf(h)
	cpuMilli, memMiB = shareCPU, shareMem
	totalMilli := int64(1000 * max(len(h.GPUs), 1)) // in thousandths of a GPU
	for _, l := range pl.Leases.OnHost[h.Number] {
		for _, p := range l.Parts {
			if heldMilli := int64(state.Milli(p.Slices)); p.Host == h.Number && p.Phase != state.PhaseFreed {
				cpuMilli -= min(p.CPUMilli, shareCPU*heldMilli/totalMilli)
				memMiB -= min(p.MemMiB, shareMem*heldMilli/totalMilli)
			}
		}
	}
	return cpuMilli, memMiB
}
