package engine

import (
	"time"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
)

// Event is an input to the engine: an API call, or a report from a site (a backend that allocates GPUs and runs
// processes). Reports may be delivered more than once. A "part" below is the allocation of one gang member, which a
// work.Owner identifies. It consists of slices, each a whole GPU, a MIG instance or a share of a GPU. A lease is all
// the parts of one placement of a task, and is numbered by its epoch.
//
// The events of a task's usual life (Submit, CreateSlicesDone, StartDone, ProcessExited,
// FreeDone) may also be given by pointer. Step keeps no pointer to an event, so the
// simulator uses the same memory for the next ones.
type Event interface{ apply(*Engine) }

type (
	// failure reports that a command for one gang member failed.
	failure struct {
		Owner work.Owner
		Err   string
	}

	// taskRequest is a request about a task.
	taskRequest struct {
		Task work.TaskID
		By   string // the caller
	}
)

type (
	// Submit submits a task. The reply is Output.Task.
	Submit struct{ Spec work.Spec }
	// Cancel ends a task.
	Cancel struct {
		Task   work.TaskID
		By     string // describes the caller in messages
		Caller string // the name of the user or token, if any; see work.Reason.By
	}
	// CancelAll is a Cancel of several tasks, which costs one scheduling pass. It skips those that have ended.
	CancelAll struct {
		Tasks      []work.TaskID
		By, Caller string
	}
	// Hold holds or releases a queued task.
	Hold HoldChanged
	// Checkpoint reports that a running task has written a checkpoint.
	Checkpoint struct{ Task work.TaskID }
	// RemoveTasks deletes ended tasks from the history. It skips those that cannot go yet, and parts of an array.
	RemoveTasks struct{ Tasks []work.TaskID }
	// DeclareFinished reports that a task has done all of its work, so that it is not requeued if it is told to stop.
	DeclareFinished struct{ Task work.TaskID }
	// Requeue requeues a running task at a user's request.
	Requeue taskRequest
	// Renew extends an external client's lease by its TTL. Clients and tasks may also report their load with it.
	Renew struct {
		Task  work.TaskID
		Epoch uint32
		Load  *float64 // from 0 to 1; nil if not reported
	}
	// RenewAll renews several leases. Failures are returned in Output.Refused.
	RenewAll struct{ Leases []Renew }
	// Release returns the lease of an external client.
	Release struct {
		Task  work.TaskID
		Epoch uint32
	}
	// SetToken creates a token, or replaces it after a rotation.
	SetToken struct{ Token work.Token }
	// RemoveToken revokes a token.
	RemoveToken struct{ ID string }
	// SetModelDefinition creates or replaces a model definition, or removes it if Model is empty.
	SetModelDefinition ModelDefinitionSet
	// SetPools creates or updates pools. A pool that is not listed is marked as removed, but stays for its tasks
	// and hosts.
	SetPools struct{ Pools []work.Pool }
	// SetTenant creates or updates a tenant.
	SetTenant struct{ Tenant work.Tenant }
	// RemoveTenant removes a tenant without unfinished tasks.
	RemoveTenant struct{ Name string }
	// Inventory reports a site's hardware. Unless Partial is set, a known host of the site that is in neither Hosts nor
	// Unreachable is treated as lost.
	Inventory struct {
		Site        string
		Partial     bool     // hosts that are not listed stay as they are
		Unreachable []string // host names
		Models      []gpu.Model
		Hosts       []gpu.HostInfo
		Parts       []ObservedPart // the allocations that exist on the hosts

		Verdicts []Verdict
		Faults   []Fault // oldest first for each GPU
	}
	// CreateSlicesDone reports that the slices of a part were created.
	CreateSlicesDone SlicesCreated
	// CreateSlicesFailed reports that the driver could not create the slices of a part.
	CreateSlicesFailed failure
	// FreeDone reports that an owner's slices no longer exist.
	FreeDone struct{ Owner work.Owner }
	// FreeFailed reports that slices may still exist; freeing is retried.
	FreeFailed failure
	// Progress reports that a slow command is making progress.
	Progress struct {
		Owner   work.Owner
		Message string
	}
	// StartDone reports that a process runs.
	StartDone struct{ Owner work.Owner }
	// StartFailed reports that a process was not started and never will be.
	StartFailed failure
	// ProcessExited reports that a process ended.
	ProcessExited struct {
		Owner work.Owner
		Exit  work.Exit
	}
	// ProcessControlFailed reports that a runner could not report on a process or stop it. It may still run.
	ProcessControlFailed failure
	// ProcessesSeen lists the processes at a site, so that those without a lease are stopped.
	ProcessesSeen struct {
		Site   string
		Owners []work.Owner
	}
	// Usage is new samples of GPU use. A missing or negative sample is unknown and never counts as idle.
	Usage struct{ Samples []UsageSample }
	// Wake resumes a parked (suspended) task once it has GPUs. A running task is marked as not idle.
	Wake taskRequest
	// Park suspends a running task at a user's request, and lends its GPUs.
	Park taskRequest
	// SuspendDone reports that no process of a member runs, and its GPU memory is free.
	SuspendDone struct {
		Owner  work.Owner
		Pinned bool // it can resume only on the GPUs that it had
	}
	// SuspendFailed reports that a member could not be suspended, and keeps running.
	SuspendFailed failure
	// ResumeDone reports that a suspended member runs again.
	ResumeDone struct{ Owner work.Owner }
	// ResumeFailed reports that a member cannot be resumed, and must be stopped.
	ResumeFailed failure
	// ResumeRefused reports that a member is still suspended, and can resume only on its previous GPUs.
	ResumeRefused failure
	// ResizeDone reports that the slices of a part have their new sizes.
	ResizeDone SlicesCreated
	// ResizeFailed reports that the slices of a part have kept their old sizes.
	ResizeFailed failure
	// Resize pins each member of a task to a size in thousandths of GPUs; 0 unpins it.
	Resize struct {
		Task  work.TaskID
		Milli int
		By    string
	}
	// SetTerminalAttached reports whether a task's terminal is attached.
	SetTerminalAttached TerminalAttached
	// ChangeSpec changes a task's priority or limits; nil keeps a value. Once it has started, only MaxRuntime can
	// change.
	ChangeSpec struct {
		Task       work.TaskID
		By         string
		Priority   *work.Priority
		MaxRuntime *time.Duration // 0 = no limit
		TTL        *time.Duration // 0 = no limit
		Begin      *work.Time     // the earliest start; a time in the past means at once
		Operator   bool           // may exceed the pool's time limit, delay reservations and use restricted priorities
		Request    *work.Request  // must keep the number of members; only sites change it, for adopted pods

		Token *string // replaces Spec.ByToken; the other changes are then ignored
	}
	// Book requests an advance reservation, starting no earlier than now. Its ID is returned in Output.Task.
	Book struct {
		Tenant, Pool string
		GPUs         int
		From         work.Time
		Duration     time.Duration
		By           string
		Operator     bool   // may take GPUs that are reserved for a queued task
		Kind         string // of the GPUs, as work.Kinds reads it; "" for any
	}
	// Unbook cancels an advance reservation.
	Unbook struct {
		ID uint64
		By string
	}
	// SetMode overrides a pool's mode (static or dynamic allocation) until the configuration names another.
	SetMode struct {
		Pool   string
		Mode   work.PoolMode
		By     string
		Reason string
		Log    []string // the events that led to the change
	}
	// SetGPUVerdict cordons or drains a GPU for an operator. gpu.VerdictNone uncordons it.
	SetGPUVerdict struct {
		GPU    int // its number
		Action gpu.Verdict
		Reason string
		By     string
	}
	// RemoveHost removes an unreachable host at an operator's request.
	RemoveHost struct {
		Host string // its name
		By   string
	}
	// ResendAfterRecovery is sent after recovery. The engine resends every command that may have been lost.
	ResendAfterRecovery struct{}
	// Tick only advances the engine's clock.
	Tick struct{}
)

