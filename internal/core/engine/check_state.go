package engine

import (
	"fmt"
	"maps"
	"slices"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
)

// A lease is a task's allocation, with one part for each gang member. A part holds slices (whole GPUs, MIG instances or
// shares), and its Phase runs from creating the slices through ready and running to freed. A closing lease is
// being released. A parked task is suspended, and ParkedSlices are the GPUs that it has lent and may reclaim.

// Check verifies the invariants of each component, then those that span components, and returns the first violation. It
// walks the whole state. HistoryChecker verifies the invariants that span several states.
func (e *Engine) Check() error {
	for _, check := range []func() error{
		e.env.cluster.Check, e.inventory.Check, e.bookings.Check, e.pools.check,
		e.leases.checkParked, e.leases.checkResizesAndRestarts, e.leases.checkOwners, e.leases.checkTrust, e.leases.checkGangs,
		e.checkHealth, e.checkBookings, e.checkCounts, e.taskStore.check, e.checkFreeGPUCount,
	} {
		if err := check(); err != nil {
			return err
		}
	}
	return nil
}

// checkOwners verifies that a lease's slices exist and that every slice belongs to a lease.
func (ls *leaseStore) checkOwners() error {
	allocated := map[work.Owner]int{}
	for _, g := range ls.cluster.GPUs {
		for _, h := range g.Allocations {
			_, p := ls.part(h.Owner)
			if p == nil || p.Phase == PhaseFreed {
				return fmt.Errorf("GPU %d: %s is allocated to owner %v, which has no lease", g.Number, h.Slice, h.Owner)
			}
			allocated[h.Owner]++
		}
	}
	for _, l := range ls.sorted() {
		for i, p := range l.Parts {
			if want := len(p.Slices); p.Phase != PhaseFreed && allocated[l.owner(i)] != want {
				return fmt.Errorf("%s: member %d holds %d slices, but the cluster has allocated %d to it",
					l, i, want, allocated[l.owner(i)])
			}
		}
	}
	return nil
}

// checkGangs verifies that the members of a gang are allocated and started together, and that every lease is either its
// task's current lease or detached from the task.
func (ls *leaseStore) checkGangs() error {
	for _, l := range ls.sorted() {
		t := ls.tasks[l.Task]
		if t == nil {
			return fmt.Errorf("%s has no task", l)
		}
		if want := t.Spec.Request.MemberCount(); len(l.Parts) != want {
			return fmt.Errorf("%s has %d parts for a gang of %d", l, len(l.Parts), want)
		}
		if t.lease != l && !l.Detached {
			return fmt.Errorf("%s is neither its task's current lease nor detached", l)
		}
		started := 0
		for i, p := range l.Parts {
			if !l.Closing && (p.Phase == PhaseFreeing || p.Phase == PhaseFreed) {
				return fmt.Errorf("%s: member %d is %s while the gang is held", l, i, p.Phase)
			}
			if p.Phase != PhaseCreatingSlices && p.Phase != PhaseReady {
				started++
			}
		}
		if !l.Closing && started != 0 && started != len(l.Parts) {
			return fmt.Errorf("%s: %d of %d members were started", l, started, len(l.Parts))
		}
	}
	return nil
}

// checkParked verifies that a parked task holds no GPUs, and that the tasks that borrow its former GPUs are
// preemptible.
func (ls *leaseStore) checkParked() error {
	for _, l := range ls.sorted() {
		for i, p := range l.Parts {
			switch {
			case p.Phase == PhaseParked && (len(p.ParkedSlices) == 0 || len(p.Slices) > 0 || l.Closing):
				return fmt.Errorf("%s: member %d is parked with %d allocated and %d parked slices",
					l, i, len(p.Slices), len(p.ParkedSlices))
			case p.Phase != PhaseParked && len(p.ParkedSlices) > 0:
				return fmt.Errorf("%s: member %d is %s but still has parked slices", l, i, p.Phase)
			}
			if l.task.PinnedToOriginalGPUs { // another task may have taken its GPUs while it tried to resume elsewhere
				continue
			}
			for _, s := range p.ParkedSlices {
				for _, h := range ls.gpuAt(s.GPU).Allocations {
					// A borrower may be non-preemptible in two cases: it was itself parked and has resumed here, or it
					// took the GPU by right.
					borrower := ls.leaseOf(h.Owner)
					if borrower.ResumedFromEpoch == 0 && borrower.task.nonPreemptible() && !borrower.KeepsLentGPUs {
						return fmt.Errorf("task %d is on GPU %d, which a parked task may reclaim, and cannot be preempted",
							borrower.Task, s.GPU)
					}
				}
			}
		}
	}
	return nil
}

