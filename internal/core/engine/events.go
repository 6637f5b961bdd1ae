package engine

import (
	"github.com/gpupool/gpupool/internal/core/engine/book"
	"github.com/gpupool/gpupool/internal/core/engine/control"
	"github.com/gpupool/gpupool/internal/core/engine/filter"
	"github.com/gpupool/gpupool/internal/core/engine/idle"
	"github.com/gpupool/gpupool/internal/core/engine/lease"
	"github.com/gpupool/gpupool/internal/core/engine/state"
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

// The packages that handle these events declare their fields.
//
//nolint:revive // Each has its comment where it is declared.
type (
	ResizeWorker         filter.ResizeWorker
	Inventory            lease.Inventory
	CreateSlicesDone     lease.CreateSlicesDone
	CreateSlicesFailed   lease.CreateSlicesFailed
	FreeFailed           lease.FreeFailed
	Progress             lease.Progress
	StartFailed          lease.StartFailed
	ProcessExited        lease.ProcessExited
	ProcessControlFailed lease.ProcessControlFailed
	ProcessesSeen        lease.ProcessesSeen
	SuspendDone          lease.SuspendDone
	SuspendFailed        lease.SuspendFailed
	ResumeFailed         lease.ResumeFailed
	ResumeRefused        lease.ResumeRefused
	ResizeDone           lease.ResizeDone
	ResizeFailed         lease.ResizeFailed
	SetGPUVerdict        lease.SetGPUVerdict
	RemoveHost           lease.RemoveHost
	NoteStatus           lease.NoteStatus
	Renew                idle.Renew
	Release              idle.Release
	Wake                 idle.Wake
	Park                 idle.Park
	Resize               idle.Resize
	SetTerminalAttached  idle.SetTerminalAttached
	Activity             idle.Activity
	Book                 book.Book
	Unbook               book.Unbook
	OverrideMode         control.OverrideMode
	SetGroups            control.SetGroups
	ConfigureTenants     control.TenantFile
	ResetQuota           control.ResetQuota
	SetDefaults          control.SetDefaults
	Cancel               control.Cancel
	CancelAll            control.CancelAll
	Hold                 control.Hold
	Checkpoint           control.Checkpoint
	DeclareFinished      control.DeclareFinished
	Requeue              control.Requeue
	ChangeSpec           control.ChangeSpec
	SetMode              control.SetMode
	Rerun                control.Rerun
)

type (
	// Submit submits a task. The reply is Output.Task.
	Submit struct{ Spec work.Spec }
	// RemoveTasks deletes ended tasks from the history. It skips those that cannot go yet, and parts of an array.
	RemoveTasks struct{ Tasks []work.TaskID }
	// RenewAll renews several leases. Failures are returned in Output.Refused.
	RenewAll struct{ Leases []Renew }
	// SetToken creates a token, or replaces it after a rotation.
	SetToken struct{ Token work.Token }
	// SpendTokens raises what keys have used of their allowances, by their IDs.
	SpendTokens struct{ Spent map[string]work.Spending }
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
	// FreeDone reports that an owner's slices no longer exist.
	FreeDone struct{ Owner work.Owner }
	// StartDone reports that a process runs.
	StartDone struct{ Owner work.Owner }
	// Usage is new samples of GPU use. A missing or negative sample is unknown and never counts as idle.
	Usage struct{ Samples []UsageSample }
	// ResumeDone reports that a suspended member runs again.
	ResumeDone struct{ Owner work.Owner }
	// ResendAfterRecovery is sent after recovery. The engine resends every command that may have been lost.
	ResendAfterRecovery struct{}
	// Tick only advances the engine's clock.
	Tick struct{}
)

func (ev Submit) apply(e *Engine)    { e.step.Out.Err = e.admission.Submit(&ev.Spec, nil) }
func (ev Cancel) apply(e *Engine)    { onActiveTask(e, ev.Task, control.Cancel(ev), e.taskControl.Cancel) }
func (ev CancelAll) apply(e *Engine) { e.taskControl.CancelAll(control.CancelAll(ev)) }
func (ev Hold) apply(e *Engine)      { onActiveTask(e, ev.Task, control.Hold(ev), e.taskControl.Hold) }
func (ev Checkpoint) apply(e *Engine) {
	onActiveTask(e, ev.Task, control.Checkpoint(ev), e.taskControl.Checkpoint)
}
func (ev DeclareFinished) apply(e *Engine) {
	onActiveTask(e, ev.Task, control.DeclareFinished(ev), e.taskControl.DeclareFinished)
}
func (ev RemoveTasks) apply(e *Engine) { e.taskControl.RemoveEnded(ev.Tasks) }
func (ev Requeue) apply(e *Engine) {
	onActiveTask(e, ev.Task, control.Requeue(ev), e.taskControl.Requeue)
}
func (ev Renew) apply(e *Engine)       { e.step.Out.Err = e.externalLeases.Renew(idle.Renew(ev)) }
func (ev Release) apply(e *Engine)     { e.step.Out.Err = e.externalLeases.Release(idle.Release(ev)) }
func (ev SpendTokens) apply(e *Engine) { e.admin.SpendTokens(ev.Spent) }
func (ev SetToken) apply(e *Engine)    { e.step.Out.Err = e.admin.SetToken(ev.Token) }
func (ev RemoveToken) apply(e *Engine) { e.step.Out.Err = e.admin.RemoveToken(ev.ID) }
func (ev SetModelDefinition) apply(e *Engine) {
	e.step.Out.Err = e.admin.SetModelDefinition(ModelDefinitionSet(ev))
}
func (ev SetPools) apply(e *Engine)         { e.step.Out.Err = e.admin.SetPools(ev.Pools) }
func (ev SetTenant) apply(e *Engine)        { e.step.Out.Err = e.admin.SetTenant(ev.Tenant) }
func (ev RemoveTenant) apply(e *Engine)     { e.step.Out.Err = e.admin.RemoveTenant(ev.Name) }
func (ev Inventory) apply(e *Engine)        { e.step.Out.Err = e.hardware.Sync(lease.Inventory(ev)) }
func (ev CreateSlicesDone) apply(e *Engine) { e.sites.CreateSlicesDone(lease.CreateSlicesDone(ev)) }
func (ev CreateSlicesFailed) apply(e *Engine) {
	e.sites.CreateSlicesFailed(lease.CreateSlicesFailed(ev))
}
func (ev FreeDone) apply(e *Engine)    { e.sites.FreeDone(ev.Owner) }
func (ev FreeFailed) apply(e *Engine)  { e.sites.FreeFailed(lease.FreeFailed(ev)) }
func (ev Progress) apply(e *Engine)    { e.sites.Progress(lease.Progress(ev)) }
func (ev StartDone) apply(e *Engine)   { e.sites.StartDone(ev.Owner) }
func (ev StartFailed) apply(e *Engine) { e.sites.StartFailed(lease.StartFailed(ev)) }
func (ev ProcessExited) apply(e *Engine) {
	if ev.Exit.ReportDelay != 0 {
		ev.Exit.ReportDelay = e.env.Clock.TimeSince(ev.Exit.ReportDelay, e.env.Now)
	}
	e.sites.ProcessExited(lease.ProcessExited(ev))
}
func (ev ProcessControlFailed) apply(e *Engine) {
	e.sites.ProcessStateUnknown(lease.ProcessControlFailed(ev))
}
func (ev ProcessesSeen) apply(e *Engine) { e.sites.ProcessesSeen(lease.ProcessesSeen(ev)) }
func (ev Usage) apply(e *Engine)         { e.idle.AddSamples(ev.Samples) }
func (ev Wake) apply(e *Engine)          { onActiveTask(e, ev.Task, idle.Wake(ev), e.idle.WakeOnRequest) }
func (ev Park) apply(e *Engine)          { onActiveTask(e, ev.Task, idle.Park(ev), e.idle.ParkOnRequest) }
func (ev SuspendDone) apply(e *Engine)   { e.sites.SuspendDone(lease.SuspendDone(ev)) }
func (ev SuspendFailed) apply(e *Engine) { e.sites.SuspendFailed(lease.SuspendFailed(ev)) }
func (ev ResumeDone) apply(e *Engine)    { e.sites.ResumeDone(ev.Owner) }
func (ev ResumeFailed) apply(e *Engine)  { e.sites.ResumeFailed(lease.ResumeFailed(ev)) }
func (ev ResumeRefused) apply(e *Engine) { e.sites.ResumeRefused(lease.ResumeRefused(ev)) }
func (ev ResizeDone) apply(e *Engine)    { e.sites.ResizeDone(lease.ResizeDone(ev)) }
func (ev ResizeFailed) apply(e *Engine)  { e.sites.ResizeFailed(lease.ResizeFailed(ev)) }
func (ev Resize) apply(e *Engine) {
	onActiveTask(e, ev.Task, idle.Resize(ev), e.elasticity.ResizeOnRequest)
}
func (ev SetMode) apply(e *Engine) { e.step.Out.Err = e.admin.SetMode(control.SetMode(ev)) }
func (ev SetGPUVerdict) apply(e *Engine) {
	e.step.Out.Err = e.hardware.SetOperatorVerdict(lease.SetGPUVerdict(ev))
}
func (ev RemoveHost) apply(e *Engine) { e.step.Out.Err = e.hardware.RemoveHost(lease.RemoveHost(ev)) }
func (ev SetTerminalAttached) apply(e *Engine) {
	onActiveTask(e, ev.Task, idle.SetTerminalAttached(ev), e.idle.SetTerminalAttached)
}
func (ev ChangeSpec) apply(e *Engine) {
	onActiveTask(e, ev.Task, control.ChangeSpec(ev), e.taskControl.Amend)
}
func (ev Book) apply(e *Engine)             { e.step.Out.Err = e.bookingPolicy.Book(book.Book(ev)) }
func (ev Unbook) apply(e *Engine)           { e.step.Out.Err = e.bookingPolicy.Unbook(book.Unbook(ev)) }
func (ResendAfterRecovery) apply(e *Engine) { e.sites.AssumeStopSignalsSent(); e.resendAfterRecovery() }
func (Tick) apply(*Engine)                  {}

func (ev RenewAll) apply(e *Engine) {
	for _, r := range ev.Leases {
		if err := e.externalLeases.Renew(idle.Renew(r)); err != nil {
			e.step.Out.Refused = append(e.step.Out.Refused, RenewalFailure{Task: r.Task, Err: err})
		}
	}
}

// onActiveTask passes a request to its handler, unless its task is unknown or has ended.
func onActiveTask[E any](e *Engine, id work.TaskID, ev E, handle func(*Task, E) error) {
	t, err := e.env.ActiveTask(id)
	if err == nil {
		err = handle(t, ev)
	}
	e.step.Out.Err = err
}

// SuccessEvent returns the event that reports a command's success. It returns nil for Watch and Stop, which are
// answered by ProcessExited.
func SuccessEvent(w work.Command, devices []string) Event {
	switch w.Action {
	case work.CreateSlices:
		return CreateSlicesDone{Owner: w.Owner, Devices: devices}
	case work.Resize:
		return ResizeDone{Owner: w.Owner, Devices: devices}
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
	f := lease.Failure{Owner: w.Owner, Err: reason}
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

func (ev OverrideMode) apply(e *Engine) {
	e.step.Out.Err = e.admin.OverrideMode(control.OverrideMode(ev))
}

func (ev SetGroups) apply(e *Engine) { e.admin.SetGroups(control.SetGroups(ev)) }

// SetNodeSets defines the hosts of the node sets that requests may name (work.Request.NodeSet).
// Adding a new set also garbage-collects the sets that are neither in Sets nor used by an unfinished task.
type SetNodeSets struct{ Sets map[string][]string }

func (ev SetNodeSets) apply(e *Engine) { e.hardware.SetNodeSets(ev.Sets) }

func (ev ConfigureTenants) apply(e *Engine) {
	e.step.Out.Err = e.admin.ConfigureTenants(control.TenantFile(ev))
}

func (ev ResetQuota) apply(e *Engine) { e.step.Out.Err = e.admin.ResetQuota(control.ResetQuota(ev)) }

func (ev SetDefaults) apply(e *Engine) { e.step.Out.Err = e.admin.SetDefaults(control.SetDefaults(ev)) }

// BookAll books every GPU of a pool, whatever runs there or is guaranteed. The caller checks that an operator asks. GPUs
// and Kind are ignored. The booking's ID is returned in Output.Task.
type BookAll Book

func (ev BookAll) apply(e *Engine) { e.step.Out.Err = e.bookingPolicy.BookAll(book.Book(Book(ev))) }

// SetGPUVerdicts is SetGPUVerdict for several GPUs in one Step. Drained one by one, a task would restart on each of the
// others. Uncordoned one by one, only narrow tasks would fit until the last, and they would pass a wide one. A GPU that is
// refused does not hold up the others.
type SetGPUVerdicts struct {
	GPUs       []int
	Action     gpu.Verdict
	Reason, By string
}

func (ev SetGPUVerdicts) apply(e *Engine) {
	e.step.Out.RefusedGPUs = map[int]error{}
	for _, n := range ev.GPUs {
		if err := e.hardware.SetOperatorVerdict(lease.SetGPUVerdict(SetGPUVerdict{GPU: n, Action: ev.Action, Reason: ev.Reason, By: ev.By})); err != nil {
			e.step.Out.RefusedGPUs[n] = err
		}
	}
}

func (ev Activity) apply(e *Engine) { e.idle.AddActivity(idle.Activity(ev)) }

// ExtendLimit is a ChangeSpec whose MaxRuntime is added to the task's present time limit.
type ExtendLimit struct{ ChangeSpec }

func (ev ExtendLimit) apply(e *Engine) {
	onActiveTask(e, ev.Task, control.ChangeSpec(ev.ChangeSpec), e.taskControl.Extend)
}

// SubmitWithDefaults is Submit for a user's task or lease. It adds the tenant's groups, and the pool's default kind of GPU
// and time limit.
type SubmitWithDefaults struct {
	Spec            work.Spec
	StatesTimeLimit bool // its user gave one, so a MaxRuntime of 0 asks for the pool's maximum
}

func (ev SubmitWithDefaults) apply(e *Engine) {
	ad, s := e.admission, &ev.Spec
	if id, isRepeated := ad.TaskStore.Keys[state.IdempotencyKey(s)]; s.IdempotencyKey != "" && isRepeated {
		control.CopyDefaults(s, ad.Tasks[id], ev.StatesTimeLimit)
	} else {
		ad.AddDefaults(s, ev.StatesTimeLimit)
	}
	e.step.Out.Err = ad.Submit(s, nil)
}

// WebhookDone reports that a task's webhook was delivered or, if Err is set, that delivery was abandoned. It is an
// input event. WebhookFinished has the same fields, and is the fact (journal record) that results from it.
type WebhookDone WebhookFinished

func (ev WebhookDone) apply(e *Engine) {
	if e.taskStore.Webhooks[ev.Task] {
		e.step.Emit(WebhookFinished(ev))
	}
}

func (ev Rerun) apply(e *Engine) { e.step.Out.Err = e.admission.Rerun(control.Rerun(ev)) }
