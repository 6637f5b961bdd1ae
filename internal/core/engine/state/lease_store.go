package state

import (
	"fmt"
	"maps"
	"slices"

	"github.com/gpupool/gpupool/internal/core/engine/calendar"
	"github.com/gpupool/gpupool/internal/core/engine/inventory"
	"github.com/gpupool/gpupool/internal/core/engine/quota"
	"github.com/gpupool/gpupool/internal/core/engine/timer"
	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
)

// LeaseStore owns the leases (tasks' allocations), the phases of their parts (one per gang member), and their entries in
// the placement index. It changes them by applying facts, the journaled state changes.
//
// A part normally goes through the facts Placed, SlicesCreated, Started, Exited and Freed. Each
// placement makes a lease with a new epoch. So does waking a parked (suspended) task, and only such a lease has a
// non-zero ResumedFromEpoch.
type LeaseStore struct {
	*Env
	inventory *inventory.Inventory
	quota     *quota.Ledger
	bookings  *calendar.Calendar
	deadlines *Deadlines
	pools     *PoolStore

	ByKey            map[work.Owner]*Lease // by task and epoch; Member is always 0
	OnHost           map[int][]*Lease      // unordered
	ParkedTasksByGPU map[int][]*Task       // the parked tasks that released each GPU and may reclaim it
	zeroExit         work.Exit             // never modified; see internExit
}

// Apply changes the leases as a fact says.
func (ls *LeaseStore) Apply(f Fact) {
	switch f := f.(type) {
	case Placed:
		ls.applyPlaced(f)
	case SlicesCreated:
		l, p := ls.MustPart(f.Owner)
		p.Phase = PhaseReady
		p.Devices = f.Devices
		for _, s := range p.Slices {
			ls.inventory.ClearAllocFailures(s.GPU)
		}
		ls.recordSharing(p)
		if l.ResumedFromEpoch != 0 {
			p.Phase = PhaseResuming
			ls.deadlines.setAllocationTimer(l)
		}
		ls.startIfReady(l)
	case Started:
		_, p := ls.MustPart(f.Owner)
		p.Phase = PhaseRunning
	case Exited:
		l, p := ls.MustPart(f.Owner)
		l.OwningTask.Used = l.OwningTask.Used.Plus(f.Exit.Used)
		f.Exit.Used = nil
		if f.Exit.CutShort {
			l.OwningTask.CutShortEpoch = l.ProcessEpoch()
		}
		if !f.Exit.OK() {
			f.Exit.FailedMember = f.Owner.Member
		}
		p.Exit = ls.internExit(f.Exit)
		p.Phase = PhaseEnded
		ls.clearRetries(p)
		if l.Exit == nil || l.Exit.OK() { // the first failure decides, or else the last exit
			l.Exit = p.Exit
		}
		if l.Closing {
			p.Phase = PhaseFreeing
		}
	case LeaseClosing:
		ls.applyClosing(f)
	case FreeRetry:
		ls.scheduleRetry(ProcessStateUnknown(f)) // The two facts have the same fields.
	case ProcessStateUnknown:
		ls.scheduleRetry(f)
	case StartProgressed:
		l := ls.LeaseAt(f.Task, f.Epoch)
		l.LastProgressAt = ls.Now
		ls.deadlines.setAllocationTimer(l)
	case Freed:
		ls.applyFreed(f.Owner)
	case Renewed:
		l := ls.LeaseAt(f.Task, f.Epoch)
		l.Expires = f.Expires
		ls.Timers.Add(f.Expires, timer.Lease, l.Owner(0))
	case ReleaseRequested: // An external client must return its lease, or may keep it after all.
		l := ls.LeaseAt(f.Task, f.Epoch)
		l.ReleaseRequested = !f.Cancelled
		l.Preemptor = f.Preemptor
	default:
		panic(fmt.Sprintf("fact %T has no apply", f))
	}
}

