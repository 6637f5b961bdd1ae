package state

import (
	"cmp"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/elastic"
	"github.com/gpupool/gpupool/internal/core/work"
)

// ParkedClaim is the state of a parked lease's claim.
type ParkedClaim struct {
	ClaimStatus
	IdleSince  work.Time     `json:"idle_since,omitempty"`  // 0 if it was not idle when it was parked, or has format 9 or older
	ChangedAt  work.Time     `json:"changed,omitempty"`     // when ClaimStatus last changed
	BlockedFor time.Duration `json:"blocked_for,omitempty"` // for how long it had kept jobs waiting by then
}

// ClaimStatus says what a claim does to other tasks.
type ClaimStatus struct {
	Ended     bool  `json:"ended,omitempty"`
	BlocksJob bool  `json:"blocks,omitempty"` // a queued task could have one of its GPUs, but for the claim
	EmptyGPUs []int `json:"empty,omitempty"`  // those of them that are empty; they count as allocated to it
}

// Equal compares by value.
func (s ClaimStatus) Equal(o ClaimStatus) bool {
	return s.Ended == o.Ended && s.BlocksJob == o.BlocksJob && slices.Equal(s.EmptyGPUs, o.EmptyGPUs)
}

// ClaimChanged states a parked task's new ClaimStatus.
type ClaimChanged struct {
	Task work.TaskID `json:"task"`
	ClaimStatus
}

// Kind names the fact in the journal and in the event stream.
func (ClaimChanged) Kind() string { return "task.claim" }

func (ls *LeaseStore) applyClaimChanged(f ClaimChanged) {
	l := ls.Tasks[f.Task].CurrentLease
	if f.Ended != l.Claim.Ended {
		ls.charge(l, l.Parts[0], -1)
		defer ls.charge(l, l.Parts[0], 1)
	}
	if l.Claim.BlocksJob {
		l.Claim.BlockedFor += ls.Now.Sub(l.Claim.ChangedAt)
	}
	l.Claim.ClaimStatus = f.ClaimStatus
	l.Claim.ChangedAt = ls.Now
}

// HasLostClaim reports whether a task is parked, and its claim has ended.
func (t *Task) HasLostClaim() bool { return t.CurrentLease != nil && t.CurrentLease.Claim.Ended }

// IsPreempting reports whether other tasks are leaving their GPUs for t.
func (t *Task) IsPreempting() bool { return t.Reservation() != nil && t.Reservation().Preempts() }

// WantsItsGPUs reports whether a parked task has its claim, or is waking.
func (t *Task) WantsItsGPUs() bool { return !t.HasLostClaim() || t.WakeRequested }

// ParkedIdleSince is since when a parked task has not used its GPUs.
func (t *Task) ParkedIdleSince() work.Time {
	return cmp.Or(t.CurrentLease.Claim.IdleSince, t.LastMovedAt)
}

// IsForgettableShell reports whether a task is a detached shell for which nobody has chosen to keep its GPUs. Choosing
// park counts like keep, or lending a GPU would be punished.
func (t *Task) IsForgettableShell() bool {
	hasChosen := t.Spec.OnIdle == work.IdlePark || t.Spec.OnIdle == work.IdleKeep
	return t.DetachedAt != 0 && !hasChosen && !t.ExemptFromReclaim()
}

// MayReclaimFrom reports whether a parked task that wakes may preempt a lease on one of its GPUs.
func (t *Task) MayReclaimFrom(l *Lease) bool {
	if l.KeepsLentGPUs {
		return false
	}
	return !t.HasLostClaim() || l.OwningTask.AgreedToRequeue() || l.OwningTask.IsModelWorker()
}

// notePassedTasks records that t, which had lost its claim, wakes ahead of the other tenants' first tasks.
func (ps *PoolStore) notePassedTasks(t *Task) {
	for _, passed := range ps.SubQueueHeads(t.Pool) {
		if passed.IsQueued() && passed.Tenant() != t.Tenant() && !t.MustNotPass(passed) {
			passed.PassedByWakeOf = append(passed.PassedByWakeOf, t.Tenant())
		}
	}
}

// MustNotPass reports whether a waking task goes after a queued one. Without a claim, a tenant's wakes pass each task
// only once. Otherwise a few parked shells could starve it. A task that has preempted goes first all the same, or it would
// hand the GPUs back to its victim, and preempt that again.
func (t *Task) MustNotPass(queued *Task) bool {
	if !t.HasLostClaim() || t.IsPreempting() {
		return false
	}
	return queued.IsQueued() && slices.Contains(queued.PassedByWakeOf, t.Tenant())
}

// SuspendEnforced suspends the reservations of a pool that are in force, and returns them.
func (en *Env) SuspendEnforced(p *Pool) (suspended []*Reservation) {
	for _, r := range p.Reservations {
		if r.InForce {
			suspended = append(suspended, r)
		}
	}
	return en.SuspendReservations(suspended)
}

// Suspended reports whether the task is parked, being parked or being woken.
func (t *Task) Suspended() bool {
	return t.IsParked() || t.IsRunning() && t.CurrentLease != nil && !t.CanCompute()
}

// CanCompute reports whether the task runs and is not suspended.
func (t *Task) CanCompute() bool {
	return t.IsRunning() &&
		t.CurrentLease != nil &&
		!t.CurrentLease.Phase().MayBeSuspended() &&
		t.CurrentLease.Phase() != PhaseResuming
}

// MemoryAllocatedNote is a remark for messages about a task that is idle but holds GPU memory, or "".
func MemoryAllocatedNote(u elastic.Utilisation) string {
	if u.IdleWithMemory() {
		return " (GPU memory still allocated)"
	}
	return ""
}
