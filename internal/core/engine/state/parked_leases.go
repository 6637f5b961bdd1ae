package state

import (
	"slices"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
)

// A parked task keeps its suspended process, CPU and host memory, and releases its GPUs. These original GPUs are only
// lent: the task (the lender) keeps a claim on them, which lets it reclaim them when it wakes.
//
// Parking goes through the phases running, suspending, vacating and parked. Waking goes through creating slices,
// resuming and running. A slice is a whole GPU or a fraction of one, and an epoch numbers a task's leases (allocations).
// A task wakes with a new lease, because slices are never created twice for one epoch. The runner still knows its
// process by the old epoch (Lease.ResumedFromEpoch). Gangs are never parked, so a parked lease has only Parts[0].
//
// An in-place resize takes additional capacity at once and returns it on failure. Capacity that it gives up is free
// only when the driver confirms it.
//
// Parking and resizing both count as moves (Task.Moves, LastMovedAt, MoveFailed), even if the task stays on its GPUs.

// ApplyParkOrResize applies the journaled state changes (facts) for parking, waking and in-place resizing.
func (ls *LeaseStore) ApplyParkOrResize(f Fact) {
	switch f := f.(type) {
	case Suspending:
		l, p := ls.MustPart(f.Owner)
		p.Phase = PhaseSuspending
		l.Preemptor = f.Preemptor
		l.Claim.IdleSince = f.IdleSince
		t := l.OwningTask
		t.LastMovedAt = ls.Now
		t.Moves++
		ls.pools.clearUtilisationKeepMemory(t)
	case Suspended:
		l, p := ls.MustPart(f.Owner)
		p.Phase = PhaseVacating
		p.ParkedMemMiB = f.MemMiB
		l.OwningTask.PinnedToOriginalGPUs = l.OwningTask.PinnedToOriginalGPUs || f.PinnedToOriginalGPUs
		if f.CopyRate != 0 {
			ls.CopyRates[ls.HostName(l)] = f.CopyRate
		}
	case ClaimChanged:
		ls.applyClaimChanged(f)
	case WakeRequested:
		t := ls.Tasks[f.Task]
		t.WakeRequested = true
		if t.CurrentLease.Phase() == PhaseParked {
			ls.pools.enqueueWoken(t)
		}
	case Resuming:
		l, p := ls.MustPart(f.Owner)
		p.Phase = PhaseResuming
		l.OwningTask.WakeRequested = false
	case Resumed:
		l, p := ls.MustPart(f.Owner)
		p.Phase = PhaseRunning
		ls.inventory.MarkDirtyIfOutOfService(p.Slices)
		l.OwningTask.WakeRequested = false
		l.OwningTask.OriginalSlices = nil
		ls.pools.clearUtilisation(l.OwningTask)
		l.OwningTask.Window = nil // discard the usage samples taken while it was suspended
	case Resizing:
		ls.applyResizing(f)
	case Resized:
		ls.applyResized(f.Owner)
	case MoveFailed:
		ls.applyMoveFailed(f)
	case RestartCancelled:
		ls.Tasks[f.Task].LastMovedAt = ls.Now
	}
}

func (ls *LeaseStore) applyMoveFailed(f MoveFailed) {
	t := ls.Tasks[f.Task]
	t.FailedMoves++
	t.LastMovedAt = ls.Now
	// A task that failed to resume on other GPUs may from now on wake only on its original ones.
	t.PinnedToOriginalGPUs = t.PinnedToOriginalGPUs ||
		t.OriginalSlices != nil && t.CurrentLease.Phase() == PhaseResuming // It has OriginalSlices only on other GPUs.
	if f.Move == work.MoveResizeInPlace {
		ls.undoResize(t)
	}
}

// resetFailedMoves resets the cooldown back-off of a task that is running again.
func (*LeaseStore) resetFailedMoves(t *Task) { t.FailedMoves = 0 }

// applyParked completes parking once the slices are free.
func (ls *LeaseStore) applyParked(l *Lease, p *Part) {
	t := l.OwningTask
	ls.deallocate(l, 0)
	p.ParkedSlices = p.Slices
	p.Slices = nil
	p.Devices = nil
	p.Phase = PhaseParked
	// After a failed wake on other GPUs, the task claims its original GPUs, not those that it has just freed.
	if t.PinnedToOriginalGPUs && t.OriginalSlices != nil {
		ls.inventory.MarkDirtyIfOutOfService(p.ParkedSlices)
		p.ParkedSlices = t.OriginalSlices
	}

	ls.clearRetries(p)
	if ls.HostAt(p.Host).Info.MemMiB > 0 { // The host reports its memory, which now holds the GPU memory too.
		p.MemMiB += p.ParkedMemMiB
	}
	ls.allocate(l, 0) // With no slices left, this takes only CPU and host memory.
	ls.addLender(t, p)
	ls.inventory.MarkDirtyIfOutOfService(p.ParkedSlices)
	if t.WakeRequested {
		ls.pools.enqueueWoken(t)
	}
}

// addLender records that the parked task t may reclaim the GPUs that it released.
func (ls *LeaseStore) addLender(t *Task, p *Part) {
	for _, s := range p.ParkedSlices {
		ls.ParkedTasksByGPU[s.GPU] = append(ls.ParkedTasksByGPU[s.GPU], t)
		slices.SortFunc(ls.ParkedTasksByGPU[s.GPU], (*Task).compare) // A snapshot restores them in this order.
	}
	ls.pools.countParked(t, 1)
}

