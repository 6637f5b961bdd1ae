package schedule

import (
	"strconv"
	"strings"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/cost"
	"github.com/gpupool/gpupool/internal/models/phase"
)

// WorkerID identifies a worker: a task that holds GPUs and runs inference engines, such as vLLM, on them.
type WorkerID = work.TaskID

// RequestID numbers requests in order of arrival.
type RequestID uint64

// ModelOf returns the model for an engine name. An engine is named after its model, and further engines of that model
// on one worker get a suffix from EngineName.
func ModelOf(engine string) string {
	model, _, _ := strings.Cut(engine, "\t")
	return model
}

// EngineName names a further engine of a model. The separator is a tab, because model names may contain any character
// except control characters.
func EngineName(model string, n int) string { return model + "\t" + strconv.Itoa(n) }

// State is the state of an engine.
type State = phase.State

// The states of an engine.
const (
	Cold   = phase.Cold
	Asleep = phase.Asleep
	Awake  = phase.Awake
)

// Class describes workers that are interchangeable: the same GPUs and image.
type Class struct {
	Name  string
	Pool  string
	Milli int // GPUs of one worker, in thousandths

	Request work.Request // with which a worker is submitted
}

// Model is what the scheduler knows of a model.
type Model struct {
	Name  string
	Class Class

	// FallbackClasses names the other classes whose workers can run the model. It is the same for all models of a
	// class. A model that needs whole GPUs uses fallback workers with more GPUs at any time. Other fallback workers are
	// used only while the pool has no GPU for its own class.
	FallbackClasses []string

	// Launch identifies the revision: all that is fixed when an engine starts. Engines of another revision serve until
	// a successor has taken over.
	Launch string
	// OnTrial says that the revision has never answered, and that the caller returns to an earlier one if it fails. Its
	// failure therefore refuses no request.
	OnTrial bool

	// Family is equal for models that one engine can serve by reloading weights; "" means none.
	Family string
	// FilesOn lists the hosts whose own disks have its files; nil means that all hosts have them.
	FilesOn []string
	// Hosts lists the hosts that may have a worker of its class; nil means any. See LacksHost.
	Hosts []string

	Memory cost.Model
	Times  cost.Times // estimates, used until the model's own have been measured

	Parallel    int  // maximum requests in flight on one engine; 0 means no limit
	MaxReplicas int  // maximum engines awake at a time; 0 means 1
	MinReplicas int  // how many of them are Pinned; 0 means all that its load starts
	Pinned      bool // always awake

	ParallelFromEngine bool // Parallel is the engine's own limit, so requests queued behind it do not time out

	TTFT time.Duration // SLO for the first token; default 10 s
	ITL  time.Duration // SLO for each further token; default 100 ms

	TTL          time.Duration // its engines stop after this long without requests; 0 means never
	StartTimeout time.Duration // how long an engine may take to start; 0 means DefaultStartTimeout
	QueueTimeout time.Duration // how long a request may wait, even for a start; 0 means Config.QueueTimeout

	PastRequests int64 // requests in earlier runs of the server, which order prewarming

	// RunByDaemon says that a daemon runs its engines, as with docker run, so a start cannot be suspended.
	RunByDaemon bool
	// OnePerHost says that two of its engines would clash on a host, as containers of one name do.
	OnePerHost bool
	// Unloads names the models that must leave the GPUs of a host before it starts or wakes there.
	Unloads []string
}

// Abilities is what a running engine was found to be able to do.
type Abilities struct {
	CanSleep           bool // it can free its GPU memory without exiting
	CanSleepMidRequest bool // it can sleep with requests in flight
	CanRestOnDisk      bool // it can sleep without a copy in host memory, and read its weights again to wake
	CanReloadWeights   bool // it can load the weights of another model of its family

	RoundsUpPinnedMemory bool // PyTorch rounds up its pinned buffers, so sleeping takes up to twice its weights in host memory
}

// Event is an input of the scheduler.
type Event interface{ event() }

// The events.
type (
	// ModelsChanged replaces the set of models.
	ModelsChanged struct {
		All     []Model
		Workers []WorkerUpdated // which models a worker can run may change with them
	}

	// WorkerUpdated adds a worker, or updates its capacity.
	WorkerUpdated struct {
		ID    WorkerID
		Class string
		Host  string

		// AlsoClasses names the classes that differ from Class only in accepting fewer kinds of GPUs, including its own.
		AlsoClasses []string

		// OnlyModels restricts a worker of an earlier release to the models that it was started for; nil means any.
		OnlyModels []string
		// Cordoned says that it is being emptied; see evacuate.
		Cordoned bool
		// Obsolete says that it is cordoned only as a precaution, for which no request may wait: it is of an earlier
		// release, or its kubelet is silent.
		Obsolete bool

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

		Fake            bool // its GPUs are emulated: any engine can be paused, and then holds no GPU memory
		CanSuspendStart bool // it can suspend a start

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

	// ClassFailed says that a class has no worker, and cannot get one although there may be GPUs.
	ClassFailed struct{ Class, Failure string }

	// EngineObserved carries the state of an engine as its worker reported it. Zero measurements mean unknown.
	EngineObserved struct {
		Worker     WorkerID
		EngineName string
		State      State
		ChangingTo State         // set only in WorkerUpdated.Engines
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

		Unstreamed bool // its client waits for the whole response, so it is never shed
		Backlog    bool // it is part of a batch; see backlog.go
		// CannotPause says that its engine would abort it in a pause, so it finishes before that engine sleeps.
		CannotPause bool
		// NeedsCurrent keeps it from engines of earlier revisions.
		NeedsCurrent bool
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
	// RequestFinished ends a request: it was answered, it failed, or its client left.
	RequestFinished struct{ Request RequestID }

	// Tick says that the time returned by Scheduler.Next has come.
	Tick struct{}
)

func (ModelsChanged) event()   {}
func (WorkerUpdated) event()   {}
func (WorkerPreempted) event() {}
func (WorkerExited) event()    {}
func (DrainWorker) event()     {}
func (UnloadModel) event()     {}
func (SleepModel) event()      {}
func (ClassFailed) event()     {}
func (ClassBlocked) event()    {}
func (EngineObserved) event()  {}
func (RequestArrived) event()  {}
func (TokensGenerated) event() {}
func (StartStalled) event()    {}
func (EngineUsage) event()     {}
func (RequestFinished) event() {}
func (Tick) event()            {}

// Command is an output of the scheduler.
type Command interface{ command() }

// The commands.
type (
	// SetEngineState sets the desired state of an engine. Awake is only asked for once its memory is free.
	SetEngineState struct {
		Worker     WorkerID
		EngineName string
		State      State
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
func (SetBuffering) command()      {}
func (RejectRequest) command()     {}
func (SetDesiredWorkers) command() {}
func (ReleaseWorker) command()     {}
