package engine

import (
	"cmp"

	"github.com/gpupool/gpupool/internal/core/elastic"
	"github.com/gpupool/gpupool/internal/core/engine/quota"
	"github.com/gpupool/gpupool/internal/core/work"
)

// passTriggers decides which facts (state changes) require another scheduling pass over a pool, and which make a failed
// search for preemption victims worth repeating.
type passTriggers struct {
	*env
	quota  *quota.Ledger
	pools  *poolStore
	leases *leaseStore

	// hostGenerations counts, by host number, the changes that may create a victim on that host. The key -1 counts
	// those that affect every host.
	hostGenerations map[int]uint64
}

// observe requests a pass in each pool where a fact frees capacity or unblocks a task. It runs before the fact is
// applied. A fact that is not listed requests a pass in every pool.
func (wk *passTriggers) observe(f Fact) {
	wk.bumpGenerations(f)
	switch f := f.(type) {
	case Submitted, WakeRequested, StartTimeReached, // tryArrivals handles new tasks
		SlicesCreated, Started, Exited, ProcessStateUnknown, StartProgressed, Suspending, Suspended, Resuming, Resumed, Resizing,
		Renewed, ReleaseRequested, Warned, Checkpointed, UtilisationClassified, RestartPlanned, RestartCancelled, ShadowDecision,
		StatusNoted, Faulted, HostSharingChanged, ScaleOutRequested, TokenSet, TokenRemoved, ModelDefinitionSet, TasksPurged, WebhookFinished:
		// None of these needs a full pass.
	case StateChanged:
		wk.requestPassForState(f)
	case HoldChanged, ReservationSet, SizeSet: // its queue position or reservation changes
		wk.pools.requestPass(wk.tasks[TaskOf(f)].pool)
	case SpecChanged:
		p := wk.tasks[f.Task].pool
		wk.pools.requestPass(p)
		wk.pools.requestPass(cmp.Or(wk.pools.byName[f.Pool], p))
	case Placed:
		if f.ResumedFromEpoch != 0 {
			wk.requestPassForHost(f.Parts[0].Host) // its parked lease releases host memory
		}
	case LeaseClosing:
		if l := wk.leaseAt(f.Task, f.Epoch); l.Parts[0].Phase == PhaseParked {
			wk.requestPassForHost(l.Parts[0].Host) // non-preemptible tasks may use its old GPUs now
		}
	case FreeRetry:
		wk.requestPassIfQueued(wk.tasks[f.Owner.Task]) // it no longer waits for its old slices
	case Freed:
		wk.requestPassForPart(f.Owner)
	case Resized:
		wk.requestPassForPart(f.Owner)
	case MoveFailed: // its preemptor must choose again
		if l := wk.tasks[f.Task].lease; l != nil {
			for i := range l.Parts {
				wk.requestPassForPart(l.owner(i))
			}
		}
	default:
		wk.pools.requestPassInAllPools()
	}
}

// bumpGenerations invalidates the failed victim searches that f may affect: those on the hosts of f's task, or all of
// them if f has no task. The facts that return early leave those searches valid.
func (wk *passTriggers) bumpGenerations(f Fact) {
	switch f := f.(type) {
	case Submitted, WakeRequested, Placed, SlicesCreated, Started, Exited, ProcessStateUnknown, StartProgressed, Suspended, Renewed,
		Warned, Checkpointed, ShadowDecision, Faulted, ReservationSet, StartTimeReached, WebhookFinished:
		return
	case UtilisationClassified:
		if f.Utilisation.Kind != elastic.Idle {
			return
		}
	}
	t := wk.tasks[TaskOf(f)]
	if t == nil {
		wk.hostGenerations[-1]++
		return
	}
	for l := range t.Leases() {
		for _, p := range l.Parts {
			wk.hostGenerations[p.Host]++
		}
	}
}

// requestPassForState handles a task that leaves the queue, returns to it, or ends.
func (wk *passTriggers) requestPassForState(f StateChanged) {
	t := wk.tasks[f.Task]
	if f.State != work.Queued && !f.State.Terminal() {
		if f.State == work.StateRunning && t.pool.queuedWithoutGPU > 0 && t.pool.HostShare > 0 {
			wk.pools.requestPass(t.pool) // The CPU and memory that this task holds no longer need to be kept free for GPUs.
		}
		return
	}
	a := wk.arrays[t.Array]
	if t.lease == nil || // It leaves the queue without being placed.
		f.State == work.Queued || // It returns to the queue.
		(a != nil && a.limit > 0) { // It frees a slot under its array's concurrency limit.
		wk.pools.requestPass(t.pool)
	}
	// The task stops counting against its tenant's limits, including the one on concurrent on-end commands.
	if t.lease != nil && (t.OnEndOf != 0 || wk.quota.HasLimits(t.Spec.Tenant)) {
		wk.pools.requestPassForTenant(t.Spec.Tenant)
	}
}

// requestPassForPart handles a gang member that releases resources.
func (wk *passTriggers) requestPassForPart(o work.Owner) {
	_, p := wk.mustPart(o)
	t := wk.tasks[o.Task]
	wk.requestPassForHost(p.Host) // not the task's pool: the host may have moved since
	wk.requestPassIfQueued(t)
	if t.nonPreemptible() && wk.quota.AnyGuarantee() { // Non-preemptible tasks of any tenant may now fit within the guarantees.
		wk.pools.requestPassInAllPools()
	}
	if name := t.Spec.Tenant; wk.quota.HasLimits(name) || wk.quota.Guarantee(name) > 0 {
		wk.pools.requestPassForTenant(name)
	}
}

// requestPassForHost requests a pass in a host's pool, and for the tasks parked there, which may be queued in another
// pool.
func (wk *passTriggers) requestPassForHost(n int) {
	h := wk.cluster.Hosts[n]
	if p := wk.pools.byName[h.Pool]; p != nil {
		wk.pools.requestPass(p)
	}
	if len(wk.leases.parkedTasksByGPU) == 0 {
		return
	}
	for _, g := range h.GPUs {
		for _, t := range wk.leases.parkedTasksByGPU[g] {
			wk.requestPassIfQueued(t)
		}
	}
}

func (wk *passTriggers) requestPassIfQueued(t *Task) {
	if t.inQueue {
		wk.pools.requestPass(t.pool)
	}
}
