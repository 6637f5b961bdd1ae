package engine

import (
	"fmt"
	"maps"
	"slices"

	"github.com/gpupool/gpupool/internal/core/engine/inventory"
	"github.com/gpupool/gpupool/internal/core/engine/quota"
	"github.com/gpupool/gpupool/internal/core/engine/timer"
	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
)

// leaseStore owns the leases (tasks' allocations), the phases of their parts (one per gang member), and their entries in
// the placement index. It changes them by applying facts, the journaled state changes.
//
// A part normally goes through the facts Placed, SlicesCreated, Started, Exited and Freed. Each
// placement makes a lease with a new epoch. So does waking a parked (suspended) task, and only such a lease has a
// non-zero ResumedFromEpoch.
type leaseStore struct {
	*env
	inventory *inventory.Inventory
	quota     *quota.Ledger
	deadlines *deadlines
	pools     *poolStore

	byKey            map[work.Owner]*Lease // by task and epoch; Member is always 0
	onHost           map[int][]*Lease      // unordered
	parkedTasksByGPU map[int][]*Task       // the parked tasks that released each GPU and may reclaim it
	zeroExit         work.Exit             // never modified; see internExit
}

func (ls *leaseStore) apply(f Fact) {
	switch f := f.(type) {
	case Placed:
		ls.applyPlaced(f)
	case SlicesCreated:
		l, p := ls.mustPart(f.Owner)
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
		l.startIfReady()
	case Started:
		_, p := ls.mustPart(f.Owner)
		p.Phase = PhaseRunning
	case Exited:
		l, p := ls.mustPart(f.Owner)
		l.task.Used = l.task.Used.Plus(f.Exit.Used)
		f.Exit.Used = nil
		if f.Exit.CutShort {
			l.task.CutShortEpoch = l.processEpoch()
		}
		if !f.Exit.OK() {
			f.Exit.FailedMember = f.Owner.Member
		}
		p.Exit = ls.internExit(f.Exit)
		p.Phase = PhaseEnded
		p.clearRetries()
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
		l := ls.leaseAt(f.Task, f.Epoch)
		l.LastProgressAt = ls.now
		ls.deadlines.setAllocationTimer(l)
	case Freed:
		ls.applyFreed(f.Owner)
	case Renewed:
		l := ls.leaseAt(f.Task, f.Epoch)
		l.Expires = f.Expires
		ls.timers.Add(f.Expires, timer.Lease, l.owner(0))
	case ReleaseRequested: // An external client must return its lease, or may keep it after all.
		l := ls.leaseAt(f.Task, f.Epoch)
		l.ReleaseRequested = !f.Cancelled
		l.Preemptor = f.Preemptor
	default:
		panic(fmt.Sprintf("fact %T has no apply", f))
	}
}

func (ls *leaseStore) applyPlaced(f Placed) {
	t := ls.tasks[f.Task]
	l := newLease(len(f.Parts))
	l.Task = t.ID
	l.Epoch = f.Epoch
	l.Since = ls.now
	l.ResumedFromEpoch = f.ResumedFromEpoch
	l.task = t

	freshStart := f.ResumedFromEpoch == 0
	if freshStart {
		t.OriginalSlices = nil
		t.Backfill = f.Backfill
		t.Loan = f.Loan
	} else {
		// A parked task wakes. If it gets other GPUs, OriginalSlices remembers the old ones in case it cannot resume.
		if t.OriginalSlices == nil { // set already if an earlier wake failed
			t.OriginalSlices = t.lease.Parts[0].ParkedSlices
		}
		if slices.Equal(t.OriginalSlices, f.Parts[0].Slices) {
			t.OriginalSlices = nil
		}
		ls.retireParkedLease(t)
	}

	// Facts of format 8 or older do not say that a non-preemptible task keeps the GPUs.
	lentByParkedTask := func(g int) bool { return len(ls.parkedTasksByGPU[g]) > 0 }
	l.KeepsLentGPUs = f.KeepsLentGPUs || t.nonPreemptible() && ls.pools.withinGuarantee(t) && anyGPU(f.Parts, lentByParkedTask)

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
	t.lease = l
	t.Epoch = f.Epoch
	t.SoleGPUPlusOne = 0 // 0 means no GPU, or several
	if len(l.Parts) == 1 && len(l.Parts[0].Slices) == 1 {
		t.SoleGPUPlusOne = 1 + l.Parts[0].Slices[0].GPU
	}
	l.older = t.newestLease
	t.newestLease = l

	// The task is no longer queued.
	ls.pools.withdraw(t)
	ls.pools.countWaiting(t, -1)
	if freshStart {
		ls.pools.countRunning(t, 1)
	}
	if t.QueuedAt < ls.now { // only tasks that waited count towards the queue's drain rate
		t.pool.departures.add(ls.now)
	}

	l.startIfReady()
	ls.deadlines.setAllocationTimer(l)
}

