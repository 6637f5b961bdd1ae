package book

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine/calendar"
	"github.com/gpupool/gpupool/internal/core/engine/filter"
	"github.com/gpupool/gpupool/internal/core/engine/lease"
	"github.com/gpupool/gpupool/internal/core/engine/quota"
	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/placement"
	"github.com/gpupool/gpupool/internal/core/work"
)

// Policy grants and enforces advance reservations. Until a booking starts, other tenants may
// use its GPUs (Placer.LatestStart). Tasks that are still there are warned and then preempted. Each
// GPU that its tenant does not use is released.
type Policy struct {
	*state.Step
	quota      *quota.Ledger
	bookings   *calendar.Calendar
	predictor  *state.Predictor
	pools      *state.PoolStore
	guarantees *filter.Guarantees
	placer     *filter.Placer
	lifecycle  *lease.Lifecycle
}

// NewPolicy takes the stores and components that it uses.
func NewPolicy(st *state.Step, s *state.Stores, g *filter.Guarantees, pl *filter.Placer, lc *lease.Lifecycle) *Policy {
	return &Policy{
		Step:       st,
		quota:      s.Quota,
		bookings:   s.Bookings,
		predictor:  s.Predictor,
		pools:      s.Pools,
		guarantees: g,
		placer:     pl,
		lifecycle:  lc,
	}
}

func (bp *Policy) validate(ev Book) error {
	switch {
	case bp.pools.ByName[ev.Pool] == nil:
		return work.NotFoundf("pool %q not found: gpupool pools lists them", ev.Pool)
	case bp.quota.Tenant(ev.Tenant) == nil:
		return work.NotFoundf("tenant %q not found: an admin can create it with gpupool tenants create %s",
			ev.Tenant, ev.Tenant)
	case ev.GPUs < 1 || ev.Duration <= 0:
		return work.Invalidf("a booking needs at least one GPU and a positive duration")
	}
	return nil
}

// answerRepetition replies with the tenant's booking that has the request's idempotency key, if there is one.
func (bp *Policy) answerRepetition(ev Book) (isRepeated bool, _ error) {
	for _, b := range bp.bookings.All() {
		switch {
		case ev.IdempotencyKey == "" || b.IdempotencyKey != ev.IdempotencyKey || b.Tenant != ev.Tenant:
		case b.Fingerprint != ev.Fingerprint:
			return true, work.Conflictf("this idempotency key has made booking %d, from another request: send a new key", b.ID)
		default:
			bp.Out.Task = work.TaskID(b.ID)
			return true, nil
		}
	}
	return false, nil
}

// Book grants a booking, or says why it cannot.
func (bp *Policy) Book(ev Book) error {
	if isRepeated, err := bp.answerRepetition(ev); isRepeated {
		return err
	}
	if err := bp.validate(ev); err != nil {
		return err
	}
	p := bp.pools.ByName[ev.Pool]
	if inPool := bp.Cluster.Kinds(p.Name); ev.Kind != "" && len(bp.allowedKinds(ev)) == 0 {
		return work.Invalidf("pool %s has no GPU of the kind %q: its kinds are %s", p.Name, ev.Kind, cmp.Or(strings.Join(inPool, ", "), "not known yet"))
	}

	ev.From, ev.Kind = max(ev.From, bp.Now), cmp.Or(ev.Kind, bp.defaultKind(p, ev))
	b, refusal := bp.plan(ev)
	if refusal != nil {
		if e, ok := errors.AsType[*work.Error](refusal); ok {
			e.Msg += bp.describeEarliestStart(ev)
		}
		return refusal
	}
	b.IdempotencyKey, b.Fingerprint = ev.IdempotencyKey, ev.Fingerprint
	bp.Out.Task = work.TaskID(b.ID) // The reply carries the booking's ID in this field.
	bp.Emit(state.Booked{Booking: *b})
	return nil
}

// defaultKind returns the pool's default kind, if that could ever hold a booking within its tenant's quota, or else "".
func (bp *Policy) defaultKind(p *state.Pool, ev Book) string {
	kinds := slices.DeleteFunc(bp.Cluster.Kinds(p.Name), func(key string) bool {
		return !work.IsKind(p.DefaultKind, key) || !bp.quota.MayEverUse(ev.Tenant, key, 1000*ev.GPUs) ||
			len(bp.SuitableGPUs(p, work.Request{GPUs: 1, Models: []string{key}})) < ev.GPUs
	})
	return strings.Join(kinds, "|")
}

