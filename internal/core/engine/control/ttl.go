package control

import (
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine/calendar"
	"github.com/gpupool/gpupool/internal/core/engine/explain"
	"github.com/gpupool/gpupool/internal/core/engine/filter"
	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/engine/timer"
	"github.com/gpupool/gpupool/internal/core/queue"
	"github.com/gpupool/gpupool/internal/core/work"
)

// TTLPolicy expires queued tasks. A TTL counts only the time for which a task is blocked by other tenants. A task is
// blocked if it could not start even with all of its own tenant's leases (allocations) and reservations freed.
//
// A sub-queue (queue.SubQueue) holds the tasks with the same tenant and request. They are blocked together, so each
// sub-queue has one stopwatch, and each task records the reading at which it joined. Only expiries are journaled, not
// stopwatches: after a restart or a failover every TTL starts again.
//
// For example, a task with a TTL of 10 minutes that joins when the stopwatch reads 3 minutes expires when it reads 13.
// Its timer is set as if the stopwatch never stopped, and CheckTTL looks at the actual reading when the timer fires.
type TTLPolicy struct {
	*state.Step
	bookings    *calendar.Calendar
	pools       *state.PoolStore
	leases      *state.LeaseStore
	placer      *filter.Placer
	explainer   *explain.Explainer
	Stopwatches map[stopwatchKey]*state.Stopwatch // of the sub-queues that have tasks with a TTL
	Stale       bool                              // something changed since the last update
	NextUpdate  work.Time                         // earliest next update while updates are rate-limited
}

// NewTTLPolicy takes the stores and components that it uses.
func NewTTLPolicy(st *state.Step, s *state.Stores, pl *filter.Placer, ex *explain.Explainer) *TTLPolicy {
	return &TTLPolicy{
		Step:        st,
		bookings:    s.Bookings,
		pools:       s.Pools,
		leases:      s.Leases,
		placer:      pl,
		explainer:   ex,
		Stopwatches: map[stopwatchKey]*state.Stopwatch{},
	}
}

// While there are more than MaxItemsForExactTTL leases and sub-queues, the stopwatches are updated once per
// TTLResolution instead of after every change, which keeps the cost of a Step independent of them.
const (
	MaxItemsForExactTTL = 256
	TTLResolution       = time.Second
)

type stopwatchKey struct {
	Pool        *state.Pool
	SubQueueKey queue.SubQueueKey
}

// RestartTTLs gives every queued task its whole TTL after recovery.
func (tt *TTLPolicy) RestartTTLs() {
	tt.Stopwatches = map[stopwatchKey]*state.Stopwatch{}
	tt.Stale = true
	tt.NextUpdate = 0
	tt.pools.TTLPending.Reset()
	for _, t := range tt.Tasks { // map order is irrelevant: the iterations are independent
		t.TTL = state.TTLUse{}
		tt.pools.StartTTL(t)
	}
}

// Shift follows a step of the clock, which no stopwatch counts.
func (tt *TTLPolicy) Shift(by time.Duration) {
	work.Shift(by, &tt.NextUpdate)
	all := map[*state.Stopwatch]bool{}
	for _, w := range tt.Stopwatches { // map order is irrelevant: a set
		all[w] = true
	}
	for _, t := range tt.Tasks { // map order is irrelevant: a set
		if t.TTL.Stopwatch != nil { // Its sub-queue may be gone.
			all[t.TTL.Stopwatch] = true
		}
	}
	for w := range all { // map order is irrelevant: the stopwatches are independent
		work.Shift(by, &w.Since)
	}
}

