package apitype

import (
	"slices"
	"strings"
)

// ModelSpec defines a served model, a LoRA adapter, a remote model or a selector. The configuration file uses the same fields.
//
// An engine is an inference server process, such as vLLM. Engines run inside a worker, which is a task that holds
// GPUs. A model is awake (serving), asleep (its weights are in host memory) or cold (it has no engine).
type ModelSpec struct {
	Name    string   `json:"name" yaml:"name" minLength:"1" maxLength:"256" doc:"The name that requests use; it may contain spaces" example:"qwen-7b"`
	Engine  string   `json:"engine,omitempty" yaml:"engine,omitempty" doc:"Kind of engine, which decides how it is sized and put to sleep; detected from the command by default"`
	Kind    string   `json:"kind,omitempty" yaml:"kind,omitempty" enum:"chat,completion,embedding,reranking" doc:"What it must answer. By default that is detected, and a new revision must answer what its predecessor did"`
	Source  string   `json:"source,omitempty" yaml:"source,omitempty" format:"no-zero" maxLength:"4096" doc:"A Hugging Face ID or URL, or an absolute path that the engine sees. The server downloads it and chooses the command; command then holds only further flags"`
	Command []string `json:"command" yaml:"command,omitempty" required:"false" format:"no-zero" maxItems:"4096" doc:"Starts the engine, which must listen on 127.0.0.1 at $PORT. An adapter or a selector has none" example:"[\"vllm\",\"serve\",\"Qwen/Qwen2.5-7B-Instruct\",\"--port\",\"$PORT\"]"`
	GPUs    string   `json:"gpus,omitempty" yaml:"gpus,omitempty" format:"gpus" maxLength:"256" doc:"A count, a fraction, a MIG profile or an amount of memory; by default the engine is sized from the model's files and shares a GPU" example:"20GiB"`
	Pool    string   `json:"pool,omitempty" yaml:"pool,omitempty" maxLength:"128" doc:"Pool to run in; default: the first"`
	Image   string   `json:"image,omitempty" yaml:"image,omitempty" format:"image" maxLength:"1024" doc:"Container image of the engine. If the server runs outside its Kubernetes cluster, it must contain gpupool at the same path"`
	Aliases []string `json:"aliases,omitempty" yaml:"aliases,omitempty" maxItems:"100" doc:"Other names for the model"`
	Env     []string `json:"env,omitempty" yaml:"env,omitempty" format:"variable" maxItems:"4096" doc:"Environment of the engine, KEY=VALUE"`
	Secrets []string `json:"secrets,omitempty" yaml:"secrets,omitempty" maxItems:"256" doc:"Environment variables set from secrets, as NAME or VARIABLE=NAME. The secrets must belong to the built-in tenant named models" example:"[\"HF_TOKEN\"]"`
	Health  string   `json:"health,omitempty" yaml:"health,omitempty" maxLength:"1024" doc:"Path that returns 200 once the engine is ready, or none to wait only for its port; default /health" example:"/health"`
	FP8     bool     `json:"fp8,omitempty" yaml:"fp8,omitempty" doc:"Quantise the weights to FP8 as they load (vLLM and SGLang). It changes outputs"`

	User        string   `json:"user,omitempty" yaml:"user,omitempty" format:"no-zero" maxLength:"256" doc:"Unix user of the engine; default: the user who adds it unless that is root, else process.users.models, else process.default_user, else the server's own"`
	Dir         string   `json:"dir,omitempty" yaml:"dir,omitempty" format:"no-zero" maxLength:"4096" doc:"Working directory of the engine, an absolute path; default: a temporary one"`
	StopCommand []string `json:"stop_command,omitempty" yaml:"stop_command,omitempty" format:"no-zero" maxItems:"4096" doc:"Runs when the engine is stopped, before its processes are signalled; $PORT and $PID are filled in"`
	Volumes     []string `json:"volumes,omitempty" yaml:"volumes,omitempty" format:"no-zero" maxItems:"64" doc:"With an image: host paths to mount, SOURCE[:TARGET][:ro]"`
	Network     string   `json:"network,omitempty" yaml:"network,omitempty" enum:"none,host,bridge,shared" doc:"With an image: the container's network; default: podman.network"`

	NodeSelector map[string]string `json:"node_selector,omitempty" yaml:"node_selector,omitempty" doc:"On Kubernetes: labels that the nodes of its engines must have. An autoscaler is asked for such a node"`

	Base    string `json:"base,omitempty" yaml:"base,omitempty" maxLength:"256" doc:"For a LoRA adapter: the model whose engines load it"`
	Adapter string `json:"adapter,omitempty" yaml:"adapter,omitempty" format:"no-zero" maxLength:"4096" doc:"For a LoRA adapter: the absolute path of its PEFT directory or GGUF file"`

	URL string `json:"url,omitempty" yaml:"url,omitempty" format:"no-zero" maxLength:"2048" doc:"For a remote model: the base URL of its API. secrets then names its key, upstream_name its name there, and tenants is required" example:"https://api.example.com/v1"`

	Targets  []string       `json:"targets,omitempty" yaml:"targets,omitempty" maxItems:"100" doc:"For a selector: the models, adapters or aliases that answer for it, best first; at most 8 together with split"`
	Patience string         `json:"patience,omitempty" yaml:"patience,omitempty" format:"span-or-none" maxLength:"32" doc:"For a selector: how much longer a request may wait for a better target; default 5s. With none, it moves on only after a failure"`
	Split    map[string]int `json:"split,omitempty" yaml:"split,omitempty" doc:"For a selector: models that go before its targets for a share of the conversations, in percent"`

	Pinned    bool     `json:"pinned,omitempty" yaml:"pinned,omitempty" doc:"Keep it awake"`
	Copies    int      `json:"copies,omitempty" yaml:"copies,omitempty" minimum:"0" maximum:"1000" doc:"Replicas that may be awake at a time; default: min_copies, or else 1"`
	MinCopies int      `json:"min_copies,omitempty" yaml:"min_copies,omitempty" minimum:"0" maximum:"1000" doc:"Replicas that are always awake; at most copies"`
	Parallel  int      `json:"parallel,omitempty" yaml:"parallel,omitempty" minimum:"0" maximum:"100000" doc:"Concurrent requests for each replica; default: the engine's own limit"`
	Tenants   []string `json:"tenants,omitempty" yaml:"tenants,omitempty" maxItems:"1000" doc:"Tenants that may use it; default: all. A model that is added again keeps its tenants unless this is given"`
	Unloads   []string `json:"unloads,omitempty" yaml:"unloads,omitempty" maxItems:"1000" doc:"Models that leave the GPUs of a host before this one starts or wakes there, even if all would fit. Pinned ones stay"`

	FirstToken string `json:"first_token,omitempty" yaml:"first_token,omitempty" format:"span" maxLength:"32" doc:"TTFT SLO; default 10s" example:"10s"`
	NextToken  string `json:"next_token,omitempty" yaml:"next_token,omitempty" format:"span" maxLength:"32" doc:"Inter-token latency SLO; default 100ms" example:"100ms"`

	TTL          string `json:"ttl,omitempty" yaml:"ttl,omitempty" format:"span" maxLength:"32" doc:"Stop its engines after this long without requests; default: only when their memory is needed" example:"10m"`
	StartTimeout string `json:"start_timeout,omitempty" yaml:"start_timeout,omitempty" format:"span" maxLength:"32" doc:"Time allowed for the engine to become ready, downloads included; default 30m"`
	WaitTimeout  string `json:"wait_timeout,omitempty" yaml:"wait_timeout,omitempty" format:"span" maxLength:"32" doc:"Time that a request may wait for an engine; default 5m"`
	StallTimeout string `json:"stall_timeout,omitempty" yaml:"stall_timeout,omitempty" format:"span-or-none" maxLength:"32" doc:"Restart an engine that has requests and makes no progress for this long, or none; default 1m, and longer while it is computing"`

	Unlisted      bool   `json:"unlisted,omitempty" yaml:"unlisted,omitempty" doc:"Leave it out of the model list that clients see; it can still be requested"`
	UpstreamName  string `json:"upstream_name,omitempty" yaml:"upstream_name,omitempty" maxLength:"1024" doc:"The model name to send to the engine; default: the one that the engine lists"`
	ContextLength int    `json:"context_length,omitempty" yaml:"context_length,omitempty" minimum:"0" maximum:"1000000000" doc:"Context length to list for it; default: from its command, its files or its engine"`

	StripParams []string                  `json:"strip_params,omitempty" yaml:"strip_params,omitempty" maxItems:"256" doc:"Parameters to remove from each JSON request; a dot selects a nested key"`
	SetParams   map[string]any            `json:"set_params,omitempty" yaml:"set_params,omitempty" doc:"Parameters to set in each JSON request, over the client's; a dot selects a nested key"`
	Presets     map[string]map[string]any `json:"presets,omitempty" yaml:"presets,omitempty" doc:"More parameters to set, by the name or alias that the request uses"`

	DefaultParams map[string]any `json:"default_params,omitempty" yaml:"default_params,omitempty" doc:"Parameters for each JSON request that lacks them; a dot selects a nested key"`

	SourcePath string `json:"source_path,omitempty" yaml:"-" format:"no-zero" maxLength:"4096" doc:"Where the caller has put the files of source on the server's machine. The command is then chosen at once"`
}

