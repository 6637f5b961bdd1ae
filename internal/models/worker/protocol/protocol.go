// Package protocol defines the messages between the server and a model worker. Each is a line of JSON: the server
// writes a [DesiredState] to the worker's standard input, and the worker writes a [Report] to its standard output. The
// shim, which supervises the worker's process, keeps both streams open, so a restarted server finds its engines alive.
//
// A worker is a task that holds GPUs and runs inference engines, such as vLLM, on them. An engine is awake (weights on the
// GPU), asleep (weights in host memory) or cold (not running).
//
// The server reaches both streams through one connection (runner.ChannelPort), or else reads the task's log.
// A client that connects begins with an empty line, which ends any half-written line and asks for a
// report. After ten minutes without a client the shim ends the input, and the worker exits.
//
// Workers outlive server upgrades and are copied into images, so a server must understand every worker from
// OldestVersion on, and a worker the last release's server. That includes the types that the messages take from packages
// engine, schedule and people. The tests pin their encoded form.
package protocol

import (
	"bytes"
	"encoding/json"
	"time"

	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/models/phase"
	"github.com/gpupool/gpupool/internal/site/people"
)

const (
	// Version is this worker's Report.ProtocolVersion. The server replaces each worker of an earlier version, so raise
	// this when a fix must reach running models.
	Version = 6
	// OldestVersion is that of the oldest workers that serve until they are replaced. Older ones are stopped.
	OldestVersion = 4
)

// DefaultStallTimeout is how long an engine may leave requests without output while it is not computing.
const DefaultStallTimeout = time.Minute

// DesiredState lists what a worker should run. An engine that is not listed is stopped. An engine listed as cold will
// start next, so its files are read ahead. One that will wake from disk is listed both as asleep and as cold.
//
// The scheduler accounts for GPU memory: it asks for an engine to be awake only after the engines in its way are reported
// asleep or stopped. So the worker begins every change at once, in parallel.
type DesiredState struct {
	Revision uint64   `json:"revision"` // older revisions are ignored
	Engines  []Engine `json:"engines"`
	Exit     bool     `json:"end,omitempty"` // stop all engines and exit

	// LimitMiB is the memory on each device that the task was granted, if it has only a share of its GPUs. It caps
	// Report.GPUMiB, and engines of unknown size. 0 means whole devices.
	LimitMiB int64 `json:"limit_mib,omitempty"`

	// Term identifies a server's connection, and is sent alone, with revision 0, when that begins. A new value makes
	// the requests that are open at that moment Status.Inherited.
	Term string `json:"term,omitempty"`
}

