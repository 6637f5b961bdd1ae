package state

import (
	"cmp"
	"iter"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/elastic"
	"github.com/gpupool/gpupool/internal/core/forecast"
	"github.com/gpupool/gpupool/internal/core/queue"
	"github.com/gpupool/gpupool/internal/core/work"
)

// Task is a unit of work and its state. The fields with a JSON key are stored in snapshots; do not rename those keys.
// TaskStore maintains the fields declared here, and the comment on each embedded struct says which component maintains
// it.
//
// A lease is one allocation of a task, numbered by its epoch. An external task has no command: a client uses its lease
// and renews it. A parked task is suspended and has freed its GPUs until it is woken.
type Task struct {
	ID                  work.TaskID       `json:"id"`
	Spec                *work.Spec        `json:"spec"` // immutable: shared with journal records and commands
	State               work.State        `json:"state"`
	Reason              work.Reason       `json:"reason"`
	Submitted           work.Time         `json:"submitted"`
	EligibleSince       work.Time         `json:"since,omitempty"`   // its age in the queue counts from here: submission, or the end of a hold or dependency
	StartedAt           work.Time         `json:"started,omitempty"` // when it last began to run
	Ended               work.Time         `json:"ended,omitempty"`
	EndReportedLate     time.Duration     `json:"late,omitempty"`     // by how much its last change of state came after its run had ended
	AllocFailures       int               `json:"failures,omitempty"` // consecutive failed allocations
	PreemptionCount     int               `json:"preempted,omitempty"`
	Prediction          forecast.Forecast `json:"said"`              // the run time predicted at submission, or for its latest time limit
	PriorRunTime        time.Duration     `json:"ran,omitempty"`     // run time in earlier attempts, and in this one before it was last parked
	SavedRunTime        time.Duration     `json:"saved,omitempty"`   // the part of PriorRunTime that checkpoints preserved
	CheckpointedAt      work.Time         `json:"checked,omitempty"` // its last reported checkpoint
	Array               work.TaskID       `json:"array,omitempty"`   // the first task of its array
	Index               int               `json:"index,omitempty"`   // in its array
	OnHold              bool              `json:"held,omitempty"`
	Amended             bool              `json:"amended,omitempty"`          // it was changed since it was submitted
	PriorityGranted     bool              `json:"priority_granted,omitempty"` // an operator gave it high priority
	PendingDependencies int               `json:"awaits,omitempty"`           // how many have not ended yet

	RerunOf          work.TaskID `json:"rerun_of,omitempty"` // the ended task that it replaces
	RerunTask        work.TaskID `json:"rerun_as,omitempty"` // the task that replaces it
	DeclaredFinished bool        `json:"finished,omitempty"` // its current attempt declared that all its work is done

	Deferred            bool          `json:"deferred,omitempty"`   // its start time has not come
	TimeoutRequeueCount int           `json:"timed_out,omitempty"`  // how often it was requeued at its time limit
	UncountedRunTime    time.Duration `json:"limit_from,omitempty"` // the part of PriorRunTime that no longer counts against its time limit
	OnEndOf             work.TaskID   `json:"on_end_of,omitempty"`  // the ended task whose on-end command it runs
	OnEndTask           work.TaskID   `json:"on_end_as,omitempty"`  // the task that runs its on-end command
	WebhookFinished     bool          `json:"notified,omitempty"`   // its webhook was delivered or given up
	WebhookErr          string        `json:"notify_err,omitempty"` // why delivery was given up

	RunTimeBeforePark  time.Duration      `json:"carried,omitempty"`  // run time of this attempt before it was last parked
	ResizedRequest     *work.Request      `json:"size,omitempty"`     // what it was resized to; nil = as submitted
	SizePinnedBy       string             `json:"sized_by,omitempty"` // the user who fixed it at that size, if any
	PlannedRestart     *RestartPlan       `json:"plan,omitempty"`     // nil unless a restart has been announced
	AnnouncedDeadlines AnnouncedDeadlines `json:"told,omitzero"`
	DetachedAt         work.Time          `json:"left,omitempty"` // since when its terminal is detached; 0 if attached or it has none
	Shadow             ShadowState        `json:"shade,omitzero"`

	RestartReason work.Reason `json:"restart_reason,omitzero"` // why it was last requeued after it had run

	EarlierAttempts []Attempt `json:"attempts,omitempty"` // oldest first; see recordAttempt

	RetryCount int          `json:"retried,omitempty"` // retries after its own failures
	Faults     int          `json:"faults,omitempty"`  // GPU faults reported on its slices
	Fault      *FaultRecord `json:"fault,omitempty"`   // the last of them

	AvoidHosts []int `json:"avoid_hosts,omitempty"` // where its last attempts failed through no fault of its own

	PutAtRisk []RiskKind `json:"at_risk,omitempty"` // how admins' changes have made it worse off

	Pool   *Pool `json:"-"`
	hasKey bool  // Spec has an idempotency key

	QueueState
	leaseState
	taskCaches
}