// allowedKinds returns the models of its pool that a request names.
func (bp *Policy) allowedKinds(ev Book) []string {
	inPool := bp.Cluster.Kinds(ev.Pool)
	return slices.DeleteFunc(work.Kinds(ev.Kind, inPool), func(key string) bool { return !slices.Contains(inPool, key) })
}

// plan returns the booking that a valid request would get. It changes nothing.
func (bp *Policy) plan(ev Book) (*work.Booking, error) {
	p := bp.pools.ByName[ev.Pool]
	b := &work.Booking{ID: bp.bookings.NextID(), Tenant: ev.Tenant, Pool: p.Name, From: ev.From, To: ev.From.Add(ev.Duration), By: ev.By}
	b.ByOperator, b.AllowedKinds = ev.Operator, bp.allowedKinds(ev)
	wanted := fmt.Sprint(ev.GPUs, " GPUs")
	if ev.Kind != "" {
		wanted += " of the kind " + strings.Join(b.AllowedKinds, " or ")
	}
	if err := bp.checkLimits(p, bp.quota.Tenant(ev.Tenant), b, ev.GPUs); err != nil {
		return nil, err
	}

	gpus := bp.chooseGPUs(b, ev.GPUs, false /* spareReserved */)
	if len(gpus) < ev.GPUs {
		return nil, bp.whyTooFew(b, ev.GPUs, wanted, len(gpus))
	}
	if !ev.Operator && bp.beginsWithinADay(b) {
		if gpus = bp.chooseGPUs(b, ev.GPUs, true /* spareReserved */); len(gpus) < ev.GPUs {
			return nil, work.Conflictf("cannot book %s: only %d are available in pool %s at that time, because others are reserved "+
				"for a queued task of another tenant; only an operator can book those less than a day ahead", wanted, len(gpus), p.Name)
		}
	}
	b.GPUs = gpus
	b.Kind = bp.KindToShow(b)
	if bp.beginsWithinADay(b) {
		*b = bp.fitToLimit(*b)
	}
	if b.From == bp.Now && len(b.OpenGPUs) > 0 {
		return nil, work.OverLimitf("the quota limit of %s leaves room for %d of these %d GPUs beside its tasks: book fewer, or end a task first",
			bp.describeLimited(b.Tenant), len(b.GPUs)-len(b.OpenGPUs), len(b.GPUs))
	}
	// Preemption cannot reclaim booked GPUs, so they must not be needed for others' guaranteed quota.
	if reason := bp.guarantees.NonPreemptibleUsage().WhyCannotAdd(b.Tenant, bp.guarantees.WholeParts(b.GPUs), int(p.LatencyReserveGPUs*1000)); reason != "" {
		return nil, work.OverLimitf("a booking may use only its %s's guaranteed quota and GPUs that are guaranteed to no one; %s",
			bp.quota.PartyWord(b.Tenant), reason)
	}
	if !ev.Operator && bp.beginsWithinADay(b) && bp.forbidsReservedTask(b) {
		return nil, work.Conflictf("cannot book %d GPUs: the GPUs that are guaranteed to no one are reserved for a queued task of "+
			"another tenant, which cannot be preempted; only an operator can book those less than a day ahead", ev.GPUs)
	}
	return b, nil
}

// whyTooFew explains why a booking of n GPUs, which wanted describes, can get only some.
func (bp *Policy) whyTooFew(b *work.Booking, n int, wanted string, available int) error {
	if all := bp.maintenanceDuring(b); all != nil {
		return work.Conflictf("cannot book %s: booking %d has all GPUs of pool %s from %s to %s", wanted, all.ID, b.Pool, all.From.Text(), all.To.Text())
	}
	var overLimit error
	anyWithinLimit := false
	for _, kind := range bp.Cluster.Kinds(b.Pool) {
		if len(b.AllowedKinds) == 0 || slices.Contains(b.AllowedKinds, kind) {
			err := bp.checkKindLimit(b, kind, n)
			overLimit, anyWithinLimit = cmp.Or(overLimit, err), anyWithinLimit || err == nil
		}
	}
	if overLimit != nil && !anyWithinLimit {
		return overLimit
	}
	err := work.Errorf(work.CodeConflict, "cannot book %s: only %d are available in pool %s at that time; "+
		"gpupool book lists other bookings; a booking has GPUs of one kind, spares the models' floor, and never preempts a task that has already started, "+
		"so it gets GPUs only if their tasks' time limits end in time",
		wanted, available, b.Pool)
	if overLimit != nil {
		err.Msg += "; on another kind, " + overLimit.Error()
	}
	return err
}

