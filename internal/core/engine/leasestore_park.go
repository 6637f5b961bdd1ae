package engine

import (
	"slices"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/placement"
	"github.com/gpupool/gpupool/internal/core/work"
)

// A parked task keeps its suspended process, CPU and host memory, and lends its GPUs. Its phases are
// running, suspending, vacating, parked, and after a wake-up carving, resuming, running. It wakes
// with a new lease, because slices are never created twice for one epoch; the runner still knows
// its process by the old epoch (Lease.Runs).
//
// An in-place resize takes additional capacity at once and returns it on failure. Capacity that it
// gives up is free only when the driver confirms it.

// applyMove applies the facts about parking and in-place resizing.
func (ls *leaseStore) applyMove(f Fact) {
	switch f := f.(type) {
	case Suspending:
		l, p := ls.mustPart(f.Owner)
		p.Phase = PhaseSuspending
		l.For = f.For
		t := l.task
		t.Moved = ls.now
		t.Moves++
		ls.pools.suspendUse(t)
	case Suspended:
		l, p := ls.mustPart(f.Owner)
		p.Phase = PhaseVacating
		p.ParkedMemMiB = f.MemMiB
		l.task.PinnedToHome = l.task.PinnedToHome || f.Pinned
		if f.CopyRate != 0 {
			ls.copyRates[ls.hostName(l)] = f.CopyRate
		}
	case Woken:
		t := ls.tasks[f.Task]
		t.Awake = true
		if t.lease.Parts[0].Phase == PhaseParked {
			ls.pools.enqueueWoken(t)
		}
	case Resuming:
		l, p := ls.mustPart(f.Owner)
		p.Phase = PhaseResuming
		l.task.Awake = false
	case Resumed:
		l, p := ls.mustPart(f.Owner)
		p.Phase = PhaseRunning
		ls.inventory.MarkDirtyIfOut(p.Slices)
		l.task.Awake = false
		l.task.Home = nil
		ls.pools.clearUse(l.task)
		l.task.window = nil // samples from the suspension say nothing
	case Resizing:
		ls.applyResizing(f)
	case Resized:
		ls.applyResized(f.Owner)
	case MoveFailed:
		ls.applyMoveFailed(f)
	case Dropped:
		ls.tasks[f.Task].Moved = ls.now
	}
}

func (ls *leaseStore) applyMoveFailed(f MoveFailed) {
	t := ls.tasks[f.Task]
	t.FailedMoves++
	t.Moved = ls.now
	t.PinnedToHome = t.PinnedToHome || t.Home != nil && t.lease.Parts[0].Phase == PhaseResuming
	if f.Move == work.MoveResize {
		ls.undoResize(t)
	}
}

// forgetFailedMoves ends the longer cooldown of a task that runs again.
func (*leaseStore) forgetFailedMoves(t *Task) { t.FailedMoves = 0 }

// applyParked completes parking once the slices are free.
func (ls *leaseStore) applyParked(l *Lease, p *Part) {
	t := l.task
	ls.deallocate(l, 0)
	p.ParkedSlices = p.Slices
	p.Slices = nil
	p.Devices = nil
	p.Phase = PhaseParked
	if t.PinnedToHome && t.Home != nil {
		ls.inventory.MarkDirtyIfOut(p.ParkedSlices)
		p.ParkedSlices = t.Home
	}
	p.clearRetries()
	if ls.cluster.Hosts[p.Host].Info.MemMiB > 0 {
		p.MemMiB += p.ParkedMemMiB
	}
	ls.allocate(l, 0)
	ls.addReturnRights(t, p)
	ls.inventory.MarkDirtyIfOut(p.ParkedSlices)
	if t.Awake {
		ls.pools.enqueueWoken(t)
	}
}

func (ls *leaseStore) addReturnRights(t *Task, p *Part) {
	for _, s := range p.ParkedSlices {
		ls.returnRights[s.GPU] = append(ls.returnRights[s.GPU], t)
	}
	ls.pools.countParked(t, 1)
}