// QueueState is the part of a task that PoolStore owns, because it decides the task's place in its pool's lists.
type QueueState struct {
	QueuedAt    work.Time           `json:"queued"`                // when it was last queued
	SortKey     work.Time           `json:"turn,omitempty"`        // its order in the queue, fixed when it was enqueued
	FirstSince  work.Time           `json:"first_since,omitempty"` // when it first got a backfill reservation; never reset
	LegacyDue   work.Time           `json:"due,omitempty"`         // only in journal formats up to 3
	Utilisation elastic.Utilisation `json:"use,omitzero"`          // how busy its GPUs are

	PassedByWakeOf []string `json:"passed_by,omitempty"` // tenants; see MustNotPass

	SubQueueKey queue.SubQueueKey `json:"-"` // valid while it is in the queue
	Item        queue.Item        `json:"-"` // its entry in that sub-queue
	InQueue     bool              `json:"-"`
}

// leaseState is the part of a task that LeaseStore owns: its leases, and what has happened to them.
type leaseState struct {
	Epoch          uint32      `json:"epoch,omitempty"` // of its newest lease
	Exit           *work.Exit  `json:"exit,omitempty"`  // of the member that determined the task's result
	Used           *work.Usage `json:"used,omitempty"`  // by the members that have ended
	Backfill       Backfill    `json:"backfill,omitzero"`
	Loan           Loan        `json:"loan,omitempty"` // as of its last start
	SoleGPUPlusOne int         `json:"only,omitempty"` // 1 + the number of the GPU of its last lease; 0 if that had none or several

	Kind string `json:"kind,omitempty"` // the GPU model of its last lease that had GPUs; empty if that ended before data format 14

	LoweredLimit time.Duration `json:"lowered_limit,omitempty"` // the time limit of this attempt, if it is not the task's; see lowered_limit.go

	WakeRequested        bool         `json:"awake,omitempty"` // it is parked and has been woken
	OriginalSlices       []work.Slice `json:"home,omitempty"`  // its old slices, while it wakes on other GPUs
	PinnedToOriginalGPUs bool         `json:"homed,omitempty"` // it can resume only on its old GPUs
	LastMovedAt          work.Time    `json:"moved,omitempty"` // when it was last parked, resized or moved
	Moves                int          `json:"moves,omitempty"` // how often it was parked, resized or moved
	FailedMoves          int          `json:"stuck,omitempty"` // consecutive failed moves
	Restarts             []work.Time  `json:"again,omitempty"` // restarts for a resize or a move within the last hour

	DrainedAttempts     int `json:"drained,omitempty"`     // attempts that ended because a GPU was drained or broke
	GPUFailures         int `json:"struck,omitempty"`      // consecutive GPU failures soon after its start
	InterruptedAttempts int `json:"interrupted,omitempty"` // attempts that ran until their host went down

	CutShortEpoch uint32 `json:"cut_short,omitempty"` // the last attempt that was killed at the end of its grace period

	CurrentLease *Lease `json:"-"` // nil while queued and after the end
	NewestLease  *Lease `json:"-"` // its newest lease that still holds resources; see Lease.Older
}