// UpdateTTLs starts and stops the stopwatches at the end of a Step.
func (tt *TTLPolicy) UpdateTTLs() {
	for t := range tt.pools.TTLPending.Drain {
		if t.MayExpire() {
			tt.ensureStopwatch(t)
		}
	}
	if len(tt.Stopwatches) == 0 {
		return
	}

	// Skip the update if nothing has changed, and postpone it if updates are rate-limited.
	changed := len(tt.Out.Facts) > 0 || slices.ContainsFunc(tt.pools.All, func(p *state.Pool) bool { return p.Scheduled })
	if !changed && !tt.Stale {
		return
	}
	if len(tt.leases.ByKey)+len(tt.Stopwatches) > MaxItemsForExactTTL && tt.Now < tt.NextUpdate {
		if !tt.Stale { // Otherwise the timer is already set.
			tt.Timers.Add(tt.NextUpdate, timer.TTLStopwatches, work.Owner{})
		}
		tt.Stale = true
		return
	}
	tt.Stale = false
	tt.NextUpdate = tt.Now.Add(TTLResolution)

	// The first task of each sub-queue stands for all of its tasks.
	byTenant := map[string][]*state.Task{}
	for key := range tt.Stopwatches { // map order is irrelevant: each sub-queue is judged by itself
		if subQueue := key.Pool.Queue.SubQueue(key.SubQueueKey); subQueue != nil {
			byTenant[subQueue.Tenant] = append(byTenant[subQueue.Tenant], tt.Tasks[subQueue.First().ID])
		} else {
			delete(tt.Stopwatches, key)
		}
	}
	tt.findBlocked(byTenant, tt.setBlocked)
}

// ensureStopwatch creates the stopwatch of t's sub-queue if necessary, and attaches t to it. Tasks of a throttled array
// are attached later, by setBlocked, when the array may start them.
func (tt *TTLPolicy) ensureStopwatch(t *state.Task) {
	key := stopwatchKey{t.Pool, t.SubQueueKey}
	w := tt.Stopwatches[key]
	if w == nil {
		w = &state.Stopwatch{IsExempt: tt.isExempt}
		tt.Stopwatches[key] = w
	}
	if t.SubQueueKey.Array == 0 { // It is not in a throttled array, one that limits how many tasks run at once.
		tt.attach(w, t)
	}
}

// attach starts measuring t's TTL with w.
func (tt *TTLPolicy) attach(w *state.Stopwatch, t *state.Task) {
	if t.TTL.Stopwatch == nil && t.MayExpire() {
		t.TTL = state.TTLUse{Stopwatch: w, Offset: t.TTLUsed(tt.Now) - w.Read(tt.Now), QueuedAt: t.QueuedAt}
		tt.armTTL(t)
	}
}

// setBlocked starts or stops the stopwatch of the sub-queue whose first task is given.
func (tt *TTLPolicy) setBlocked(first *state.Task, blocked bool) {
	w := tt.Stopwatches[stopwatchKey{first.Pool, first.SubQueueKey}]
	w.Total = w.Read(tt.Now)
	w.Since = tt.Now
	w.Running = blocked

	subQueue := first.Pool.Queue.SubQueue(first.SubQueueKey)
	detached := func(t *state.Task) bool { return t.TTL.Stopwatch != w || !t.MayExpire() }
	if !blocked {
		if len(w.Dormant) > 2*subQueue.Len() { // Most entries are stale, so compact the list.
			w.Dormant = slices.DeleteFunc(w.Dormant, detached)
		}
		return
	}

	// The stopwatch is running, so set the timers again that fired while it was stopped.
	for _, t := range w.Dormant {
		if !detached(t) {
			tt.armTTL(t)
		}
	}
	w.Dormant = nil
	// In a throttled array, the TTL counts only for the tasks that the array's limit would let start.
	if a := tt.Arrays[first.SubQueueKey.Array]; a != nil {
		for _, x := range subQueue.Items()[:min(subQueue.Len(), a.FreeSlots())] {
			tt.attach(w, tt.Tasks[x.ID])
		}
	}
}

// armTTL sets a task's timer to the earliest time at which it can expire. After a server restart, it waits at least
// until the backends have had time to report which GPUs are free.
func (tt *TTLPolicy) armTTL(t *state.Task) {
	t.TTL.Due = max(tt.Now.Add(t.Spec.TTL-t.TTLUsed(tt.Now)), tt.RecoveryGraceEnd)
	tt.Timers.Add(t.TTL.Due, timer.TTL, work.Owner{Task: t.ID})
}

