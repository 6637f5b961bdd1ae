package state

import (
	"reflect"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/elastic"
	"github.com/gpupool/gpupool/internal/core/engine/calendar"
	"github.com/gpupool/gpupool/internal/core/engine/inventory"
	"github.com/gpupool/gpupool/internal/core/engine/quota"
	"github.com/gpupool/gpupool/internal/core/engine/registry"
	"github.com/gpupool/gpupool/internal/core/forecast"
	"github.com/gpupool/gpupool/internal/core/work"
)

// Fact is a state change, as recorded in the journal. Only facts change the engine's durable state, so replaying them
// reproduces it. The kinds and JSON keys are persisted; do not rename them.
//
// The facts use these terms:
//   - A lease is one allocation of a task, and its epoch numbers it among that task's leases.
//   - A part is the allocation of one gang member, which a work.Owner identifies.
//   - A slice is a whole GPU, a MIG instance or a share of a GPU.
//   - To park a task is to suspend it and lend its GPUs. To wake it is to resume it.
type Fact interface{ Kind() string }

// These facts and their related types are defined by the components that apply them.
//
//nolint:revive // each is documented where it is defined
type (
	TenantSet               = quota.TenantSet
	DefaultsSet             = quota.DefaultsSet
	TenantRemoved           = quota.TenantRemoved
	TeamSet                 = quota.TeamSet
	TeamRemoved             = quota.TeamRemoved
	TokenSet                = registry.TokenSet
	TokenSpent              = registry.TokenSpent
	TokenRemoved            = registry.TokenRemoved
	ModelDefinitionSet      = registry.ModelDefinitionSet
	Booked                  = calendar.Booked
	BookingReviewed         = calendar.BookingReviewed
	BookingEnded            = calendar.BookingEnded
	ModelLearned            = inventory.ModelLearned
	HostJoined              = inventory.HostJoined
	HostInfoReplaced        = inventory.HostInfoReplaced
	HostAvailabilityChanged = inventory.HostAvailabilityChanged
	HostPoolChanged         = inventory.HostPoolChanged
	HostSharingChanged      = inventory.HostSharingChanged
	NodeSetChanged          = inventory.NodeSetChanged
	GPUHealthChanged        = inventory.GPUHealthChanged
	Faulted                 = inventory.Faulted
	FaultRecord             = inventory.FaultRecord
	GPUFaults               = inventory.GPUFaults
	GPUHealth               = inventory.GPUHealth
	VerdictRecord           = inventory.VerdictRecord
)

