package state

import (
	"math"
	"slices"
	"strings"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
)

const (
	// EndlessAfter is the run time after which a job may be stuck, so that no GPUs are kept behind it.
	EndlessAfter = 48 * time.Hour
	// longestKeep is how soon the time limit of such a job, a notebook or a server must end for GPUs to be kept anyway.
	longestKeep = 7 * 24 * time.Hour
	// AssumedTimeLeft stands in for the time limit of a task in the way that has none. Backfill by time limits delays
	// the first task by no more than this.
	AssumedTimeLeft = time.Hour
	// Patience is for how long a task is first before those that pass it stop counting as being in its way. Otherwise
	// each wrong prediction would let more tasks pass, some of them wrongly, and it would never start.
	Patience = 24 * time.Hour
	// MinSamples is how many finished tasks a p90 must be based on before backfill uses it.
	MinSamples = 8
	// MaxBackfillDepth is how many tasks of each sub-queue are considered for backfill. It is a full queue by default.
	MaxBackfillDepth = 1000

	// Never stands for an unknown time. Among the ends of leases, it is that of an endless one.
	Never = work.Time(math.MaxInt64)
	// Someday is the end of a lease that is not endless, but has no prediction.
	Someday = Never - 1
)

// AcceptsSeveralModels reports whether a task could run on more than one GPU model of its pool.
func (en *Env) AcceptsSeveralModels(t *Task) bool {
	return len(en.Cluster.CandidateModels(t.Pool.Name, t.Request())) > 1
}

// HasFixedLayout reports whether an admin has partitioned a GPU. Its instances cannot be merged, so it is reserved whole,
// but only those of one profile wait for the first task.
func (en *Env) HasFixedLayout(g int) bool {
	return en.Cluster.Geometry(g).Model.ExternallyPartitioned()
}

// EmptyMilli is how much of the GPUs of parts is not allocated, and could be merged into what their task needs.
func (en *Env) EmptyMilli(parts []work.Part) (milli int) {
	for _, p := range parts {
		for _, s := range p.Slices {
			if g := en.GPUAt(s.GPU); g.IsUnallocated() || !en.HasFixedLayout(s.GPU) {
				milli += max(1000-g.AllocatedMilli, 0)
			}
		}
	}
	return milli
}

// HasWaitingGPU reports whether a GPU of a reservation is empty, in part or whole, or is only on loan.
func (en *Env) HasWaitingGPU(r *Reservation) bool {
	isLoan := func(l *Lease) bool { return en.BorrowsFrom(l, en.Tasks[r.Task]) }
	return en.EmptyMilli(r.Parts) > 0 || AnyGPU(r.Parts, func(g int) bool { return slices.ContainsFunc(en.LeasesOnGPU(g), isLoan) })
}

// BorrowsFrom reports whether a lease has reserved GPUs on loan, which t may take back from Backfill.Until on. A task
// that displaces the lender by priority takes over its loans, since it would have had those GPUs if they were empty.
func (en *Env) BorrowsFrom(l *Lease, t *Task) bool {
	b := l.OwningTask.Backfill
	if b.For == 0 || b.Stays || l.Closing || l.OwningTask.NonPreemptible() || en.PDBProtected[l.Task] {
		return false
	}
	lender := en.Tasks[b.For]
	return lender == t ||
		lender != nil && lender.IsQueued() && (t.HasRestrictedPriority() || t.Tenant() == lender.Tenant() && t.MoreUrgentThan(lender))
}

// YieldsTo reports whether a lease is that of a model worker, which leaves once the rest of t's GPUs are free. Searches
// do not see the GPUs that the floor keeps from t.
func (l *Lease) YieldsTo(t *Task) bool { return l.OwningTask.IsModelWorker() && !t.IsModelWorker() }

// Blocks reports whether t must wait for a lease to end by itself.
func (en *Env) Blocks(l *Lease, t *Task) bool {
	return !l.Closing && !en.BorrowsFrom(l, t) && !l.YieldsTo(t)
}

// EndlessFrom is the time from which no GPUs are kept behind a lease, or never.
func (en *Env) EndlessFrom(l *Lease) work.Time {
	t := l.OwningTask
	switch {
	case l.Closing || en.LatestReleaseTime(t) <= en.Now.Add(longestKeep):
		return Never
	case !en.RunsToCompletion(t) || t.RunTimeBeforePark >= EndlessAfter:
		return en.Now
	case l.Phase() == PhaseVacating || l.Phase() == PhaseParked: // A task that is resuming counts as running.
		return t.LastMovedAt.Add(ShortPark)
	}
	return l.Since.Add(EndlessAfter - t.RunTimeBeforePark)
}

// RunsToCompletion reports whether a task is batch work.
func (en *Env) RunsToCompletion(t *Task) bool {
	switch s := t.Spec; {
	case s.IsExternalLease():
		return false
	case s.Class == work.Inference && t.Array != 0: // The replicas of a server do not succeed, but an evaluation's tasks do.
		return en.Arrays[t.Array].AnySucceeded
	case s.Class.LatencySensitive():
		return false
	case s.AdoptedWorkload == "":
		return true
	case s.BatchPods != nil:
		return *s.BatchPods
	}
	// Older data has only the name, KIND/NAME. A bare pod among those could be a server, so no GPUs wait for it.
	kind, _, _ := strings.Cut(t.Spec.Name, "/")
	return strings.Contains(kind, "Job") || kind == "Workflow"
}

// ShortPark is for how long a parked job counts as still running on the GPUs of a reservation.
const ShortPark = 15 * time.Minute

// ShortParkEnd is until when a parked task counts as still running.
func (en *Env) ShortParkEnd(t *Task) work.Time {
	if t.HasLostClaim() || t.IsForgettableShell() {
		return 0
	}
	return min(en.EndlessFrom(t.CurrentLease), t.LastMovedAt.Add(ShortPark))
}