// Engine is the desired state of one replica of a model.
type Engine struct {
	ReplicaName string   `json:"model"`   // see event.ModelOf
	Kind        string   `json:"kind"`    // see package engine
	Command     []string `json:"command"` // it must listen on 127.0.0.1:$PORT
	Env         []string `json:"env,omitempty"`
	HealthPath  string   `json:"health,omitempty"` // path that answers 200 once it is ready, or "none"; "" is the kind's default
	APIKey      string   `json:"key,omitempty"`    // API key that the engine is to require

	Dir         string   `json:"dir,omitempty"`          // working directory; "" is the worker's
	StopCommand []string `json:"stop_command,omitempty"` // runs before the engine is signalled

	// Launch identifies the revision. A running engine with the same Launch stays, whatever the fields above say.
	Launch string `json:"launch,omitempty"`

	// State is where the engine should be. Asleep for an engine that is still starting suspends the
	// start (Status.StartSuspended), and Awake resumes it. An engine that is told to sleep and cannot is
	// stopped, which is not a failure. Only Awake starts an engine.
	State phase.State `json:"state"`

	// GPUMiB is the memory on each device that is reserved for the engine while it is awake, and KVMiB
	// the part of it for the KV cache (0 leaves that to the engine). They size the engine when it
	// starts; a later change does not restart it. Flags in Command win. GPUMiB 0 means unknown.
	GPUMiB int64 `json:"gpu_mib,omitempty"`
	KVMiB  int64 `json:"kv_mib,omitempty"`

	// KVTokens is KVMiB in tokens, for engines that are sized that way; 0 means unknown.
	KVTokens int `json:"kv_tokens,omitempty"`

	// Busy is true if requests have been dispatched to the engine, even if they have not reached it yet. A busy
	// engine is put to sleep only if it reported Status.CanSleepMidRequest.
	Busy bool `json:"busy,omitempty"`

	// LoRA prepares the engine for adapters when it starts. Adapters are those to have loaded while it
	// is awake; others that the worker loaded are unloaded.
	LoRA     engine.LoRA      `json:"lora,omitzero"`
	Adapters []engine.Adapter `json:"adapters,omitempty"`

	// ReloadFrom names an idle engine on this worker, awake or asleep, that this model takes over by loading Weights
	// into it. The previous model loses the engine. If the takeover is not possible, this model starts cold. Either
	// way, APIKey is the key of the model in Status.StartedAs.
	ReloadFrom string `json:"from,omitempty"`
	Weights    string `json:"weights,omitempty"`

	StartTimeout time.Duration `json:"start,omitempty"` // excludes suspensions; 0 is event.DefaultStartTimeout

	// WaitSinceOutput is how long requests have waited for the engine since its last output. It grows in steps, and at
	// each step the worker looks for other signs of progress. StallTimeout is how long the engine may show none; 0 is
	// DefaultStallTimeout, extended for an engine that is using the CPU.
	WaitSinceOutput time.Duration `json:"silence,omitempty"`
	StallTimeout    time.Duration `json:"stall,omitempty"`

	// OutputEpoch changes every few seconds while the server receives the engine's output, which counts as health.
	OutputEpoch int64 `json:"output,omitempty"`

	// StateRevision is the revision in which State was last requested. A failed engine stays cold until this increases,
	// so that a broken model is not restarted in a loop.
	StateRevision uint64 `json:"asked,omitempty"`

	Placement

	// OffloadMiB is host memory that it may take at its start, for a prefix cache that outlives sleeps.
	OffloadMiB int64 `json:"offload_mib,omitempty"`

	// Secrets names the engine's secrets, and SealedSecrets holds their values (see Seal). New values do not restart
	// it.
	Secrets       []string `json:"secrets,omitempty"`
	SealedSecrets []byte   `json:"sealed,omitempty"`

	// RunAs is its Unix user; nil is the worker's. Its Home is created and used only if the user has none.
	RunAs *people.Account `json:"run_as,omitempty"`

	StateKiB int64 `json:"state_kib,omitempty"` // see cost.Model
	NoSleep  bool  `json:"no_sleep,omitempty"`  // a worker has reported Status.CannotSleep for this model

	// CheckRevision is raised to have the next wake checked like the first.
	CheckRevision uint64 `json:"check,omitempty"`

	// ToDisk has an awake engine sleep without a copy of its weights. It is sent only for an engine that has reported
	// Status.CanRestOnDisk.
	ToDisk bool `json:"to_disk,omitempty"`
	NoDisk bool `json:"no_disk,omitempty"` // a worker has reported Status.CannotRestOnDisk for this model

	CopyOnceFailure string `json:"copy_once_failure,omitempty"` // as a worker has reported it for this model

	Download Download      `json:"download,omitzero"`
	Probe    Probe         `json:"probe,omitzero"`
	Texts    []engine.Text `json:"texts,omitempty"` // its revision's script and configuration files

	// TryLoader names the loader for its next wake from disk. It is sent only after Status.CanTryLoader.
	TryLoader string `json:"try_loader,omitempty"`

	PauseChecks PauseChecks `json:"pause_checks,omitempty"` // that workers have reported for this revision and kind of GPU

	BOS string `json:"bos,omitempty"` // see modelfile.Info

	Fallbacks engine.Fallbacks `json:"fallbacks,omitempty"` // that workers have reported for this revision

	ContextLimit int `json:"context_limit,omitempty"` // see engine.Setup; a change does not restart it
}

// Download says how to get a model's files again.
type Download struct {
	Path string `json:"path"` // of its weights
	Job  string `json:"job"`  // the value of prepare.JobVariable, should they be missing
}

// Probe says when a worker tries an inference on an engine.
type Probe struct {
	engine.Inference
	Unproven bool   `json:"unproven,omitempty"` // its revision has never answered, so its start ends with one
	OnTrial  bool   `json:"on_trial,omitempty"` // it would replace a revision that works, so the check of its sleep is not enough
	Round    uint64 `json:"round,omitempty"`    // is raised to have a running engine probed
}

// ProbeResult is the outcome of an engine's last probe. With neither an answer nor a failure, it was inconclusive.
type ProbeResult struct {
	Round    uint64 `json:"round,omitempty"`
	Answered bool   `json:"answered,omitempty"`
	Failure  string `json:"failure,omitempty"`

	// These are found when it starts.
	Route         string `json:"route,omitempty"` // on which it answered
	ContextTokens int    `json:"context_tokens,omitempty"`
}

// Placement is the range of a worker's GPUs on which an engine runs. The zero value means all of them.
type Placement struct {
	FirstDevice int `json:"device,omitempty"`
	DeviceCount int `json:"devices,omitempty"`
}