// removeLender dequeues a parked task that wakes or ends, and drops its claim on its old GPUs.
func (ls *LeaseStore) removeLender(l *Lease) {
	t, p := l.OwningTask, l.Parts[0]
	if len(p.ParkedSlices) == 0 { // It has lent no GPUs.
		t.WakeRequested = false
		return
	}
	for _, s := range p.ParkedSlices {
		ls.ParkedTasksByGPU[s.GPU] = Without(ls.ParkedTasksByGPU[s.GPU], t)
		if len(ls.ParkedTasksByGPU[s.GPU]) == 0 {
			delete(ls.ParkedTasksByGPU, s.GPU)
		}
	}

	// The claim was charged to the tenant. Refund it (sign -1). The refund is permanent, so the undo function is
	// discarded.
	if !l.Claim.Ended {
		ls.quota.ChargeWithUndo(t.Tenant(), GPUsOnly(p.OriginalParts()), -1)
	}
	l.Claim = ParkedClaim{}
	p.ParkedSlices = nil
	ls.pools.countParked(t, -1)
	if t.InQueue {
		ls.pools.Withdraw(t)
		ls.pools.countWaiting(t, -1)
	}
	t.WakeRequested = false
}

// retireParkedLease releases the old lease of a woken task, whose new lease takes over its host resources.
func (ls *LeaseStore) retireParkedLease(t *Task) {
	l, wasQueued := t.CurrentLease, t.InQueue
	if l.Claim.Ended {
		ls.pools.notePassedTasks(t)
	}
	ls.removeLender(l)
	t.WakeRequested = true // until it runs
	if wasQueued {
		ls.pools.countWaiting(t, 1) // applyPlaced subtracts it again
	}
	ls.deallocate(l, 0)
	l.Parts[0].Phase = PhaseFreed
	l.Detached = true
	t.CurrentLease = nil
	ls.dropIfFreed(l)
}

// RecheckParked flags a host's lent GPUs when one of its GPUs fails: parked tasks may be unable to wake.
func (ls *LeaseStore) RecheckParked(f GPUHealthChanged) {
	for _, n := range ls.HostAt(ls.GPUAt(f.GPU).Host).GPUs {
		if f.Health.OutOfService() && len(ls.ParkedTasksByGPU[n]) > 0 {
			ls.inventory.MarkDirty(n)
		}
	}
}

// ParkedTasks lists the tasks that have finished parking, by ID.
func (ls *LeaseStore) ParkedTasks() (all []*Task) {
	for _, tasks := range ls.ParkedTasksByGPU { // map order is irrelevant: sorted below
		all = append(all, tasks...)
	}
	slices.SortFunc(all, (*Task).compare)
	return slices.Compact(all)
}

// IsClaimed reports whether a parked task has a claim on a GPU that has not ended.
func (ls *LeaseStore) IsClaimed(gpu int) bool {
	return slices.ContainsFunc(ls.ParkedTasksByGPU[gpu], func(t *Task) bool { return !t.HasLostClaim() })
}

// WakeableGPUs counts the GPUs of its host on which a parked lease could wake.
func (ls *LeaseStore) WakeableGPUs(l *Lease) (count int) {
	p := l.Parts[0]
	for _, x := range ls.HostAt(p.Host).GPUs {
		g := ls.GPUAt(x)
		switch {
		case g.Model != ls.GPUAt(p.ParkedSlices[0].GPU).Model: // It must wake on the same GPU model.
		case l.OwningTask.PinnedToOriginalGPUs && !p.HeldBeforeParking(x): // It must wake on the same GPUs.
		case g.Health == gpu.HealthDraining || g.Health == gpu.HealthDrained || g.Health == gpu.HealthBroken: // The GPU is unusable.
		default:
			count++
		}
	}
	return count
}

func (ls *LeaseStore) applyResizing(f Resizing) {
	l, p := ls.MustPart(f.Owner)
	p.ResizeTo, p.ResizeFrom = f.Slices, p.Slices
	t := l.OwningTask
	t.LastMovedAt = ls.Now
	t.Moves++
	if Milli(f.Slices) > p.Milli() {
		ls.Reallocate(l, f.Owner.Member, p.ResizeTo)
	}
}

func (ls *LeaseStore) applyResized(o work.Owner) {
	l, p := ls.MustPart(o)
	ls.Reallocate(l, o.Member, p.ResizeTo)
	p.ResizeTo = nil
	p.ResizeFrom = nil
	l.OwningTask.FailedMoves = 0
	ls.recordSharing(p)
}

func (ls *LeaseStore) undoResize(t *Task) {
	if t.CurrentLease == nil {
		return
	}
	for i, p := range t.CurrentLease.Parts {
		if p.ResizeTo != nil {
			ls.Reallocate(t.CurrentLease, i, p.ResizeFrom)
			p.ResizeTo, p.ResizeFrom = nil, nil
		}
	}
}

// Reallocate replaces a part's slices with others on the same GPUs.
func (ls *LeaseStore) Reallocate(l *Lease, member int, s []work.Slice) {
	ls.deallocate(l, member)
	l.Parts[member].Slices = s
	ls.allocate(l, member)
}

// OriginalParts returns a copy of the allocation that the part had before it was parked.
func (p *Part) OriginalParts() []work.Part {
	return []work.Part{{Host: p.Host, Slices: slices.Clone(p.ParkedSlices)}}
}