// checkKindLimit rejects n GPUs of one model for a booking, if at some time they and the others of its tenant or team
// exceed a limit on that model.
func (bp *Policy) checkKindLimit(b *work.Booking, model string, n int) error {
	for entry := range bp.quota.Levels(b.Tenant) {
		for _, booked := range bp.bookedAtOneTime(b, bp.isOf(entry)) {
			if err := bp.quota.CheckBookedModel(entry, model, n, booked); err != nil {
				return err
			}
		}
	}
	return nil
}

func (bp *Policy) isOf(entry string) func(*calendar.Entry) bool {
	return func(o *calendar.Entry) bool { return bp.quota.Covers(entry, o.Tenant) }
}

// bookedAtOneTime returns the GPUs of some other bookings at b's start, and at each of their starts during b.
func (bp *Policy) bookedAtOneTime(b *work.Booking, counts func(*calendar.Entry) bool) (sets [][]int) {
	var others []*calendar.Entry
	starts := []work.Time{b.From}
	for _, o := range bp.bookings.All() {
		if counts(o) && o.ID != b.ID && !o.All && o.From < b.To && b.From < o.To { // A limit spans all pools.
			others, starts = append(others, o), append(starts, max(o.From, b.From))
		}
	}
	for _, at := range starts {
		var booked []int
		for _, o := range others {
			if o.From <= at && at < o.To {
				booked = append(booked, bp.bookings.GPUs(o)...)
			}
		}
		sets = append(sets, booked)
	}
	return sets
}

// forbidsReservedTask reports whether a booking would use up what the guaranteed quotas leave to another tenant's
// non-preemptible task, for which GPUs are reserved.
func (bp *Policy) forbidsReservedTask(b *work.Booking) bool {
	if !bp.quota.AnyGuarantee() {
		return false
	}
	with := bp.guarantees.UsageWithout(nil)
	for _, part := range bp.guarantees.WholeParts(b.GPUs) {
		with.Add(b.Tenant, part)
	}
	return slices.ContainsFunc(bp.pools.ByName[b.Pool].BackfillReservations(), func(r *state.Reservation) bool {
		t := bp.Tasks[r.Task]
		size := []work.Part{{QuotaOnlyMilli: bp.MinMilli(t)}}
		return t.Tenant() != b.Tenant && t.NonPreemptible() && with.WhyCannotAdd(t.Tenant(), size, t.MilliReservedForInference()) != ""
	})
}

// describeEarliestStart says when a refused booking could begin instead, or returns "". It tries the times at which an
// obstacle ends.
func (bp *Policy) describeEarliestStart(ev Book) string {
	const (
		maxTries     = 256             // Each walks all GPUs.
		timeToRetype = 5 * time.Minute // The day that a reservation keeps moves on while the user reads.
	)
	ends := []work.Time{bp.Now.Add(filter.DistantBooking + timeToRetype)}
	for _, b := range bp.bookings.All() {
		ends = append(ends, b.To)
	}
	for _, l := range bp.placer.Leases.ByKey { // map order is irrelevant: sorted below
		ends = append(ends, bp.LatestReleaseTime(l.OwningTask))
	}
	for _, r := range bp.pools.ByName[ev.Pool].Reservations {
		ends = append(ends, bp.latestEndOf(r))
	}
	var starts []work.Time
	for _, at := range ends {
		if ev.From < at && at < state.Never {
			starts = append(starts, filter.TruncateToMinute(at.Add(time.Minute-1)))
		}
	}
	slices.Sort(starts)
	starts = slices.Compact(starts)
	for _, ev.From = range starts[:min(len(starts), maxTries)] {
		if b, err := bp.plan(ev); err == nil && len(b.OpenGPUs) == 0 {
			return "; it could begin at " + ev.From.Text()
		}
	}
	return ""
}