// External reports whether the engine probably runs outside the worker's processes, under a daemon.
func (e Engine) External() bool {
	return engine.FindContainer(e.Command) != nil || len(e.StopCommand) > 0
}

// Report is the observed state of a worker. It is written whenever something changed, and in answer
// to an empty line. Revision must stay the first field: readers find reports by it.
type Report struct {
	Revision        uint64    `json:"revision"` // of the newest DesiredState that was applied
	ProtocolVersion int       `json:"protocol,omitempty"`
	Engines         []Status  `json:"engines"`
	ExitDeadline    time.Time `json:"leave,omitzero"` // set if the worker was preempted

	// HostMiB is the host memory that all engines with the same MemoryLimitID may use together. It does not shrink as
	// engines use it. HostFreeMiB is what is available right now; 0 means unknown.
	HostMiB     int64 `json:"main_mib"`
	HostFreeMiB int64 `json:"main_free_mib,omitempty"`

	// HostFreeMiB is the lesser of what the machine and the worker's cgroup limit have left. A worker without a limit
	// reports only the first of these three.
	MachineFreeMiB int64 `json:"machine_free_mib,omitempty"`
	LimitFreeMiB   int64 `json:"limit_free_mib,omitempty"`
	LimitMiB       int64 `json:"limit_mib,omitempty"` // HostMiB and a margin

	// GPUMiB is the memory on each device that this worker's engines can use together: the free memory plus their
	// own, on the fullest device. It is 0 if that is unknown, as on fake GPUs.
	GPUMiB int64 `json:"gpu_mib"`

	// FakeGPUs says that the GPUs are emulated, so any engine is paused by SIGSTOP.
	FakeGPUs bool `json:"freezes"`

	// MemoryLimitID identifies the cgroup whose limit HostMiB is; "" is the host's own memory.
	MemoryLimitID string `json:"memory_limit,omitempty"`
	PublicKey     []byte `json:"public_key,omitempty"` // see Seal

	// DeviceMiB is GPUMiB for each device, if there are several.
	DeviceMiB []int64 `json:"device_mib,omitempty"`

	Term string `json:"term,omitempty"` // the last DesiredState.Term
}

// Usage is the load of an awake engine. It changes every second, so it has a short line of its own: a Report each time
// would push the engines' output out of the worker's log. Engine must stay the first field.
type Usage struct {
	Engine  string  `json:"usage"`   // its JSON key marks the line as a Usage
	KV      float64 `json:"kv"`      // share of the KV cache that running requests hold, from 0 to 1
	Waiting int     `json:"waiting"` // requests in the engine's own queue
	Queries int64   `json:"queries"` // prompt tokens since the engine started
	Hits    int64   `json:"hits"`    // prompt tokens that it found in its prefix cache
}

// ParseUsage is ParseReport for a Usage.
func ParseUsage(line []byte) (u Usage, ok bool) {
	ok = bytes.HasPrefix(line, []byte(`{"usage":`)) && json.Unmarshal(line, &u) == nil
	return u, ok
}

// ParseReport decodes a line of a worker's output, unless it is something else, such as the tail of a report.
func ParseReport(line []byte) (r Report, ok bool) {
	ok = bytes.HasPrefix(line, []byte(`{"revision":`)) && json.Unmarshal(line, &r) == nil
	return r, ok
}

