package state

import (
	"cmp"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
)

// MayPreemptAt is when the pool's minimum run time stops protecting victim from t. It counts from the victim's start or
// t's arrival, whichever is earlier; otherwise a stream of short tasks could starve t.
func (t *Task) MayPreemptAt(victim *Task) work.Time {
	return min(victim.StartedAt, t.QueuedAt).Add(t.Pool.MinRuntime)
}

// ExemptFromHourlyLimitAt is when a task becomes exempt from the pool's hourly limit on preemptions. Without the
// exemption, another tenant could defeat a guarantee by splitting its work into more tasks than the limit allows.
func (t *Task) ExemptFromHourlyLimitAt() work.Time {
	return t.QueuedAt.Add(cmp.Or(t.Pool.MinRuntime, 10*time.Minute))
}

// MayPreemptMore reports whether the pool's hourly limit allows a task n more victims.
func (t *Task) MayPreemptMore(n int, now work.Time) bool {
	limit := t.Pool.PreemptPerHour
	return n == 0 || limit == 0 || CountLastHour(t.Pool.Preemptions, now)+n <= limit || now >= t.ExemptFromHourlyLimitAt()
}

// MayPreemptByPriority reports whether a task may preempt another by priority. Priority never preempts across tenants.
func (t *Task) MayPreemptByPriority(victim *Task) bool {
	// An adopted workload is a set of Kubernetes pods. If it has a lower SubPriority, it is evicted even if it is
	// non-preemptible, as kube-scheduler would do.
	evictable := !victim.NonPreemptible() || (victim.Spec.AdoptedWorkload != "" && victim.Spec.SubPriority < t.Spec.SubPriority)
	return t.PreemptsLower() && victim.Tenant() == t.Tenant() && t.Spec.Outranks(victim.Spec) && evictable
}

// PreemptsLower reports whether the task asked to preempt lower priorities, itself or by its pool's default.
func (t *Task) PreemptsLower() bool {
	return t.Spec.Preempts == work.PreemptLower || t.Spec.Preempts == "" && t.Pool.PreemptLower
}

// GPUsOnly reduces parts to what a reservation needs: each GPU once, without slice sizes.
func GPUsOnly(parts []work.Part) []work.Part {
	out := slices.Clone(parts)
	seen := map[int]bool{}
	for i := range out {
		s := make([]work.Slice, 0, len(out[i].Slices))
		for _, x := range out[i].Slices {
			if !seen[x.GPU] {
				seen[x.GPU] = true
				s = append(s, work.Slice{GPU: x.GPU})
			}
		}
		out[i].Slices = s
	}
	return out
}

// FailedSearch remembers a search that found no victim, so that it is not repeated until the hosts that it covered
// change or a victim becomes eligible.
type FailedSearch struct {
	HostStateHash      uint64
	Until              work.Time // when a victim may become eligible
	CapacityBeingFreed bool
}

const (
	// AlreadyLeaving is the action for a lease that is being released anyway.
	AlreadyLeaving work.MoveKind = ""
	// IdleOwnerPenalty is added to the cost of a victim whose user would later wait for it to wake, so that borrowers
	// with little unsaved work are preempted first.
	IdleOwnerPenalty = 10 * time.Minute
	// LastChoicePenalty is a cost that outweighs any lost work.
	LastChoicePenalty = 1 << 46
	// CrowdingPenalty is multiplied by a host's parkable tasks per GPU; see crowdingCost.
	CrowdingPenalty = 10 * time.Minute
	// MinIdleForWake is how long a task must be idle before a woken task may take its GPU.
	MinIdleForWake = 2 * time.Second
	// BorrowerGrace is how long a woken task waits for a parkable borrower to go idle by itself.
	BorrowerGrace = 10 * time.Second
	// MinRunAfterWakeFactor protects a resumed task from the task that it displaced. For example, if parking and
	// resuming it take 3 s together, it may run for 30 s.
	MinRunAfterWakeFactor = 10
)

// Releasing reports whether a lease is already giving up its GPUs without errors, and whether by parking.
func (l *Lease) Releasing() (releasing, suspended bool) {
	p := l.Parts[0]
	suspended = !l.Closing && (p.Phase == PhaseSuspending || p.Phase == PhaseVacating)
	failing := l.HasPart(func(p *Part) bool { return p.FailedCommands > 0 })
	return (l.Closing || suspended || l.ReleaseRequested) && !failing, suspended
}

// StillStarting reports whether a task is starting and may take indefinitely: it runs in pods, or its backend has
// reported a slow start. Any other task runs or times out within Config.AllocTimeout.
func (l *Lease) StillStarting() bool {
	t := l.OwningTask
	return t.State == work.Starting &&
		t.CurrentLease == l &&
		!l.Closing &&
		!t.Spec.IsExternalLease() &&
		(t.Pool.RunsPods() || l.LastProgressAt != 0)
}

// HasFinishedPods reports whether some pods of a workload's gang have ended, while the others keep running.
func (l *Lease) HasFinishedPods() bool {
	if l.OwningTask.Spec.AdoptedWorkload == "" || !l.OwningTask.IsRunning() || l.Closing {
		return false
	}
	return l.HasPart(func(p *Part) bool { return p.Phase == PhaseEnded })
}

// RunningSteadily reports whether a task is running, with no start, stop, suspension or resize in progress.
func (l *Lease) RunningSteadily() bool {
	return l.OwningTask.IsRunning() && l.OwningTask.CurrentLease == l &&
		!l.HasPart(func(p *Part) bool { return p.Phase != l.ActivePhase() || p.ResizeTo != nil })
}