// UsageSample is the mean utilization of one slice over a period that ends now.
type UsageSample struct {
	Owner   work.Owner
	Period  time.Duration // the length of the period
	Compute float64       // share of the slice's compute in use, 0 to 1
	MemMiB  int64         // GPU memory in use at its end
}

// Verdict is the action that a driver requests for an unhealthy GPU; see driver.Verdict.
type Verdict struct {
	GPUID  string
	Action gpu.Verdict // such as cordon or drain
	Reason string
	Remedy string

	ForeignMiB int64
	External   bool
	Excluded   bool
	HostFaults string
	Precaution bool
}

// Fault is a GPU error caused by a task's process; see driver.Fault.
type Fault struct {
	GPUID       string
	At          work.Time
	Owner       work.Owner // zero = not known
	Code        string
	Description string // of Code
}

// ObservedPart is a set of slices that exists on a host.
type ObservedPart struct {
	Host  string
	Owner work.Owner
}

func (ev Submit) apply(e *Engine)     { e.step.out.Err = e.admission.submit(&ev.Spec, nil) }
func (ev Cancel) apply(e *Engine)     { onActiveTask(e, ev.Task, ev, e.taskControl.cancel) }
func (ev CancelAll) apply(e *Engine)  { e.taskControl.cancelAll(ev) }
func (ev Hold) apply(e *Engine)       { onActiveTask(e, ev.Task, ev, e.taskControl.hold) }
func (ev Checkpoint) apply(e *Engine) { onActiveTask(e, ev.Task, ev, e.taskControl.checkpoint) }
func (ev DeclareFinished) apply(e *Engine) {
	onActiveTask(e, ev.Task, ev, e.taskControl.declareFinished)
}
func (ev RemoveTasks) apply(e *Engine) { e.taskControl.removeEnded(ev.Tasks) }
func (ev Requeue) apply(e *Engine)     { onActiveTask(e, ev.Task, ev, e.taskControl.requeue) }
func (ev Renew) apply(e *Engine)       { e.step.out.Err = e.externalLeases.renew(ev) }
func (ev Release) apply(e *Engine)     { e.step.out.Err = e.externalLeases.release(ev) }
func (ev SetToken) apply(e *Engine)    { e.step.out.Err = e.admin.setToken(ev.Token) }
func (ev RemoveToken) apply(e *Engine) { e.step.out.Err = e.admin.removeToken(ev.ID) }
func (ev SetModelDefinition) apply(e *Engine) {
	e.step.out.Err = e.admin.setModelDefinition(ModelDefinitionSet(ev))
}
func (ev SetPools) apply(e *Engine)             { e.step.out.Err = e.admin.setPools(ev.Pools) }
func (ev SetTenant) apply(e *Engine)            { e.step.out.Err = e.admin.setTenant(ev.Tenant) }
func (ev RemoveTenant) apply(e *Engine)         { e.step.out.Err = e.admin.removeTenant(ev.Name) }
func (ev Inventory) apply(e *Engine)            { e.step.out.Err = e.hardware.sync(ev) }
func (ev CreateSlicesDone) apply(e *Engine)     { e.sites.createSlicesDone(ev) }
func (ev CreateSlicesFailed) apply(e *Engine)   { e.sites.createSlicesFailed(ev) }
func (ev FreeDone) apply(e *Engine)             { e.sites.freeDone(ev.Owner) }
func (ev FreeFailed) apply(e *Engine)           { e.sites.freeFailed(ev) }
func (ev Progress) apply(e *Engine)             { e.sites.progress(ev) }
func (ev StartDone) apply(e *Engine)            { e.sites.startDone(ev.Owner) }
func (ev StartFailed) apply(e *Engine)          { e.sites.startFailed(ev) }
func (ev ProcessExited) apply(e *Engine)        { e.sites.processExited(ev) }
func (ev ProcessControlFailed) apply(e *Engine) { e.sites.processStateUnknown(ev) }
func (ev ProcessesSeen) apply(e *Engine)        { e.sites.processesSeen(ev) }
func (ev Usage) apply(e *Engine)                { e.idle.addSamples(ev.Samples) }
func (ev Wake) apply(e *Engine)                 { onActiveTask(e, ev.Task, ev, e.idle.wakeOnRequest) }
func (ev Park) apply(e *Engine)                 { onActiveTask(e, ev.Task, ev, e.idle.parkOnRequest) }
func (ev SuspendDone) apply(e *Engine)          { e.sites.suspendDone(ev) }
func (ev SuspendFailed) apply(e *Engine)        { e.sites.suspendFailed(ev) }
func (ev ResumeDone) apply(e *Engine)           { e.sites.resumeDone(ev.Owner) }
func (ev ResumeFailed) apply(e *Engine)         { e.sites.resumeFailed(ev) }
func (ev ResumeRefused) apply(e *Engine)        { e.sites.resumeRefused(ev) }
func (ev ResizeDone) apply(e *Engine)           { e.sites.resizeDone(ev) }
func (ev ResizeFailed) apply(e *Engine)         { e.sites.resizeFailed(ev) }
func (ev Resize) apply(e *Engine)               { onActiveTask(e, ev.Task, ev, e.elasticity.resizeOnRequest) }
func (ev SetMode) apply(e *Engine)              { e.step.out.Err = e.admin.setMode(ev) }
func (ev SetGPUVerdict) apply(e *Engine)        { e.step.out.Err = e.hardware.setOperatorVerdict(ev) }
func (ev RemoveHost) apply(e *Engine)           { e.step.out.Err = e.hardware.removeHost(ev) }
func (ev SetTerminalAttached) apply(e *Engine) {
	onActiveTask(e, ev.Task, ev, e.idle.setTerminalAttached)
}
func (ev ChangeSpec) apply(e *Engine)       { onActiveTask(e, ev.Task, ev, e.taskControl.amend) }
func (ev Book) apply(e *Engine)             { e.step.out.Err = e.bookingPolicy.book(ev) }
func (ev Unbook) apply(e *Engine)           { e.step.out.Err = e.bookingPolicy.unbook(ev) }
func (ResendAfterRecovery) apply(e *Engine) { e.sites.assumeStopSignalsSent(); e.resendAfterRecovery() }
func (Tick) apply(*Engine)                  {}

