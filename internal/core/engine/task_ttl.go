package engine

import (
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine/booking"
	"github.com/gpupool/gpupool/internal/core/engine/timer"
	"github.com/gpupool/gpupool/internal/core/queue"
	"github.com/gpupool/gpupool/internal/core/work"
)

// ttlPolicy expires queued tasks. A TTL counts only the time for which a task is blocked by other tenants. A task is
// blocked if it could not start even with all of its own tenant's leases (allocations) and reservations freed.
//
// A sub-queue (queue.SubQueue) holds the tasks with the same tenant and request. They are blocked together, so each
// sub-queue has one stopwatch, and each task records the reading at which it joined. Only expiries are journaled, not
// stopwatches: after a restart or a failover every TTL starts again.
//
// For example, a task with a TTL of 10 minutes that joins when the stopwatch reads 3 minutes expires when it reads 13.
// Its timer is set as if the stopwatch never stopped, and checkTTL looks at the actual reading when the timer fires.
type ttlPolicy struct {
	*step
	bookings    *booking.Calendar
	pools       *poolStore
	leases      *leaseStore
	placer      *placer
	explainer   *explainer
	stopwatches map[stopwatchKey]*stopwatch // of the sub-queues that have tasks with a TTL
	stale       bool                        // something changed since the last update
	nextUpdate  work.Time                   // earliest next update while updates are rate-limited
}

// newTTLPolicy takes the stores and components that it uses.
func newTTLPolicy(st *step, s *stores, pl *placer, ex *explainer) *ttlPolicy {
	return &ttlPolicy{
		step:        st,
		bookings:    s.bookings,
		pools:       s.pools,
		leases:      s.leases,
		placer:      pl,
		explainer:   ex,
		stopwatches: map[stopwatchKey]*stopwatch{},
	}
}

// While there are more than maxItemsForExactTTL leases and sub-queues, the stopwatches are updated once per
// ttlResolution instead of after every change, which keeps the cost of a Step independent of them.
const (
	maxItemsForExactTTL = 256
	ttlResolution       = time.Second
)

// stopwatch measures how long the tasks of a sub-queue have been blocked by other tenants.
type stopwatch struct {
	running  bool
	since    work.Time        // when it was last started or stopped
	total    time.Duration    // its reading at since
	dormant  []*Task          // tasks whose timers fired while it was stopped
	isExempt func(*Task) bool // ttlPolicy.isExempt
}

func (w *stopwatch) read(now work.Time) time.Duration {
	if !w.running {
		return w.total
	}
	return w.total + now.Sub(w.since)
}

// ttlUse is how much of its TTL a queued task has used.
type ttlUse struct {
	stopwatch *stopwatch    // nil until the task is runnable: an array's limit may hold it back
	offset    time.Duration // the used time is the stopwatch's reading plus this
	queuedAt  work.Time     // the Task.QueuedAt of the wait that is being measured
	due       work.Time     // when its timer fires
}

type stopwatchKey struct {
	pool        *pool
	subQueueKey queue.SubQueueKey
}

// mayExpire reports whether a task is subject to a TTL. A task that has already run, or for which others are being
// preempted, never expires. A backfill reservation suspends the pool's default TTL, but not a TTL that the user set.
func (t *Task) mayExpire() bool {
	r := t.Reservation()
	return t.IsQueued() && t.inQueue && t.Spec.TTL > 0 &&
		t.StartedAt == 0 && // It has never run.
		(r == nil || (!r.preempts() && !t.Spec.TTLIsPoolDefault)) // No reservation suspends its TTL.
}

// ttlUsed is how long a task has waited for other tenants since it was last queued.
func (t *Task) ttlUsed(now work.Time) time.Duration {
	switch {
	case t.ttl.queuedAt != t.QueuedAt: // The record is of an earlier wait.
		return 0
	case t.ttl.stopwatch == nil:
		return t.ttl.offset
	}
	return t.ttl.offset + t.ttl.stopwatch.read(now)
}

// QueueExpiresAt is when a task expires if it goes on waiting for other tenants. It is 0 while its TTL is not counting.
func (t *Task) QueueExpiresAt() work.Time {
	w := t.ttl.stopwatch
	if !t.mayExpire() || w == nil || !w.running || w.isExempt(t) {
		return 0
	}
	return w.since.Add(t.Spec.TTL - t.ttlUsed(w.since))
}