// taskCaches are filled by policies and are not stored. Any component may reset one.
type taskCaches struct {
	SecondChoiceEpoch        uint32          `json:"-"` // the epoch for which it has replaced a stuck victim; see avoidStuckVictims
	NextPreemptAt            work.Time       `json:"-"` // limits the rate of searches for victims
	FailedSearch             FailedSearch    `json:"-"`
	TTL                      TTLUse          `json:"-"`
	Window                   *elastic.Window `json:"-"` // see usageWindow in package idle
	UnjournaledUsage         *work.Usage     `json:"-"` // GPU samples that no exit has journaled yet
	TrialLimit               time.Duration   `json:"-"` // see TryLimit
	ExpectedEnd, PredictedAt work.Time       `json:"-"` // see Predictor.ExpectedEnd
}

// Backfill marks a task that started on capacity which was reserved for another.
type Backfill struct {
	For   work.TaskID `json:"for"`             // the task that has the reservation
	Until work.Time   `json:"until"`           // from when that task may preempt this one, unless Stays is set
	Stays bool        `json:"stays,omitempty"` // its time limit or its earlier runs let it start, so it is not preempted
}

// RestartPlan is an announced restart that gives a task another size or placement.
type RestartPlan struct {
	Move      work.MoveKind `json:"move"`
	At        work.Time     `json:"at"`            // when it is checked again and executed
	To        *work.Request `json:"to,omitempty"`  // the new request; nil means as submitted
	Preemptor work.TaskID   `json:"for,omitempty"` // 0 if there is none
	Cost      elastic.Cost  `json:"price"`
	Reason    work.Reason   `json:"reason"`
}

// AnnouncedDeadlines holds the deadlines that were announced to a task. A limit is never enforced before its announced
// deadline.
type AnnouncedDeadlines struct {
	RunDeadline  work.Time `json:"run,omitempty"`
	IdleDeadline work.Time `json:"idle,omitempty"`
}

// ShadowState is what has been reported about a task whose pool is in shadow (dry-run) mode.
type ShadowState struct {
	WouldPark bool `json:"told,omitempty"` // it was reported that the task would be parked
}

func (t *Task) compare(u *Task) int { return cmp.Compare(t.ID, u.ID) }

// Consumed is what the task has used so far, or nil if nothing was measured.
func (t *Task) Consumed() *work.Usage { return t.Used.Plus(t.UnjournaledUsage) }

// Lease is the task's current lease, or nil.
func (t *Task) Lease() *Lease { return t.CurrentLease }

// HasOpenLease reports whether the task has a lease that is not closing.
func (t *Task) HasOpenLease() bool { return t.CurrentLease != nil && !t.CurrentLease.Closing }

// owner identifies the task's newest lease, for timers.
func (t *Task) owner() work.Owner { return work.Owner{Task: t.ID, Epoch: t.Epoch} }

// HoldsResources reports whether any lease of the task still holds resources.
func (t *Task) HoldsResources() bool { return t.NewestLease != nil }

// Leases yields the task's leases that still hold resources, newest first.
func (t *Task) Leases() iter.Seq[*Lease] {
	return func(yield func(*Lease) bool) {
		for l := t.NewestLease; l != nil && yield(l); l = l.Older {
		}
	}
}

// ProcessEpoch is the epoch at which the task's newest processes were started.
func (t *Task) ProcessEpoch() uint32 {
	if t.CurrentLease != nil {
		return t.CurrentLease.ProcessEpoch()
	}
	return t.Epoch
}

