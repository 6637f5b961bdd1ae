package state

import (
	"slices"

	"github.com/gpupool/gpupool/internal/core/work"
)

// IsReplaced reports whether a lease is that of a worker which has passed on its place in the floor.
func (l *Lease) IsReplaced() bool {
	floor := l.OwningTask.Pool.Floor
	return floor != nil && slices.Contains(floor.ReplacedWorkers, l.Task)
}

// ReplacesWorkers reports whether the pool's models are moving to new workers. The pool must have a floor.
func (p *Pool) ReplacesWorkers() bool {
	return len(p.Floor.ReplacedWorkers) > 0 || p.Floor.SuccessorGPUs > 0
}

// workerMilliWith is what the workers of a queued worker's pool will hold once it has started, without the replaced ones.
func (ps *PoolStore) workerMilliWith(t *Task) int {
	var gone []*Lease
	for _, id := range t.Pool.Floor.ReplacedWorkers {
		if w := ps.Tasks[id]; w != nil && w.CurrentLease != nil {
			gone = append(gone, w.CurrentLease)
		}
	}
	for _, g := range ps.Cluster.GPUs { // A broken GPU can take long to be freed, after its worker has ended.
		if !g.Removed() && g.Health.OutOfService() {
			gone = append(gone, slices.DeleteFunc(ps.LeasesOnGPU(g.Number), func(l *Lease) bool { return !l.Closing })...)
		}
	}
	milli := t.Pool.WorkerMilli
	for i, l := range gone {
		isCounted := l.OwningTask.IsModelWorker() && l.OwningTask.Pool == t.Pool && !ps.Borrows(l) && ps.HostAt(l.Parts[0].Host).Up
		if isCounted && !slices.Contains(gone[:i], l) {
			milli -= work.TotalMilli(l.HeldParts())
		}
	}
	return milli + ps.PendingDemand(t).Milli + ps.MinMilli(t)
}

// HandoverMilli is what a tenant's workers hold while successors take their places in its guaranteed quota. Each pair
// counts as one worker, so that another tenant's guarantee preempts neither.
func (ps *PoolStore) HandoverMilli(tenant string) (milli int) {
	if tenant != work.ModelsTenant {
		return 0
	}
	for _, p := range ps.All {
		if p.Floor != nil {
			milli += ps.heldByWorkers(p.Floor.ReplacedWorkers) + min(ps.heldByWorkers(p.Floor.LeavingWorkers), 1000*p.Floor.SuccessorGPUs)
		}
	}
	return min(milli, ps.Quota.Guarantee(tenant))
}

// heldByWorkers is what a search for victims charges for some workers, in thousandths of a GPU.
func (ps *PoolStore) heldByWorkers(ids []work.TaskID) (milli int) {
	for _, id := range ids {
		w := ps.Tasks[id]
		if w == nil || w.CurrentLease == nil {
			continue
		}
		if !w.CurrentLease.Closing && ps.HostAt(w.CurrentLease.Parts[0].Host).Up {
			milli += work.TotalMilli(w.CurrentLease.HeldParts())
		}
	}
	return milli
}

// ReclaimsFloor reports whether a queued task may preempt the borrowers of the floor. A rollout's successor may not.
func (ps *PoolStore) ReclaimsFloor(t *Task) bool {
	return t.IsModelWorker() && ps.HasFloor(t.Pool) && ps.workerMilliWith(t) <= 1000*ps.FloorSize(t.Pool, 0)
}

// RegainsFloor reports whether a queued task is the successor of a worker of the floor that was lost or is draining.
func (ps *PoolStore) RegainsFloor(t *Task) bool {
	return ps.ReclaimsFloor(t) && ps.workerMilliWith(t) <= t.Pool.Floor.HadMilli
}

// YieldsToSuccessor reports whether such a successor may preempt a task, provided that the task's tenant is above its
// guaranteed quota. The task must have agreed to that, or been warned: at its start, or when that quota was reduced.
func (ps *PoolStore) YieldsToSuccessor(t *Task) bool {
	wasWarned := t.Loan == QuotaLoan || t.Loan == ExcessLoan || ps.ExceedsReducedGuarantee(t)
	return !t.IsModelWorker() && (t.AgreedToRequeue() || wasWarned)
}

// YieldsToModels reports whether a task that borrows GPUs beyond its guarantee must leave them to the models.
func (ps *PoolStore) YieldsToModels(t *Task) bool {
	borrows := t.Loan != "" || ps.ExceedsReducedGuarantee(t)
	return borrows && ps.YieldsToSuccessor(t) && ps.HasFloor(t.Pool) && ps.Quota.Headroom(t.Tenant()) < 0
}

// A model worker of an earlier release is replaced in place if there is no other room (work.Handover). Its successor gets
// its GPUs ahead of every queued task, with or without a floor, because the models hold no more than before.

// predecessor returns the lease of the worker that is being replaced, or nil.
func (ps *PoolStore) predecessor(p *Pool) *Lease {
	if p.Floor == nil || p.Floor.Handover == nil || ps.Tasks[p.Floor.Handover.From] == nil {
		return nil
	}
	return ps.Tasks[p.Floor.Handover.From].CurrentLease
}

// inheritsGPUs reports whether a queued task is the successor of a worker that has ended.
func (ps *PoolStore) inheritsGPUs(t *Task) bool {
	floor := t.Pool.Floor
	if floor == nil || floor.Handover == nil || floor.Handover.To != t.ID || t.ID == 0 {
		return false
	}
	old := ps.predecessor(t.Pool)
	return old == nil || old.Closing
}

// KeptForSuccessor lists the GPUs that t may not reserve while they are being freed for a successor.
func (ps *PoolStore) KeptForSuccessor(t *Task) []int {
	p := t.Pool
	old := ps.predecessor(p)
	if old == nil || !old.Closing {
		return nil
	}
	if next := ps.Tasks[p.Floor.Handover.To]; next == nil || next == t || !next.IsQueued() {
		return nil
	}
	return GPUsOf(old.HeldParts())
}