// restartTTLs gives every queued task its whole TTL after recovery.
func (tt *ttlPolicy) restartTTLs() {
	tt.stopwatches = map[stopwatchKey]*stopwatch{}
	tt.stale = true
	tt.nextUpdate = 0
	tt.pools.ttlPending.reset()
	for _, t := range tt.tasks { // map order is irrelevant: the iterations are independent
		t.ttl = ttlUse{}
		tt.pools.startTTL(t)
	}
}

// updateTTLs starts and stops the stopwatches at the end of a Step.
func (tt *ttlPolicy) updateTTLs() {
	for t := range tt.pools.ttlPending.drain {
		if t.mayExpire() {
			tt.ensureStopwatch(t)
		}
	}
	if len(tt.stopwatches) == 0 {
		return
	}

	// Skip the update if nothing has changed, and postpone it if updates are rate-limited.
	changed := len(tt.out.Facts) > 0 || slices.ContainsFunc(tt.pools.all, func(p *pool) bool { return p.scheduled })
	if !changed && !tt.stale {
		return
	}
	if len(tt.leases.byKey)+len(tt.stopwatches) > maxItemsForExactTTL && tt.now < tt.nextUpdate {
		if !tt.stale { // Otherwise the timer is already set.
			tt.timers.Add(tt.nextUpdate, timer.TTLStopwatches, work.Owner{})
		}
		tt.stale = true
		return
	}
	tt.stale = false
	tt.nextUpdate = tt.now.Add(ttlResolution)

	// The first task of each sub-queue stands for all of its tasks.
	byTenant := map[string][]*Task{}
	for key := range tt.stopwatches { // map order is irrelevant: each sub-queue is judged by itself
		if subQueue := key.pool.queue.SubQueue(key.subQueueKey); subQueue != nil {
			byTenant[subQueue.Tenant] = append(byTenant[subQueue.Tenant], tt.tasks[subQueue.First().ID])
		} else {
			delete(tt.stopwatches, key)
		}
	}
	tt.findBlocked(byTenant, tt.setBlocked)
}

// ensureStopwatch creates the stopwatch of t's sub-queue if necessary, and attaches t to it. Tasks of a throttled array
// are attached later, by setBlocked, when the array may start them.
func (tt *ttlPolicy) ensureStopwatch(t *Task) {
	key := stopwatchKey{t.pool, t.subQueueKey}
	w := tt.stopwatches[key]
	if w == nil {
		w = &stopwatch{isExempt: tt.isExempt}
		tt.stopwatches[key] = w
	}
	if t.subQueueKey.Array == 0 { // It is not in a throttled array, one that limits how many tasks run at once.
		tt.attach(w, t)
	}
}

// attach starts measuring t's TTL with w.
func (tt *ttlPolicy) attach(w *stopwatch, t *Task) {
	if t.ttl.stopwatch == nil && t.mayExpire() {
		t.ttl = ttlUse{stopwatch: w, offset: t.ttlUsed(tt.now) - w.read(tt.now), queuedAt: t.QueuedAt}
		tt.armTTL(t)
	}
}

// setBlocked starts or stops the stopwatch of the sub-queue whose first task is given.
func (tt *ttlPolicy) setBlocked(first *Task, blocked bool) {
	w := tt.stopwatches[stopwatchKey{first.pool, first.subQueueKey}]
	w.total = w.read(tt.now)
	w.since = tt.now
	w.running = blocked

	subQueue := first.pool.queue.SubQueue(first.subQueueKey)
	detached := func(t *Task) bool { return t.ttl.stopwatch != w || !t.mayExpire() }
	if !blocked {
		if len(w.dormant) > 2*subQueue.Len() { // Most entries are stale, so compact the list.
			w.dormant = slices.DeleteFunc(w.dormant, detached)
		}
		return
	}

	// The stopwatch is running, so set the timers again that fired while it was stopped.
	for _, t := range w.dormant {
		if !detached(t) {
			tt.armTTL(t)
		}
	}
	w.dormant = nil
	// In a throttled array, the TTL counts only for the tasks that the array's limit would let start.
	if a := tt.arrays[first.subQueueKey.Array]; a != nil {
		for _, x := range subQueue.Items()[:min(subQueue.Len(), a.freeSlots())] {
			tt.attach(w, tt.tasks[x.ID])
		}
	}
}

