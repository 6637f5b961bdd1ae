package event

import (
	"strconv"
	"strings"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/cost"
)

// ModelOf returns the model for an engine name. An engine is named after its model, and further engines of that model
// on one worker get a suffix from EngineName.
func ModelOf(engine string) string {
	model, _, _ := strings.Cut(engine, "\t")
	return model
}

// EngineName names a further engine of a model. The separator is a tab, because model names may contain any character
// except control characters.
func EngineName(model string, n int) string { return model + "\t" + strconv.Itoa(n) }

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

	Unpin string // see work.Floor.Unpins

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

// LacksHost reports whether no present host could run the model, even if it were empty.
func (m *Model) LacksHost() bool { return m.Hosts != nil && len(m.Hosts) == 0 }

// DefaultStartTimeout is how long a worker gives an engine to start, which may include a download.
const DefaultStartTimeout = 30 * time.Minute

// Abilities is what a running engine was found to be able to do.
type Abilities struct {
	CanSleep           bool // it can free its GPU memory without exiting
	CanSleepMidRequest bool // it can sleep with requests in flight
	CanRestOnDisk      bool // it can sleep without a copy in host memory, and read its weights again to wake
	CanReloadWeights   bool // it can load the weights of another model of its family
	Preempts           bool // it pauses a request when its KV cache is full, although cost.Model.FailsWhenKVFull is set

	RoundsUpPinnedMemory bool // PyTorch rounds up its pinned buffers, so sleeping takes up to twice its weights in host memory
}
