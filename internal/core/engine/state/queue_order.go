package state

import (
	"math"
	"slices"

	"github.com/gpupool/gpupool/internal/core/queue"
	"github.com/gpupool/gpupool/internal/core/work"
)

// This file keeps each pool's queue and defines its order. Tasks are ordered by rank class (see rank), and within a
// class by sort key minus their tenant's fair-share head start. A sort key is a point in time, and earlier goes first.
//
// A parked task is suspended and has lent its GPUs. Waking it puts it in the queue, still in state Parked, to get GPUs
// again. Only such a woken task has a non-zero NegatedWokenTaskID in its sub-queue key.

// Enqueue computes a task's sort key and adds it to its pool's queue.
func (ps *PoolStore) Enqueue(t *Task) {
	t.SortKey = ps.SortKeyOf(t)
	if t.IsQueued() && t.LosesPosition() {
		t.SortKey = ps.backOfQueueKey(t)
	}
	ps.insert(t)
}

// insert adds a task to the queue with its existing sort key.
func (ps *PoolStore) insert(t *Task) {
	t.SubQueueKey = ps.SubQueueKeyOf(t)
	t.Item = queue.Item{ID: t.ID, SortKey: t.SortKey}
	t.InQueue = true
	added := t.Pool.Queue.Push(t.SubQueueKey, t.Item)
	if added && t.SubQueueKey.NegatedWokenTaskID == 0 && t.Spec.Request.NeedsNoGPU() {
		t.Pool.QueuedWithoutGPU++
	}
}

// SubQueueKeyOf returns the key that a task shares with all that fit where it does.
func (ps *PoolStore) SubQueueKeyOf(t *Task) queue.SubQueueKey {
	key := queue.SubQueueKey{
		Tenant:           t.Tenant(),
		Priority:         t.Spec.Priority,
		SubPriority:      t.Spec.SubPriority,
		PriorityGranted:  t.PriorityGranted,
		LatencySensitive: t.Spec.Class.LatencySensitive(),
		OnEnd:            t.OnEndOf != 0, // It is the command that runs after another task ends.
	}
	if t.IsParked() { // A woken task needs specific GPUs, so it gets a sub-queue of its own.
		key.NegatedWokenTaskID = -int(t.ID)
		return key
	}
	key.NonPreemptible = t.NonPreemptible()
	key.AgreedToRequeue = t.AgreedToRequeue()
	key.MayBorrowParked = t.MayBorrowParked()
	key.MayBorrowFloor = t.Pool.Floor != nil && ps.MayBorrowFloor(t)
	key.MayJoinModels = t.Spec.ByOwner && t.Request().IsFractional()
	key.Request = queue.ShapeOf(t.Request())
	if a := ps.Arrays[t.Array]; a != nil && a.Limit > 0 {
		key.Array = t.Array
	}
	return key
}

// enqueueArrival enqueues a task that has just become eligible, and records it as an arrival. The scheduler can try a
// single arrival without a full pass.
func (ps *PoolStore) enqueueArrival(t *Task) {
	ps.beginWait(t)
	t.Pool.Arrivals = append(t.Pool.Arrivals, t.ID)
}

func (ps *PoolStore) enqueueWoken(t *Task) {
	ps.countWaiting(t, 1)
	ps.enqueueArrival(t)
}

// requeue enqueues a task that has lost its lease.
func (ps *PoolStore) requeue(t *Task) {
	t.LegacyDue = 0 // Only journals of format 3 or older set this field.
	ps.countWaiting(t, 1)
	ps.beginWait(t)
}

func (ps *PoolStore) beginWait(t *Task) {
	t.QueuedAt = ps.Now
	ps.Enqueue(t)
	ps.StartTTL(t)
	ps.deadlines.setBackoffTimer(t)
}

// Dequeue takes a task out of its pool's queue, if it is in it.
func (ps *PoolStore) Dequeue(t *Task) {
	if !t.InQueue {
		return
	}
	t.InQueue = false
	removed := t.Pool.Queue.Remove(t.SubQueueKey, t.Item)
	if removed && t.SubQueueKey.NegatedWokenTaskID == 0 && t.Spec.Request.NeedsNoGPU() {
		t.Pool.QueuedWithoutGPU--
	}
}

// Withdraw removes a task from the queue and drops its reservation.
func (ps *PoolStore) Withdraw(t *Task) {
	ps.Dequeue(t)
	ps.unreserve(t)
}

// rebuildQueue recomputes the sub-queue and sort key of every queued task.
func (ps *PoolStore) rebuildQueue(p *Pool) {
	for _, t := range ps.QueuedTasks(p) {
		ps.Dequeue(t)
		ps.Enqueue(t)
		ps.StartTTL(t)
	}
}

