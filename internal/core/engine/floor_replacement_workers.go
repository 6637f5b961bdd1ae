package engine

import (
	"slices"

	"github.com/gpupool/gpupool/internal/core/work"
)

// A replacement is not growth. The model endpoint says which workers are being replaced (work.Floor), and their
// successors take their places in the floor:
//
//	predecessor                  its GPUs                 the successor gets
//	drained, cordoned or lost    no longer count          the next GPUs, or those of a borrower
//	of an old image or release   count until it has left  the next GPUs, for one worker beyond the floor

// isReplaced reports whether a lease is that of a worker which has passed on its place in the floor.
func (l *Lease) isReplaced() bool {
	floor := l.task.pool.Floor
	return floor != nil && slices.Contains(floor.ReplacedWorkers, l.Task)
}

func (p *pool) replacesWorkers() bool {
	return len(p.Floor.ReplacedWorkers) > 0 || p.Floor.SuccessorGPUs > 0
}

// workerMilliWith is what the workers of a queued worker's pool will hold once it has started, without the replaced ones.
func (ps *poolStore) workerMilliWith(t *Task) int {
	var gone []*Lease
	for _, id := range t.pool.Floor.ReplacedWorkers {
		if w := ps.tasks[id]; w != nil && w.lease != nil {
			gone = append(gone, w.lease)
		}
	}
	for _, g := range ps.cluster.GPUs { // A broken GPU can take long to be freed, after its worker has ended.
		if !g.Removed() && g.Health.OutOfService() {
			gone = append(gone, slices.DeleteFunc(ps.leasesOnGPU(g.Number), func(l *Lease) bool { return !l.Closing })...)
		}
	}
	milli := t.pool.workerMilli
	for i, l := range gone {
		isCounted := l.task.IsModelWorker() && l.task.pool == t.pool && !ps.borrows(l) && ps.hostAt(l.Parts[0].Host).Up
		if isCounted && !slices.Contains(gone[:i], l) {
			milli -= work.TotalMilli(l.heldParts())
		}
	}
	return milli + ps.pendingDemand(t).Milli + ps.minMilli(t)
}

// handoverMilli is what a tenant's workers hold while successors take their places in its guaranteed quota. Each pair
// counts as one worker, so that another tenant's guarantee preempts neither.
func (ps *poolStore) handoverMilli(tenant string) (milli int) {
	if tenant != work.ModelsTenant {
		return 0
	}
	for _, p := range ps.all {
		if p.Floor != nil {
			milli += ps.heldByWorkers(p.Floor.ReplacedWorkers) + min(ps.heldByWorkers(p.Floor.LeavingWorkers), 1000*p.Floor.SuccessorGPUs)
		}
	}
	return min(milli, ps.quota.Guarantee(tenant))
}

// heldByWorkers is what a search for victims charges for some workers, in thousandths of a GPU.
func (ps *poolStore) heldByWorkers(ids []work.TaskID) (milli int) {
	for _, id := range ids {
		w := ps.tasks[id]
		if w == nil || w.lease == nil {
			continue
		}
		if !w.lease.Closing && ps.hostAt(w.lease.Parts[0].Host).Up {
			milli += work.TotalMilli(w.lease.heldParts())
		}
	}
	return milli
}

// reclaimsFloor reports whether a queued task may preempt the borrowers of the floor. A rollout's successor may not.
func (ps *poolStore) reclaimsFloor(t *Task) bool {
	return t.IsModelWorker() && ps.hasFloor(t.pool) && ps.workerMilliWith(t) <= 1000*ps.floorSize(t.pool, 0)
}

// regainsFloor reports whether a queued task is the successor of a worker of the floor that was lost or is draining.
func (ps *poolStore) regainsFloor(t *Task) bool {
	return ps.reclaimsFloor(t) && ps.workerMilliWith(t) <= t.pool.Floor.HadMilli
}

// yieldsToSuccessor reports whether such a successor may preempt a task, provided that the task's tenant is above its
// guaranteed quota. The task must have agreed to that, or been warned: at its start, or when that quota was reduced.
func (ps *poolStore) yieldsToSuccessor(t *Task) bool {
	wasWarned := t.Loan == quotaLoan || t.Loan == excessLoan || ps.exceedsReducedGuarantee(t)
	return !t.IsModelWorker() && (t.agreedToRequeue() || wasWarned)
}

// mayBeDownFor reports whether a host is one that a successor avoids because its predecessor went missing there. A job
// on it would be preempted for nothing.
func (pe *preemption) mayBeDownFor(successor *Task, host int) bool {
	return slices.Contains(successor.Spec.AvoidHosts, pe.hostAt(host).Info.Name) &&
		slices.ContainsFunc(pe.leases.onHost[host], (*Lease).isReplaced)
}

// WasDismissed reports whether a worker was preempted or cancelled, and so not lost to a fault or a drain.
func (e *Engine) WasDismissed(worker work.TaskID) bool {
	t := e.env.tasks[worker]
	if t == nil {
		return false
	}
	why := t.Reason
	if t.lease != nil {
		why = t.lease.Reason
	}
	return why.Code == work.Preempted || why.Code == work.Cancelled
}

// YieldsToModels reports whether a running task must be warned that a successor may preempt it.
func (e *Engine) YieldsToModels(t *Task) bool { return e.pools.yieldsToModels(t) }

func (ps *poolStore) yieldsToModels(t *Task) bool {
	borrows := t.Loan != "" || ps.exceedsReducedGuarantee(t)
	return borrows && ps.yieldsToSuccessor(t) && ps.hasFloor(t.pool) && ps.quota.Headroom(t.Tenant()) < 0
}
