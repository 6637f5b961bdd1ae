package state

import (
	"fmt"
	"slices"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
)

// CheckOwners verifies that a lease's slices exist and that every slice belongs to a lease.
func (ls *LeaseStore) CheckOwners() error {
	allocated := map[work.Owner]int{}
	for _, g := range ls.Cluster.GPUs {
		for _, h := range g.Allocations {
			_, p := ls.Part(h.Owner)
			if p == nil || p.Phase == PhaseFreed {
				return fmt.Errorf("GPU %d: %s is allocated to owner %v, which has no lease", g.Number, h.Slice, h.Owner)
			}
			allocated[h.Owner]++
		}
	}
	for _, l := range ls.Sorted() {
		for i, p := range l.Parts {
			if want := len(p.Slices); p.Phase != PhaseFreed && allocated[l.Owner(i)] != want {
				return fmt.Errorf("%s: member %d holds %d slices, but the cluster has allocated %d to it",
					l, i, want, allocated[l.Owner(i)])
			}
		}
	}
	return nil
}

// CheckGangs verifies that the members of a gang are allocated and started together, and that every lease is either its
// task's current lease or detached from the task.
func (ls *LeaseStore) CheckGangs() error {
	for _, l := range ls.Sorted() {
		t := ls.Tasks[l.Task]
		if t == nil {
			return fmt.Errorf("%s has no task", l)
		}
		if want := t.Spec.Request.MemberCount(); len(l.Parts) != want {
			return fmt.Errorf("%s has %d parts for a gang of %d", l, len(l.Parts), want)
		}
		if t.CurrentLease != l && !l.Detached {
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

// CheckParked verifies that a parked task holds no GPUs, and that the tasks that borrow its former GPUs are
// preemptible.
func (ls *LeaseStore) CheckParked() error {
	for _, l := range ls.Sorted() {
		for i, p := range l.Parts {
			switch {
			case p.Phase == PhaseParked && (len(p.ParkedSlices) == 0 || len(p.Slices) > 0 || l.Closing):
				return fmt.Errorf("%s: member %d is parked with %d allocated and %d parked slices",
					l, i, len(p.Slices), len(p.ParkedSlices))
			case p.Phase != PhaseParked && len(p.ParkedSlices) > 0:
				return fmt.Errorf("%s: member %d is %s but still has parked slices", l, i, p.Phase)
			}
			if l.OwningTask.PinnedToOriginalGPUs { // another task may have taken its GPUs while it tried to resume elsewhere
				continue
			}
			for _, s := range p.ParkedSlices {
				for _, h := range ls.GPUAt(s.GPU).Allocations {
					// A borrower may be non-preemptible in two cases: it was itself parked and has resumed here, or it
					// took the GPU by right.
					borrower := ls.LeaseOf(h.Owner)
					if borrower.ResumedFromEpoch == 0 && borrower.OwningTask.NonPreemptible() && !borrower.KeepsLentGPUs {
						return fmt.Errorf("task %d is on GPU %d, which a parked task may reclaim, and cannot be preempted",
							borrower.Task, s.GPU)
					}
				}
			}
		}
	}
	return nil
}

// CheckResizesAndRestarts verifies that only running tasks are resized, that they stay on the same GPUs, and that only
// tasks with on-resize=restart are restarted.
func (ls *LeaseStore) CheckResizesAndRestarts() error {
	for _, l := range ls.Sorted() {
		for i, p := range l.Parts {
			switch {
			case (p.ResizeTo == nil) != (p.ResizeFrom == nil):
				return fmt.Errorf("%s: member %d is resized to %v from %v", l, i, p.ResizeTo, p.ResizeFrom)
			case p.ResizeTo != nil && (l.Closing || p.Phase != PhaseRunning):
				return fmt.Errorf("%s: member %d is resized and %s", l, i, p.Phase)
			case p.ResizeTo != nil && !slices.EqualFunc(p.ResizeTo, p.ResizeFrom, func(x, y work.Slice) bool { return x.GPU == y.GPU }):
				return fmt.Errorf("%s: member %d is resized from %v to other GPUs: %v", l, i, p.ResizeFrom, p.ResizeTo)
			case p.ResizeTo != nil && Milli(p.Slices) < max(Milli(p.ResizeTo), Milli(p.ResizeFrom)):
				return fmt.Errorf("%s: member %d is resized from %v to %v, but holds only the smaller size", l, i, p.ResizeFrom, p.ResizeTo)
			}
		}
		// In a pool that shares GPUs (dynamic mode), the current lease of a no-share task must not be a share of a GPU.
		if s, ok := l.OwningTask.OnlySlice(); ok &&
			l.OwningTask.CurrentLease == l &&
			l.OwningTask.Spec.NoShare &&
			s.IsShared() &&
			l.OwningTask.Mode() == work.Dynamic {
			return fmt.Errorf("task %d has no-share and has a share of GPU %d", l.Task, s.GPU)
		}
	}

	for _, t := range ls.SortedTasks() {
		if t.PlannedRestart != nil && (!t.IsRunning() || !t.HasOpenLease() || !t.RestartsToResize()) {
			return fmt.Errorf("task %d has a planned restart, but is %s with on-resize %q", t.ID, t.State, t.Spec.OnResize)
		}
		if len(t.Restarts) > 0 && !t.RestartsToResize() {
			return fmt.Errorf("task %d was restarted for a move without on-resize restart", t.ID)
		}
	}
	return nil
}

// CheckTrust verifies that two tenants share a GPU only through MIG, as the models and their owner's job, or in a pool
// that allowed sharing between tenants when the later lease was placed.
func (ls *LeaseStore) CheckTrust() error {
	hostsOwner := func(worker, job *Lease) bool { return worker.OwningTask.IsModelWorker() && job.OwningTask.Spec.ByOwner }
	for _, g := range ls.Cluster.GPUs {
		if g.Mode == gpu.ModeMIG || ls.pools.trustsTenants(g.Host) {
			continue
		}
		for _, x := range g.Allocations {
			for _, y := range g.Allocations {
				later, laterPart := ls.Part(x.Owner)
				earlier, earlierPart := ls.Part(y.Owner)
				if laterPart == nil || earlierPart == nil ||
					later.Tenant() == earlier.Tenant() ||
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
						g.Number, g.Mode, earlier.Tenant(), later.Tenant())
				}
			}
		}
	}
	return nil
}

// Vacating reports whether the lease is giving up its GPUs: it is closing, its client was asked to release it, or its
// task is being parked.
func (l *Lease) Vacating() bool {
	p := l.Phase()
	return l.Closing || l.ReleaseRequested || p == PhaseSuspending || p == PhaseVacating
}
