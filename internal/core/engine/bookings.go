package engine

import (
	"cmp"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine/booking"
	"github.com/gpupool/gpupool/internal/core/engine/quota"
	"github.com/gpupool/gpupool/internal/core/placement"
	"github.com/gpupool/gpupool/internal/core/work"
)

// bookingPolicy grants and enforces advance reservations. Until a booking starts, other tenants may
// use its GPUs (placer.latestStart). Tasks that are still there are warned and then preempted. Each
// GPU that its tenant does not use is released.
type bookingPolicy struct {
	*step
	quota      *quota.Ledger
	bookings   *booking.Calendar
	predictor  *predictor
	pools      *poolStore
	guarantees *guarantees
	lifecycle  *lifecycle
}

func (bp *bookingPolicy) book(ev Book) error {
	p, x := bp.pools.byName[ev.Pool], bp.quota.Tenant(ev.Tenant)
	switch {
	case p == nil:
		return work.Errorf(work.CodeNotFound, "pool %q not found: gpupool pools lists them", ev.Pool)
	case x == nil:
		return work.Errorf(work.CodeNotFound, "tenant %q not found: an admin can create it with gpupool tenants create %s", ev.Tenant, ev.Tenant)
	case ev.GPUs < 1 || ev.For <= 0:
		return work.Errorf(work.CodeInvalid, "a booking needs at least one GPU and a positive duration")
	}
	from := max(ev.From, bp.now)
	b := &work.Booking{ID: bp.bookings.NextID(), Tenant: x.Name, Pool: p.Name, From: from, To: from.Add(ev.For), By: ev.By}
	if err := bp.checkLimits(p, x, b, ev.GPUs); err != nil {
		return err
	}
	b.GPUs = bp.chooseGPUs(b, ev.GPUs)
	if len(b.GPUs) < ev.GPUs {
		return work.Errorf(work.CodeConflict, "cannot book %d GPUs: only %d are available in pool %s at that time; gpupool book lists other bookings; a booking never preempts a task that has already started, so it gets GPUs only if their tasks' time limits end in time",
			ev.GPUs, len(b.GPUs), p.Name)
	}
	if why := bp.guarantees.pins().WhyNot(b.Tenant, bp.guarantees.wholeParts(b.GPUs), int(p.ReserveGPUs*1000)); why != "" {
		return work.Errorf(work.CodeLimit, "a booking may use only its tenant's guaranteed quota and GPUs that are guaranteed to no one; %s", why)
	}
	bp.out.Task = work.TaskID(b.ID)
	bp.emit(Booked{Booking: *b})
	return nil
}

// checkLimits enforces the pool's booking limits and the tenant's quota limit.
func (bp *bookingPolicy) checkLimits(p *pool, x *work.Tenant, b *work.Booking, n int) error {
	r := p.Booking
	open := 0
	booked := 0
	for _, o := range bp.bookings.All() {
		if o.Tenant == x.Name {
			open++
		}
		if o.Tenant == x.Name && o.Overlaps(b) {
			booked += len(o.GPUs)
		}
	}
	switch {
	case r.Longest == 0:
		return work.Errorf(work.CodeConflict, "pool %s does not accept bookings", p.Name)
	case b.To.Sub(b.From) > r.Longest:
		return work.Errorf(work.CodeLimit, "pool %s accepts bookings of up to %s, and this one is for %s", p.Name, work.FormatDuration(r.Longest), work.FormatDuration(b.To.Sub(b.From)))
	case b.From.Sub(bp.now) > r.Ahead:
		return work.Errorf(work.CodeLimit, "pool %s accepts bookings up to %s ahead: try again after %s", p.Name, work.FormatDuration(r.Ahead), b.From.Add(-r.Ahead).Text())
	case open >= r.Open:
		return work.Errorf(work.CodeLimit, "tenant %s has reached its limit of %d bookings in pool %s: cancel one with gpupool book remove", x.Name, open, p.Name)
	}
	return bp.quota.CheckBooked(x.Name, n+booked)
}

