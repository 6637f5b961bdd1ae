package lease

import (
	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
)

type (
	// Failure reports that a command for one gang member failed.
	Failure struct {
		Owner work.Owner
		Err   string
	}

	// TaskRequest is a request about a task.
	TaskRequest struct {
		Task work.TaskID
		By   string // the caller
	}
)

type (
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
	CreateSlicesDone state.SlicesCreated
	// CreateSlicesFailed reports that the driver could not create the slices of a part.
	CreateSlicesFailed Failure
	// FreeFailed reports that slices may still exist; freeing is retried.
	FreeFailed Failure
	// Progress reports that a slow command is making progress.
	Progress struct {
		Owner   work.Owner
		Message string
	}
	// StartFailed reports that a process was not started and never will be.
	StartFailed Failure
	// ProcessExited reports that a process ended.
	ProcessExited struct {
		Owner work.Owner
		Exit  work.Exit
	}
	// ProcessControlFailed reports that a runner could not report on a process or stop it. It may still run.
	ProcessControlFailed Failure
	// ProcessesSeen lists the processes at a site, so that those without a lease are stopped.
	ProcessesSeen struct {
		Site   string
		Owners []work.Owner
	}
	// SuspendDone reports that no process of a member runs, and its GPU memory is free.
	SuspendDone struct {
		Owner  work.Owner
		Pinned bool // it can resume only on the GPUs that it had
	}
	// SuspendFailed reports that a member could not be suspended, and keeps running.
	SuspendFailed Failure
	// ResumeFailed reports that a member cannot be resumed, and must be stopped.
	ResumeFailed Failure
	// ResumeRefused reports that a member is still suspended, and can resume only on its previous GPUs.
	ResumeRefused Failure
	// ResizeDone reports that the slices of a part have their new sizes.
	ResizeDone state.SlicesCreated
	// ResizeFailed reports that the slices of a part have kept their old sizes.
	ResizeFailed Failure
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
)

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