// Status is the observed state of one engine.
type Status struct {
	ReplicaName   string        `json:"model"`
	State         phase.State   `json:"state"`            // during a change, the state that it left
	ChangingTo    phase.State   `json:"changes,omitzero"` // "" if no change is under way
	StateRevision uint64        `json:"asked,omitempty"`  // the Engine.StateRevision that the worker last acted on
	Failure       string        `json:"why,omitempty"`    // why it failed; "" if it did not
	Port          int           `json:"port,omitempty"`   // in the task's own network
	Took          time.Duration `json:"took,omitempty"`   // duration of its last change

	// Measured in the present state, and again from time to time; 0 means unknown.
	GPUMiB  int64 `json:"gpu_mib,omitempty"` // on the device where it holds most
	HostMiB int64 `json:"main_mib,omitempty"`

	// These describe how an engine that splits layers was loaded.
	DeviceMiB []int64       `json:"device_mib,omitempty"` // on each of its devices, if NVML names its processes
	LeftMiB   int64         `json:"left_mib,omitempty"`   // free on the fullest of those after its start
	Layers    engine.Layers `json:"layers,omitzero"`

	KVMiB          int64 `json:"kv_mib,omitempty"`    // Engine.KVMiB as it was started
	StartSuspended bool  `json:"suspended,omitempty"` // State is asleep, but its start is not complete
	Stalled        bool  `json:"stalled,omitempty"`   // its start has shown no sign of progress for a while

	// WaitsFor is a path that its start waits for, because that file system does not respond.
	WaitsFor string `json:"waits_for,omitempty"`

	// The capabilities of the running engine, which are detected once it is ready.
	Version            string `json:"version,omitempty"`
	CanSleep           bool   `json:"sleeps,omitempty"`  // it can free its GPU memory without exiting
	CanSleepMidRequest bool   `json:"pauses,omitempty"`  // it can sleep with requests in flight, and finish them later
	CanReloadWeights   bool   `json:"reloads,omitempty"` // it can load other weights (Engine.ReloadFrom)

	Preempts bool `json:"preempts,omitempty"` // see engine.Kind.Preempts

	// RoundsUpPinnedMemory says that the engine's PyTorch rounds up its page-locked host buffers, so that sleeping
	// takes up to twice the size of the weights in host memory.
	RoundsUpPinnedMemory bool `json:"rounds_pinned,omitempty"`

	Launch string `json:"launch,omitempty"` // the Engine.Launch that it was started with

	// StartedAs is the model that the process was started for, if it has been reloaded since. It is also set if a
	// reload became a cold start, because the engine then requires that model's key all the same.
	StartedAs string `json:"started_as,omitempty"`

	// FailureIsPermanent says that the failure is caused by the model's definition, so a retry would not help.
	FailureIsPermanent bool `json:"permanent,omitempty"`

	// OutOfMemory says that the engine failed for lack of GPU memory. NeedKVMiB is set if the engine said how large a
	// KV cache it needs.
	OutOfMemory bool  `json:"out_of_memory,omitempty"`
	NeedKVMiB   int64 `json:"need_kv_mib,omitempty"`

	// Adapters lists those of Engine.Adapters that are loaded or failed to load. A failed adapter is retried only after
	// a DesiredState has omitted it.
	Adapters []engine.LoadedAdapter `json:"adapters,omitempty"`

	Placement
	OffloadMiB int64 `json:"offload_mib,omitempty"` // the part of Engine.OffloadMiB that it got

	// CannotSleep says why the model's engines must be stopped instead of put to sleep, or is "".
	CannotSleep string `json:"cannot_sleep,omitempty"`
	SizedItself bool   `json:"sized_itself,omitempty"` // it filled its GPU, so KVMiB is only an estimate

	CanRestOnDisk bool `json:"rests_on_disk,omitempty"` // see Engine.ToDisk
	OnDisk        bool `json:"on_disk,omitempty"`       // it sleeps without a copy, or is on its way to or from that state

	// CannotRestOnDisk says which failures have ended the model's sleeps to disk, or is "".
	CannotRestOnDisk string `json:"cannot_rest_on_disk,omitempty"`

	// SwitchFailure says why it was stopped instead of put to sleep, or started instead of taking over an engine.
	SwitchFailure string `json:"switch_failure,omitempty"`

	Probed ProbeResult `json:"probed,omitzero"`

	// Inherited counts the requests that the engine still answers for an earlier leader.
	Inherited int `json:"inherited,omitempty"`

	CopiesOnce bool   `json:"copies_once,omitempty"` // see engine.Abilities
	StockSleep string `json:"stock_sleep,omitempty"` // likewise

	// CopyOnceFailure says after which failure the model's engines keep to their stock sleep, or is "".
	CopyOnceFailure string `json:"copy_once_failure,omitempty"`

	CanTryLoader  bool   `json:"tries_loader,omitempty"`   // see engine.Abilities
	LoaderFailure string `json:"loader_failure,omitempty"` // why it does not use the fast loader that its command names

	// SleepRefused says that it was told to sleep, and stays awake because it could not pause its requests. The worker
	// tries again only at a later Engine.StateRevision.
	SleepRefused bool `json:"sleep_refused,omitempty"`

	// PauseCheck is zero if the engine cannot pause anyway. CanSleepMidRequest is withheld while it is pending or has failed.
	PauseCheck PauseCheck `json:"pause_check,omitzero"`

	Backend     string          `json:"backend,omitempty"` // this and the next are engine.Command.Kernels
	SamplerOnly bool            `json:"sampler_only,omitempty"`
	Fallback    engine.Fallback `json:"fallback,omitzero"` // that this worker has found to work

	FitTokens int `json:"fit_tokens,omitempty"` // with NeedKVMiB, the context that it said its cache would hold
}

// Phase returns the phase that the status encodes. A reload looks like a start.
func (s *Status) Phase() phase.Phase { return phase.Of(s.State, s.ChangingTo, s.StartSuspended) }