// armTTL sets a task's timer to the earliest time at which it can expire. After a server restart, it waits at least
// until the backends have had time to report which GPUs are free.
func (tt *ttlPolicy) armTTL(t *Task) {
	t.ttl.due = max(tt.now.Add(t.Spec.TTL-t.ttlUsed(tt.now)), tt.recoveryGraceEnd)
	tt.timers.Add(t.ttl.due, timer.TTL, work.Owner{Task: t.ID})
}

// checkTTL expires a task whose timer has fired, if it has used up its TTL.
func (tt *ttlPolicy) checkTTL(t *Task) {
	t.ttl.due = 0
	switch w := t.ttl.stopwatch; {
	case !w.running:
		w.dormant = append(w.dormant, t)
	case t.ttlUsed(tt.now) < t.Spec.TTL:
		tt.armTTL(t)
	case tt.isExempt(t): // Restart its TTL, so that it does not expire the moment it loses the exemption.
		t.ttl.offset = -w.read(tt.now)
		tt.armTTL(t)
	default:
		tt.emit(StateChanged{t.ID, work.Expired, work.TTLExpired.Reasonf(
			"its queue TTL expired after %s blocked by other tenants; last reason: %s",
			t.Spec.TTL, tt.explainer.firstObstacle(t).Msg)})
	}
}

// isExempt reports whether a task is exempt from its pool's default TTL, which is meant to shed only excess backlog. A
// task is exempt if it is its tenant's first in the queue, or if it and the tenant's tasks ahead of it fit within the
// tenant's fair share.
func (tt *ttlPolicy) isExempt(t *Task) bool {
	if !t.Spec.TTLIsPoolDefault {
		return false
	}

	// A task's size is the largest of its GPUs, CPU and memory, each expressed in thousandths of a GPU.
	size := func(t *Task) int {
		need := tt.pools.quota.Demand(t.pool.Name, tt.demandOf(t))
		return max(need.BlockedMilli, need.CPUAsGPUMilli, need.MemoryAsGPUMilli, 1)
	}
	ahead := 0                                          // the total size of the tenant's tasks that are ahead of t
	for subQueue := range t.pool.queue.AllSubQueues() { // map order is irrelevant: a sum of whole numbers
		if subQueue.Tenant == t.Tenant() {
			n, _ := slices.BinarySearchFunc(subQueue.Items(), t.item, queue.Item.Compare)
			ahead += n * size(tt.tasks[subQueue.First().ID])
		}
	}

	capacity, _, _ := tt.cluster.Capacity(t.pool.Name)
	_, entitled, _ := t.pool.shares.FairShare(tt.now, t.Tenant())
	// entitled is a fraction of the pool. Adding 1 lets an exact fit pass despite rounding.
	return ahead == 0 || float64(ahead+size(t)) < entitled*float64(capacity)+1
}