// Model is the state of a model. The first four fields are those of OpenAI's API.
type Model struct {
	ID      string `json:"id"`
	Object  string `json:"object" enum:"model"`
	Created int64  `json:"created" doc:"When it was added, in seconds since 1970"`
	OwnedBy string `json:"owned_by"`

	Aliases []string     `json:"aliases,omitempty" doc:"Other names for the model"`
	State   string       `json:"state" enum:"awake,asleep,cold" doc:"awake: serving. asleep: in host memory. cold: an engine has to start first"`
	Reason  string       `json:"reason,omitempty" doc:"Why it is not awake, unless it simply has no requests; or why it runs partly on the CPU"`
	Stage   string       `json:"stage,omitempty" enum:"preparing_files,waiting_for_gpus,making_room,starting,waking,reloading_weights" doc:"How far it is on its way to being awake; absent if it is not on its way, or something is wrong"`
	Failing bool         `json:"failing,omitempty" doc:"It is not awake because its last start or the preparation of its files has failed, or it is remote and its last request has"`
	Copies  []ModelCopy  `json:"copies" nullable:"false" doc:"Its replicas"`
	Waiting int          `json:"waiting" doc:"Requests that wait for an engine"`
	Running int          `json:"running" doc:"Requests in flight"`
	Usage   []ModelUsage `json:"usage,omitempty" doc:"Request and token counts per tenant since the model was added; a tenant sees only its own"`
	Spec    *ModelSpec   `json:"spec,omitempty" doc:"Its definition; for operators and admins"`
	Base    string       `json:"base,omitempty" doc:"For a LoRA adapter: its base model"`
	Remote  bool         `json:"remote,omitempty" doc:"A server elsewhere answers for it, so it is always awake"`
	Fit     *ModelFit    `json:"fit,omitempty" doc:"Expected memory needs of the model, and which models can share a GPU with it. Returned only to operators and admins, and not in lists"`
	Fixed   bool         `json:"fixed,omitempty" doc:"It is defined in the configuration file, and changed there"`

	Targets []string       `json:"targets,omitempty" doc:"For a selector: the targets that the caller may use, best first. It has the state of the readiest, and the kind and context of the first"`
	Split   map[string]int `json:"split,omitempty" doc:"For a selector: the shares, in percent, of those models of its split that the caller may use"`
	Choices []TargetCount  `json:"choices,omitempty" doc:"For a selector: where its requests went since the server started; a tenant sees only its own"`

	Kind    string `json:"kind,omitempty" doc:"chat, completion, embedding, reranking or transcription; absent if unknown" example:"chat"`
	Problem string `json:"problem,omitempty" doc:"Why its entry in the configuration file is not in effect; for operators and admins"`

	AliasOf       string `json:"alias_of,omitempty" doc:"For the entry of an alias: the model that it names"`
	ContextLength int    `json:"context_length,omitempty" doc:"In tokens, if known"`
	Unlisted      bool   `json:"unlisted,omitempty" doc:"It is left out of the model list that clients see"`
	Loading       bool   `json:"loading,omitempty" doc:"A load is under way; it ends when the model is awake or has failed"`
	Unloading     bool   `json:"unloading,omitempty" doc:"Engines that were unloaded or replaced have not stopped yet"`
	RunsAs        string `json:"runs_as,omitempty" doc:"Unix user of its engines; for operators and admins"`

	Revision    *ModelRevision    `json:"revision,omitempty" doc:"The state of its latest change, until that has replaced all engines; for operators and admins"`
	Transitions []ModelTransition `json:"transitions,omitempty" doc:"What its engines did lately, and why, oldest first; not in lists"`

	Definition *ModelSpec          `json:"definition,omitempty" doc:"What its owner said, without a change that has failed; an update starts from this. For operators and admins, and not in lists"`
	History    []ModelHistoryEntry `json:"history,omitempty" doc:"Its last revisions, oldest first; for operators and admins, and not in lists"`

	Cache *ModelCache `json:"cache,omitempty" doc:"KV cache and prefix cache statistics; absent unless the engines report them, as vLLM and SGLang do"`

	JobsInTheWay string `json:"jobs_in_the_way,omitempty" doc:"Set if it is in use, and has no engine because jobs hold the GPUs. It says until when, and names no job"`

	PauseCheck string `json:"pause_check,omitempty" enum:"failed,pending,unchecked,passed" doc:"Whether its answers survive a sleep with requests in flight; the worst result among its engines. Absent if they cannot pause, or none has run"`

	TakesSalt bool `json:"takes_salt,omitempty" doc:"It keeps apart the cached prompts of another gpupool's callers, by their cache_salt"`

	Download *DownloadProgress `json:"download,omitempty" doc:"Present while the server downloads its source"`
}