// chooseGPUs picks up to n GPUs on as few hosts as possible, preferring those expected to be free first.
func (bp *bookingPolicy) chooseGPUs(b *work.Booking, n int) []int {
	type spot struct {
		gpu int
		at  work.Time
	}
	// allFree is when the first n spots of a host are all free.
	allFree := func(of []spot, n int) work.Time {
		if len(of) == 0 {
			return never
		}
		return of[min(n, len(of))-1].at
	}
	var hosts [][]spot
	for _, h := range bp.cluster.Hosts {
		if h.Pool != b.Pool || !h.Up {
			continue
		}
		var of []spot
		for _, g := range h.GPUs {
			if at, can := bp.availableAt(b, bp.cluster.GPUs[g]); can && bp.quota.MayEverUse(b.Tenant, bp.cluster.GPUs[g].Model, 1000*n) {
				if bp.quota.AnyGuarantee() && bp.guarantees.pins().Covers(b.Tenant, g) { // Booking it again pins no more.
					at = -1
				}
				of = append(of, spot{g, at})
			}
		}
		slices.SortStableFunc(of, func(x, y spot) int { return cmp.Compare(x.at, y.at) })
		hosts = append(hosts, of)
	}
	var out []int
	for len(out) < n && len(hosts) > 0 {
		left := n - len(out)
		best := slices.MaxFunc(hosts, func(x, y []spot) int { // the most of the missing GPUs, then the soonest
			return cmp.Or(cmp.Compare(min(len(x), left), min(len(y), left)), cmp.Compare(allFree(y, left), allFree(x, left)))
		})
		if len(best) == 0 {
			break
		}
		for _, s := range best[:min(len(best), left)] {
			out = append(out, s.gpu)
		}
		hosts = slices.DeleteFunc(hosts, func(x []spot) bool { return len(x) == 0 || x[0].gpu == best[0].gpu })
	}
	slices.Sort(out)
	return out
}

// availableAt is when a GPU is expected to be free, and whether it can be booked.
func (bp *bookingPolicy) availableAt(b *work.Booking, g *placement.GPU) (at work.Time, can bool) {
	if g.Health.Out() || slices.ContainsFunc(bp.bookings.All(), func(o *booking.Entry) bool { return o.ID != b.ID && o.Overlaps(b) && slices.Contains(o.GPUs, g.Number) }) {
		return 0, false
	}
	holders := bp.leasesOnGPU(g.Number)
	for _, t := range bp.guarantees.leases.returnRights[g.Number] {
		holders = append(holders, t.lease)
	}
	for _, l := range holders {
		at = max(at, bp.predictor.expectedEnd(l))
		// A prediction is not enough. Only a task that started after the GPU was booked knows that it must leave.
		if l.task.Spec.Tenant != b.Tenant && !l.Closing && bp.limitEnd(l.task) > b.From && (l.task.nonPreemptible() || !slices.Contains(b.GPUs, g.Number)) {
			return at, false
		}
	}
	return at, true
}

func (bp *bookingPolicy) unbook(ev Unbook) error {
	b := bp.bookings.Get(ev.ID)
	if b == nil {
		return work.Errorf(work.CodeNotFound, "booking %d not found, or already ended", ev.ID)
	}
	bp.end(b, "cancelled by "+ev.By)
	return nil
}

func (bp *bookingPolicy) end(b *booking.Entry, why string) {
	bp.release(b, BookingOver{ID: b.ID, Why: why})
}

// release emits a fact that takes GPUs from a booking, and withdraws the recalls that were for them.
func (bp *bookingPolicy) release(b *booking.Entry, f Fact) {
	recalled := bp.lifecycle.intruders(b)
	bp.emit(f)
	for _, l := range recalled {
		bp.lifecycle.cancelRecall(l, "the booking has ended")
	}
}

