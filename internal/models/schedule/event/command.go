package event

import (
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/phase"
)

// Command is an output of the scheduler.
type Command interface{ command() }

// The commands.
type (
	// SetEngineState sets the desired state of an engine. Awake is only asked for once its memory is free.
	SetEngineState struct {
		Worker     WorkerID
		EngineName string
		State      phase.State
		GPUMiB     int64  // its awake footprint on each device; 0 means that it has the GPU to itself
		KVMiB      int64  // the KV cache to start it with; 0 leaves that to the engine
		Busy       bool   // it has requests in flight
		ToDisk     bool   // it sleeps without a copy of its weights, and frees an earlier one; it is never Busy then
		ReloadFrom string // another engine, whose process it reuses by loading its own weights there

		FirstDevice, DeviceCount int   // index of its first GPU on the worker, and its number of GPUs
		OffloadMiB               int64 // host memory to start it with for a prefix cache that outlives sleeps, for all its GPUs together
	}
	// Transition says that an engine has entered a phase. It asks for nothing.
	Transition struct {
		Worker     WorkerID
		EngineName string
		Phase      phase.Phase
		Reason
	}
	// RevisionTried says that an engine of a model's current revision has answered, or why none can.
	RevisionTried struct {
		Model, Launch, Failure string
		Unproven               bool // the engine has only started
	}
	// Prefetch says that a model starts or wakes from disk next on a worker, so its files may be read ahead.
	Prefetch struct {
		Worker WorkerID
		Model  string
	}
	// DispatchRequest dispatches a request to a worker on which its model is awake.
	DispatchRequest struct {
		Request RequestID
		Worker  WorkerID
		Engine  string
	}
	// ProbeEngine asks for a small inference. If that settles anything, an InferenceEnded follows.
	ProbeEngine struct {
		Worker     WorkerID
		EngineName string
	}

	// SetBuffering says whether the gateway should buffer a stream's tokens, because its engine may be paused.
	SetBuffering struct {
		Request RequestID
		Enabled bool
	}
	// RejectRequest fails a queued request. The client may try again after RetryAfter.
	RejectRequest struct {
		Request    RequestID
		Reason     work.Reason
		RetryAfter time.Duration
	}
	// SetDesiredWorkers sets the number of workers that a class should have. The pool grants what it can.
	SetDesiredWorkers struct {
		Class   string
		Workers int
		Spare   int // further ones, which are worth having only on GPUs that no task wants
	}
	// ReleaseWorker ends a worker and returns its GPUs to the pool.
	ReleaseWorker struct{ Worker WorkerID }
)

func (SetEngineState) command()    {}
func (Transition) command()        {}
func (RevisionTried) command()     {}
func (Prefetch) command()          {}
func (DispatchRequest) command()   {}
func (ProbeEngine) command()       {}
func (SetBuffering) command()      {}
func (RejectRequest) command()     {}
func (SetDesiredWorkers) command() {}
func (ReleaseWorker) command()     {}