// DownloadProgress counts the files that the cache lacked when a download began.
type DownloadProgress struct {
	DoneMiB  int64 `json:"done_mib"`
	TotalMiB int64 `json:"total_mib"`
}

// The values of Model.Stage.
const (
	StagePreparing  = "preparing_files"
	StageNeedsGPUs  = "waiting_for_gpus" // It has no worker.
	StageMakingRoom = "making_room"      // Other models have the memory that it needs.
	StageStarting   = "starting"
	StageWaking     = "waking"
	StageReloading  = "reloading_weights" // It wakes from disk.
)

// The results of the check of a model's pause.
const (
	PauseFailed    = "failed"    // its engines sleep only between requests
	PausePending   = "pending"   // likewise, until one has slept and woken
	PauseUnchecked = "unchecked" // the check could not tell, and its requests are paused
	PausePassed    = "passed"
)

// PauseResults lists them, the worst first.
func PauseResults() []string { return []string{PauseFailed, PausePending, PauseUnchecked, PausePassed} }

// ModelCache is the use of a model's KV caches.
type ModelCache struct {
	KVUse      float64 `json:"kv_use" doc:"Share of the fullest replica's KV cache that running requests hold, from 0 to 1"`
	PrefixHits float64 `json:"prefix_hits" doc:"Prefix cache hit rate of the model's current engines, as a fraction of prompt tokens from 0 to 1"`
}