func (ls *LeaseStore) applyPlaced(f Placed) {
	t := ls.Tasks[f.Task]
	l := ls.newLease(len(f.Parts))
	l.Task = t.ID
	l.Epoch = f.Epoch
	l.Since = ls.Now
	l.ResumedFromEpoch = f.ResumedFromEpoch
	l.OwningTask = t

	freshStart := f.ResumedFromEpoch == 0
	if freshStart {
		t.OriginalSlices = nil
		t.Backfill = f.Backfill
		t.Loan = f.Loan
		t.LoweredLimit = f.LoweredLimit
	} else {
		// A parked task wakes. If it gets other GPUs, OriginalSlices remembers the old ones in case it cannot resume.
		if t.OriginalSlices == nil { // set already if an earlier wake failed
			t.OriginalSlices = t.CurrentLease.Parts[0].ParkedSlices
		}
		if slices.Equal(t.OriginalSlices, f.Parts[0].Slices) {
			t.OriginalSlices = nil
		}
		ls.retireParkedLease(t)
	}

	// Facts of format 8 or older do not say that a non-preemptible task keeps the GPUs.
	lentByParkedTask := func(g int) bool { return len(ls.ParkedTasksByGPU[g]) > 0 }
	l.KeepsLentGPUs = f.KeepsLentGPUs || t.NonPreemptible() && ls.pools.WithinGuarantee(t) && AnyGPU(f.Parts, lentByParkedTask)

	for i, part := range f.Parts {
		p := l.Parts[i]
		p.Part = part
		p.Phase = PhaseCreatingSlices
		p.TimeSliced = ls.pools.trustsTenants(part.Host)
		if len(part.Slices) == 0 {
			p.Phase = PhaseReady
		}
		ls.allocate(l, i)
	}

	ls.index(l)
	t.CurrentLease = l
	t.Epoch = f.Epoch
	t.SoleGPUPlusOne = 0 // 0 means no GPU, or several
	if len(l.Parts) == 1 && len(l.Parts[0].Slices) == 1 {
		t.SoleGPUPlusOne = 1 + l.Parts[0].Slices[0].GPU
	}
	l.Older = t.NewestLease
	t.NewestLease = l

	// The task is no longer queued.
	ls.pools.Withdraw(t)
	ls.pools.countWaiting(t, -1)
	if freshStart {
		ls.pools.countRunning(t, 1)
	}
	if t.QueuedAt < ls.Now { // only tasks that waited count towards the queue's drain rate
		t.Pool.Departures.add(ls.Now)
	}

	ls.startIfReady(l)
	ls.deadlines.setAllocationTimer(l)
}

// newLease returns a lease with empty parts. The common case of a single part needs only one heap allocation.
func (*LeaseStore) newLease(parts int) *Lease {
	if parts == 1 {
		x := &struct {
			lease Lease
			part  Part
			parts [1]*Part
		}{}
		x.parts[0] = &x.part
		x.lease.Parts = x.parts[:]
		return &x.lease
	}
	l := &Lease{Parts: make([]*Part, parts)}
	for i := range l.Parts {
		l.Parts[i] = &Part{}
	}
	return l
}

// startIfReady moves all parts to starting once all are ready: a gang starts whole or not at all.
func (*LeaseStore) startIfReady(l *Lease) {
	if l.OwningTask.Spec.IsExternalLease() || l.Closing || !l.AllIn(PhaseReady) {
		return
	}
	for _, p := range l.Parts {
		p.Phase = PhaseStarting
	}
}

func (ls *LeaseStore) applyClosing(f LeaseClosing) {
	l := ls.LeaseAt(f.Task, f.Epoch)
	l.Closing = true
	l.NextState = f.NextState
	l.Reason = f.Reason
	if f.Interrupted {
		l.OwningTask.InterruptedAttempts++
	}
	ls.countRestart(l)
	ls.countGPUFailure(l)
	ls.removeLender(l)
	for _, p := range l.Parts {
		switch p.Phase {
		case PhaseCreatingSlices, PhaseReady, PhaseEnded:
			p.Phase = PhaseFreeing
			if l.ResumedFromEpoch != 0 && p.Exit == nil { // its suspended process exists
				p.Phase = PhaseStopping
			}
		case PhaseStarting, PhaseRunning, PhaseSuspending, PhaseVacating, PhaseParked, PhaseResuming:
			p.Phase = PhaseStopping
			ls.clearRetries(p)
		}
	}
}

// countRestart is called for every lease that closes. It drops any in-place resize that was still pending. If the lease
// closes so that its task can restart with another size or on other GPUs, it also counts that restart.
func (ls *LeaseStore) countRestart(l *Lease) {
	t := l.OwningTask
	for _, p := range l.Parts {
		p.ResizeTo, p.ResizeFrom = nil, nil
	}
	if l.Reason.Code != work.Resized && l.Reason.Code != work.Migrated {
		return
	}
	ls.pools.countRestart(t)
	t.Restarts = appendLastHour(slices.Clone(t.Restarts), ls.Now, 1) // Snapshots share the old slice.
	t.LastMovedAt = ls.Now
	t.Moves++
}