// findBlocked reports for each of the given queued tasks, listed by tenant, whether other tenants
// block it. It costs a walk over all leases and a placement search for each task.
func (tt *ttlPolicy) findBlocked(byTenant map[string][]*Task, report func(t *Task, blocked bool)) {
	var leases map[string][]*Lease
	for tenant, tasks := range byTenant { // map order is irrelevant: each iteration undoes its changes
		// First report and drop the tasks that other tenants cannot be blocking, which needs no search.
		tasks = slices.DeleteFunc(tasks, func(t *Task) bool {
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
func (tt *ttlPolicy) mayBeBlockedByOthers(t *Task) bool {
	p := t.pool
	if !tt.othersUse(p, t.Tenant()) || tt.placer.awaitsMaintenance(t) {
		return false
	}
	r := p.requestOf(t)
	// No limit of its own stops it, and it would fit if the usable hosts were empty.
	return tt.placer.whyOverLimit(t).Code == "" && tt.cluster.Feasible(p.Name, r, true)
}

// othersUse reports whether any other tenant holds, has reserved or has booked something in a pool.
func (tt *ttlPolicy) othersUse(p *pool, tenant string) bool {
	_, holding := p.shares.CountOtherTenants(tenant)
	return holding > 0 || p.parked > 0 ||
		slices.ContainsFunc(p.Reservations, func(r *Reservation) bool { return tt.tasks[r.Task].Tenant() != tenant }) ||
		slices.ContainsFunc(tt.bookings.All(), func(b *booking.Entry) bool { return b.Pool == p.Name && b.Tenant != tenant })
}

func (tt *ttlPolicy) leasesByTenant() map[string][]*Lease {
	out := map[string][]*Lease{}
	for _, l := range tt.leases.byKey { // map order is irrelevant: all of a tenant's are freed together
		out[l.tenant()] = append(out[l.tenant()], l)
	}
	return out
}

// withoutTenant frees a tenant's leases and lifts its reservations, until undo is called. It also lifts those for which no
// GPU is waiting yet, because they keep nothing from the tenant.
func (tt *ttlPolicy) withoutTenant(tenant string, leases []*Lease) (undo func()) {
	var suspended []*Reservation
	for _, p := range tt.pools.all {
		for _, r := range p.Reservations {
			if r.inForce && (tt.tasks[r.Task].Tenant() == tenant || !r.preempts() && !tt.hasWaitingGPU(r)) {
				tt.suspendReservation(r)
				suspended = append(suspended, r)
			}
		}
	}

	trial := tt.cluster.Try()
	for _, l := range leases {
		for i, p := range l.Parts {
			if p.Phase != PhaseFreed {
				trial.Free(l.owner(i), p.Part)
			}
		}
	}
	return func() {
		trial.Undo()
		for _, r := range suspended {
			tt.enforceReservation(r)
		}
	}
}

// fits reports whether t fits on the GPUs that other tenants neither hold nor have booked. For a non-preemptible task,
// it also excludes the GPUs lent by other tenants' parked (suspended) tasks.
func (tt *ttlPolicy) fits(t *Task) bool {
	defer tt.hideFromPlacement(tt.placer.bookedGPUs(t))()
	ofOtherTenant := func(o *Task) bool { return o.Tenant() != t.Tenant() }
	lentByOthers := slices.DeleteFunc(tt.placer.forbiddenLentGPUs(t), func(g int) bool {
		return !slices.ContainsFunc(tt.leases.parkedTasksByGPU[g], ofOtherTenant)
	})
	defer tt.hideFromPlacement(lentByOthers)()
	return tt.cluster.Find(tt.placer.query(t)) != nil
}

// othersFillTrainingCapacity reports whether other tenants' training alone leaves too little for t, given the GPUs that
// the pool sets aside for inference and interactive work (its latency reserve). own is the leases of t's tenant.
func (tt *ttlPolicy) othersFillTrainingCapacity(t *Task, own []*Lease) bool {
	p := t.pool
	need := tt.minMilli(t)
	if !tt.blockedByLatencyReserve(t) {
		return false
	}
	others := p.trainingMilli
	for _, l := range own {
		if tt.trainsIn(p, l) {
			others -= l.milli()
		}
	}
	capacity := tt.trainingCapacity(p)
	return need <= capacity && others+need > capacity
}

// Expiry is a queued task whose TTL is counting.
type Expiry struct {
	Pool     string
	Priority work.Priority
	TTL      time.Duration
	At       work.Time
}

// Expiring lists, in no order, the first task to expire of each sub-queue whose TTL is counting. It
// costs a walk over those sub-queues.
func (e *Engine) Expiring() (out []Expiry) {
	for key, w := range e.ttl.stopwatches { // map order is irrelevant: callers are promised none
		subQueue := key.pool.queue.SubQueue(key.subQueueKey)
		if subQueue == nil || !w.running {
			continue
		}
		first := Expiry{Pool: key.pool.Name, Priority: subQueue.Priority, At: never}
		for _, x := range subQueue.Items() {
			// Compare the times first, because QueueExpiresAt may have to walk all sub-queues.
			if t := e.env.tasks[x.ID]; e.env.now.Add(t.Spec.TTL-t.ttlUsed(e.env.now)) < first.At && t.QueueExpiresAt() != 0 {
				first.TTL = t.Spec.TTL
				first.At = t.QueueExpiresAt()
			}
		}
		if first.At != never {
			out = append(out, first)
		}
	}
	return out
}