// ModelUpdate changes some fields of a model and keeps the others.
type ModelUpdate struct {
	Fields []string  `json:"fields" maxItems:"100" doc:"JSON keys of the fields to change. One that spec leaves out returns to its default" example:"[\"parallel\"]"`
	Spec   ModelSpec `json:"spec" doc:"The new values"`

	Expected Expected `json:"expected,omitempty" doc:"The values that the caller saw in the model's definition, by JSON key; null for a default. If one has changed since, and not to its new value, the answer is 409 and nothing changes"`
}

// ModelCopy is a replica of a model. During a transition, Changes is the target state: a replica that is waking has
// State "asleep" and Changes "awake".
type ModelCopy struct {
	Task    uint64 `json:"task" doc:"ID of the worker task that runs this replica"`
	Host    string `json:"host"`
	State   string `json:"state" enum:"awake,asleep,cold"`
	Changes string `json:"changes,omitempty" doc:"The state that it is changing to"`
	Why     string `json:"why,omitempty"`
	Version string `json:"version,omitempty" doc:"Version of the inference engine, if it reports one"`

	Resident bool `json:"resident,omitempty" doc:"Whether it has its GPUs to itself, because its model's load keeps a replica busy"`

	StartingS float64 `json:"starting_s,omitempty" doc:"While it starts: seconds so far"`
	StartS    float64 `json:"start_s,omitempty" doc:"While it starts: seconds that a start is expected to take"`
}