func (ls *leaseStore) applyClosing(f LeaseClosing) {
	l := ls.leaseAt(f.Task, f.Epoch)
	l.Closing = true
	l.NextState = f.NextState
	l.Reason = f.Reason
	if f.Interrupted {
		l.task.InterruptedAttempts++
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
			p.clearRetries()
		}
	}
}

// countRestart is called for every lease that closes. It drops any in-place resize that was still pending. If the lease
// closes so that its task can restart with another size or on other GPUs, it also counts that restart.
func (ls *leaseStore) countRestart(l *Lease) {
	t := l.task
	for _, p := range l.Parts {
		p.ResizeTo, p.ResizeFrom = nil, nil
	}
	if l.Reason.Code != work.Resized && l.Reason.Code != work.Migrated {
		return
	}
	ls.pools.countRestart(t)
	t.Restarts = appendLastHour(slices.Clone(t.Restarts), ls.now, 1) // Snapshots share the old slice.
	t.LastMovedAt = ls.now
	t.Moves++
}

func (ls *leaseStore) countGPUFailure(l *Lease) {
	switch l.Reason.Code {
	case work.GPUFailed:
		l.task.GPUFailures = l.task.gpuFailureStreak(ls.now)
		l.task.DrainedAttempts++ // It counts attempts lost to broken GPUs as well as to drained ones.
	case work.Drained:
		l.task.DrainedAttempts++
	}
}

func (ls *leaseStore) applyFreed(o work.Owner) {
	l, p := ls.mustPart(o)
	if p.Phase == PhaseVacating { // The GPUs were freed to park the task, so its lease stays.
		ls.applyParked(l, p)
		return
	}
	ls.deallocate(l, o.Member)
	p.Phase = PhaseFreed
	ls.inventory.MarkDirtyIfOutOfService(p.Slices)
	ls.dropIfFreed(l)
}

func (ls *leaseStore) scheduleRetry(f ProcessStateUnknown) {
	_, p := ls.mustPart(f.Owner)
	p.FailedCommands = f.FailedCommands
	p.RetryAt = f.RetryAt
	p.LastError = f.Err
	ls.timers.Add(f.RetryAt, timer.Retry, f.Owner)
}

// internExit avoids an allocation for the usual, successful exit.
func (ls *leaseStore) internExit(x work.Exit) *work.Exit {
	if x == ls.zeroExit {
		return &ls.zeroExit
	}
	return new(x) // &x would make every call allocate
}

// allocate takes a part's resources in the placement index and charges its tenant.
func (ls *leaseStore) allocate(l *Lease, member int) {
	ls.cluster.Take(l.holder(member), l.Parts[member].Part)
	ls.charge(l, l.Parts[member], 1)
	if kind := ls.KindOf(l.Parts[member]); kind != "" && l.Epoch >= l.task.Epoch && (member == 0 || l.task.Kind == "") {
		l.task.Kind = kind
	}
}

// KindOf returns the model of the GPUs that a member has, or had before it was parked. It is "" if there are none.
func (en *env) KindOf(p *Part) string {
	for _, gpus := range [...][]work.Slice{p.Slices, p.ParkedSlices} {
		if len(gpus) > 0 {
			return en.gpuAt(gpus[0].GPU).Model
		}
	}
	return ""
}

func (ls *leaseStore) deallocate(l *Lease, member int) {
	ls.charge(l, l.Parts[member], -1)
	ls.cluster.Free(l.owner(member), l.Parts[member].Part)
}

// charge adds a part to its tenant's usage (sign 1) or removes it (-1), unless its host is down.
func (ls *leaseStore) charge(l *Lease, p *Part, sign int) {
	h := ls.hostAt(p.Host)
	if !h.Up {
		return
	}
	ls.quota.Charge(l.tenant(), p.Part, sign)
	if len(p.ParkedSlices) > 0 && !l.Claim.Ended {
		// A parked task is charged for its claim on its old GPUs. A slice without a size stands for such a claim.
		ls.quota.Charge(l.tenant(), gpusOnly(p.originalParts())[0], sign)
	}
	ls.pools.charge(l.task, p.Part, sign)
}