// regroupQueue moves the tasks whose sub-queue depends on a setting that has changed. They keep their sort keys.
func (ps *PoolStore) regroupQueue(p *Pool) {
	for _, t := range ps.QueuedTasks(p) {
		if t.SubQueueKey != ps.SubQueueKeyOf(t) {
			ps.Dequeue(t)
			ps.insert(t)
			ps.StartTTL(t)
		}
	}
}

// QueuedTasks lists the tasks in a pool's queue by ID.
func (ps *PoolStore) QueuedTasks(p *Pool) (all []*Task) {
	for l := range p.Queue.AllSubQueues() { // map order is irrelevant: sorted below
		for _, x := range l.Items() {
			all = append(all, ps.Tasks[x.ID])
		}
	}
	slices.SortFunc(all, (*Task).compare)
	return all
}

// SubQueueHeads lists the first task of each of a pool's sub-queues, by ID.
func (ps *PoolStore) SubQueueHeads(p *Pool) (heads []*Task) {
	for subQueue := range p.Queue.AllSubQueues() { // map order is irrelevant: sorted below
		heads = append(heads, ps.Tasks[subQueue.First().ID])
	}
	slices.SortFunc(heads, (*Task).compare)
	return heads
}

// StartTTL has UpdateTTLs start the clock of a task's queue TTL (its maximum wait) at the end of this Step. Time
// already used in the current wait still counts. Call it when a task is enqueued or its TTL changes.
func (ps *PoolStore) StartTTL(t *Task) {
	// RecoveryGraceEnd == never means that the state is being recovered. RestartTTLs starts all TTLs afterwards.
	if ps.RecoveryGraceEnd == Never || !t.MayExpire() {
		return
	}
	t.TTL = TTLUse{Offset: t.TTLUsed(ps.Now), QueuedAt: t.QueuedAt}
	ps.TTLPending.add(t)
}

// sortKey orders a task among those of its tenant; lower goes first.
func (ps *PoolStore) sortKey(t *Task) work.Time {
	p, predicted := t.Pool, ps.Predictor.QueuedRunTime(t)
	j := queue.Job{
		Since:            t.EligibleSince,
		Priority:         t.Spec.Priority,
		SubPriority:      t.Spec.SubPriority,
		LatencySensitive: t.Spec.Class.LatencySensitive(),
		RunTime:          predicted.RankedLength(),
	}
	if t.Spec.Deadline != 0 && p.HighPriority.Allows(t.Tenant()) { // a deadline raises a task to high priority
		j.LatestStart = t.Spec.Deadline - work.Time(predicted.P90)
	}
	return queue.SortKey(j, p.WeightOfPriority())
}

// backOfQueueKey returns a sort key that puts t behind every task that is queued now.
func (ps *PoolStore) backOfQueueKey(t *Task) work.Time {
	key := t.SortKey
	for l := range t.Pool.Queue.AllSubQueues() { // map order is irrelevant: it takes the maximum
		for _, x := range l.Items() {
			// Tasks are compared by sort key minus their tenant's head start, so convert x's key to t's tenant.
			key = max(key, x.SortKey-ps.headStart(t.Pool, l.Tenant)+ps.headStart(t.Pool, t.Tenant())+1)
		}
	}
	return key
}

// headStart is the fair-share bonus that is subtracted from the sort keys of a tenant's tasks.
func (ps *PoolStore) headStart(p *Pool, tenant string) work.Time {
	_, headStart := ps.standing(p, tenant, 0)
	return headStart
}

// standing returns the fair-share class and head start of a tenant's party, as they would be if it held extraMilli more. What it
// holds counts at once. Past usage alone would leave a new sweep ahead of its colleagues for hours.
func (ps *PoolStore) standing(p *Pool, tenant string, extraMilli int) (class int, headStart work.Time) {
	used, entitled, effective := p.Shares.FairShare(ps.Now, tenant)
	capacity, _, _ := ps.Cluster.Capacity(p.Name)
	held := float64(p.Shares.HeldByParty(tenant)+extraMilli) / float64(max(capacity, 1))
	if !ps.IgnoresHeldGPUs { // The benchmarks' baselines rank by past usage alone.
		used = max(used, held)
	}
	return ps.FairShareClassOf(max(effective, held) / entitled), ps.HeadStartOf(used, entitled, p.WeightOfPriority())
}

// Rank returns the function that orders a pool's tasks. Woken tasks, tasks within their guaranteed quota and restricted
// high-priority tasks have classes of their own; the rest are classed by their tenant's fair-share usage. The sort key,
// which users can influence, matters only within a class.
func (ps *PoolStore) Rank(p *Pool) func(*queue.SubQueue, queue.Item) queue.Rank {
	return ps.RankAssuming(p, nil)
}