// ModelFit is the memory that a model is expected to need. Sizes are left out where they are unknown. KVMiB and
// AwakeMiB apply when other models compete for the GPU's memory. Otherwise the KV cache is larger.
type ModelFit struct {
	Engine  string `json:"engine" doc:"Kind of inference engine, as configured or as detected from the command"`
	Summary string `json:"summary"`
	Brief   string `json:"brief,omitempty" doc:"The main point of summary, in a line"`

	Command []string `json:"command,omitempty" doc:"The command that the server has chosen for its source"`

	WeightsMiB int64 `json:"weights_mib,omitempty"`
	KVMiB      int64 `json:"kv_mib,omitempty" doc:"KV cache size per GPU when other models compete for the GPU's memory"`
	AwakeMiB   int64 `json:"awake_mib,omitempty" doc:"Memory needed per GPU while the model is awake and other models compete for the GPU's memory"`
	AsleepMiB  int64 `json:"asleep_mib,omitempty" doc:"Memory that the model keeps on each GPU while asleep"`
	HostMiB    int64 `json:"host_mib,omitempty" doc:"Host memory while asleep"`

	CannotSleep string `json:"cannot_sleep,omitempty" doc:"Why its engines are stopped instead of put to sleep, if a check of their sleep has failed"`

	Beside    []string `json:"beside,omitempty" doc:"Models that each fit on one GPU together with this model while both are awake"`
	NotBeside []string `json:"not_beside,omitempty" doc:"Models that cannot be awake on the same GPU as this model, or whose size is unknown"`
	Family    []string `json:"family,omitempty" doc:"Models that share engines with it by reloading weights"`
	Warnings  []string `json:"warnings,omitempty"`

	ContextAdvice string `json:"context_advice,omitempty" doc:"Lines that say which shorter context would let it be awake beside more models, and how to set that"`
}

// ModelUsage counts a tenant's requests to a model, and their prompt and completion (Answer) tokens. Judged counts the
// requests that were evaluated against the SLOs, and Good those that met them, so Good / Judged is the SLO attainment.
type ModelUsage struct {
	Tenant   string `json:"tenant"`
	Requests int64  `json:"requests"`
	Failed   int64  `json:"failed"`
	Prompt   int64  `json:"prompt_tokens"`
	Answer   int64  `json:"completion_tokens"`

	Good   int64 `json:"good,omitempty" doc:"Requests that were answered in full within the SLOs, with no gap over 1 s"`
	Judged int64 `json:"judged,omitempty" doc:"Number of requests evaluated against the SLOs. Streamed requests and server-side failures count, unless the client disconnected"`

	Cached int64 `json:"cached_tokens,omitempty" doc:"The part of prompt_tokens that engines reported as read from their prefix caches"`
}

// Plus returns the sum of both counts, with the tenant of u.
func (u ModelUsage) Plus(x ModelUsage) ModelUsage {
	return ModelUsage{
		Tenant:   u.Tenant,
		Requests: u.Requests + x.Requests,
		Failed:   u.Failed + x.Failed,
		Prompt:   u.Prompt + x.Prompt,
		Answer:   u.Answer + x.Answer,
		Good:     u.Good + x.Good,
		Judged:   u.Judged + x.Judged,
		Cached:   u.Cached + x.Cached,
	}
}

// KeyUsage counts the requests to one model with one API key.
type KeyUsage struct {
	ModelUsage
	Key     string `json:"key" doc:"ID of the API token, or of the user if authenticated without one; empty for usage recorded before per-key accounting"`
	KeyName string `json:"key_name,omitempty"`
	Model   string `json:"model" doc:"Model name, with the suffix (removed) if the model was deleted"`
}

// UsageList is the usage of all models, by key.
type UsageList struct {
	Items []KeyUsage `json:"items" nullable:"false"`

	ByKey   []KeyUsage `json:"by_key,omitempty" doc:"The items summed over all models"`
	ByModel []KeyUsage `json:"by_model,omitempty" doc:"The items summed over all keys and tenants"`

	Incomplete string `json:"incomplete,omitempty" doc:"What the server lacks of the period that was asked for; absent if the answer is complete"`
}