// review warns, evicts or ends a booking, whichever is due, and sets the next review.
func (bp *bookingPolicy) review(b *booking.Entry) {
	wait := max(bp.pools.byName[b.Pool].Booking.Wait, time.Minute)
	used := b.Booking
	used.GPUs = slices.DeleteFunc(slices.Clone(bp.bookings.GPUs(b)), func(n int) bool {
		return !slices.ContainsFunc(bp.cluster.GPUs[n].Held, func(h placement.Held) bool { return h.Tenant == b.Tenant })
	})
	f, empty := BookingSeen{ID: b.ID, Empty: b.Empty}, max(b.Empty, bp.settledAt) // server downtime is not held against the tenant
	switch {
	case bp.now < b.From: // the notice period
		bp.replaceFailedGPUs(b)
		bp.warnIntruders(b)
		f.ReviewAt = b.From
	case bp.now >= b.To:
		bp.end(b, "it reached its end time")
		return
	case len(used.GPUs) == len(b.GPUs):
		f.ReviewAt = bp.now.Add(wait)
		f.Empty = 0
	case b.Empty == 0:
		f.ReviewAt = bp.now.Add(wait)
		f.Empty = bp.now
	case bp.now < empty.Add(wait):
		f.ReviewAt = empty.Add(wait)
	case len(used.GPUs) == 0:
		bp.end(b, "unused for "+work.FormatDuration(wait))
		return
	default:
		bp.release(b, Booked{Booking: used})
		f.ReviewAt = bp.now.Add(wait)
		f.Empty = 0
	}
	if bp.now >= b.From && slices.ContainsFunc(bp.lifecycle.intruders(b), (*Lease).waking) {
		f.ReviewAt = min(f.ReviewAt, bp.now.Add(time.Minute)) // a waking task is evicted once it runs
	}
	f.ReviewAt = min(f.ReviewAt, b.To)
	bp.emit(f)
	if bp.now >= b.From {
		bp.evictIntruders(b)
	}
	bp.pools.wake(bp.pools.byName[b.Pool])
}

func (bp *bookingPolicy) replaceFailedGPUs(b *booking.Entry) {
	out := func(n int) bool {
		g := bp.cluster.GPUs[n]
		return g.Health.Out() || !bp.cluster.Hosts[g.Host].Up
	}
	if there := bp.bookings.GPUs(b); len(there) == len(b.GPUs) && !slices.ContainsFunc(there, out) {
		return
	}
	again := b.Booking
	again.GPUs = bp.chooseGPUs(&again, len(b.GPUs))
	if len(again.GPUs) > 0 {
		bp.emit(Booked{Booking: again})
	}
}

func (bp *bookingPolicy) warnIntruders(b *booking.Entry) {
	for _, l := range bp.lifecycle.intruders(b) {
		bp.emit(Warned{l.Task, b.From, work.Reasonf(work.Preempted, "%s booked by %s from that time", gpusAre(b.GPUs), b.Tenant)})
	}
}

// evictIntruders skips tasks that are being suspended, which leave anyway, or woken, which would lose their work.
func (bp *bookingPolicy) evictIntruders(b *booking.Entry) {
	for _, l := range bp.lifecycle.intruders(b) {
		if l.task.State == work.Parked || l.Parts[0].Phase == PhaseSuspending {
			continue
		}
		action := work.MoveYield
		if l.task.onIdle() == work.IdlePark && l.task.FailedMoves == 0 && bp.parkable(l.task) { // parking loses no work
			action = work.MovePark
		}
		bp.lifecycle.evict(l, action, work.Reasonf(work.Preempted, "%s booked by %s until %s", gpusAre(b.GPUs), b.Tenant, b.To.Text()))
	}
}

func gpusAre(gpus []int) string {
	if len(gpus) == 1 {
		return work.GPUList(gpus) + " is"
	}
	return work.GPUList(gpus) + " are"
}