// OnlySlice returns the task's slice if it holds exactly one.
func (t *Task) OnlySlice() (work.Slice, bool) {
	if t.CurrentLease == nil || len(t.CurrentLease.Parts) != 1 || len(t.CurrentLease.Parts[0].Slices) != 1 {
		return work.Slice{}, false
	}
	return t.CurrentLease.Parts[0].Slices[0], true
}

// Gated reports whether a queued task is held, or waits for dependencies or its start time.
func (t *Task) Gated() bool { return t.OnHold || t.PendingDependencies > 0 || t.Deferred }

// Eligible reports whether the task is queued and waits only for resources.
func (t *Task) Eligible() bool { return t.IsQueued() && !t.Gated() }

// IsQueued reports whether the task waits to start, eligible or not.
func (t *Task) IsQueued() bool { return t.State == work.Queued }

// IsRunning reports whether the task has started, and is not parked or yielding.
func (t *Task) IsRunning() bool { return t.State == work.StateRunning }

// IsParked reports whether the task is suspended. It may not have released its GPUs yet; see HasFinishedParking.
func (t *Task) IsParked() bool { return t.State == work.Parked }

// IsIdle reports whether the task's GPUs were last measured as idle.
func (t *Task) IsIdle() bool { return t.Utilisation.Kind == elastic.Idle }

// HasEnded reports whether the task is in a terminal state. It may still hold resources.
func (t *Task) HasEnded() bool { return t.State.Terminal() }

// IsModelWorker reports whether the task runs engines for the model gateway.
func (t *Task) IsModelWorker() bool { return t.Spec.IsModelWorker() }

// Tenant returns the name of the tenant that the task is charged to.
func (t *Task) Tenant() string { return t.Spec.Tenant }

// RestartsToResize reports whether the task has agreed to be restarted for another size.
func (t *Task) RestartsToResize() bool { return t.Spec.OnResize == work.ResizeRestart }

// NonPreemptible reports whether the task has refused preemption, or is an external lease that cannot be revoked.
func (t *Task) NonPreemptible() bool {
	return t.Spec.NoPreempt || t.Spec.IsExternalLease() && !t.Spec.Revocable
}

// Mode is the mode in which the task's pool serves its tenant.
func (t *Task) Mode() work.PoolMode { return t.Pool.ModeFor(t.Tenant()) }

// MoreUrgentThan compares the priorities of two tasks, and then their classes.
func (t *Task) MoreUrgentThan(o *Task) bool {
	return t.Spec.Outranks(o.Spec) ||
		(!o.Spec.Outranks(t.Spec) && t.Spec.Class.LatencySensitive() && !o.Spec.Class.LatencySensitive())
}

// Request is the task's effective request in its own pool.
func (t *Task) Request() work.Request { return t.Pool.RequestOf(t) }

// ClassOf is a task's class, by default training.
func ClassOf(t *Task) work.Class {
	return cmp.Or(t.Spec.Class, work.Training)
}

// Reservation is the task's reservation, or nil.
func (t *Task) Reservation() *Reservation {
	for _, r := range t.Pool.Reservations {
		if r.Task == t.ID {
			return r
		}
	}
	return nil
}

// GathersGPUs reports whether particular GPUs are being collected for a queued task. One that needs a single GPU just
// takes the next, whichever it has reserved.
func (t *Task) GathersGPUs() bool {
	r := t.Reservation()
	return r != nil && (r.Preempts() || r.KeptMilli > 0 || len(GPUsOf(r.Parts)) > 1)
}

// HasFinishedParking reports whether the task is suspended and has released its GPUs.
func (t *Task) HasFinishedParking() bool {
	return t.IsParked() && t.CurrentLease != nil && t.CurrentLease.Phase() == PhaseParked
}

// IdleAction is the task's idle action, or its pool's default for its class.
func (t *Task) IdleAction() work.IdleAction {
	return cmp.Or(t.Spec.OnIdle, t.Pool.Elastic.OnIdle[ClassOf(t)])
}