// ModelHost describes where the engines of a new model would run.
type ModelHost struct {
	Pods     bool              `json:"pods,omitempty" doc:"An engine with an image runs in a pod, and sees none of the server's files"`
	Hostname string            `json:"hostname,omitempty" doc:"Hostname of the server, whose file system the engines use; absent if they run in containers or on other machines"`
	UID      int               `json:"uid" doc:"ID of the Unix user that the engines would run as"`
	GPUMiB   int64             `json:"gpu_mib,omitempty" doc:"Memory of the pool's largest GPU"`
	Programs map[string]string `json:"programs,omitempty" doc:"The engines in the server's PATH, by kind"`
	Env      []string          `json:"env,omitempty" doc:"Hugging Face environment variables, such as HF_HOME, that engines inherit from the server"`
	URL      string            `json:"url,omitempty" doc:"Where the server listens, for a caller on its Unix socket"`

	TakesSourcePath bool `json:"takes_source_path,omitempty" doc:"The server accepts source_path in a model"`
	Autoscaled      bool `json:"autoscaled,omitempty" doc:"An autoscaler may add larger nodes, so no model is refused for its size"`
}

// ModelList lists models in the format of OpenAI's API.
type ModelList struct {
	Object string  `json:"object" enum:"list"`
	Data   []Model `json:"data" nullable:"false"`

	Needs    []ModelNeed `json:"needs,omitempty" doc:"GPUs needed and held, for each pool with models in use. Not returned to inference keys"`
	GPUs     []ModelGPU  `json:"gpus,omitempty" doc:"Memory capacity and reservations of each worker (a task that holds GPUs and runs engines on them)"`
	Warnings []string    `json:"warnings,omitempty" doc:"Warnings about pools with too little host or GPU memory to keep their models asleep, so that some model swaps need a cold start. Returned only to operators and admins who set the Gpupool-View header to manage"`

	ContextAdvice []ModelContextAdvice `json:"context_advice,omitempty" doc:"Shorter contexts that would save GPUs, for pools that lack them. Returned only to callers who see all tenants and set the Gpupool-View header to manage"`

	Removed []RemovedModel `json:"removed,omitempty" doc:"Removed models that still finish requests. Returned only if the Gpupool-View header is manage, and never to inference keys"`
}

// RemovedModel is a model that is gone, but for its last requests.
type RemovedModel struct {
	ID      string `json:"id"`
	Running int    `json:"running" doc:"Requests in flight"`
}

// ModelGPU is the memory ledger of one worker: a GPU, a slice, or several GPUs.
// "Booked" memory is what the scheduler has reserved for engines. It is unrelated to a tenant's GPU bookings.
type ModelGPU struct {
	Task    uint64   `json:"task" doc:"ID of the worker, the task that holds these GPUs and runs engines on them"`
	Host    string   `json:"host"`
	Devices []string `json:"devices" nullable:"false" doc:"IDs of its GPUs. Memory figures are for each of them"`

	CapacityMiB int64 `json:"capacity_mib" doc:"Memory per GPU that can be reserved for engines"`
	BookedMiB   int64 `json:"booked_mib" doc:"GPU memory reserved for engines on the worker's fullest GPU"`

	DeviceBookedMiB []int64 `json:"device_booked_mib,omitempty" doc:"GPU memory reserved for engines on each of the worker's GPUs"`

	HostCapacityMiB int64 `json:"host_capacity_mib" doc:"Host memory that can be reserved for engines, shared by all workers on the host"`
	HostBookedMiB   int64 `json:"host_booked_mib" doc:"Host memory reserved for the engines of all workers on the host"`

	Engines []ModelEngine `json:"engines" nullable:"false"`

	DeviceCapacityMiB []int64 `json:"device_capacity_mib,omitempty" doc:"Capacity of each device, if they differ; capacity_mib is then the least"`
}

