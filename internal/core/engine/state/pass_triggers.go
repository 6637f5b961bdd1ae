package state

import (
	"cmp"

	"github.com/gpupool/gpupool/internal/core/elastic"
	"github.com/gpupool/gpupool/internal/core/engine/quota"
	"github.com/gpupool/gpupool/internal/core/work"
)

// PassTriggers decides which facts (state changes) require another scheduling pass over a pool, and which make a failed
// search for preemption victims worth repeating.
//
// A lease is a task's allocation, with one part for each gang member. A parked task is suspended: its GPU memory is
// in host memory, and its GPUs are lent to other tasks.
type PassTriggers struct {
	*Env
	quota  *quota.Ledger
	pools  *PoolStore
	leases *LeaseStore

	// HostGenerations counts, by host number, the changes that may create a victim on that host. The key -1 counts
	// those that affect every host.
	HostGenerations map[int]uint64
}

// Observe requests a pass in each pool where a fact frees capacity or unblocks a task. It runs before the fact is
// applied. A fact that is not listed requests a pass in every pool.
func (pt *PassTriggers) Observe(f Fact) {
	pt.bumpGenerations(f)
	switch f := f.(type) {
	case Submitted, WakeRequested, StartTimeReached, // tryArrivals handles new tasks
		SlicesCreated, Started, Exited, ProcessStateUnknown, StartProgressed, Suspending, Suspended, Resuming, Resumed, Resizing,
		Renewed, ReleaseRequested, Warned, Checkpointed, UtilisationClassified, RestartPlanned, RestartCancelled, ShadowDecision,
		StatusNoted, Faulted, HostSharingChanged, ScaleOutRequested, TokenSet, TokenRemoved, ModelDefinitionSet, TasksPurged, WebhookFinished,
		PutAtRisk, TokenSpent:
		// None of these needs a full pass.
	case StateChanged:
		pt.requestPassForState(f)
	case HoldChanged, ReservationSet, SizeSet: // its queue position or reservation changes
		pt.pools.RequestPass(pt.Tasks[TaskOf(f)].Pool)
		pt.requestPassForTeam(pt.Tasks[TaskOf(f)])
	case SpecChanged:
		p := pt.Tasks[f.Task].Pool
		pt.pools.RequestPass(p)
		pt.pools.RequestPass(cmp.Or(pt.pools.ByName[f.Pool], p))
		pt.requestPassForTeam(pt.Tasks[f.Task])
	case Placed:
		if f.ResumedFromEpoch != 0 { // A parked task resumes.
			pt.requestPassForHost(f.Parts[0].Host) // its parked lease releases host memory
		}
	case LeaseClosing:
		if l := pt.LeaseAt(f.Task, f.Epoch); l.Phase() == PhaseParked {
			pt.requestPassForHost(l.Parts[0].Host) // non-preemptible tasks may use its old GPUs now
		}
	case ClaimChanged:
		if f.Ended && !pt.Tasks[f.Task].HasLostClaim() { // That frees quota as well as GPUs.
			pt.pools.RequestPassInAllPools()
		}
	case FreeRetry:
		pt.requestPassIfQueued(pt.Tasks[f.Owner.Task]) // it no longer waits for its old slices
	case Freed:
		pt.requestPassForPart(f.Owner)
	case Resized:
		pt.requestPassForPart(f.Owner)
	case MoveFailed: // its preemptor must choose again
		if l := pt.Tasks[f.Task].CurrentLease; l != nil {
			for i := range l.Parts {
				pt.requestPassForPart(l.Owner(i))
			}
		}
	default:
		pt.pools.RequestPassInAllPools()
	}
}