// checkResizesAndRestarts verifies that only running tasks are resized, that they stay on the same GPUs, and that only
// tasks with on-resize=restart are restarted.
func (ls *leaseStore) checkResizesAndRestarts() error {
	for _, l := range ls.sorted() {
		for i, p := range l.Parts {
			switch {
			case (p.ResizeTo == nil) != (p.ResizeFrom == nil):
				return fmt.Errorf("%s: member %d is resized to %v from %v", l, i, p.ResizeTo, p.ResizeFrom)
			case p.ResizeTo != nil && (l.Closing || p.Phase != PhaseRunning):
				return fmt.Errorf("%s: member %d is resized and %s", l, i, p.Phase)
			case p.ResizeTo != nil && !slices.EqualFunc(p.ResizeTo, p.ResizeFrom, func(x, y work.Slice) bool { return x.GPU == y.GPU }):
				return fmt.Errorf("%s: member %d is resized from %v to other GPUs: %v", l, i, p.ResizeFrom, p.ResizeTo)
			case p.ResizeTo != nil && milli(p.Slices) < max(milli(p.ResizeTo), milli(p.ResizeFrom)):
				return fmt.Errorf("%s: member %d is resized from %v to %v, but holds only the smaller size", l, i, p.ResizeFrom, p.ResizeTo)
			}
		}
		// In a pool that shares GPUs (dynamic mode), the current lease of a no-share task must not be a share of a GPU.
		if s, ok := l.task.onlySlice(); ok &&
			l.task.lease == l &&
			l.task.Spec.NoShare &&
			s.IsShared() &&
			l.task.mode() == work.Dynamic {
			return fmt.Errorf("task %d has no-share and has a share of GPU %d", l.Task, s.GPU)
		}
	}

	for _, t := range ls.sortedTasks() {
		if t.PlannedRestart != nil && (!t.IsRunning() || !t.hasOpenLease() || !t.restartsToResize()) {
			return fmt.Errorf("task %d has a planned restart, but is %s with on-resize %q", t.ID, t.State, t.Spec.OnResize)
		}
		if len(t.Restarts) > 0 && !t.restartsToResize() {
			return fmt.Errorf("task %d was restarted for a move without on-resize restart", t.ID)
		}
	}
	return nil
}

// checkTrust verifies that two tenants share a GPU only through MIG, as the models and their owner's job, or in a pool
// that allowed sharing between tenants when the later lease was placed.
func (ls *leaseStore) checkTrust() error {
	hostsOwner := func(worker, job *Lease) bool { return worker.task.IsModelWorker() && job.task.Spec.ByOwner }
	for _, g := range ls.cluster.GPUs {
		if g.Mode == gpu.ModeMIG || ls.pools.trustsTenants(g.Host) {
			continue
		}
		for _, x := range g.Allocations {
			for _, y := range g.Allocations {
				later, laterPart := ls.part(x.Owner)
				earlier, earlierPart := ls.part(y.Owner)
				if laterPart == nil || earlierPart == nil ||
					later.tenant() == earlier.tenant() ||
					later.Since < earlier.Since { // The loops also visit this pair in the other order.
					continue
				}
				if hostsOwner(earlier, later) || hostsOwner(later, earlier) {
					continue
				}
				// TimeSliced records that the pool allowed sharing when the part was placed. If both were placed at the
				// same time, either one's record suffices.
				if !laterPart.TimeSliced && (later.Since > earlier.Since || !earlierPart.TimeSliced) {
					return fmt.Errorf("GPU %d in mode %s serves tenants %s and %s, who do not trust each other",
						g.Number, g.Mode, earlier.tenant(), later.tenant())
				}
			}
		}
	}
	return nil
}

// checkHealth verifies that draining GPUs are being vacated, that every request to release a lease is still needed,
// that parked tasks can wake, and that retries are bounded.
func (e *Engine) checkHealth() error {
	for _, g := range e.env.cluster.GPUs {
		if g.Removed() {
			continue
		}
		// The first task on a GPU that was quarantined for crashes must have it to itself (its probation).
		health := e.inventory.Health(g.Number)
		placedAfterQuarantine := func(l *Lease) bool { return l.Since >= health.Since }
		if health.Crashes > 0 && g.Health == gpu.HealthOK && slices.ContainsFunc(e.env.leasesOnGPU(g.Number), placedAfterQuarantine) {
			return fmt.Errorf("GPU %d, where tasks failed, is schedulable during its probation", g.Number)
		}
		if g.Health == gpu.HealthDraining {
			for _, l := range e.env.leasesOnGPU(g.Number) {
				if !l.vacating() && !e.hardware.movesItsModels(l, g.Number) {
					return fmt.Errorf("%s stays on GPU %d, which is being drained", l, g.Number)
				}
			}
		}
	}

	for _, l := range e.leases.sorted() {
		if l.ReleaseRequested && !l.Closing && !e.lifecycle.releaseStillNeeded(l) {
			return fmt.Errorf("%s is being preempted, but none of its GPUs is being drained or booked, and it has no preemptor", l)
		}
		if l.phase() == PhaseParked && !l.Closing {
			if left := e.leases.wakeableGPUs(l); left < len(l.Parts[0].ParkedSlices) {
				return fmt.Errorf("task %d is suspended where %d GPUs are left for it to wake on, and needs %d",
					l.Task, left, len(l.Parts[0].ParkedSlices))
			}
		}
	}

	for _, t := range e.env.sortedTasks() {
		if t.IsQueued() && e.explainer.firstObstacle(t).Code == "" {
			return fmt.Errorf("task %d waits without a reason", t.ID)
		}
		if t.RetryCount > t.Spec.Retries {
			return fmt.Errorf("task %d was retried %d times, and its limit is %d", t.ID, t.RetryCount, t.Spec.Retries)
		}
		if t.GPUFailures >= e.env.cfg.AllocRetries && !t.HasEnded() && (t.lease == nil || !t.lease.Closing) {
			return fmt.Errorf("task %d is still active after %d consecutive GPU failures", t.ID, t.GPUFailures)
		}
	}
	return nil
}

