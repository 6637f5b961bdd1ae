package preempt

import (
	"math"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/recall"
	"github.com/gpupool/gpupool/internal/core/work"
)

// AttainedService is the GPU time that the task has received.
func AttainedService(t *state.Task, now work.Time) time.Duration {
	return time.Duration(float64(t.RunTime(now)) * state.MilliToGPUs(state.NominalMilli(t.Request())))
}

// LeastAttained also preempts by attained GPU time, as Tiresias does.
type LeastAttained struct {
	*Policy
	shouldPreempt func(running, queued time.Duration) bool
}

// NewLeastAttained returns a benchmark's baseline; see Rules.ShouldPreempt.
func NewLeastAttained(base *Policy, shouldPreempt func(running, queued time.Duration) bool) LeastAttained {
	return LeastAttained{base, shouldPreempt}
}

// MayClaimQuota replaces the scheduler's test of whether t is entitled to preempt. In this baseline that depends on
// attained GPU time and not on quota: t is entitled if it could preempt a task with the most possible GPU time.
func (la LeastAttained) MayClaimQuota(t *state.Task) bool {
	return la.shouldPreempt(math.MaxInt64, AttainedService(t, la.Now))
}

// PreemptFor first tries gpupool's own preemption. If that preempts nothing, it searches again with the victims that
// shouldPreempt allows, whatever their quota or priority.
func (la LeastAttained) PreemptFor(t *state.Task) bool {
	// Evaluate this before the first search, which moves t.NextPreemptAt when it fails.
	searchDue := t.IsQueued() && la.Now >= t.NextPreemptAt &&
		t.Reservation() == nil &&
		!t.Request().NeedsNoGPU()
	if preempted := la.Policy.PreemptFor(t); preempted || !searchDue || !la.MayClaimQuota(t) {
		return preempted
	}

	x := &Preemptor{Policy: la.Policy, Task: t, WithinGuarantee: true, retryAt: state.Never}
	candidateFor := func(o work.Owner) (recall.Candidate, bool) {
		c, ok := x.candidate(o) // gpupool's own verdict, which stands unless the baseline overrides it below
		l := la.LeaseOf(o)
		if l == nil || !l.RunningSteadily() ||
			l.OwningTask.NonPreemptible() ||
			ok && c.Action != work.MovePreempt { // Its GPUs can be had without preempting it.
			return c, ok
		}
		attained := AttainedService(l.OwningTask, la.Now)
		c.Action = work.MovePreempt
		c.UnprotectedByQuota = true
		c.Cost = int64(1<<40 - attained/time.Second) // More attained service costs less; 1<<40 keeps it positive.
		return c, la.shouldPreempt(attained, AttainedService(t, la.Now))
	}

	plan, ok := recall.Find(la.Cluster, recall.SearchParams{
		Query:             la.placer.Query(t),
		MaxVictimPriority: work.High,
		CandidateFor:      candidateFor,
	})
	if ok && allVictimsAlreadyLeaving(plan) { // This baseline does not reserve GPUs that are already being released.
		return x.scheduleRetry(true /* CapacityBeingFreed */) // This always returns false.
	}
	return x.executePlan(plan, ok)
}