// CheckTTL expires a task whose timer has fired, if it has used up its TTL.
func (tt *TTLPolicy) CheckTTL(t *state.Task) {
	t.TTL.Due = 0
	switch w := t.TTL.Stopwatch; {
	case !w.Running:
		w.Dormant = append(w.Dormant, t)
	case t.TTLUsed(tt.Now) < t.Spec.TTL:
		tt.armTTL(t)
	case tt.isExempt(t): // Restart its TTL, so that it does not expire the moment it loses the exemption.
		t.TTL.Offset = -w.Read(tt.Now)
		tt.armTTL(t)
	default:
		tt.Emit(state.StateChanged{Task: t.ID, State: work.Expired, Reason: work.TTLExpired.Reasonf(
			"its queue TTL expired after %s blocked by other tenants; last reason: %s",
			t.Spec.TTL, tt.explainer.FirstObstacle(t).Msg)})
	}
}

// isExempt reports whether a task is exempt from its pool's default TTL, which is meant to shed only excess backlog. A
// task is exempt if it is its tenant's first in the queue, or if it and the tenant's tasks ahead of it fit within the
// tenant's fair share.
func (tt *TTLPolicy) isExempt(t *state.Task) bool {
	if !t.Spec.TTLIsPoolDefault {
		return false
	}

	// A task's size is the largest of its GPUs, CPU and memory, each expressed in thousandths of a GPU.
	size := func(t *state.Task) int {
		need := tt.pools.Quota.Demand(t.Pool.Name, tt.DemandOf(t))
		return max(need.BlockedMilli, need.CPUAsGPUMilli, need.MemoryAsGPUMilli, 1)
	}
	ahead := 0                                          // the total size of the tenant's tasks that are ahead of t
	for subQueue := range t.Pool.Queue.AllSubQueues() { // map order is irrelevant: a sum of whole numbers
		if subQueue.Tenant == t.Tenant() {
			n, _ := slices.BinarySearchFunc(subQueue.Items(), t.Item, queue.Item.Compare)
			ahead += n * size(tt.Tasks[subQueue.First().ID])
		}
	}

	capacity, _, _ := tt.Cluster.Capacity(t.Pool.Name)
	entitled := t.Pool.Shares.OwnShare(t.Tenant())
	// entitled is a fraction of the pool. Adding 1 lets an exact fit pass despite rounding.
	return ahead == 0 || float64(ahead+size(t)) < entitled*float64(capacity)+1
}

// findBlocked reports for each of the given queued tasks, listed by tenant, whether other tenants
// block it. It costs a walk over all leases and a placement search for each task.
func (tt *TTLPolicy) findBlocked(byTenant map[string][]*state.Task, report func(t *state.Task, blocked bool)) {
	var leases map[string][]*state.Lease
	for tenant, tasks := range byTenant { // map order is irrelevant: each iteration undoes its changes
		// First report and drop the tasks that other tenants cannot be blocking, which needs no search.
		tasks = slices.DeleteFunc(tasks, func(t *state.Task) bool {
			mayBeBlocked := tt.mayBeBlockedByOthers(t)
			if !mayBeBlocked {
				report(t, false)
			}
			return !mayBeBlocked
		})
		if len(tasks) == 0 {
			continue
		}
		if leases == nil {
			leases = tt.leasesByTenant()
		}
		undo := tt.withoutTenant(tenant, leases[tenant])
		for _, t := range tasks {
			report(t, !tt.fits(t) || tt.othersFillTrainingCapacity(t, leases[tenant]))
		}
		undo()
	}
}

