package engine

import (
	"time"

	"github.com/gpupool/gpupool/internal/core/elastic"
	"github.com/gpupool/gpupool/internal/core/engine/booking"
	"github.com/gpupool/gpupool/internal/core/engine/inventory"
	"github.com/gpupool/gpupool/internal/core/engine/quota"
	"github.com/gpupool/gpupool/internal/core/engine/registry"
	"github.com/gpupool/gpupool/internal/core/forecast"
	"github.com/gpupool/gpupool/internal/core/work"
)

// Fact is something that was decided. Facts are the only thing that changes the
// engine's state, so that replaying them gives the same state.
type Fact interface{ Kind() string }

// These facts and their parts are defined by the components that apply them.
//
//nolint:revive // each is documented where it is defined
type (
	TenantSet      = quota.TenantSet
	DefaultsSet    = quota.DefaultsSet
	TenantRemoved  = quota.TenantRemoved
	TokenSet       = registry.TokenSet
	TokenRemoved   = registry.TokenRemoved
	ServedSet      = registry.ServedSet
	Booked         = booking.Booked
	BookingSeen    = booking.BookingSeen
	BookingOver    = booking.BookingOver
	ModelLearned   = inventory.ModelLearned
	HostJoined     = inventory.HostJoined
	HostSet        = inventory.HostSet
	HostChanged    = inventory.HostChanged
	HostMoved      = inventory.HostMoved
	HostShares     = inventory.HostShares
	NodeSetChanged = inventory.NodeSetChanged
	GPUChanged     = inventory.GPUChanged
	Faulted        = inventory.Faulted
	FaultSeen      = inventory.FaultSeen
	GPUFaults      = inventory.GPUFaults
	GPUHealth      = inventory.GPUHealth
	VerdictRecord  = inventory.VerdictRecord
)

