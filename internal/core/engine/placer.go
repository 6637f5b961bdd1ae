package engine

import (
	"cmp"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine/booking"
	"github.com/gpupool/gpupool/internal/core/engine/quota"
	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/placement"
	"github.com/gpupool/gpupool/internal/core/work"
)

// placer finds capacity for a task within quotas, bookings and the claims of parked tasks. Package
// placement chooses among the GPUs that remain. It emits nothing.
type placer struct {
	*env
	quota      *quota.Ledger
	bookings   *booking.Calendar
	pools      *poolStore
	leases     *leaseStore
	guarantees *guarantees
}

// query is the placement query for a queued task. It leaves out the GPU models of which the tenant has its limit, and
// for a task without GPUs the CPU and memory that belong to GPUs.
func (pl *placer) query(t *Task) placement.Query {
	q := placement.Query{Pool: t.pool.Name, Tenant: t.Spec.Tenant, Request: t.pool.requestOf(t)}
	if pl.quota.Limited(q.Tenant) {
		q.Blocked = pl.quota.ExhaustedModels(q.Tenant, pl.minMilli(t))
	}
	if t.pool.keepsHostShare(t.Spec) {
		q.KeepFree = pl.keptForGPUs
	}
	return q
}

// choose finds the parts for a task, in its own pool or a lender's. If a quota forbids the parts that it found, it
// returns the reason instead.
func (pl *placer) choose(t *Task, q placement.Query) ([]work.Part, work.Reason) {
	var parts []work.Part
	if !pl.lacksReserve(t) {
		parts = pl.findLargest(t.pool, t, q)
	}
	if parts == nil {
		parts = pl.borrow(t.pool, t, q)
	}
	if parts == nil {
		return nil, work.Reason{}
	}
	why := pl.whyNotParts(t, parts)
	if why.Code == "" {
		return parts, why
	}
	// Placement spreads a gang's slices, and does not know that GPUs which are pinned already cost no guarantee anything.
	costless := func(g int) bool { return why.Code == work.WaitGuarantee && pl.guarantees.pins().Pinned(g) }
	spread := slices.DeleteFunc(gpusOf(gpusOnly(parts)), costless)
	for n := range min(len(spread), maxRepacks) {
		if packed := pl.findAmong(t, q, func(g int) bool { return costless(g) || slices.Contains(spread[:n], g) }); packed != nil {
			return packed, work.Reason{}
		}
	}
	return nil, why
}

// maxRepacks bounds the searches for a tighter placement, each of which walks all GPUs.
const maxRepacks = 16

// findAmong searches some GPUs for parts that quotas allow.
func (pl *placer) findAmong(t *Task, q placement.Query, among func(gpu int) bool) []work.Part {
	var others []int
	for _, g := range pl.cluster.GPUs {
		if !g.Gone() && !among(g.Number) {
			others = append(others, g.Number)
		}
	}
	defer pl.hide(others)()
	if parts := pl.find(t, q); pl.whyNotParts(t, parts).Code == "" {
		return parts
	}
	return nil
}

// findLargest places an elastic task at its largest size if nothing else is queued, and otherwise at its requested
// size. A request for quota only gets a placeholder host and no slices.
func (pl *placer) findLargest(p *pool, t *Task, q placement.Query) []work.Part {
	if q.Request.QuotaMilli > 0 {
		parts := pl.cluster.Find(q)
		for i := range parts {
			parts[i].QuotaMilli = q.Request.QuotaMilli
		}
		return parts
	}
	if len(t.AvoidHosts) > 0 {
		if parts := pl.findElsewhere(t, q); parts != nil {
			return parts
		}
	}
	if most := t.Spec.MaxMilli / 1000; most > q.Request.GPUs && q.Request.GPUs > 0 && t.SizedBy == "" && p.queue.Len() <= 1 && len(p.Reservations) == 0 && p.partitions(t.Spec.Tenant) {
		for n := most; n > q.Request.GPUs; n-- {
			more := q
			more.Request.GPUs = n
			if parts := pl.find(t, more); parts != nil && pl.whyNotParts(t, parts).Code == "" && !pl.overLatencyReserve(t, work.TotalMilli(parts)) {
				return parts
			}
		}
	}
	return pl.find(t, q)
}

