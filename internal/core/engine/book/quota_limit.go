package book

import (
	"maps"
	"slices"

	"github.com/gpupool/gpupool/internal/core/engine/calendar"
	"github.com/gpupool/gpupool/internal/core/engine/filter"
	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/work"
)

// A booking keeps its GPUs empty from a day before it begins. Together with its tenant's tasks, that could be twice the
// tenant's quota limit. Such a booking moves to GPUs that the tenant has anyway, which costs nobody anything. Where it
// cannot move, the GPUs that the limit would not let it use are open to others (work.Booking.OpenGPUs).
//
// Against a team's limit, the team mates' older bookings count too, but not their tasks within that limit. A booking is its owner's,
// and nobody else's ordinary task can take it away. What they hold beyond the limit counts, or bookings in turn would add up.

// EnforceLimits fits each booking of the next day to its tenant's quota limit, and reports whether any changed.
// It follows a scheduling cycle, and walks all leases for each such booking of a tenant with limits.
func (bp *Policy) EnforceLimits() (changed bool) {
	if !slices.ContainsFunc(bp.pools.All, func(p *state.Pool) bool { return p.Scheduled }) {
		return false
	}
	for _, b := range slices.Clone(bp.bookings.All()) {
		changed = bp.enforceLimit(b) || changed
	}
	return changed
}

// enforceLimit stops no task: a booking that has begun gives up an open GPU that another tenant uses.
func (bp *Policy) enforceLimit(b *calendar.Entry) (changed bool) {
	if b.All || !bp.beginsWithinADay(&b.Booking) || len(bp.bookings.GPUs(b)) < len(b.GPUs) {
		return false
	}
	fitted := bp.fitToLimit(b.Booking)
	const why = "other tenants' jobs started there while its tenant's tasks or bookings on other GPUs filled its quota limit"
	taken := slices.DeleteFunc(slices.Clone(fitted.OpenGPUs), func(g int) bool { return !bp.outlastedByOthers(&fitted, g) })
	if bp.Now >= b.From && len(taken) > 0 {
		fitted.Shrink(taken, why)
	}
	switch {
	case len(fitted.GPUs) == 0:
		bp.End(b, fitted.Shrunk)
	case slices.Equal(fitted.GPUs, b.GPUs) && slices.Equal(fitted.OpenGPUs, b.OpenGPUs):
		return false
	default:
		bp.release(b, state.Booked{Booking: fitted})
	}
	return true
}

func (bp *Policy) beginsWithinADay(b *work.Booking) bool {
	return b.From.Sub(bp.Now) <= filter.DistantBooking
}

// fitToLimit returns a booking with the GPUs that it should have, and those of them that should be open.
func (bp *Policy) fitToLimit(b work.Booking) work.Booking {
	b.OpenGPUs = nil
	if !bp.quota.HasLimits(b.Tenant) {
		return b
	}
	kept, lasting := bp.keptByTenantOf(&b)
	moved := bp.moveOnto(b, kept, true /* acrossHosts */)
	if bp.countHosts(moved) > bp.countHosts(b.GPUs) { // A task's GPUs must be on one host.
		moved = bp.moveOnto(b, kept, false /* acrossHosts */)
	}
	b.GPUs = moved

	// The GPUs that others use go first, which spares their tasks.
	excess := bp.beyondLimit(&b, lasting)
	for _, isUsed := range []bool{true, false} {
		for _, g := range slices.Backward(b.GPUs) {
			if len(b.OpenGPUs) < excess && lasting[g] == 0 && bp.outlastedByOthers(&b, g) == isUsed {
				b.OpenGPUs = append(b.OpenGPUs, g)
			}
		}
	}
	slices.Sort(b.OpenGPUs)
	return b
}

// keptByTenantOf returns what a booking's tenant keeps from others by its tasks and its older bookings of the next day,
// in thousandths by GPU. lasting is the part that it may still keep when b begins.
func (bp *Policy) keptByTenantOf(b *work.Booking) (kept, lasting map[int]int) {
	kept, lasting = bp.heldByTasks(b, func(tenant string) bool { return tenant == b.Tenant })
	for _, o := range bp.bookings.All() {
		if o.Tenant == b.Tenant && o.ID < b.ID && !o.All && bp.beginsWithinADay(&o.Booking) {
			for _, g := range bp.bookings.KeptGPUs(o) {
				if kept[g] = 1000; o.Overlaps(b) {
					lasting[g] = 1000
				}
			}
		}
	}
	return kept, lasting
}

// heldByTasks is keptByTenantOf for the tasks of some tenants.
func (bp *Policy) heldByTasks(b *work.Booking, counts func(tenant string) bool) (held, lasting map[int]int) {
	held, lasting = map[int]int{}, map[int]int{}
	for _, l := range bp.placer.Leases.ByKey { // map order is irrelevant: sums of whole numbers
		if !counts(l.Tenant()) || l.Closing || l.Claim.Ended {
			continue
		}
		lasts := bp.LatestReleaseTime(l.OwningTask) > b.From.Add(bp.Grace(l.OwningTask))
		for _, p := range l.Parts {
			for _, s := range slices.Concat(p.Slices, p.ParkedSlices) {
				if p.Phase == state.PhaseFreed || !bp.HostAt(p.Host).Up {
					continue
				}
				if held[s.GPU] = min(held[s.GPU]+s.Milli, 1000); lasts {
					lasting[s.GPU] = min(lasting[s.GPU]+s.Milli, 1000)
				}
			}
		}
	}
	return held, lasting
}

