package schedule

import (
	"strconv"
	"strings"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/cost"
)

// WorkerID is the ID of the worker's task.
type WorkerID = work.TaskID

// RequestID numbers requests in order of arrival.
type RequestID uint64

// ModelOf returns the model of an engine's name. An engine is named after its model, and further engines of
// that model on one worker get a suffix from EngineName. Run, Engine, Stalled and Usage name engines.
func ModelOf(engine string) string {
	model, _, _ := strings.Cut(engine, "\t")
	return model
}

// EngineName names a further engine of a model. A model's name may contain any character but a control character.
func EngineName(model string, n int) string { return model + "\t" + strconv.Itoa(n) }

// State is the state of an engine.
type State string

// The states of an engine.
const (
	Cold   State = "cold"   // no process, or one that is still starting
	Asleep State = "asleep" // weights in host memory; requests in flight are paused
	Awake  State = "awake"  // serving
)

// Class describes workers that are interchangeable: the same GPUs and image.
type Class struct {
	Name  string
	Pool  string
	Milli int // GPUs of one worker, in thousandths
}

// Model is what the scheduler knows of a model.
type Model struct {
	Name  string
	Class Class

	// GuestOf names the other classes whose workers can run the model, and is equal within a class. A model of
	// whole GPUs uses wider workers like its own. Otherwise it is a guest only while its class gets no GPU.
	GuestOf []string

	// Program identifies the command. When it changes, running engines finish their requests and are
	// replaced, and what was learned from them is forgotten.
	Program string

	// Family is equal for models that one engine can serve by reloading weights; "" means none.
	Family string

	Memory cost.Model
	Times  cost.Times // estimates, used until the model's own have been measured

	Parallel int  // most requests in flight on one engine; 0 means no limit
	Copies   int  // most engines awake at a time; 0 means 1
	Pinned   bool // always awake

	EngineLimit bool // Parallel is the engine's own limit, so waiting for a place never times out

	TTFT time.Duration // SLO for the first token; default 10 s
	ITL  time.Duration // SLO for each further token; default 100 ms

	TTL       time.Duration // its engines stop after this long without requests; 0 means never
	StartWait time.Duration // how long an engine may take to start; default StartWait
	Patience  time.Duration // how long a request may wait, even for a start; 0 means Config.Patience

	Demand int64 // requests in earlier runs of the server, which order prewarming

	// External says that a daemon runs its engines, as with docker run, so a start cannot be suspended.
	External bool
}

// Abilities is what a running engine was found to be able to do.
type Abilities struct {
	Sleeps  bool // leave the GPU and keep its process
	Pauses  bool // do so with requests in flight
	Reloads bool // load the weights of another model of its family

	RoundsPinned bool // its host copy takes up to twice its weights, since each block is rounded up
}

// Event is an input of the scheduler.
type Event interface{ event() }