// chargeHost calls charge for every part on a host.
func (ls *leaseStore) chargeHost(host, sign int) {
	for _, l := range ls.leasesOnHost(host) {
		for _, p := range l.Parts {
			if p.Host == host && p.Phase != PhaseFreed {
				ls.charge(l, p, sign)
			}
		}
	}
}

// recordSharing records how a part's shares are isolated, since the host's method can change later.
// Sharing stays empty if there is no method, as with plain time-slicing.
func (ls *leaseStore) recordSharing(p *Part) {
	p.Sharing = ""
	for _, s := range p.Slices {
		switch {
		case ls.hostAt(p.Host).Info.Sharing == gpu.SharingReplicas:
			p.Sharing = gpu.SharingReplicas
		case !s.IsShared(): // A whole GPU or a MIG instance needs none.
		case p.TimeSliced || ls.sharedBetweenTenants(s) || ls.hasSeveralUsers(s.GPU): // time-slicing removes the isolation of the other shares too
			for _, allocation := range ls.gpuAt(s.GPU).Allocations {
				if _, sharer := ls.part(allocation.Owner); sharer != nil {
					sharer.Sharing = ""
				}
			}
		default:
			p.Sharing = ls.hostAt(p.Host).Info.Sharing
		}
	}
}

// hasSeveralUsers reports whether several Unix users share a GPU. MPS serves one user at a time, so drivers
// time-slice such a GPU.
func (ls *leaseStore) hasSeveralUsers(gpu int) bool {
	uids := map[int64]bool{}
	for _, l := range ls.leasesOnGPU(gpu) {
		uid := int64(-1) // the tenant's default user
		if u := l.task.Spec.User; u != nil {
			uid = int64(u.UID)
		}
		uids[uid] = true
	}
	return len(uids) > 1
}

// detach separates a task from its lease, if it has one. The resources are released later, by Freed.
func (ls *leaseStore) detach(t *Task) {
	if t.IsQueued() {
		t.WakeRequested = false
		t.PinnedToOriginalGPUs = false
		t.Backfill = Backfill{}
	}
	l := t.lease
	if l == nil {
		return
	}
	if t.HasEnded() {
		t.Exit = l.Exit
	}
	l.Detached = true
	t.lease = nil
	ls.pools.countRunning(t, -1)
	ls.dropIfFreed(l)
}

func (ls *leaseStore) index(l *Lease) {
	ls.byKey[l.owner(0)] = l
	for _, p := range l.Parts {
		if leases := ls.onHost[p.Host]; !slices.Contains(leases, l) {
			ls.onHost[p.Host] = append(leases, l)
		}
	}
}

// dropIfFreed removes a lease that is detached and holds nothing.
func (ls *leaseStore) dropIfFreed(l *Lease) {
	if !l.Detached || !l.allIn(PhaseFreed) {
		return
	}
	delete(ls.byKey, l.owner(0))
	for _, p := range l.Parts {
		ls.onHost[p.Host] = without(ls.onHost[p.Host], l)
	}
	// Unlink it from the task's list of leases.
	for link := &l.task.newestLease; *link != nil; link = &(*link).older {
		if *link == l {
			*link = l.older
			return
		}
	}
}

func (ls *leaseStore) sorted() []*Lease {
	return slices.SortedFunc(maps.Values(ls.byKey), (*Lease).compare)
}

// leasesOnHost lists the leases with a part on a host, by task and epoch.
func (ls *leaseStore) leasesOnHost(host int) []*Lease {
	return slices.SortedFunc(slices.Values(ls.onHost[host]), (*Lease).compare)
}

func (ls *leaseStore) snapshot() []*Lease {
	copies := copyAll(ls.byKey)
	for _, l := range copies {
		l.Parts = slices.Clone(l.Parts)
		for i, p := range l.Parts {
			l.Parts[i] = new(*p)
		}
	}
	return copies
}

func (ls *leaseStore) restore(l *Lease) {
	t := ls.tasks[l.Task]
	l.task = t
	l.older = t.newestLease
	t.newestLease = l
	ls.index(l)
	if !l.Detached {
		t.lease = l
		ls.pools.countRunning(t, 1)
		ls.pools.updateResizable(t, t.IsRunning())
		ls.deadlines.setLeaseTimers(l)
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
			ls.timers.Add(p.RetryAt, timer.Retry, l.owner(i))
		}
	}
	if l.Expires != 0 {
		ls.timers.Add(l.Expires, timer.Lease, l.owner(0))
	}
}