// ModelEngine is one engine in a worker's memory ledger.
type ModelEngine struct {
	Model   string `json:"model" doc:"Empty if the caller may not use the model"`
	State   string `json:"state" enum:"awake,asleep,cold"`
	Changes string `json:"changes,omitempty" doc:"The state that it is changing to"`
	GPUMiB  int64  `json:"gpu_mib" doc:"GPU memory currently reserved for the engine"`
	HostMiB int64  `json:"host_mib" doc:"Host memory reserved for the engine"`
	Removed bool   `json:"removed,omitempty" doc:"Its model has been removed, and it stops when its requests have finished"`

	SwitchS   float64  `json:"switch_s,omitempty" doc:"For a sleeping engine: expected seconds until it could serve a request that arrived now"`
	Displaces []string `json:"displaces,omitempty" doc:"Models that would be evicted from the GPU to wake this engine"`

	AwakeMiB  int64   `json:"awake_mib,omitempty" doc:"GPU memory that it takes awake"`
	AsleepMiB int64   `json:"asleep_mib,omitempty" doc:"GPU memory that it keeps asleep"`
	SleepS    float64 `json:"sleep_s,omitempty" doc:"Seconds that a sleep takes, as measured or else estimated"`
	WakeS     float64 `json:"wake_s,omitempty" doc:"Seconds that the engine takes to wake, as measured or else estimated"`
	Pauses    bool    `json:"pauses,omitempty" doc:"It can sleep with requests in flight"`
	KVTokens  int     `json:"kv_tokens,omitempty" doc:"Size of its KV cache, if gpupool set it"`

	AssumedSwitchS float64 `json:"assumed_switch_s,omitempty" doc:"Seconds of a sleep plus a wake that plans assume for its size, from vLLM's published times"`

	StartS     float64 `json:"start_s,omitempty" doc:"Seconds that a cold start takes, as measured or else estimated"`
	ReloadS    float64 `json:"reload_s,omitempty" doc:"Seconds that a wake from disk takes, as measured or else estimated; absent if its weights cannot rest on disk"`
	WeightsMiB int64   `json:"weights_mib,omitempty" doc:"Size of the weights that such a wake reads"`
	OnDisk     bool    `json:"on_disk,omitempty" doc:"It sleeps without a copy of its weights in host memory"`

	Device     int   `json:"device,omitempty" doc:"Index of its first GPU among the worker's devices"`
	Devices    int   `json:"devices,omitempty" doc:"Number of its GPUs; absent means all of the worker's"`
	OffloadMiB int64 `json:"offload_mib,omitempty" doc:"Host memory assigned to the engine for a prefix cache that is kept while it sleeps"`

	DeviceMiB []int64 `json:"device_mib,omitempty" doc:"Memory on each of its devices, if their capacities differ; gpu_mib is then the mean"`
}

// ModelGone confirms that a model was deleted, in the format of OpenAI's API.
type ModelGone struct {
	ID      string `json:"id"`
	Object  string `json:"object" enum:"model"`
	Deleted bool   `json:"deleted"`
}

// AsksModel reports whether a path is an inference route. Such requests may take long, and have limits of their own.
// The route /v is not a typo: /v/PATH reaches /PATH on an engine whose API has no /v1 prefix.
func AsksModel(path string) bool {
	routes := []string{
		"/v1/chat", "/v1/completions", "/v1/responses", "/v1/embeddings", "/v1/messages", "/v1/moderations", "/v1/audio", "/v1/images",
		"/v1/rerank", "/v1/reranking", "/v1/score", "/v2/rerank", "/rerank", "/reranking", "/completion", "/infill", "/props",
		"/tokenize", "/detokenize", "/sdapi", "/v", "/upstream", "/score", "/classify", "/pooling", "/v2/embed",
		"/v1/decisions", "/v1/classify", "/v1/tokenize",
	}
	return strings.HasPrefix(path, "/models/") || slices.ContainsFunc(routes, func(route string) bool {
		rest, ok := strings.CutPrefix(path, route)
		return ok && (rest == "" || rest[0] == '/')
	})
}

// OfModels reports whether a path belongs to the model API, whose clients expect OpenAI's or Anthropic's errors.
func OfModels(path string) bool {
	return AsksModel(path) || path == "/v1/models" || strings.HasPrefix(path, "/v1/models/")
}