// mayBeBlockedByOthers reports whether a task waits for something that another tenant could be holding.
func (tt *TTLPolicy) mayBeBlockedByOthers(t *state.Task) bool {
	p := t.Pool
	if !tt.othersUse(p, t.Tenant()) || tt.placer.AwaitsMaintenance(t) {
		return false
	}
	r := p.RequestOf(t)
	// No limit of its own stops it, and it would fit if the usable hosts were empty.
	return tt.placer.WhyOverLimit(t).Code == "" && tt.Cluster.Feasible(p.Name, r, true)
}

// othersUse reports whether any other tenant holds, has reserved or has booked something in a pool.
func (tt *TTLPolicy) othersUse(p *state.Pool, tenant string) bool {
	_, holding := p.Shares.CountOtherTenants(tenant)
	return holding > 0 || p.Parked > 0 ||
		slices.ContainsFunc(p.Reservations, func(r *state.Reservation) bool { return tt.Tasks[r.Task].Tenant() != tenant }) ||
		slices.ContainsFunc(tt.bookings.All(), func(b *calendar.Entry) bool { return b.Pool == p.Name && b.Tenant != tenant })
}

func (tt *TTLPolicy) leasesByTenant() map[string][]*state.Lease {
	out := map[string][]*state.Lease{}
	for _, l := range tt.leases.ByKey { // map order is irrelevant: all of a tenant's are freed together
		out[l.Tenant()] = append(out[l.Tenant()], l)
	}
	return out
}

// withoutTenant frees a tenant's leases and lifts its reservations, until undo is called. It also lifts those for which no
// GPU is waiting yet, because they keep nothing from the tenant.
func (tt *TTLPolicy) withoutTenant(tenant string, leases []*state.Lease) (undo func()) {
	var suspended []*state.Reservation
	for _, p := range tt.pools.All {
		for _, r := range p.Reservations {
			if r.InForce && (tt.Tasks[r.Task].Tenant() == tenant || !r.Preempts() && !tt.HasWaitingGPU(r)) {
				tt.SuspendReservation(r)
				suspended = append(suspended, r)
			}
		}
	}

	trial := tt.Cluster.Try()
	for _, l := range leases {
		for i, p := range l.Parts {
			if p.Phase != state.PhaseFreed {
				trial.Free(l.Owner(i), p.Part)
			}
		}
	}
	return func() {
		trial.Undo()
		for _, r := range suspended {
			tt.EnforceReservation(r)
		}
	}
}

// fits reports whether t fits on the GPUs that other tenants neither hold nor have booked. For a non-preemptible task,
// it also excludes the GPUs lent by other tenants' parked (suspended) tasks.
func (tt *TTLPolicy) fits(t *state.Task) bool {
	defer tt.HideFromPlacement(tt.placer.BookedGPUs(t))()
	ofOtherTenant := func(o *state.Task) bool { return o.Tenant() != t.Tenant() }
	lentByOthers := slices.DeleteFunc(tt.placer.ForbiddenLentGPUs(t), func(g int) bool {
		return !slices.ContainsFunc(tt.leases.ParkedTasksByGPU[g], ofOtherTenant)
	})
	defer tt.HideFromPlacement(lentByOthers)()
	return tt.Cluster.Find(tt.placer.Query(t)) != nil
}

// othersFillTrainingCapacity reports whether other tenants' training alone leaves too little for t, given the GPUs that
// the pool sets aside for inference and interactive work (its latency reserve). own is the leases of t's tenant.
func (tt *TTLPolicy) othersFillTrainingCapacity(t *state.Task, own []*state.Lease) bool {
	p := t.Pool
	need := tt.MinMilli(t)
	if !tt.BlockedByLatencyReserve(t) {
		return false
	}
	others := p.TrainingMilli
	for _, l := range own {
		if tt.TrainsIn(p, l) {
			others -= l.Milli()
		}
	}
	capacity := tt.TrainingCapacity(p)
	return need <= capacity && others+need > capacity
}

// Expiry is a queued task whose TTL is counting.
type Expiry struct {
	Pool     string
	Priority work.Priority
	TTL      time.Duration
	At       work.Time
}