// checkLimits enforces the pool's booking limits, and the quota limits of the tenant and its team.
func (bp *Policy) checkLimits(p *state.Pool, tenant *work.Tenant, b *work.Booking, n int) error {
	limits := p.Booking
	open := 0   // the tenant's bookings
	booked := 0 // the GPUs of those that overlap b
	for _, o := range bp.bookings.All() {
		if o.Tenant != tenant.Name || o.All {
			continue
		}
		open++
		if o.Overlaps(b) {
			booked += len(o.GPUs)
		}
	}
	switch {
	case limits.MaxDuration == 0:
		return work.Conflictf("pool %s does not accept bookings", p.Name)
	case b.To.Sub(b.From) > limits.MaxDuration:
		return work.OverLimitf("pool %s accepts bookings of up to %s, and this one is for %s",
			p.Name, work.FormatDuration(limits.MaxDuration), work.FormatDuration(b.To.Sub(b.From)))
	case b.From.Sub(bp.Now) > limits.MaxAdvance:
		return work.OverLimitf("pool %s accepts bookings up to %s ahead: try again after %s",
			p.Name, work.FormatDuration(limits.MaxAdvance), b.From.Add(-limits.MaxAdvance).Text())
	case open >= limits.MaxPerTenant:
		return work.OverLimitf("tenant %s has reached its limit of %d bookings in pool %s: cancel one with gpupool book remove",
			tenant.Name, open, p.Name)
	}
	err := bp.quota.CheckBooked(tenant.Name, n+booked)
	if team := bp.quota.TeamOf(tenant.Name); team != "" {
		for _, booked := range bp.bookedAtOneTime(b, bp.isOf(team)) {
			err = cmp.Or(err, bp.quota.CheckBooked(team, n+len(booked)))
		}
	}
	return err
}

// bookableBy returns a test for the GPUs that the models and the queue leave to a booking of n. Like an oversized task, it
// takes GPUs of the models' floor only if the pool is too small otherwise.
func (bp *Policy) bookableBy(b *work.Booking, n int, spareReserved bool) func(gpu int) bool {
	p := bp.pools.ByName[b.Pool]
	kept := bp.placer.FloorGPUs(p)
	if len(kept) > 0 {
		beside := bp.placer.FloorBeside(p, work.Request{GPUs: 1, Members: n}, true /* onlyUsable */)
		kept = kept[:min(max(beside, p.Floor.PinnedGPUs), len(kept))]
	}
	return func(g int) bool { return !slices.Contains(kept, g) && !(spareReserved && bp.reservedForOthers(b, g)) }
}

// chooseGPUs picks up to n GPUs of one model, since a task cannot mix models.
func (bp *Policy) chooseGPUs(b *work.Booking, n int, spareReserved bool) (best []int) {
	mayHave := bp.bookableBy(b, n, spareReserved)
	tried := map[string]bool{}
	for _, first := range bp.Cluster.GPUs {
		if !tried[first.Model] && (len(b.AllowedKinds) == 0 || slices.Contains(b.AllowedKinds, first.Model)) {
			tried[first.Model] = true
			if bp.checkKindLimit(b, first.Model, n) != nil {
				continue
			}
			allowed := func(g int) bool { return bp.GPUAt(g).Model == first.Model && mayHave(g) }
			if gpus := bp.chooseAmong(b, n, allowed); len(gpus) > len(best) {
				best = gpus
			}
		}
	}
	return best
}

// chooseAmong picks up to n GPUs on as few hosts as possible, preferring those expected to be free first.
func (bp *Policy) chooseAmong(b *work.Booking, n int, allowed func(gpu int) bool) (out []int) {
	type candidate struct {
		gpu    int
		freeAt work.Time
	}
	// allFreeAt is when the first n candidates of a host are all free.
	allFreeAt := func(candidates []candidate, n int) work.Time {
		if len(candidates) == 0 {
			return state.Never
		}
		return candidates[min(n, len(candidates))-1].freeAt
	}

	var hosts [][]candidate // for each host, its bookable GPUs, earliest first
	for _, h := range bp.Cluster.Hosts {
		if h.Pool != b.Pool || !h.Up {
			continue
		}
		var candidates []candidate
		for _, g := range h.GPUs {
			at, bookable := bp.availableAt(b, bp.GPUAt(g))
			// The tenant's quota must allow n GPUs of this model. Quota is counted in thousandths of a GPU.
			if bookable && allowed(g) && bp.quota.MayEverUse(b.Tenant, bp.GPUAt(g).Model, 1000*n) {
				if bp.quota.AnyGuarantee() && bp.guarantees.NonPreemptibleUsage().Covers(b.Tenant, g) {
					at = -1 // Sort it first: it is non-preemptible already, so no guaranteed quota is affected.
				}
				candidates = append(candidates, candidate{g, at})
			}
		}
		slices.SortStableFunc(candidates, func(x, y candidate) int { return cmp.Compare(x.freeAt, y.freeAt) })
		hosts = append(hosts, candidates)
	}

	for len(out) < n && len(hosts) > 0 {
		left := n - len(out)
		best := slices.MaxFunc(hosts, func(x, y []candidate) int { // the host that supplies the most GPUs, then the earliest
			return cmp.Or(cmp.Compare(min(len(x), left), min(len(y), left)), cmp.Compare(allFreeAt(y, left), allFreeAt(x, left)))
		})
		if len(best) == 0 {
			break
		}
		for _, s := range best[:min(len(best), left)] {
			out = append(out, s.gpu)
		}
		// Remove the chosen host, which its first GPU identifies.
		hosts = slices.DeleteFunc(hosts, func(x []candidate) bool { return len(x) == 0 || x[0].gpu == best[0].gpu })
	}
	slices.Sort(out)
	return out
}