func (ev RenewAll) apply(e *Engine) {
	for _, r := range ev.Leases {
		if err := e.externalLeases.renew(r); err != nil {
			e.step.out.Refused = append(e.step.out.Refused, RenewalFailure{r.Task, err})
		}
	}
}

// onActiveTask passes a request to its handler, unless its task is unknown or has ended.
func onActiveTask[E any](e *Engine, id work.TaskID, ev E, handle func(*Task, E) error) {
	t, err := e.env.activeTask(id)
	if err == nil {
		err = handle(t, ev)
	}
	e.step.out.Err = err
}

// SuccessEvent returns the event that reports a command's success. It returns nil for Watch and Stop, which are
// answered by ProcessExited.
func SuccessEvent(w work.Command, devices []string) Event {
	switch w.Action {
	case work.CreateSlices:
		return CreateSlicesDone{w.Owner, devices}
	case work.Resize:
		return ResizeDone{w.Owner, devices}
	case work.Free:
		return FreeDone{w.Owner}
	case work.Start:
		return StartDone{w.Owner}
	case work.Suspend:
		// A site names devices here only if the process must resume on the same GPUs.
		return SuspendDone{Owner: w.Owner, Pinned: len(devices) > 0}
	case work.Resume:
		return ResumeDone{w.Owner}
	}
	return nil
}

// FailureEvent is the event for a command that failed.
func FailureEvent(w work.Command, reason string) Event {
	f := failure{w.Owner, reason}
	switch w.Action {
	case work.CreateSlices:
		return CreateSlicesFailed(f)
	case work.Resize:
		return ResizeFailed(f)
	case work.Free:
		return FreeFailed(f)
	case work.Start:
		return StartFailed(f)
	case work.Suspend:
		return SuspendFailed(f)
	case work.Resume:
		return ResumeFailed(f)
	}
	return ProcessControlFailed(f)
}