func (ls *LeaseStore) countGPUFailure(l *Lease) {
	switch l.Reason.Code {
	case work.GPUFailed:
		l.OwningTask.GPUFailures = l.OwningTask.GPUFailureStreak(ls.Now)
		l.OwningTask.DrainedAttempts++ // It counts attempts lost to broken GPUs as well as to drained ones.
	case work.Drained:
		l.OwningTask.DrainedAttempts++
	}
}

func (ls *LeaseStore) applyFreed(o work.Owner) {
	l, p := ls.MustPart(o)
	if p.Phase == PhaseVacating { // The GPUs were freed to park the task, so its lease stays.
		ls.applyParked(l, p)
		return
	}
	ls.deallocate(l, o.Member)
	p.Phase = PhaseFreed
	ls.inventory.MarkDirtyIfOutOfService(p.Slices)
	ls.dropIfFreed(l)
}

func (ls *LeaseStore) scheduleRetry(f ProcessStateUnknown) {
	_, p := ls.MustPart(f.Owner)
	p.FailedCommands = f.FailedCommands
	p.RetryAt = f.RetryAt
	p.LastError = f.Err
	ls.Timers.Add(f.RetryAt, timer.Retry, f.Owner)
}

func (*LeaseStore) clearRetries(p *Part) {
	p.FailedCommands = 0
	p.RetryAt = 0
	p.LastError = ""
}

// internExit avoids an allocation for the usual, successful exit.
func (ls *LeaseStore) internExit(x work.Exit) *work.Exit {
	if x == ls.zeroExit {
		return &ls.zeroExit
	}
	return new(x) // &x would make every call allocate
}

// allocate takes a part's resources in the placement index and charges its tenant.
func (ls *LeaseStore) allocate(l *Lease, member int) {
	ls.Cluster.Take(l.Holder(member), l.Parts[member].Part)
	ls.charge(l, l.Parts[member], 1)
	if kind := ls.KindOf(l.Parts[member]); kind != "" && l.Epoch >= l.OwningTask.Epoch && (member == 0 || l.OwningTask.Kind == "") {
		l.OwningTask.Kind = kind
	}
}

// KindOf returns the model of the GPUs that a member has, or had before it was parked. It is "" if there are none.
func (en *Env) KindOf(p *Part) string {
	for _, gpus := range [...][]work.Slice{p.Slices, p.ParkedSlices} {
		if len(gpus) > 0 {
			return en.GPUAt(gpus[0].GPU).Model
		}
	}
	return ""
}

func (ls *LeaseStore) deallocate(l *Lease, member int) {
	ls.charge(l, l.Parts[member], -1)
	ls.Cluster.Free(l.Owner(member), l.Parts[member].Part)
	ls.bookings.NoteRelease(ls.Now, l.Tenant(), l.Parts[member].Slices)
}

// charge adds a part to its tenant's usage (sign 1) or removes it (-1), unless its host is down.
func (ls *LeaseStore) charge(l *Lease, p *Part, sign int) {
	h := ls.HostAt(p.Host)
	if !h.Up {
		return
	}
	ls.quota.Charge(l.Tenant(), p.Part, sign)
	if len(p.ParkedSlices) > 0 && !l.Claim.Ended {
		// A parked task is charged for its claim on its old GPUs. A slice without a size stands for such a claim.
		ls.quota.Charge(l.Tenant(), GPUsOnly(p.OriginalParts())[0], sign)
	}
	ls.pools.Charge(l.OwningTask, p.Part, sign)
}

// ChargeHost calls charge for every part on a host.
func (ls *LeaseStore) ChargeHost(host, sign int) {
	for _, l := range ls.LeasesOnHost(host) {
		for _, p := range l.Parts {
			if p.Host == host && p.Phase != PhaseFreed {
				ls.charge(l, p, sign)
			}
		}
	}
}

// recordSharing records how a part's shares are isolated, since the host's method can change later.
// Sharing stays empty if there is no method, as with plain time-slicing.
func (ls *LeaseStore) recordSharing(p *Part) {
	p.Sharing = ""
	for _, s := range p.Slices {
		switch {
		case ls.HostAt(p.Host).Info.Sharing == gpu.SharingReplicas:
			p.Sharing = gpu.SharingReplicas
		case !s.IsShared(): // A whole GPU or a MIG instance needs none.
		case p.TimeSliced || ls.SharedBetweenTenants(s) || ls.hasSeveralUsers(s.GPU): // time-slicing removes the isolation of the other shares too
			for _, allocation := range ls.GPUAt(s.GPU).Allocations {
				if _, sharer := ls.Part(allocation.Owner); sharer != nil {
					sharer.Sharing = ""
				}
			}
		default:
			p.Sharing = ls.HostAt(p.Host).Info.Sharing
		}
	}
}