type (
	// PoolSet creates or replaces a pool.
	PoolSet struct {
		Pool work.Pool `json:"pool"`
	}
	// Recalled states that an external client must return its lease, or with Off that it may keep it.
	Recalled struct {
		Task   work.TaskID `json:"task"`
		Epoch  uint32      `json:"epoch"`
		Off    bool        `json:"off,omitempty"`
		Reason work.Reason `json:"reason"`
		For    work.TaskID `json:"for,omitempty"` // the preemptor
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
	// BeginReached states that a queued task's start time has come.
	BeginReached struct {
		Task work.TaskID `json:"task"`
	}
	// Notified states that an ended task's webhook was delivered, or with Err that it was given up.
	Notified struct {
		Task work.TaskID `json:"task"`
		Err  string      `json:"error,omitempty"`
	}
	// Held states that a queued task was held or released.
	Held struct {
		Task work.TaskID `json:"task"`
		On   bool        `json:"on"`
		By   string      `json:"by"`
	}
	// Checkpointed states that a running task has written a checkpoint.
	Checkpointed struct {
		Task     work.TaskID `json:"task"`
		Finished bool        `json:"finished,omitempty"` // and no work is left
	}
	// Reserved reserves GPUs for a queued task until it is placed. Without parts it cancels the reservation.
	Reserved struct {
		Task         work.TaskID   `json:"task"`
		At           work.Time     `json:"at,omitempty"` // when they are expected to be free; 0 = not known
		Parts        []work.Part   `json:"parts,omitempty"`
		Victims      []work.TaskID `json:"victims,omitempty"` // preempted by quota or as borrowers
		OtherVictims []work.TaskID `json:"givers,omitempty"`  // all others that leave for it
		Guess        bool          `json:"guess,omitempty"`   // see Reservation
		Due          work.Time     `json:"due,omitempty"`     // only in formats up to 3
	}
	// ScaleOutRequested states that a pool's scale-out hook is called.
	ScaleOutRequested struct {
		Pool    string  `json:"pool"`
		Waiting int     `json:"waiting"`
		GPUs    float64 `json:"gpus"`
	}
	// Placed states that a task holds parts, at a new epoch.
	Placed struct {
		Task  work.TaskID `json:"task"`
		Epoch uint32      `json:"epoch"`
		Parts []work.Part `json:"parts"`
		Runs  uint32      `json:"runs,omitempty"` // the epoch at which its processes were started, when they were suspended since

		Backfill Backfill `json:"backfill,omitzero"`
	}
	// Carved states that the slices of a part exist.
	Carved struct {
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
	// Became states that a task changed its state.
	Became struct {
		Task   work.TaskID `json:"task"`
		State  work.State  `json:"state"`
		Reason work.Reason `json:"reason"`
	}
	// Closing states that a lease is being released, and the task's state once none of its members runs.
	Closing struct {
		Task   work.TaskID `json:"task"`
		Epoch  uint32      `json:"epoch"`
		Then   work.State  `json:"then"`
		Reason work.Reason `json:"reason"`

		Interrupted bool `json:"interrupted,omitempty"` // the task had run, and is requeued because it lost a host
	}
	// FreeRetry states that freeing a part failed and when it is tried again.
	FreeRetry Unclear
	// Unclear states that a runner could not report on a member or stop it, and when it is asked again.
	Unclear struct {
		Owner work.Owner `json:"owner"`
		Tries int        `json:"tries"`
		Until work.Time  `json:"until"`
		Why   string     `json:"why"`
	}
	// Progressed states that a slow start is making progress.
	Progressed struct {
		Task  work.TaskID `json:"task"`
		Epoch uint32      `json:"epoch"`
		What  string      `json:"what"`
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
	// UseClassified classifies how busy a task's GPUs are.
	UseClassified struct {
		Task work.TaskID `json:"task"`
		Use  elastic.Use `json:"use"`
	}
	// Suspending states that a member is being suspended, and why.
	Suspending struct {
		Owner  work.Owner  `json:"owner"`
		Reason work.Reason `json:"reason"`
		For    work.TaskID `json:"for,omitempty"` // the preemptor
		By     string      `json:"by,omitempty"`  // the user who requested it, if any
	}
	// Suspended states that a member is suspended and its GPU memory is in host memory.
	Suspended struct {
		Owner    work.Owner       `json:"owner"`
		MemMiB   int64            `json:"memory_mib,omitempty"`
		Pinned   bool             `json:"pinned,omitempty"`         // it can resume only on the GPUs that it had
		CopyRate elastic.CopyRate `json:"copy_mib_per_s,omitempty"` // its host's, if this suspend changed it
	}
	// Woken states that a parked task should resume.
	Woken struct {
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
	// MoveFailed states that a move of a running task went wrong, and was undone.
	MoveFailed struct {
		Task work.TaskID   `json:"task"`
		Move work.MoveKind `json:"move"`
		Why  string        `json:"why"`
	}
	// Sized replaces a task's request; nil restores the submitted one.
	Sized struct {
		Task    work.TaskID   `json:"task"`
		Request *work.Request `json:"request,omitempty"`
		By      string        `json:"by,omitempty"` // the user who pinned this size
	}
	// Changed states the priority and the limits of a task from now on.
	Changed struct {
		Task       work.TaskID   `json:"task"`
		Priority   work.Priority `json:"priority"`
		MaxRuntime time.Duration `json:"max_runtime,omitempty"`
		TTL        time.Duration `json:"ttl,omitempty"`
		By         string        `json:"by"`
		Granted    bool          `json:"granted,omitempty"` // an operator lifted the pool's time limit
		Kept       bool          `json:"kept,omitempty"`    // sets Task.Amended; absent in older journals
		Pool       string        `json:"pool,omitempty"`    // its new pool, if its own was removed
		Request    *work.Request `json:"request,omitempty"` // nil = as it was
		Begin      *work.Time    `json:"begin,omitempty"`   // nil = as it was
	}
	// Attended states whether a task's terminal is attached.
	Attended struct {
		Task work.TaskID `json:"task"`
		On   bool        `json:"on,omitempty"`
	}
	// Warned states that a task was warned of a deadline.
	Warned struct {
		Task   work.TaskID `json:"task"`
		At     work.Time   `json:"at"`
		Reason work.Reason `json:"reason"`
	}
	// Planned announces a restart, which happens at Plan.At if it is still useful.
	Planned struct {
		Task work.TaskID `json:"task"`
		Plan Plan        `json:"plan"`
	}
	// Dropped states that an announced move is not made.
	Dropped struct {
		Task work.TaskID `json:"task"`
		Why  string      `json:"why"`
	}
	// Resizing states that a part is to have other slices of the same GPUs, and why.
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
		Log    []string      `json:"log,omitempty"`    // what led to it
		Tenant string        `json:"tenant,omitempty"` // for this tenant only; empty for the whole pool
	}
	// Shadowed states what would be done with a task of a pool in shadow mode.
	Shadowed struct {
		Task   work.TaskID   `json:"task"`
		Move   work.MoveKind `json:"move"`
		Reason work.Reason   `json:"reason"`
	}
	// Forgotten states that ended tasks are no longer retained.
	Forgotten struct {
		Tasks []work.TaskID `json:"tasks"`
	}
)

// Kind names the fact in the journal and in the event stream.
func (PoolSet) Kind() string           { return "pool.set" }
func (Recalled) Kind() string          { return "lease.recalled" }  // see PoolSet.Kind
func (Submitted) Kind() string         { return "task.submitted" }  // see PoolSet.Kind
func (Held) Kind() string              { return "task.held" }       // see PoolSet.Kind
func (BeginReached) Kind() string      { return "task.begin" }      // see PoolSet.Kind
func (Notified) Kind() string          { return "task.notified" }   // see PoolSet.Kind
func (Checkpointed) Kind() string      { return "task.checkpoint" } // see PoolSet.Kind
func (Reserved) Kind() string          { return "task.reserved" }   // see PoolSet.Kind
func (ScaleOutRequested) Kind() string { return "pool.asked" }      // see PoolSet.Kind
func (Placed) Kind() string            { return "task.placed" }     // see PoolSet.Kind
func (Carved) Kind() string            { return "part.carved" }     // see PoolSet.Kind
func (Started) Kind() string           { return "member.started" }  // see PoolSet.Kind
func (Exited) Kind() string            { return "member.exited" }   // see PoolSet.Kind
func (Became) Kind() string            { return "task.state" }      // see PoolSet.Kind
func (Closing) Kind() string           { return "lease.closing" }   // see PoolSet.Kind
func (FreeRetry) Kind() string         { return "part.freeretry" }  // see PoolSet.Kind
func (Unclear) Kind() string           { return "member.unclear" }  // see PoolSet.Kind
func (Progressed) Kind() string        { return "lease.progress" }  // see PoolSet.Kind
func (Freed) Kind() string             { return "part.freed" }      // see PoolSet.Kind
func (Renewed) Kind() string           { return "lease.renewed" }   // see PoolSet.Kind
func (UseClassified) Kind() string     { return "task.use" }        // see PoolSet.Kind
func (Suspending) Kind() string        { return "task.suspending" } // see PoolSet.Kind
func (Suspended) Kind() string         { return "task.suspended" }  // see PoolSet.Kind
func (Woken) Kind() string             { return "task.woken" }      // see PoolSet.Kind
func (Resuming) Kind() string          { return "task.resuming" }   // see PoolSet.Kind
func (Resumed) Kind() string           { return "task.resumed" }    // see PoolSet.Kind
func (MoveFailed) Kind() string        { return "task.movefailed" } // see PoolSet.Kind
func (Sized) Kind() string             { return "task.sized" }      // see PoolSet.Kind
func (Changed) Kind() string           { return "task.changed" }    // see PoolSet.Kind
func (Attended) Kind() string          { return "task.attended" }   // see PoolSet.Kind
func (Warned) Kind() string            { return "task.warned" }     // see PoolSet.Kind
func (Planned) Kind() string           { return "task.planned" }    // see PoolSet.Kind
func (Dropped) Kind() string           { return "task.dropped" }    // see PoolSet.Kind
func (Resizing) Kind() string          { return "part.resizing" }   // see PoolSet.Kind
func (Resized) Kind() string           { return "part.resized" }    // see PoolSet.Kind
func (ModeSet) Kind() string           { return "pool.mode" }       // see PoolSet.Kind
func (Shadowed) Kind() string          { return "task.shadow" }     // see PoolSet.Kind
func (Forgotten) Kind() string         { return "task.forgotten" }  // see PoolSet.Kind