// bumpGenerations invalidates the failed victim searches that f may affect: those on the hosts of f's task, or all of
// them if f has no task. The facts that return early leave those searches valid.
func (pt *PassTriggers) bumpGenerations(f Fact) {
	switch f := f.(type) {
	case Submitted, WakeRequested, Placed, SlicesCreated, Started, Exited, ProcessStateUnknown, StartProgressed, Suspended, Renewed,
		Warned, Checkpointed, ShadowDecision, Faulted, ReservationSet, StartTimeReached, WebhookFinished:
		return
	case UtilisationClassified:
		if f.Utilisation.Kind != elastic.Idle {
			return
		}
	}
	t := pt.Tasks[TaskOf(f)]
	if t == nil {
		pt.HostGenerations[-1]++
		return
	}
	for l := range t.Leases() {
		for _, p := range l.Parts {
			pt.HostGenerations[p.Host]++
		}
	}
}

const maxSubQueuesForEarlyPass = 100

// requestPassForState handles a task that leaves the queue, returns to it, or ends.
func (pt *PassTriggers) requestPassForState(f StateChanged) {
	t := pt.Tasks[f.Task]
	if f.State != work.Queued && !f.State.Terminal() {
		// HostShare reserves part of each host's CPU and memory for GPU tasks, which can block tasks without GPUs.
		if f.State == work.StateRunning && t.Pool.QueuedWithoutGPU > 0 && t.Pool.HostShare > 0 {
			pt.pools.RequestPass(t.Pool) // The CPU and memory that this task holds no longer need to be kept free for GPUs.
		}
		return
	}
	a := pt.Arrays[t.Array]
	if t.CurrentLease == nil || // It leaves the queue without being placed.
		f.State == work.Queued || // It returns to the queue.
		(a != nil && a.Limit > 0) { // It frees a slot under its array's concurrency limit.
		pt.pools.RequestPass(t.Pool)
		pt.requestPassForTeam(t)
	}
	// The task stops counting against the limits on running tasks. One of them caps concurrent on-end commands, the tasks
	// that run when another task (OnEndOf) has ended. Under the other limits it counts until it is freed, which has a pass
	// of its own. A pass now only lets the first task reserve its GPUs earlier, which is not worth a long queue's walk.
	isCheap := t.Pool.Queue.SubQueueCount() <= maxSubQueuesForEarlyPass
	if t.CurrentLease != nil && (t.OnEndOf != 0 || pt.quota.LimitsRunningTasks(t.Tenant()) || isCheap && pt.quota.HasLimits(t.Tenant())) {
		pt.pools.requestPassForTenant(t.Tenant())
	}
}

// requestPassForTeam handles a change of a queued task for which its team's quota may be kept, in any pool.
func (pt *PassTriggers) requestPassForTeam(t *Task) {
	if pt.quota.KeepingTeamOf(t.Tenant()) != "" {
		pt.pools.requestPassForTenant(t.Tenant())
	}
}

// requestPassForPart handles a gang member that releases resources.
func (pt *PassTriggers) requestPassForPart(o work.Owner) {
	_, p := pt.MustPart(o)
	t := pt.Tasks[o.Task]
	pt.requestPassForHost(p.Host) // not the task's pool: the host may have changed pools since the placement
	pt.requestPassIfQueued(t)
	if t.NonPreemptible() && pt.quota.AnyGuarantee() { // Non-preemptible tasks of any tenant may now fit within the guarantees.
		pt.pools.RequestPassInAllPools()
	}
	if name := t.Tenant(); pt.quota.HasLimits(name) || pt.quota.Claimable(name) > 0 {
		pt.pools.requestPassForTenant(name)
	}
}

// requestPassForHost requests a pass in a host's pool, and for the tasks parked there, which may be queued in another
// pool.
func (pt *PassTriggers) requestPassForHost(n int) {
	h := pt.HostAt(n)
	if p := pt.pools.ByName[h.Pool]; p != nil {
		pt.pools.RequestPass(p)
	}
	if len(pt.leases.ParkedTasksByGPU) == 0 {
		return
	}
	for _, g := range h.GPUs {
		for _, t := range pt.leases.ParkedTasksByGPU[g] {
			pt.requestPassIfQueued(t)
		}
	}
}

func (pt *PassTriggers) requestPassIfQueued(t *Task) {
	if t.InQueue {
		pt.pools.RequestPass(t.Pool)
	}
}