// hasSeveralUsers reports whether several Unix users share a GPU. MPS serves one user at a time, so drivers
// time-slice such a GPU.
func (ls *LeaseStore) hasSeveralUsers(gpu int) bool {
	uids := map[int64]bool{}
	for _, l := range ls.LeasesOnGPU(gpu) {
		uid := int64(-1) // the tenant's default user
		if u := l.OwningTask.Spec.User; u != nil {
			uid = int64(u.UID)
		}
		uids[uid] = true
	}
	return len(uids) > 1
}

// detach separates a task from its lease, if it has one. The resources are released later, by Freed.
func (ls *LeaseStore) detach(t *Task) {
	if t.IsQueued() {
		t.WakeRequested = false
		t.PinnedToOriginalGPUs = false
		t.Backfill = Backfill{}
		ls.restoreLimit(t)
	}
	l := t.CurrentLease
	if l == nil {
		return
	}
	if t.HasEnded() {
		t.Exit = l.Exit
	}
	l.Detached = true
	t.CurrentLease = nil
	ls.pools.countRunning(t, -1)
	ls.dropIfFreed(l)
}

func (ls *LeaseStore) index(l *Lease) {
	ls.ByKey[l.Owner(0)] = l
	for _, p := range l.Parts {
		if leases := ls.OnHost[p.Host]; !slices.Contains(leases, l) {
			ls.OnHost[p.Host] = append(leases, l)
		}
	}
}

// dropIfFreed removes a lease that is detached and holds nothing.
func (ls *LeaseStore) dropIfFreed(l *Lease) {
	if !l.Detached || !l.AllIn(PhaseFreed) {
		return
	}
	delete(ls.ByKey, l.Owner(0))
	for _, p := range l.Parts {
		ls.OnHost[p.Host] = Without(ls.OnHost[p.Host], l)
	}
	// Unlink it from the task's list of leases.
	for link := &l.OwningTask.NewestLease; *link != nil; link = &(*link).Older {
		if *link == l {
			*link = l.Older
			return
		}
	}
}

// Sorted lists all leases by task and epoch.
func (ls *LeaseStore) Sorted() []*Lease {
	return slices.SortedFunc(maps.Values(ls.ByKey), (*Lease).Compare)
}

// LeasesOnHost lists the leases with a part on a host, by task and epoch.
func (ls *LeaseStore) LeasesOnHost(host int) []*Lease {
	return slices.SortedFunc(slices.Values(ls.OnHost[host]), (*Lease).Compare)
}

// Snapshot copies the leases and their parts, in no order.
func (ls *LeaseStore) Snapshot() []*Lease {
	copies := CopyAll(ls.ByKey)
	for _, l := range copies {
		l.Parts = slices.Clone(l.Parts)
		for i, p := range l.Parts {
			l.Parts[i] = new(*p)
		}
	}
	return copies
}

// Restore adds a lease from a snapshot. The tasks must be restored first, and then their leases, oldest first.
func (ls *LeaseStore) Restore(l *Lease) {
	t := ls.Tasks[l.Task]
	l.OwningTask = t
	l.Older = t.NewestLease
	t.NewestLease = l
	ls.index(l)
	if !l.Detached {
		t.CurrentLease = l
		ls.pools.countRunning(t, 1)
		ls.pools.UpdateResizable(t, t.IsRunning())
		ls.deadlines.SetLeaseTimers(l)
	}
	for i, p := range l.Parts {
		if p.Phase == PhaseFreed {
			continue
		}
		ls.allocate(l, i)
		if p.Phase == PhaseParked {
			ls.addLender(t, p)
		}
		if p.Phase == PhaseParked && t.WakeRequested {
			ls.pools.countWaiting(t, 1)
			ls.pools.insert(t)
		}
		if p.FailedCommands > 0 {
			ls.Timers.Add(p.RetryAt, timer.Retry, l.Owner(i))
		}
	}
	if l.Expires != 0 {
		ls.Timers.Add(l.Expires, timer.Lease, l.Owner(0))
	}
}