// matesBeyondLimit returns what team mates' tasks may hold beyond the team's limits when b begins, in thousandths by GPU. It leaves
// out the GPUs of the team's bookings, which count as such.
func (bp *Policy) matesBeyondLimit(team string, b *work.Booking) map[int]int {
	_, beyond := bp.heldByTasks(b, func(tenant string) bool { return tenant != b.Tenant && bp.quota.AreMates(tenant, b.Tenant) })
	for _, g := range slices.Concat(append(bp.bookedAtOneTime(b, bp.isOf(team)), b.GPUs)...) {
		delete(beyond, g)
	}
	limit, total, byModel := bp.quota.LimitMilli(team), 0, map[string]int{}
	for _, g := range slices.Sorted(maps.Keys(beyond)) {
		model, milli := bp.GPUAt(g).Model, beyond[g]
		if (limit == 0 || total < limit) && !bp.quota.IsModelUsedUp(team, model, byModel[model]) {
			total, byModel[model] = total+milli, byModel[model]+milli
			delete(beyond, g)
		}
	}
	return beyond
}

// beyondLimit counts the GPUs of a booking of which its tenant could use no part while it keeps these others.
func (bp *Policy) beyondLimit(b *work.Booking, others map[int]int) int {
	n, team := bp.beyondLimitOf(b.Tenant, b, others), bp.quota.LimitedTeamOf(b.Tenant)
	if team == "" {
		return n
	}
	isOlder := func(o *calendar.Entry) bool { return o.ID < b.ID && bp.quota.AreMates(o.Tenant, b.Tenant) }
	beyond := bp.matesBeyondLimit(team, b)
	for _, booked := range bp.bookedAtOneTime(b, isOlder) {
		withMates := maps.Clone(others)
		for g, milli := range beyond { // map order is irrelevant: the iterations are independent
			withMates[g] = min(withMates[g]+milli, 1000)
		}
		for _, g := range booked {
			withMates[g] = 1000
		}
		n = max(n, bp.beyondLimitOf(team, b, withMates))
	}
	return n
}

// describeLimited names whose limits hold for a tenant.
func (bp *Policy) describeLimited(tenant string) string {
	team := bp.quota.LimitedTeamOf(tenant)
	switch {
	case team == "":
		return work.DescribeHolder(tenant)
	case bp.quota.HasOwnLimits(tenant):
		return work.DescribeHolder(tenant) + " or " + work.DescribeHolder(team)
	}
	return work.DescribeHolder(team)
}

func (bp *Policy) beyondLimitOf(entry string, b *work.Booking, others map[int]int) int {
	model, total, ofModel := bp.GPUAt(b.GPUs[0]).Model, 0, 0
	for g, milli := range others { // map order is irrelevant: sums of whole numbers
		if slices.Contains(b.GPUs, g) {
			continue
		}
		total += milli
		if bp.GPUAt(g).Model == model {
			ofModel += milli
		}
	}
	limit := bp.quota.LimitMilli(entry)
	for usable := range b.GPUs {
		if limit > 0 && total+1000*usable >= limit || bp.quota.IsModelUsedUp(entry, model, ofModel+1000*usable) {
			return len(b.GPUs) - usable
		}
	}
	return 0
}

// moveOnto exchanges a booking's GPUs for those that its tenant keeps anyway, until the two are within its limit.
func (bp *Policy) moveOnto(b work.Booking, kept map[int]int, acrossHosts bool) []int {
	b.GPUs = slices.Clone(b.GPUs)
	targets := slices.Sorted(maps.Keys(kept))
	for i, from := range slices.Backward(b.GPUs) {
		if kept[from] > 0 || bp.beyondLimit(&b, kept) == 0 {
			continue
		}
		for _, to := range targets {
			if (acrossHosts || bp.GPUAt(to).Host == bp.GPUAt(from).Host) && bp.mayExchange(&b, from, to) {
				b.GPUs[i] = to
				break
			}
		}
	}
	slices.Sort(b.GPUs)
	return b.GPUs
}

// mayExchange reports whether a booking can have one GPU for another without taking anything from other tenants.
func (bp *Policy) mayExchange(b *work.Booking, from, to int) bool {
	g, p := bp.GPUAt(to), bp.pools.ByName[b.Pool]
	isLike := g.Model == bp.GPUAt(from).Model && bp.HostAt(g.Host).Pool == b.Pool && bp.InService(g)
	if !isLike || slices.Contains(b.GPUs, to) || bp.outlastedByOthers(b, to) || slices.Contains(bp.placer.FloorGPUs(p), to) {
		return false
	}
	if _, bookable := bp.availableAt(b, g); !bookable {
		return false
	}
	staysBooked := slices.ContainsFunc(bp.bookings.All(), func(o *calendar.Entry) bool { return o.ID != b.ID && slices.Contains(o.GPUs, from) })
	if !staysBooked && bp.GPUAt(from).IsUnallocated() && !bp.placer.Leases.IsClaimed(from) {
		return true // Any task that waits for the one GPU can have the other at once.
	}
	return !bp.reservedForOthers(b, to) && bp.guarantees.NonPreemptibleUsage().WhyCannotAdd(b.Tenant, bp.guarantees.WholeParts([]int{to}), 0) == ""
}

// outlastedByOthers reports whether another tenant's task may still hold a GPU when a booking begins.
func (bp *Policy) outlastedByOthers(b *work.Booking, gpu int) bool {
	return slices.ContainsFunc(bp.LeasesOnGPU(gpu), func(l *state.Lease) bool {
		return l.Tenant() != b.Tenant && !l.Closing && bp.LatestReleaseTime(l.OwningTask) > b.From
	})
}

func (bp *Policy) countHosts(gpus []int) int {
	hosts := map[int]bool{}
	for _, g := range gpus {
		hosts[bp.GPUAt(g).Host] = true
	}
	return len(hosts)
}