// findElsewhere searches without the hosts on which the task's last attempts failed.
func (pl *placer) findElsewhere(t *Task, q placement.Query) []work.Part {
	var others []string
	for _, h := range pl.cluster.Hosts {
		if h.Up && !slices.Contains(t.AvoidHosts, h.Number) && pl.cluster.AllowsHost(&q.Request, h) {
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

// find searches for capacity. It prefers the tenant's booked GPUs, and uses GPUs lent by parked tasks last: those
// with the fewest claims first.
func (pl *placer) find(t *Task, q placement.Query) []work.Part {
	defer pl.hideForbidden(t)()
	if parts := pl.findBooked(t, q); parts != nil {
		return parts
	}
	if len(pl.leases.returnRights) == 0 {
		return pl.cluster.Find(q)
	}
	var lent []int
	for g := range pl.leases.returnRights { // order: sorted below
		if x := pl.cluster.GPUs[g]; len(x.Held) == 0 && !x.Reserved && pl.cluster.Hosts[x.Host].Pool == q.Pool {
			lent = append(lent, g)
		}
	}
	slices.SortFunc(lent, func(a, b int) int { return cmp.Or(len(pl.leases.returnRights[a])-len(pl.leases.returnRights[b]), a-b) })
	for most := 0; ; most = max(1, 2*most) {
		free := 0
		for free < len(lent) && len(pl.leases.returnRights[lent[free]]) <= most {
			free++
		}
		release := pl.hide(lent[free:])
		parts := pl.cluster.Find(q)
		release()
		if parts != nil || free == len(lent) {
			return parts
		}
	}
}

// borrow searches the pools that lend to a backlogged pool. A borrower must be preemptible.
func (pl *placer) borrow(p *pool, t *Task, q placement.Query) []work.Part {
	if !p.backlogged() || t.nonPreemptible() || q.Request.QuotaMilli > 0 {
		return nil
	}
	for _, name := range p.BorrowFrom {
		if from := pl.pools.byName[name]; from != nil && from != p && from.queue.Len() == 0 && len(from.Reservations) == 0 {
			q.Pool = name
			q.Blocked = pl.query(t).Blocked
			q.Request = from.requestOf(t)
			parts := pl.find(t, q)
			switch n := work.TotalMilli(parts); {
			case parts == nil, from.training+from.lent+n > pl.trainingCapacity(from):
			case from.LendGPUs > 0 && from.lent+n > int(from.LendGPUs*1000):
			default:
				return parts
			}
		}
	}
	return nil
}

// forbiddenLentGPUs lists the lent GPUs that a non-preemptible task may not use, since it could not give them back. Within
// its guaranteed quota it may take those whose lenders it could preempt if they ran: otherwise a neighbour could defeat
// the guarantee by parking a task on every GPU.
func (pl *placer) forbiddenLentGPUs(t *Task) (gpus []int) {
	if !t.nonPreemptible() {
		return nil
	}
	keeps := func(lender *Task) bool {
		name := lender.Spec.Tenant
		return lender.nonPreemptible() || pl.quota.Charged(name).Touched <= pl.quota.Guarantee(name) || !pl.pools.withinGuarantee(t)
	}
	for g, lenders := range pl.leases.returnRights { // order: a set
		if !slices.Contains(lenders, t) && slices.ContainsFunc(lenders, keeps) {
			gpus = append(gpus, g)
		}
	}
	return gpus
}

// wakeQuery is the query for a woken task: GPUs of the same model on its host.
func (pl *placer) wakeQuery(t *Task) placement.Query {
	p := t.lease.Parts[0]
	return placement.Query{Pool: pl.cluster.Hosts[p.Host].Pool, Tenant: t.Spec.Tenant, Host: 1 + p.Host,
		Request: work.Request{GPUs: len(p.ParkedSlices), Models: []string{pl.cluster.GPUs[p.ParkedSlices[0].GPU].Model}}}
}

// hideForbidden hides the GPUs that bookings, lenders and its tenant's limits forbid a task.
func (pl *placer) hideForbidden(t *Task) (release func()) {
	var off []int
	if t.State != work.Parked {
		off, _ = pl.offLimits(t)
	} else if p := t.lease.Parts[0]; pl.mustWakeAtHome(t) {
		off = slices.DeleteFunc(slices.Clone(pl.cluster.Hosts[p.Host].GPUs), p.heldBeforeParking)
	}
	return pl.hide(slices.Concat(off, pl.bookedGPUs(t), pl.forbiddenLentGPUs(t)))
}

// mustWakeAtHome reports whether a woken task needs its own GPUs: the driver cannot resume it on others, or its tenant
// would be charged for both beyond its limit.
func (pl *placer) mustWakeAtHome(t *Task) bool {
	if t.PinnedToHome || !pl.quota.Limited(t.Spec.Tenant) {
		return t.PinnedToHome
	}
	home := t.lease.Parts[0].home()
	defer pl.quota.Suppose(t.Spec.Tenant, gpusOnly(home), -1)()
	_, why := pl.quota.OffLimits(t.Spec.Tenant, home[0].Milli())
	return why.Code != ""
}

// bookedGPUs lists the GPUs that a task may not use because another tenant has booked them.
func (pl *placer) bookedGPUs(t *Task) (booked []int) {
	for _, b := range pl.bookings.All() {
		if !pl.mayUseBooked(t, b) {
			booked = append(booked, pl.bookings.GPUs(b)...)
		}
	}
	return booked
}

// mayUseBooked reports whether a queued task may start on a booking's GPUs now.
func (pl *placer) mayUseBooked(t *Task, b *booking.Entry) bool {
	return t.Spec.Tenant == b.Tenant || pl.now >= b.To || pl.now < b.From && (pl.now <= pl.latestStart(t, b) || pl.startsLate(t, b))
}

// startsLate reports whether a task may start on a booking's GPUs after its latest start: it has only lent them, or others
// were preempted there for it in time. It is preempted in turn if it still runs when the booking begins.
func (pl *placer) startsLate(t *Task, b *booking.Entry) bool {
	if t.State == work.Parked {
		return slices.ContainsFunc(b.GPUs, t.lease.Parts[0].heldBeforeParking)
	}
	r := t.reservation()
	return r != nil && r.preempts() && !t.nonPreemptible() && anyGPU(r.Parts, func(g int) bool { return slices.Contains(b.GPUs, g) })
}

// latestStart is the last time at which another tenant's task may start on GPUs before their booking, or 0. It must end
// by then according to its time limit or else its median prediction, unless it checkpoints and can be preempted cheaply.
func (pl *placer) latestStart(t *Task, b *booking.Entry) work.Time {
	switch {
	case t.nonPreemptible():
		if end := pl.limitEnd(t); end < never {
			return b.From - (end - pl.now)
		}
		return 0
	case t.Spec.Checkpoint > 0 || t.Spec.OnResize == work.ResizeRestart:
		return b.From
	}
	length := cmp.Or(t.maxRun(), assumedRunTime)
	if t.Spec.MaxRuntime == 0 && t.Prediction.Evident() {
		length = min(t.Prediction.P50, cmp.Or(t.maxRun(), t.Prediction.P50))
	}
	return b.From.Add(-(length - min(t.Saved, length)))
}

// assumedRunTime stands in for the run time of a task that has no prediction and no limit.
const assumedRunTime = time.Hour

// tooLongForBooking reports whether only its run time keeps a task off GPUs that are booked for later.
func (pl *placer) tooLongForBooking(p *pool, t *Task) bool {
	return slices.ContainsFunc(pl.bookings.All(), func(b *booking.Entry) bool { return b.Pool == p.Name && pl.now < b.From && !pl.mayUseBooked(t, b) })
}

// findBooked places a task on its tenant's booked GPUs, which would otherwise stay idle.
func (pl *placer) findBooked(t *Task, q placement.Query) (parts []work.Part) {
	r := q.Request
	if r.GPUs == 0 {
		return nil
	}
	for _, b := range pl.bookings.All() {
		if b.Tenant != t.Spec.Tenant || b.Pool != q.Pool || pl.now < b.From || pl.now >= b.To {
			continue
		}
		parts = nil
		for _, h := range pl.cluster.Hosts {
			if h.Pool != b.Pool || !pl.cluster.AllowsHost(&r, h) {
				continue
			}
			var free []work.Slice
			for _, n := range h.GPUs {
				g, m := pl.cluster.GPUs[n], pl.cluster.Geometry(n).Model
				if slices.Contains(b.GPUs, n) && !q.Blocked[pl.cluster.ModelOf(n)] && len(g.Held) == 0 && pl.cluster.Usable(n) && (len(r.Models) == 0 || slices.Contains(r.Models, m.Key)) && m.ServesWhole(r.GPUs, r.GPUMemMiB) {
					free = append(free, work.Slice{GPU: n, Mode: gpu.ModeWhole, Milli: 1000})
				}
			}
			cpu, mem := h.CPUMilli, h.MemMiB
			for len(free) >= r.GPUs && cpu >= r.CPUMilli && mem >= r.MemMiB && len(parts) < r.Count() {
				parts = append(parts, work.Part{Host: h.Number, Slices: free[:r.GPUs:r.GPUs], CPUMilli: r.CPUMilli, MemMiB: r.MemMiB})
				free = free[r.GPUs:]
				cpu -= r.CPUMilli
				mem -= r.MemMiB
			}
		}
		if len(parts) == r.Count() {
			return parts
		}
	}
	return nil
}
