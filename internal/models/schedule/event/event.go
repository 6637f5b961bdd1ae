// Package event has the model scheduler's inputs and outputs: events, commands and the reasons for them. They are plain
// values that cost nothing to import, so workers and the gateway use them without depending on any policy.
package event

import (
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/phase"
)

// WorkerID identifies a worker: a task that holds GPUs and runs inference engines, such as vLLM, on them.
type WorkerID = work.TaskID

// RequestID numbers requests in order of arrival.
type RequestID uint64

// Event is an input of the scheduler.
type Event interface{ event() }

// HandoverStage is a stage of HandoverChanged. Package control describes them.
type HandoverStage int

// The stages, in their order.
const (
	Waiting HandoverStage = iota
	Moving
	Draining
	Restarting
)

// The events.
type (
	// ModelsChanged replaces the set of models.
	ModelsChanged struct {
		All []Model
		// Leftover describes the classes that have lost their last model, while other models still run on their workers.
		Leftover []Class
		Workers  []WorkerUpdated // which models a worker can run may change with them
	}

	// WorkerUpdated adds a worker, or updates its capacity.
	WorkerUpdated struct {
		ID    WorkerID
		Class string
		Host  string

		// AlsoClasses names the classes that differ from Class only in accepting fewer kinds of GPUs, including its own.
		AlsoClasses []string

		// Cordoned says that it is being emptied; see evacuate.
		Cordoned bool
		// Obsolete says that it is cordoned only as a precaution, for which no request may wait: it is of an earlier
		// release, or its kubelet is silent.
		Obsolete bool
		// Outdated says that it is of an earlier release, and that another in its place would not be.
		Outdated bool

		// MemoryLimitKey is the same for the workers of a host that share one host memory limit. Each pod has its own.
		MemoryLimitKey string
		MachineMiB     int64 // host memory for the engines under all limits of its Host; 0 if unknown

		Devices      int   // its GPUs; 0 means 1
		HostMiB      int64 // host memory for all engines with this MemoryLimitKey
		DeviceMiB    int64 // total memory of each GPU or slice, which engines' share flags refer to
		UsableGPUMiB int64 // the part that engines may use; 0 means unknown, so one is awake at a time

		Indexes        []int   // of its GPUs in their host
		UsableByDevice []int64 // UsableGPUMiB is the least of these; nil if they are equal
		BesideOthers   bool    // other programs use its GPUs too, so engines take no spare memory
		BesideJobs     bool    // the rest of its GPU is promised to jobs, and no hardware keeps engines out of that

		Fake bool // its GPUs are emulated: any engine can be paused, and then holds no GPU memory

		Engines   []EngineObserved   // on a new worker, the engines that an earlier scheduler left there
		Inherited []InheritedRequest // their open requests
	}
	// WorkerPreempted says that a worker must exit by Deadline.
	WorkerPreempted struct {
		Worker   WorkerID
		Deadline work.Time
	}
	// WorkerExited says that a worker has ended, with all its engines.
	WorkerExited struct {
		Worker  WorkerID
		Failure string // set if it has only become unreachable, and may be added again

		Dismissed bool // it was preempted or cancelled, so it is not replaced until a request comes
	}

	// DrainWorker asks for a worker to be released once its requests have finished.
	DrainWorker struct {
		Worker WorkerID
		Reason Reason
	}

	// HandoverChanged says how far the replacement of an outdated worker has come. The zero value ends it.
	HandoverChanged struct {
		work.Handover
		Stage HandoverStage
	}

	// WorkersReclaimed changes which spare workers queued tasks wait for.
	WorkersReclaimed struct {
		Wanted []ReclaimedWorker
		Kept   []WorkerID // no longer wanted
	}

	// UnloadModel asks for a model's engines to be stopped once their requests have finished.
	UnloadModel struct{ Model string }

	// SleepModel asks for a model's idle engines to sleep, where they can and host memory is free.
	SleepModel struct {
		Model  string
		ToDisk bool // those that can keep no copy
	}

	// ClassBlocked says whether a class's request for another worker is waiting for lack of GPUs.
	ClassBlocked struct {
		Class   string
		Blocked bool
	}

	// ClassStarved says whether other tasks hold the GPUs for a class's next worker, and until when.
	ClassStarved struct {
		Class string
		Jobs  work.JobsInTheWay
	}

	// PoolGPUs says which GPUs the models of a pool have or could get. Only a pool with pinned models needs it.
	PoolGPUs struct {
		Pool  string
		Hosts []work.HostGPUs
	}

	// ClassFailed says that a class has no worker, and cannot get one although there may be GPUs.
	ClassFailed struct{ Class, Failure string }

	// EngineObserved carries the state of an engine as its worker reported it. Zero measurements mean unknown.
	EngineObserved struct {
		Worker     WorkerID
		EngineName string
		State      phase.State
		ChangingTo phase.State   // set only in WorkerUpdated.Engines
		Launch     string        // "" is the current revision
		Took       time.Duration // duration of the change that led here; for a start, of all its parts

		Abilities
		OnDisk    bool // it is asleep without a copy of its weights, or is on its way to or from that state
		Suspended bool // it is asleep with its start incomplete
		Unproven  bool // it has not answered a probe

		SleepRefused     bool // it was told to sleep, and stays awake because it could not pause its requests
		SuspectHostCache bool // it has a host cache, and its model has failed the check of its pause

		GPUMiB  int64 // held now on each device
		HostMiB int64
		KVMiB   int64 // the size that its KV cache was given

		FirstDevice, DeviceCount int   // as in the SetEngineState that started it
		OffloadMiB               int64 // how much of SetEngineState.OffloadMiB it got; 0 if its version cannot offload safely
		SizedItself              bool  // it chose its own KV cache

		PartlyOnCPU bool // so GPUMiB is not its size
		Squeezed    bool // that is for lack of free memory

		Failure     string // why it failed; "" if it did not
		Permanent   bool   // trying again will not help
		OutOfMemory bool
		NeedKVMiB   int64 // the KV cache that it said it needs
		FitTokens   int   // the context that it said its cache would hold

		SwitchFailure string // why it stopped instead of sleeping, or started instead of reloading; the model has not failed
	}

	// RequestArrived is a new request. It is repeated if an engine lost the request before its first token; the
	// request then keeps its queue position.
	RequestArrived struct {
		Request      RequestID
		Model        string
		PromptTokens int // estimated
		MaxTokens    int // limit on output tokens; 0 if the request sets none

		Tenant string  // a model's queue is shared fairly among tenants
		Key    string  // a tenant's share is divided equally among its API keys
		Weight float64 // the tenant's; 0 means 1

		AffinityKey uint64   // equal for requests that share a prefix, which a replica may have cached; 0 means none
		Worker      WorkerID // binds it to the replica that stores its state, while that exists; 0 means any
		Engine      string   // the name of that replica; "" means any on the worker

		// IsLoadCommand marks an operator's request to load the model. It ends any backoff, waits for as long as a
		// start may take, and is refused at the first failure.
		IsLoadCommand bool
		// KeepsBackoff marks a load command that no operator gave, so the model's failures still count.
		KeepsBackoff bool

		Unstreamed bool // its client waits for the whole response, so it is never shed
		Backlog    bool // it is part of a batch; see request_backlog.go
		// CannotPause says that its engine would abort it in a pause, so it finishes before that engine sleeps.
		CannotPause bool
		// NeedsCurrent keeps it from engines of earlier revisions.
		NeedsCurrent bool
		// Movable says that a selector can give it another model, for as long as no engine has it.
		Movable bool
	}
	// TokensGenerated reports the tokens that a request has produced since the last report.
	TokensGenerated struct {
		Request RequestID
		Tokens  int

		// Buffered is how long the gateway's buffered tokens would hide a pause of the engine from the client. It is 0
		// for a response that cannot be paced, such as one that is not streamed.
		Buffered time.Duration
	}
	// StartStalled says whether an engine that is starting has stopped making progress.
	StartStalled struct {
		Worker     WorkerID
		EngineName string
		Stalled    bool
	}
	// EngineUsage carries an awake engine's load metrics. It arrives about once a second while they change.
	EngineUsage struct {
		Worker         WorkerID
		EngineName     string
		KVCacheUsage   float64 // share of its KV cache that running requests hold, 0 to 1
		QueuedInEngine int     // requests that it has queued
	}
	// InferenceEnded says whether an engine answered a client's request or a probe. Requests that it refused as invalid,
	// or whose clients left, are not reported.
	InferenceEnded struct {
		Worker     WorkerID
		EngineName string
		Failure    string // "" if it answered
		IsProbe    bool
	}

	// RequestFinished ends a request: it was answered, it failed, or its client left.
	RequestFinished struct{ Request RequestID }

	// Tick says that the time returned by Scheduler.Next has come.
	Tick struct{}
)

// ReclaimedWorker is a spare worker whose GPUs a queued task gets.
type ReclaimedWorker struct {
	Worker WorkerID
	Reason Reason
	By     work.Time // when it would be preempted; 0 means never
}

// InheritedRequest is one that an engine still answers for an earlier leader. It keeps the engine busy like any other,
// until a RequestFinished. Nothing else is known of it, so it enters no estimate.
type InheritedRequest struct {
	Request    RequestID
	EngineName string
}

func (ModelsChanged) event()    {}
func (WorkerUpdated) event()    {}
func (WorkerPreempted) event()  {}
func (WorkerExited) event()     {}
func (DrainWorker) event()      {}
func (HandoverChanged) event()  {}
func (UnloadModel) event()      {}
func (SleepModel) event()       {}
func (ClassFailed) event()      {}
func (ClassBlocked) event()     {}
func (EngineObserved) event()   {}
func (RequestArrived) event()   {}
func (TokensGenerated) event()  {}
func (StartStalled) event()     {}
func (EngineUsage) event()      {}
func (RequestFinished) event()  {}
func (WorkersReclaimed) event() {}
func (PoolGPUs) event()         {}
func (ClassStarved) event()     {}
func (InferenceEnded) event()   {}
func (Tick) event()             {}