type (
	// PoolSet creates or replaces a pool.
	PoolSet struct {
		Pool work.Pool `json:"pool"`
	}
	// ReleaseRequested states that an external client must return its lease. If Cancelled is set, the client may keep
	// it after all.
	ReleaseRequested struct {
		Task      work.TaskID `json:"task"`
		Epoch     uint32      `json:"epoch"`
		Cancelled bool        `json:"off,omitempty"`
		Reason    work.Reason `json:"reason"`
		Preemptor work.TaskID `json:"for,omitempty"` // 0 for a drain or a booking
	}
	// Submitted states that a task was accepted.
	Submitted struct {
		Task       work.TaskID       `json:"task"`
		Spec       *work.Spec        `json:"spec"` // read only: the task keeps it
		Prediction forecast.Forecast `json:"said"`
		Array      work.TaskID       `json:"array,omitempty"` // the first task of its array
		Index      int               `json:"index,omitempty"`

		RerunOf work.TaskID `json:"rerun_of,omitempty"`  // the ended task that it replaces
		OnEndOf work.TaskID `json:"on_end_of,omitempty"` // the ended task whose on-end command it runs
	}
	// StartTimeReached states that a queued task's start time has come.
	StartTimeReached struct {
		Task work.TaskID `json:"task"`
	}
	// WebhookFinished states that an ended task's webhook was delivered or, if Err is set, that delivery was abandoned.
	WebhookFinished struct {
		Task work.TaskID `json:"task"`
		Err  string      `json:"error,omitempty"`
	}
	// HoldChanged states that a queued task was held or released.
	HoldChanged struct {
		Task work.TaskID `json:"task"`
		On   bool        `json:"on"` // true if it was put on hold, false if it was released
		By   string      `json:"by"`
	}
	// Checkpointed states that a running task has written a checkpoint.
	Checkpointed struct {
		Task     work.TaskID `json:"task"`
		Finished bool        `json:"finished,omitempty"` // the task also declared all of its work done
	}
	// ReservationSet reserves GPUs for a queued task until it is placed. Without parts it cancels the reservation.
	ReservationSet struct {
		Task           work.TaskID   `json:"task"`
		At             work.Time     `json:"at,omitempty"` // when they are expected to be free; 0 = not known
		Parts          []work.Part   `json:"parts,omitempty"`
		ReclaimVictims []work.TaskID `json:"victims,omitempty"`    // preempted by quota or as borrowers
		OtherVictims   []work.TaskID `json:"givers,omitempty"`     // preempted for any other reason
		Uncertain      bool          `json:"guess,omitempty"`      // see Reservation
		Since          work.Time     `json:"since,omitempty"`      // see Reservation
		KeptMilli      int           `json:"kept_milli,omitempty"` // see Reservation
		ReviewAt       work.Time     `json:"review_at,omitempty"`  // see Reservation
		OpenUntil      work.Time     `json:"open_until,omitempty"` // see Reservation
		Before         work.TaskID   `json:"before,omitempty"`     // the task whose reservation it precedes; 0 = it is the last
		Renewed        bool          `json:"renewed,omitempty"`    // it has the same GPUs as the one that it replaces
		LegacyDue      work.Time     `json:"due,omitempty"`        // only in formats up to 3
	}
	// ScaleOutRequested states that a pool's scale-out hook is called.
	ScaleOutRequested struct {
		Pool    string  `json:"pool"`
		Waiting int     `json:"waiting"`
		GPUs    float64 `json:"gpus"`
	}
	// Placed states that a task was given a lease on Parts, with a new epoch.
	Placed struct {
		Task             work.TaskID `json:"task"`
		Epoch            uint32      `json:"epoch"`
		Parts            []work.Part `json:"parts"`
		ResumedFromEpoch uint32      `json:"runs,omitempty"` // for a woken task, the epoch at which its processes started; otherwise 0

		Backfill      Backfill `json:"backfill,omitzero"`
		Loan          Loan     `json:"loan,omitempty"`
		KeepsLentGPUs bool     `json:"keeps,omitempty"` // see Lease

		LoweredLimit time.Duration `json:"lowered_limit,omitempty"` // see Task
	}
	// SlicesCreated states that the GPU slices of a part were created.
	SlicesCreated struct {
		Owner   work.Owner `json:"owner"`
		Devices []string   `json:"devices"`
	}
	// Started states that a member runs.
	Started struct {
		Owner work.Owner `json:"owner"`
	}
	// Exited states how a member ended.
	Exited struct {
		Owner work.Owner `json:"owner"`
		Exit  work.Exit  `json:"exit"`
	}
	// StateChanged states that a task changed its state.
	StateChanged struct {
		Task   work.TaskID `json:"task"`
		State  work.State  `json:"state"`
		Reason work.Reason `json:"reason"`
	}
	// LeaseClosing states that a lease is being released. The task enters NextState once all of its members have
	// stopped.
	LeaseClosing struct {
		Task      work.TaskID `json:"task"`
		Epoch     uint32      `json:"epoch"`
		NextState work.State  `json:"then"`
		Reason    work.Reason `json:"reason"`

		Interrupted bool `json:"interrupted,omitempty"` // the task had run, and is requeued because it lost a host
	}
	// FreeRetry states that freeing a part failed and when it is tried again. It has the same fields as
	// ProcessStateUnknown, but is a separate kind of fact.
	FreeRetry ProcessStateUnknown
	// ProcessStateUnknown states that a runner could not report on a member or stop it, and when it is asked again.
	ProcessStateUnknown struct {
		Owner          work.Owner `json:"owner"`
		FailedCommands int        `json:"tries"`
		RetryAt        work.Time  `json:"until"`
		Err            string     `json:"why"`
	}
	// StartProgressed states that a slow start is making progress.
	StartProgressed struct {
		Task    work.TaskID `json:"task"`
		Epoch   uint32      `json:"epoch"`
		Message string      `json:"what"`
	}
	// Freed states that an owner's slices no longer exist.
	Freed struct {
		Owner work.Owner `json:"owner"`
	}
	// Renewed states when an external client's lease expires. Routine renewals are not journaled.
	Renewed struct {
		Task    work.TaskID `json:"task"`
		Epoch   uint32      `json:"epoch"`
		Expires work.Time   `json:"expires"`
	}
	// UtilisationClassified classifies how busy a task's GPUs are.
	UtilisationClassified struct {
		Task        work.TaskID         `json:"task"`
		Utilisation elastic.Utilisation `json:"use"`
	}
	// Suspending states that a member is being suspended, and why.
	Suspending struct {
		Owner     work.Owner  `json:"owner"`
		Reason    work.Reason `json:"reason"`
		Preemptor work.TaskID `json:"for,omitempty"`        // 0 if it is not being preempted
		By        string      `json:"by,omitempty"`         // the user who requested it, if any
		IdleSince work.Time   `json:"idle_since,omitempty"` // 0 if it is not idle

		LegacyResumes bool `json:"resumes,omitempty"` // ignored; some journals of format 11 have it
	}
	// Suspended states that a member is suspended and its GPU memory is in host memory.
	Suspended struct {
		Owner                work.Owner       `json:"owner"`
		MemMiB               int64            `json:"memory_mib,omitempty"`
		PinnedToOriginalGPUs bool             `json:"pinned,omitempty"`
		CopyRate             elastic.CopyRate `json:"copy_mib_per_s,omitempty"` // the host's new measured rate; 0 if unchanged
	}
	// WakeRequested states that a parked task should resume.
	WakeRequested struct {
		Task work.TaskID `json:"task"`
		By   string      `json:"by"`
	}
	// Resuming states that a member resumes on the slices that it still holds.
	Resuming struct {
		Owner work.Owner `json:"owner"`
	}
	// Resumed states that a suspended member runs again.
	Resumed struct {
		Owner work.Owner `json:"owner"`
	}
	// MoveFailed states that parking, waking or resizing a task failed and was rolled back.
	MoveFailed struct {
		Task work.TaskID   `json:"task"`
		Move work.MoveKind `json:"move"`
		Err  string        `json:"why"`
	}
	// SizeSet replaces a task's request; nil restores the submitted one.
	SizeSet struct {
		Task    work.TaskID   `json:"task"`
		Request *work.Request `json:"request,omitempty"`
		By      string        `json:"by,omitempty"` // the user who pinned this size
	}
	// SpecChanged states the priority and the limits of a task from now on.
	SpecChanged struct {
		Task               work.TaskID   `json:"task"`
		Priority           work.Priority `json:"priority"`
		MaxRuntime         time.Duration `json:"max_runtime,omitempty"`
		TTL                time.Duration `json:"ttl,omitempty"`
		By                 string        `json:"by"`
		RuntimeLimitExempt bool          `json:"granted,omitempty"`          // an operator lifted the pool's time limit
		PriorityGranted    bool          `json:"priority_granted,omitempty"` // an operator gave the task high priority
		Amended            bool          `json:"kept,omitempty"`             // sets Task.Amended; absent in older journals
		Pool               string        `json:"pool,omitempty"`             // its new pool; empty = as it was
		Request            *work.Request `json:"request,omitempty"`          // nil = as it was
		Begin              *work.Time    `json:"begin,omitempty"`            // nil = as it was
		SubPriority        *int32        `json:"rank,omitempty"`             // nil = as it was
		Token              *string       `json:"token,omitempty"`            // its new Spec.ByToken; nil = as it was

		MinRuntime    *time.Duration     `json:"min_runtime,omitempty"`    // nil = as it was
		ReplacesLimit bool               `json:"replaces_limit,omitempty"` // MaxRuntime takes the place of its LoweredLimit
		Labels        *map[string]string `json:"labels,omitempty"`         // all of them; nil = as they were

		Prediction *forecast.Forecast `json:"said,omitempty"` // its run time under a new time limit; nil = as it was
	}
	// TerminalAttached states whether a task's terminal is attached.
	TerminalAttached struct {
		Task     work.TaskID `json:"task"`
		Attached bool        `json:"on,omitempty"`
	}
	// Warned states that a task was warned of a deadline.
	Warned struct {
		Task   work.TaskID `json:"task"`
		At     work.Time   `json:"at"`
		Reason work.Reason `json:"reason"`

		ForBooking bool `json:"booking,omitempty"` // a booking begins then, and no limit ends
	}
	// RestartPlanned announces a restart, which happens at PlannedRestart.At if it is still useful.
	RestartPlanned struct {
		Task           work.TaskID `json:"task"`
		PlannedRestart RestartPlan `json:"plan"`
	}
	// RestartCancelled states that an announced restart will not take place.
	RestartCancelled struct {
		Task   work.TaskID `json:"task"`
		Reason string      `json:"why"`
	}
	// Resizing states that an in-place resize has begun: the part gets new slices on the same GPUs.
	Resizing struct {
		Owner  work.Owner   `json:"owner"`
		Slices []work.Slice `json:"slices"`
		Reason work.Reason  `json:"reason"`
	}
	// Resized states that an in-place resize has completed.
	Resized struct {
		Owner work.Owner `json:"owner"`
	}
	// ModeSet overrides the configured mode of a pool.
	ModeSet struct {
		Pool   string        `json:"pool"`
		Mode   work.PoolMode `json:"mode"`
		By     string        `json:"by"`
		Reason string        `json:"reason,omitempty"`
		Log    []string      `json:"log,omitempty"`    // the events that led to the change
		Tenant string        `json:"tenant,omitempty"` // for this tenant only; empty for the whole pool
	}
	// ShadowDecision records an action that was not taken because the task's pool is in shadow (dry-run) mode.
	ShadowDecision struct {
		Task   work.TaskID   `json:"task"`
		Move   work.MoveKind `json:"move"`
		Reason work.Reason   `json:"reason"`
	}
	// TasksPurged states that ended tasks are no longer retained.
	TasksPurged struct {
		Tasks     []work.TaskID `json:"tasks"`
		OnRequest bool          `json:"on_request,omitempty"` // so nobody needs to be told that the history lacks them
	}
)