// RankAssuming is like Rank, but as if each tenant and team held as much more as extraMilli says.
func (ps *PoolStore) RankAssuming(p *Pool, extraMilli map[string]int) func(*queue.SubQueue, queue.Item) queue.Rank {
	return func(subQueue *queue.SubQueue, item queue.Item) queue.Rank {
		return ps.rank(ps.Tasks, p, &subQueue.SubQueueKey, item, extraMilli)
	}
}

// RankOf is the rank of one task, by RankAssuming. The task need not have been submitted, but it must have its SubQueueKey
// and Item.
func (ps *PoolStore) RankOf(t *Task, extraMilli map[string]int) queue.Rank {
	return ps.rank(taskIndex{t.ID: t}, t.Pool, &t.SubQueueKey, t.Item, extraMilli)
}

// rank takes an index and not a task, because most ranks need no look-up.
func (ps *PoolStore) rank(tasks taskIndex, p *Pool, subQueue *queue.SubQueueKey, item queue.Item, extra map[string]int) queue.Rank {
	ownMilli, extraMilli := extra[subQueue.Tenant], extra[ps.Quota.PartyOf(subQueue.Tenant)]
	class, headStart := ps.standing(p, subQueue.Tenant, extraMilli)
	if class == queue.BelowShare && ps.exceedsShare(p, subQueue, ownMilli) && ps.Now < tasks[item.ID].DemotionEnd() {
		class = queue.ExceedsShare
	}
	inTeam := p.Shares.ClassInTeam(ps.Now, subQueue.Tenant, ownMilli)
	switch {
	case subQueue.NegatedWokenTaskID < 0:
		class, inTeam = queue.Woken, 0
	case p.Floor != nil && ps.inheritsGPUs(tasks[item.ID]):
		return queue.Rank{Class: queue.Guaranteed, InTeam: math.MinInt, SortKey: math.MinInt64, ID: item.ID}
	case p.Floor != nil && ps.WithinFloor(tasks[item.ID]):
		class = queue.Guaranteed
	case ps.Quota.Claimable(subQueue.Tenant) > 0 && ps.WithinGuaranteeAfter(tasks[item.ID], extraMilli):
		class = queue.Guaranteed
		if ps.ClaimIsRoundedUp(tasks[item.ID]) {
			used, entitled, _ := p.Shares.FairShare(ps.Now, subQueue.Tenant)
			class, headStart = queue.RoundedUp, queue.StrictHeadStart(used, entitled)
			inTeam = 0 // Otherwise it would outweigh the turns that the parties take.
		}
	case p.Floor != nil && ps.AboveFloor(tasks[item.ID]):
		class = queue.AboveFloor
	case subQueue.Priority == work.High && tasks[item.ID].HasRestrictedPriority():
		class, inTeam = queue.RestrictedHigh, 0
	}
	return queue.Rank{Class: class, InTeam: inTeam, SortKey: item.SortKey - headStart, ID: item.ID}
}

// exceedsShare reports whether a sub-queue's task is too wide for what is left of its party's fair share. That share is
// rounded up to whole GPUs, so one GPU always fits. What team mates hold does not count, or their sweep would keep it demoted.
func (ps *PoolStore) exceedsShare(p *Pool, subQueue *queue.SubQueueKey, extraMilli int) bool {
	r := subQueue.Request
	beyondOneGPU := r.Members*(1000*r.GPUs+r.Milli+r.QuotaOnlyMilli) - 1000
	if beyondOneGPU <= 0 {
		return false
	}
	class, _ := ps.standing(p, subQueue.Tenant, extraMilli+beyondOneGPU-p.Shares.HeldByMates(subQueue.Tenant))
	return class == queue.AboveShare
}

// DemotionEnd is when a task stops ranking lower for exceeding its tenant's fair share.
func (t *Task) DemotionEnd() work.Time { return t.EligibleSince.Add(queue.MaxWaitForShare) }

// WithinGuarantee reports whether a task's tenant stays within its guaranteed quota if the task starts.
func (ps *PoolStore) WithinGuarantee(t *Task) bool {
	// A Kubernetes workload that was evicted for idleness does not count as within its quota. Otherwise its replacement
	// pod would reclaim the GPUs only to idle again.
	evictedAsIdle := t.Spec.AdoptedWorkload != "" && t.Reason.Code == work.Idle
	return !evictedAsIdle && ps.Quota.Claimable(t.Tenant()) > 0 &&
		ps.Quota.WithinGuarantee(t.Tenant(), t.Pool.Name, ps.MinMilli(t), ps.DemandOf(t))
}

// WithinGuaranteeAfter is like WithinGuarantee, once the task's tenant has got extraMilli more.
func (ps *PoolStore) WithinGuaranteeAfter(t *Task, extraMilli int) bool {
	return ps.WithinGuarantee(t) && (extraMilli == 0 || ps.Quota.HasHeadroom(t.Tenant(), extraMilli+ps.MinMilli(t)))
}