// ExemptFromReclaim reports whether the pool exempts the task's tenant or one of its labels from reclaiming.
func (t *Task) ExemptFromReclaim() bool {
	for k, v := range t.Spec.Labels { // map order is irrelevant: the result is a boolean
		if len(t.Pool.Elastic.Exempt) > 0 && slices.Contains(t.Pool.Elastic.Exempt, k+"="+v) {
			return true
		}
	}
	return slices.Contains(t.Pool.Elastic.Exempt, t.Tenant())
}

// PreemptedWhenIdle reports whether an idle task is preempted (requeued, or its external lease revoked) instead of
// parked.
func (t *Task) PreemptedWhenIdle() bool {
	return t.Spec.IsExternalLease() || t.IdleAction() == work.IdleYield
}

// resizable reports whether a running task is a candidate for resizing: it agreed to restarts, or it can share a GPU
// and uses too much or too little of it.
func (t *Task) resizable() bool {
	switch {
	case t.Spec.IsExternalLease():
		return false
	case t.RestartsToResize():
		return true
	case t.Utilisation.Kind == elastic.Unknown || t.Utilisation.Kind == elastic.Steady:
		return false
	}
	return t.Spec.Request.IsFractional() || t.IdleAction() == work.IdleShare
}

// MayRestart reports whether the task agreed to restarts, and both it and its pool are within their hourly limits.
func (t *Task) MayRestart(now work.Time) bool {
	policy := t.Pool.Elastic
	return t.RestartsToResize() && !t.Spec.NoPreempt &&
		CountLastHour(t.Restarts, now) < cmp.Or(policy.MaxTaskRestartsPerHour, 2) &&
		CountLastHour(t.Pool.Restarts, now) < cmp.Or(policy.MaxPoolRestartsPerHour, 60)
}

// Cooldown is the least time between two moves of a task. It doubles with each failure, so that one task that cannot
// be suspended does not make its pool fall back to static mode.
func (t *Task) Cooldown() time.Duration {
	return cmp.Or(t.Pool.Elastic.Cooldown, 2*time.Minute) << min(t.FailedMoves, 8)
}

// RestartNotice is how long in advance a restart is announced.
func (t *Task) RestartNotice() time.Duration {
	return cmp.Or(t.Pool.Elastic.RestartNotice, 30*time.Second)
}

// ReleaseGrace is how long an external client has to release a lease that is being revoked.
func (t *Task) ReleaseGrace() time.Duration {
	return cmp.Or(t.Spec.Grace, t.Spec.LeaseTTL)
}

// WhyParkedIdle is the reason of a task that is parked for being idle.
func (t *Task) WhyParkedIdle(cause string, now work.Time) work.Reason {
	return work.Idle.Reasonf("parked because its GPUs were idle for %s%s%s; resume it with gpupool task wake %d",
		work.FormatSeconds(now.Sub(t.Utilisation.Since)), MemoryAllocatedNote(t.Utilisation), cause, t.ID)
}

// ParkableIfDynamic reports whether the task would be parked if it were idle in a dynamic pool.
func (t *Task) ParkableIfDynamic() bool {
	r := t.Spec.Request
	return r.GPUs > 0 && r.MemberCount() == 1 && !t.Spec.IsExternalLease() &&
		t.IdleAction() == work.IdlePark && !t.ExemptFromReclaim()
}

// GPUFailureStreak is how many GPUs in a row have failed soon after the task started, if one fails now.
func (t *Task) GPUFailureStreak(now work.Time) int {
	if t.State != work.Starting && now >= t.StartedAt.Add(gpuFailureWindow) {
		return 0
	}
	return t.GPUFailures + 1
}

// gpuFailureWindow is how long after its start a GPU failure counts against a task.
const gpuFailureWindow = time.Hour