// Kind names the fact in the journal and in the event stream. These names are persisted, so some differ from the names
// of their types.
func (PoolSet) Kind() string               { return "pool.set" }
func (ReleaseRequested) Kind() string      { return "lease.recalled" }  // see PoolSet.Kind
func (Submitted) Kind() string             { return "task.submitted" }  // see PoolSet.Kind
func (HoldChanged) Kind() string           { return "task.held" }       // see PoolSet.Kind
func (StartTimeReached) Kind() string      { return "task.begin" }      // see PoolSet.Kind
func (WebhookFinished) Kind() string       { return "task.notified" }   // see PoolSet.Kind
func (Checkpointed) Kind() string          { return "task.checkpoint" } // see PoolSet.Kind
func (ReservationSet) Kind() string        { return "task.reserved" }   // see PoolSet.Kind
func (ScaleOutRequested) Kind() string     { return "pool.asked" }      // see PoolSet.Kind
func (Placed) Kind() string                { return "task.placed" }     // see PoolSet.Kind
func (SlicesCreated) Kind() string         { return "part.carved" }     // see PoolSet.Kind
func (Started) Kind() string               { return "member.started" }  // see PoolSet.Kind
func (Exited) Kind() string                { return "member.exited" }   // see PoolSet.Kind
func (StateChanged) Kind() string          { return "task.state" }      // see PoolSet.Kind
func (LeaseClosing) Kind() string          { return "lease.closing" }   // see PoolSet.Kind
func (FreeRetry) Kind() string             { return "part.freeretry" }  // see PoolSet.Kind
func (ProcessStateUnknown) Kind() string   { return "member.unclear" }  // see PoolSet.Kind
func (StartProgressed) Kind() string       { return "lease.progress" }  // see PoolSet.Kind
func (Freed) Kind() string                 { return "part.freed" }      // see PoolSet.Kind
func (Renewed) Kind() string               { return "lease.renewed" }   // see PoolSet.Kind
func (UtilisationClassified) Kind() string { return "task.use" }        // see PoolSet.Kind
func (Suspending) Kind() string            { return "task.suspending" } // see PoolSet.Kind
func (Suspended) Kind() string             { return "task.suspended" }  // see PoolSet.Kind
func (WakeRequested) Kind() string         { return "task.woken" }      // see PoolSet.Kind
func (Resuming) Kind() string              { return "task.resuming" }   // see PoolSet.Kind
func (Resumed) Kind() string               { return "task.resumed" }    // see PoolSet.Kind
func (MoveFailed) Kind() string            { return "task.movefailed" } // see PoolSet.Kind
func (SizeSet) Kind() string               { return "task.sized" }      // see PoolSet.Kind
func (SpecChanged) Kind() string           { return "task.changed" }    // see PoolSet.Kind
func (TerminalAttached) Kind() string      { return "task.attended" }   // see PoolSet.Kind
func (Warned) Kind() string                { return "task.warned" }     // see PoolSet.Kind
func (RestartPlanned) Kind() string        { return "task.planned" }    // see PoolSet.Kind
func (RestartCancelled) Kind() string      { return "task.dropped" }    // see PoolSet.Kind
func (Resizing) Kind() string              { return "part.resizing" }   // see PoolSet.Kind
func (Resized) Kind() string               { return "part.resized" }    // see PoolSet.Kind
func (ModeSet) Kind() string               { return "pool.mode" }       // see PoolSet.Kind
func (ShadowDecision) Kind() string        { return "task.shadow" }     // see PoolSet.Kind
func (TasksPurged) Kind() string           { return "task.forgotten" }  // see PoolSet.Kind

