package engine

import (
	"fmt"
	"maps"
	"slices"

	"github.com/gpupool/gpupool/internal/core/engine/state"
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
		e.env.Cluster.Check, e.inventory.Check, e.bookings.Check, e.pools.Check,
		e.leases.CheckParked, e.leases.CheckResizesAndRestarts, e.leases.CheckOwners, e.leases.CheckTrust, e.leases.CheckGangs,
		e.checkHealth, e.checkBookings, e.checkCounts, e.taskStore.Check, e.checkFreeGPUCount,
	} {
		if err := check(); err != nil {
			return err
		}
	}
	return nil
}

// checkHealth verifies that draining GPUs are being vacated, that every request to release a lease is still needed,
// that parked tasks can wake, and that retries are bounded.
func (e *Engine) checkHealth() error {
	for _, g := range e.env.Cluster.GPUs {
		if g.Removed() {
			continue
		}
		// The first task on a GPU that was quarantined for crashes must have it to itself (its probation).
		health := e.inventory.Health(g.Number)
		placedAfterQuarantine := func(l *Lease) bool { return l.Since >= health.Since }
		if health.Crashes > 0 && g.Health == gpu.HealthOK && slices.ContainsFunc(e.env.LeasesOnGPU(g.Number), placedAfterQuarantine) {
			return fmt.Errorf("GPU %d, where tasks failed, is schedulable during its probation", g.Number)
		}
		if g.Health == gpu.HealthDraining {
			for _, l := range e.env.LeasesOnGPU(g.Number) {
				if !l.Vacating() && !e.hardware.MovesItsModels(l, g.Number) {
					return fmt.Errorf("%s stays on GPU %d, which is being drained", l, g.Number)
				}
			}
		}
	}

	for _, l := range e.leases.Sorted() {
		if l.ReleaseRequested && !l.Closing && !e.lifecycle.ReleaseStillNeeded(l) {
			return fmt.Errorf("%s is being preempted, but none of its GPUs is being drained or booked, and it has no preemptor", l)
		}
		if l.Phase() == PhaseParked && !l.Closing {
			if left := e.leases.WakeableGPUs(l); left < len(l.Parts[0].ParkedSlices) {
				return fmt.Errorf("task %d is suspended where %d GPUs are left for it to wake on, and needs %d",
					l.Task, left, len(l.Parts[0].ParkedSlices))
			}
		}
	}

	for _, t := range e.env.SortedTasks() {
		if t.IsQueued() && e.explainer.FirstObstacle(t).Code == "" {
			return fmt.Errorf("task %d waits without a reason", t.ID)
		}
		if t.RetryCount > t.Spec.Retries {
			return fmt.Errorf("task %d was retried %d times, and its limit is %d", t.ID, t.RetryCount, t.Spec.Retries)
		}
		if t.GPUFailures >= e.env.Cfg.AllocRetries && !t.HasEnded() && (t.CurrentLease == nil || !t.CurrentLease.Closing) {
			return fmt.Errorf("task %d is still active after %d consecutive GPU failures", t.ID, t.GPUFailures)
		}
	}
	return nil
}

// checkBookings verifies that no other tenant's task was placed on a GPU during a booking (an advance reservation).
func (e *Engine) checkBookings() error {
	for _, b := range e.bookings.All() {
		if e.env.Now < b.From || e.env.Now >= b.To {
			continue
		}
		for _, n := range e.bookings.GPUs(b) {
			for _, l := range e.env.LeasesOnGPU(n) {
				if l.Tenant() != b.Tenant && !l.Closing && l.Since > b.From {
					return fmt.Errorf("GPU %d is booked by %s, and task %d of %s was placed there since",
						n, b.Tenant, l.Task, l.Tenant())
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
	for _, g := range e.env.Cluster.GPUs {
		if g.IsFree() && g.Health == gpu.HealthOK && e.env.HostAt(g.Host).Up {
			free++
		}
	}
	inIndex := 0
	for _, p := range e.pools.All {
		inIndex += e.env.Cluster.FreeGPUs(p.Name)
	}
	if free != inIndex {
		return fmt.Errorf("%d GPUs are free by count and %d by the index", free, inIndex)
	}
	return nil
}

// checkCounts compares all running totals and indexes with those of an engine rebuilt from the tasks and leases.
func (e *Engine) checkCounts() error {
	s := state.Snapshot{SmallState: e.smallState(), BulkState: e.bulkState()}
	s.Sort()
	cfg := e.env.Cfg
	cfg.Models = e.env.Cluster.Models()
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
	for _, p := range e.pools.All {
		add("pool %s: %d queued, %d without GPUs; %d thousandths of training; %d borrowers of %d; %d parked; idle %v; movable %v",
			p.Name, p.Waiting, p.QueuedWithoutGPU, p.TrainingMilli, p.Borrowers, p.LentMilli, p.Parked,
			taskIDs(p.Idle), taskIDs(p.Resizable))
	}
	out = append(out, e.quota.Counters()...)
	for _, id := range slices.Sorted(maps.Keys(e.env.Arrays)) {
		a := e.env.Arrays[id]
		add("array %d: %d active and %d queued of %v", id, a.Running, a.Waiting, a.Tasks)
	}
	for _, t := range e.env.SortedTasks() {
		if t.IsQueued() {
			add("task %d comes after %d", t.ID, t.PendingDependencies)
		}
	}
	for _, h := range e.env.Cluster.Hosts {
		add("host %s has %d mCPU and %d MiB left", h.Info.Name, h.FreeCPUMilli, h.FreeMemMiB)
	}
	for _, g := range e.env.Cluster.GPUs {
		if lenders := e.leases.ParkedTasksByGPU[g.Number]; g.Reserved || len(lenders) > 0 {
			lenderIDs := taskIDs(lenders)
			slices.Sort(lenderIDs)
			add("GPU %d is reserved: %v, parked tasks: %v", g.Number, g.Reserved, lenderIDs)
		}
	}
	return out
}