// vacating reports whether the lease is giving up its GPUs: it is closing, its client was asked to release it, or its
// task is being parked.
func (l *Lease) vacating() bool {
	p := l.phase()
	return l.Closing || l.ReleaseRequested || p == PhaseSuspending || p == PhaseVacating
}

// checkBookings verifies that no other tenant's task was placed on a GPU during a booking (an advance reservation).
func (e *Engine) checkBookings() error {
	for _, b := range e.bookings.All() {
		if e.env.now < b.From || e.env.now >= b.To {
			continue
		}
		for _, n := range e.bookings.GPUs(b) {
			for _, l := range e.env.leasesOnGPU(n) {
				if l.tenant() != b.Tenant && !l.Closing && l.Since > b.From {
					return fmt.Errorf("GPU %d is booked by %s, and task %d of %s was placed there since",
						n, b.Tenant, l.Task, l.tenant())
				}
			}
		}
	}
	return nil
}

// checkFreeGPUCount verifies that the placement index counts as free exactly the GPUs that are neither leased nor
// unusable.
func (e *Engine) checkFreeGPUCount() error {
	free := 0
	for _, g := range e.env.cluster.GPUs {
		if g.IsFree() && g.Health == gpu.HealthOK && e.env.hostAt(g.Host).Up {
			free++
		}
	}
	inIndex := 0
	for _, p := range e.pools.all {
		inIndex += e.env.cluster.FreeGPUs(p.Name)
	}
	if free != inIndex {
		return fmt.Errorf("%d GPUs are free by count and %d by the index", free, inIndex)
	}
	return nil
}

// checkCounts compares all running totals and indexes with those of an engine rebuilt from the tasks and leases.
func (e *Engine) checkCounts() error {
	s := snapshot{e.smallState(), e.bulkState()}
	s.sort()
	cfg := e.env.cfg
	cfg.Models = e.env.cluster.Models()
	s.Models = nil
	rebuilt, err := restore(cfg, s)
	if err != nil {
		return err
	}
	// The end marker makes lists of different lengths differ at some index.
	got, want := append(e.counters(), "no more"), append(rebuilt.counters(), "no more")
	for i := range min(len(got), len(want)) {
		if got[i] != want[i] {
			return fmt.Errorf("a counter is %q, but a recount gives %q", got[i], want[i])
		}
	}
	return nil
}

// counters renders the running totals and indexes as text, for checkCounts to compare. Fields named Milli are in
// thousandths of a GPU or CPU.
func (e *Engine) counters() (out []string) {
	add := func(format string, args ...any) { out = append(out, fmt.Sprintf(format, args...)) }
	taskIDs := func(all []*Task) (out []work.TaskID) {
		for _, t := range all {
			out = append(out, t.ID)
		}
		return out
	}
	for _, p := range e.pools.all {
		add("pool %s: %d queued, %d without GPUs; %d thousandths of training; %d borrowers of %d; %d parked; idle %v; movable %v",
			p.Name, p.waiting, p.queuedWithoutGPU, p.trainingMilli, p.borrowers, p.lentMilli, p.parked,
			taskIDs(p.idle), taskIDs(p.resizable))
	}
	out = append(out, e.quota.Counters()...)
	for _, id := range slices.Sorted(maps.Keys(e.env.arrays)) {
		a := e.env.arrays[id]
		add("array %d: %d active and %d queued of %v", id, a.running, a.waiting, a.tasks)
	}
	for _, t := range e.env.sortedTasks() {
		if t.IsQueued() {
			add("task %d comes after %d", t.ID, t.PendingDependencies)
		}
	}
	for _, h := range e.env.cluster.Hosts {
		add("host %s has %d mCPU and %d MiB left", h.Info.Name, h.FreeCPUMilli, h.FreeMemMiB)
	}
	for _, g := range e.env.cluster.GPUs {
		if lenders := e.leases.parkedTasksByGPU[g.Number]; g.Reserved || len(lenders) > 0 {
			lenderIDs := taskIDs(lenders)
			slices.Sort(lenderIDs)
			add("GPU %d is reserved: %v, parked tasks: %v", g.Number, g.Reserved, lenderIDs)
		}
	}
	return out
}