// dropReturnRights dequeues a parked task that wakes or ends, and drops its claim on its old GPUs.
func (ls *leaseStore) dropReturnRights(l *Lease) {
	t, p := l.task, l.Parts[0]
	if len(p.ParkedSlices) == 0 {
		t.Awake = false
		return
	}
	for _, s := range p.ParkedSlices {
		ls.returnRights[s.GPU] = without(ls.returnRights[s.GPU], t)
		if len(ls.returnRights[s.GPU]) == 0 {
			delete(ls.returnRights, s.GPU)
		}
	}
	ls.quota.Suppose(t.Spec.Tenant, gpusOnly(p.home()), -1)
	p.ParkedSlices = nil
	ls.pools.countParked(t, -1)
	if t.inQueue {
		ls.pools.withdraw(t)
		ls.pools.countWaiting(t, -1)
	}
	t.Awake = false
}

// retireParkedLease releases the old lease of a woken task, whose new lease takes over its host resources.
func (ls *leaseStore) retireParkedLease(t *Task) {
	l, waits := t.lease, t.inQueue
	ls.dropReturnRights(l)
	t.Awake = true // until it runs
	if waits {
		ls.pools.countWaiting(t, 1) // applyPlaced subtracts it again
	}
	ls.deallocate(l, 0)
	l.Parts[0].Phase = PhaseFreed
	l.Settled = true
	t.lease = nil
	ls.dropIfFreed(l)
}

// recheckParked flags a host's lent GPUs when one of its GPUs fails: parked tasks may be unable to wake.
func (ls *leaseStore) recheckParked(f GPUChanged) {
	for _, n := range ls.cluster.Hosts[ls.cluster.GPUs[f.GPU].Host].GPUs {
		if f.Health.Out() && len(ls.returnRights[n]) > 0 {
			ls.inventory.MarkDirty(n)
		}
	}
}

// onLentGPU reports whether a task holds a GPU that a parked task has a claim on.
func (ls *leaseStore) onLentGPU(t *Task) bool {
	return ls.findGPU(t.lease, func(g *placement.GPU) bool { return len(ls.returnRights[g.Number]) > 0 }) != nil
}

// wakeableGPUs counts the GPUs of its host on which a parked lease could wake.
func (ls *leaseStore) wakeableGPUs(l *Lease) (left int) {
	p := l.Parts[0]
	for _, x := range ls.cluster.Hosts[p.Host].GPUs {
		g := ls.cluster.GPUs[x]
		switch {
		case g.Model != ls.cluster.GPUs[p.ParkedSlices[0].GPU].Model:
		case l.task.PinnedToHome && !p.heldBeforeParking(x):
		case g.Health == gpu.HealthDraining || g.Health == gpu.HealthDrained || g.Health == gpu.HealthBroken:
		default:
			left++
		}
	}
	return left
}

func (ls *leaseStore) applyResizing(f Resizing) {
	l, p := ls.mustPart(f.Owner)
	p.To, p.ResizeFrom = f.Slices, p.Slices
	t := l.task
	t.Moved = ls.now
	t.Moves++
	if milli(f.Slices) > p.Milli() {
		ls.reallocate(l, f.Owner.Member, p.To)
	}
}

func (ls *leaseStore) applyResized(o work.Owner) {
	l, p := ls.mustPart(o)
	ls.reallocate(l, o.Member, p.To)
	p.To = nil
	p.ResizeFrom = nil
	l.task.FailedMoves = 0
	ls.recordSharing(p)
}

func (ls *leaseStore) undoResize(t *Task) {
	if t.lease == nil {
		return
	}
	for i, p := range t.lease.Parts {
		if p.To != nil {
			ls.reallocate(t.lease, i, p.ResizeFrom)
			p.To, p.ResizeFrom = nil, nil
		}
	}
}

// reallocate replaces a part's slices with others on the same GPUs.
func (ls *leaseStore) reallocate(l *Lease, member int, s []work.Slice) {
	ls.deallocate(l, member)
	l.Parts[member].Slices = s
	ls.allocate(l, member)
}

// home is a copy of what a parked part had.
func (p *Part) home() []work.Part {
	return []work.Part{{Host: p.Host, Slices: slices.Clone(p.ParkedSlices)}}
}