// availableAt is when a GPU is expected to be free, and whether it can be booked.
func (bp *Policy) availableAt(b *work.Booking, g *placement.GPU) (at work.Time, bookable bool) {
	conflicts := func(o *calendar.Entry) bool {
		return o.ID != b.ID && o.Overlaps(b) && slices.Contains(o.GPUs, g.Number)
	}
	if g.Health.OutOfService() || slices.ContainsFunc(bp.bookings.All(), conflicts) {
		return 0, false
	}
	if !slices.Contains(b.GPUs, g.Number) && bp.preemptorWouldOverlap(b, g.Number) {
		return 0, false
	}
	holders := bp.LeasesOnGPU(g.Number)
	for _, t := range bp.guarantees.Leases.ParkedTasksByGPU[g.Number] { // Suspended (parked) tasks may reclaim this GPU.
		if !t.HasLostClaim() {
			holders = append(holders, t.CurrentLease)
		}
	}
	for _, l := range holders {
		at = max(at, bp.predictor.ExpectedEnd(l))
		// Another tenant's task blocks the booking unless its time limit ends first; a predicted end is not enough. The
		// exception is a preemptible task on a GPU that b already has: it started subject to the booking.
		mayOverlap := l.Tenant() != b.Tenant && !l.Closing && !l.OwningTask.IsModelWorker() && bp.LatestReleaseTime(l.OwningTask) > b.From
		if mayOverlap && (l.OwningTask.Spec.NoPreempt || !slices.Contains(b.GPUs, g.Number)) {
			return at, false
		}
	}
	return at, true
}

// preemptorWouldOverlap reports whether a GPU is being freed for another tenant's task that could still run when b begins.
// That task starts there whatever is booked (Placer.mayStartLate), so it counts like one that has started.
func (bp *Policy) preemptorWouldOverlap(b *work.Booking, gpu int) bool {
	return slices.ContainsFunc(bp.pools.ByName[b.Pool].Reservations, func(r *state.Reservation) bool {
		t := bp.Tasks[r.Task]
		isOthersJob := t.Tenant() != b.Tenant && !t.IsModelWorker()
		getsGPU := r.Preempts() && slices.Contains(state.GPUsOf(r.Parts), gpu)
		return isOthersJob && getsGPU && bp.LastStartToEndBy(t, b.From) < r.At
	})
}

// reservedForOthers reports whether a GPU is reserved for another tenant's task that may not have ended when b begins.
func (bp *Policy) reservedForOthers(b *work.Booking, gpu int) bool {
	return slices.ContainsFunc(bp.pools.ByName[b.Pool].Reservations, func(r *state.Reservation) bool {
		return !r.Preempts() && bp.Tasks[r.Task].Tenant() != b.Tenant && slices.Contains(state.GPUsOf(r.Parts), gpu) && bp.latestEndOf(r) > b.From
	})
}

// latestEndOf is by when time limits will have ended the tasks in a reservation's way and then its own, or never.
func (bp *Policy) latestEndOf(r *state.Reservation) work.Time {
	start := max(bp.Now, r.At)
	for _, g := range state.GPUsOf(r.Parts) {
		for _, l := range bp.LeasesOnGPU(g) {
			start = max(start, bp.ReleaseAtLimit(l))
		}
		for _, parked := range bp.placer.Leases.ParkedTasksByGPU[g] {
			start = max(start, bp.LatestReleaseTime(parked))
		}
	}
	endFromNow := bp.LatestReleaseTime(bp.Tasks[r.Task])
	if start == state.Never || endFromNow == state.Never {
		return state.Never
	}
	return start.Add(endFromNow.Sub(bp.Now))
}

type (
	// Book requests an advance reservation, starting no earlier than now. Its ID is returned in Output.Task.
	Book struct {
		Tenant, Pool string
		GPUs         int
		From         work.Time
		Duration     time.Duration
		By           string
		Operator     bool   // may take GPUs that are reserved for a queued task
		Kind         string // of the GPUs, as work.Kinds reads it; "" for any

		IdempotencyKey, Fingerprint string // see work.Booking
	}
	// Unbook cancels an advance reservation.
	Unbook struct {
		ID uint64
		By string
	}
)