// HasRestrictedPriority reports whether a task has high priority by an admin's decision: an operator has set it, or the
// pool restricts who may use it.
func (t *Task) HasRestrictedPriority() bool {
	return t.Spec.Priority == work.High && (t.PriorityGranted || t.Pool.HighPriority.Restricted)
}

// RanksBefore reports whether one task of a pool's queue is ahead of another.
func (ps *PoolStore) RanksBefore(t, o *Task) bool { return ps.RankOf(t, nil).Before(ps.RankOf(o, nil)) }

// MayTakeReservationOf reports whether t may take the GPUs of r, another task's backfill reservation. Ranking higher is
// not enough: a sweep's rank rises as its task ends, so it would take each GPU straight back.
func (ps *PoolStore) MayTakeReservationOf(t *Task, r *Reservation) bool {
	owner := ps.Tasks[r.Task]
	if ps.HasRightOver(t, owner) {
		return true
	}
	return !t.IsParked() && (t.Precedes(r) || ps.GoesAhead(t, r)) && !ps.HasRightOver(owner, t)
}

// Precedes reports whether t has a backfill reservation whose turn is before r's.
func (t *Task) Precedes(r *Reservation) bool {
	own, all := t.Reservation(), t.Pool.Reservations
	return own != nil && !own.Preempts() && slices.Index(all, own) < slices.Index(all, r)
}

// goesAheadOnArrival reports whether t has just arrived, and passes r's task by its rank. It can while no GPU is waiting
// for that task, and none has waited for an earlier task that was displaced and keeps its turn. A task that is requeued
// arrives with its original position.
func (ps *PoolStore) goesAheadOnArrival(t *Task, r *Reservation) bool {
	if t.QueuedAt != ps.Now || !t.InQueue || ps.HasWaitingGPU(r) {
		return false
	}
	fromItsTurn := t.Pool.Reservations[slices.Index(t.Pool.Reservations, r):]
	wasDisplaced := func(o *Reservation) bool {
		return len(GPUsOf(o.Parts)) == 0 && ps.Tasks[o.Task].EligibleSince <= t.EligibleSince
	}
	return !slices.ContainsFunc(fromItsTurn, wasDisplaced) && ps.RanksBefore(t, ps.Tasks[r.Task])
}

// HasRightOver reports whether t may take GPUs that are already waiting for owner.
func (ps *PoolStore) HasRightOver(t, owner *Task) bool {
	outranks := t.HasRestrictedPriority() && !owner.HasRestrictedPriority()
	switch {
	case ps.inheritsGPUs(t) || ps.inheritsGPUs(owner):
		return ps.inheritsGPUs(t)
	case t.IsParked(): // A parked task may reclaim GPUs that it lent, unless it was backfilling this reservation.
		lentReservedGPUs := t.Backfill.For != owner.ID && !t.MustNotPass(owner) &&
			AnyGPU(owner.Reservation().Parts, t.CurrentLease.Parts[0].HeldBeforeParking)
		return lentReservedGPUs || ps.WithinGuarantee(t)
	case ps.Quota.SameParty(t.Tenant(), owner.Tenant()):
		// t must be a more urgent task of the same tenant, or the guaranteed quota must cover both tasks, or it could cover only t.
		isMoreUrgent := t.Tenant() == owner.Tenant() && t.MoreUrgentThan(owner) && t.HasRestrictedPriority() == owner.HasRestrictedPriority()
		return outranks || isMoreUrgent || ps.WithinGuaranteeAfter(t, ps.MinMilli(owner)) || ps.passesOwnGang(t, owner)
	case ps.ClaimIsRoundedUp(t) && ps.WithinGuarantee(owner):
		return false
	}
	return ps.WithinGuarantee(t) || (outranks || ps.WithinFloor(t)) && !ps.WithinGuarantee(owner)
}

// passesOwnGang reports whether t is within a guaranteed quota that could never cover its tenant's other task, while that
// one waits for other tenants. Once only its own tenant is in its way, a sweep would starve it, and keep its GPUs empty.
// A tenant that wants the wide task first gives it a higher priority.
func (ps *PoolStore) passesOwnGang(t, gang *Task) bool {
	gangIsMoreUrgent := gang.MoreUrgentThan(t) || gang.HasRestrictedPriority() && !t.HasRestrictedPriority()
	if gang.Reservation() == nil || gangIsMoreUrgent || !ps.WithinGuarantee(t) || ps.MinMilli(gang) <= ps.claimableBy(gang) {
		return false
	}
	isOthers := func(l *Lease) bool { return !ps.Quota.SameParty(l.Tenant(), t.Tenant()) && ps.Blocks(l, gang) }
	return AnyGPU(gang.Reservation().Parts, func(g int) bool { return slices.ContainsFunc(ps.LeasesOnGPU(g), isOthers) })
}