// RiskKind is a way in which the settings can hurt a task. The values are persisted.
type RiskKind string

// PutAtRisk states that an admin's change has made a task worse off.
type PutAtRisk struct {
	Task work.TaskID `json:"task"`
	Risk RiskKind    `json:"risk"`
	Text string      `json:"text"`
}

// Kind names the fact in the journal and in the event stream.
func (PutAtRisk) Kind() string { return "task.at_risk" }

// FactTypes maps each kind of fact to its type. taskFields maps a type to the index of its Task or Owner.Task field.
var FactTypes, taskFields = indexFacts(
	TeamSet{}, TeamRemoved{},
	PoolSet{}, TenantSet{}, DefaultsSet{}, TenantRemoved{}, TokenSet{}, TokenRemoved{}, ModelLearned{}, HostJoined{},
	HostInfoReplaced{}, HostAvailabilityChanged{}, HostPoolChanged{}, GPUHealthChanged{}, HostSharingChanged{},
	Faulted{}, ReleaseRequested{}, Submitted{}, HoldChanged{}, Checkpointed{}, ReservationSet{}, ScaleOutRequested{},
	Placed{}, SlicesCreated{}, Started{}, Exited{}, StateChanged{}, LeaseClosing{}, FreeRetry{}, ProcessStateUnknown{},
	StartProgressed{}, Freed{}, Renewed{}, UtilisationClassified{}, Suspending{}, Suspended{}, WakeRequested{},
	Resuming{}, Resumed{}, MoveFailed{}, SizeSet{}, RestartPlanned{}, RestartCancelled{}, Resizing{}, Resized{},
	ModeSet{}, ShadowDecision{}, SpecChanged{}, Warned{}, TerminalAttached{}, TasksPurged{}, Booked{},
	BookingReviewed{}, BookingEnded{}, ModelDefinitionSet{}, StartTimeReached{}, WebhookFinished{}, PodBindingChanged{},
	StatusNoted{}, NodeSetChanged{}, FloorSet{}, ClaimChanged{}, PutAtRisk{}, ClockSet{}, TokenSpent{},
)

func indexFacts(facts ...Fact) (map[string]reflect.Type, map[reflect.Type][]int) {
	types, fields := map[string]reflect.Type{}, map[reflect.Type][]int{}
	for _, f := range facts {
		t := reflect.TypeOf(f)
		types[f.Kind()] = t
		if task, ok := t.FieldByName("Task"); ok {
			fields[t] = task.Index
		} else if owner, ok := t.FieldByName("Owner"); ok {
			task, _ := owner.Type.FieldByName("Task")
			fields[t] = slices.Concat(owner.Index, task.Index)
		}
	}
	return types, fields
}

// TaskOf returns the task that a fact is about, or 0.
func TaskOf(f Fact) work.TaskID {
	field := taskFields[reflect.TypeOf(f)]
	if field == nil {
		return 0
	}
	return work.TaskID(reflect.ValueOf(f).FieldByIndex(field).Uint())
}