// The events.
type (
	// Models replaces the set of models.
	Models struct{ All []Model }

	// Worker adds a worker, or updates its capacity.
	Worker struct {
		ID    WorkerID
		Class string
		Host  string

		// Models restricts a worker of an earlier release to the models that it was started for; nil means any.
		Models []string

		// MemoryLimit is equal for the workers of a host that share one limit on host memory. A pod has its own.
		MemoryLimit string
		MachineMiB  int64 // host memory for the engines under all limits of its Host; 0 if unknown

		Devices   int   // its GPUs; 0 means 1
		HostMiB   int64 // host memory for all engines under its MemoryLimit
		DeviceMiB int64 // total memory of each GPU or slice, which engines' share flags refer to
		GPUMiB    int64 // how much of it engines may book; 0 means unknown, so one is awake at a time

		Fake     bool // its GPUs are fake: any engine can be paused, and leaves no residue
		Suspends bool // it can suspend a start

		Engines []Engine // on a new worker, the engines that an earlier scheduler left there
	}
	// Leave says that a worker was preempted and has to be gone by a time.
	Leave struct {
		Worker WorkerID
		By     work.Time
	}
	// Gone says that a worker has ended, with all its engines.
	Gone struct{ Worker WorkerID }

	// Drain asks for a worker to be released once its requests have finished.
	Drain struct{ Worker WorkerID }

	// Unload asks for a model's engines to be stopped once their requests have finished.
	Unload struct{ Model string }

	// Sleep asks for a model's idle engines to sleep, where they can and host memory is free.
	Sleep struct{ Model string }

	// Blocked says whether a class's request for another worker is waiting for lack of GPUs.
	Blocked struct {
		Class   string
		Blocked bool
	}

	// Engine is the observed state of an engine. Zero measurements mean unknown.
	Engine struct {
		Worker  WorkerID
		Model   string
		State   State
		Changes State         // only in Worker.Engines: the state that it is changing to
		Took    time.Duration // duration of the change that led here

		Abilities
		Suspended bool // it is asleep with its start incomplete

		GPUMiB  int64 // held now on each device
		HostMiB int64
		KVMiB   int64 // as it was sized

		Device     int   // as in the Run that started it
		OffloadMiB int64 // the part of Run.OffloadMiB that it got: 0 if its version cannot use that safely

		Why         string // it failed, for this reason
		Permanent   bool   // trying again will not help
		OutOfMemory bool
		NeedKVMiB   int64 // the KV cache that it said it needs
	}

	// Ask is a new request. It is repeated if an engine lost the request before its first token; the
	// request then keeps its queue position.
	Ask struct {
		Request RequestID
		Model   string
		Prompt  int // tokens, estimated
		Answer  int // tokens that the request allows; 0 means that it does not say

		Tenant string  // tenants take fair turns within a model
		Key    string  // and keys within a tenant
		Weight float64 // the tenant's; 0 means 1

		Affinity uint64   // equal for requests that share a prefix, which a replica may have cached; 0 means none
		Worker   WorkerID // whose replica holds its state and must serve it, as long as that exists; 0 means any
		Engine   string   // the name of that replica; "" means any on the worker

		// Load marks an operator's request to load the model. It ends any backoff, waits for as long as a
		// start may take, and is refused at the first failure.
		Load bool
	}
	// Said reports the tokens that a request has produced since the last report.
	Said struct {
		Request RequestID
		Tokens  int

		// Reserve is how long its client would not notice a stall if the engine were paused now. It is 0 for
		// a response that cannot be paced.
		Reserve time.Duration
	}
	// Stalled says whether an engine that is starting has stopped making progress.
	Stalled struct {
		Worker  WorkerID
		Model   string
		Stalled bool
	}
	// Usage is an awake engine's own account of its load, about once a second while that changes.
	Usage struct {
		Worker  WorkerID
		Model   string
		KV      float64 // share of its KV cache that running requests hold, 0 to 1
		Waiting int     // requests that it has queued
	}
	// Over ends a request: it was answered, it failed, or its client left.
	Over struct{ Request RequestID }

	// Tick says that the time returned by Scheduler.Next has come.
	Tick struct{}
)

func (Models) event()  {}
func (Worker) event()  {}
func (Leave) event()   {}
func (Gone) event()    {}
func (Drain) event()   {}
func (Unload) event()  {}
func (Sleep) event()   {}
func (Blocked) event() {}
func (Engine) event()  {}
func (Ask) event()     {}
func (Said) event()    {}
func (Stalled) event() {}
func (Usage) event()   {}
func (Over) event()    {}
func (Tick) event()    {}

// Command is an output of the scheduler.
type Command interface{ command() }

// The commands.
type (
	// Run sets the desired state of an engine. Awake is only asked for once its memory is free.
	Run struct {
		Worker WorkerID
		Model  string
		State  State
		GPUMiB int64  // its awake footprint on each device; 0 means that it has the GPU to itself
		KVMiB  int64  // the KV cache to start it with; 0 leaves that to the engine
		Busy   bool   // it has requests in flight
		From   string // the engine that it takes over by reloading weights

		Device, Devices int   // it runs on Devices of the worker's GPUs, from the index Device on
		OffloadMiB      int64 // host memory to start it with for a prefix cache that outlives sleeps, for all its GPUs together
	}
	// Prefetch says that a cold model starts next on a worker, so its files may be read ahead.
	Prefetch struct {
		Worker WorkerID
		Model  string
	}
	// Send dispatches a request to a worker on which its model is awake.
	Send struct {
		Request RequestID
		Worker  WorkerID
		Engine  string
	}
	// Hold says whether the gateway should hold back a stream's tokens, because its engine may be paused.
	Hold struct {
		Request RequestID
		Hold    bool
	}
	// Refuse rejects a request, which may be tried again After that long.
	Refuse struct {
		Request RequestID
		Reason  work.Reason
		After   time.Duration
	}
	// Need is the number of workers that a class should have. The pool grants what it can.
	Need struct {
		Class   string
		Workers int
	}
	// Release ends a worker and returns its GPUs to the pool.
	Release struct{ Worker WorkerID }
)

func (Run) command()      {}
func (Prefetch) command() {}
func (Send) command()     {}
func (Hold) command()     {}
func (Refuse) command()   {}
func (Need) command()     {}
func (Release) command()  {}
