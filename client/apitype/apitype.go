// Package apitype has the JSON bodies of gpupool's HTTP API, shared by the server and the Go client.
//
// Sizes and durations are strings such as "20GiB" and "1h30m", unless a field's name gives a unit: MiB,
// S for seconds, or Milli for thousandths of a GPU. Times are RFC 3339. Fields are documented in their
// doc tags, from which the OpenAPI document is generated.
package apitype

import (
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
)

// TaskSpec is the request to submit a task. Only Command is required. The doc tag of each field gives
// its meaning and its default.
//
// SignalTo (JSON key "signal") selects the processes that get SIGTERM. Signal (JSON key "resize_signal") names the
// signal that tells the task to checkpoint before a restart.
type TaskSpec struct {
	Name      string   `json:"name,omitempty" maxLength:"256" doc:"Display name; need not be unique"`
	Tenant    string   `json:"tenant,omitempty" maxLength:"128" doc:"Tenant to charge. Optional with a tenant's token; an admin may name any tenant"`
	Pool      string   `json:"pool,omitempty" maxLength:"128" doc:"Pool to run in; default: the first pool"`
	Priority  string   `json:"priority,omitempty" enum:"high,normal,low" doc:"Default: normal"`
	Class     string   `json:"class,omitempty" enum:"training,inference,interactive" doc:"Workload class"`
	GPUs      string   `json:"gpus,omitempty" format:"gpus" maxLength:"256" doc:"A count (2), a fraction (0.3, 1/7), a MIG profile (3g.40gb) or a memory size (20GiB), optionally with a GPU model (2:H100-80GB). 2..8 requests 2 and sets max to 8. Default 1; 0 for none" example:"1/7"`
	GPUMemory string   `json:"gpu_memory,omitempty" format:"size" maxLength:"32" doc:"GPU memory needed per GPU or slice" example:"20GiB"`
	Isolation string   `json:"isolation,omitempty" enum:"mig,shared,any" doc:"How a fraction of a GPU is isolated; default: MIG if the GPU supports it"`
	Members   int      `json:"members,omitempty" minimum:"0" maximum:"16384" doc:"Gang size: members start together or not at all, each with the requested GPUs"`
	CPUs      float64  `json:"cpus,omitempty" minimum:"0" doc:"CPU cores per member"`
	Memory    string   `json:"memory,omitempty" format:"size" maxLength:"32" doc:"Host memory per member" example:"16GiB"`
	Command   []string `json:"command" nullable:"false" format:"no-zero" minItems:"1" maxItems:"4096" doc:"The program and its arguments; no shell is involved"`
	Dir       string   `json:"dir,omitempty" maxLength:"4096" doc:"Working directory on the host; default: a new directory"`
	Env       []string `json:"env,omitempty" format:"variable" maxItems:"4096" doc:"Environment variables, KEY=VALUE. They are stored with the task, so use secrets for sensitive values"`
	Secrets   []string `json:"secrets,omitempty" maxItems:"256" doc:"Environment variables from the tenant's secrets, as VARIABLE=NAME or NAME. They are resolved when the task starts and are not stored with it" example:"[\"HF_TOKEN\"]"`
	Image     string   `json:"image,omitempty" format:"image" maxLength:"512" doc:"Container image; without one the task runs as a process, or in the server's default image" example:"docker.io/library/python:3.12"`
	Volumes   []Volume `json:"volumes,omitempty" maxItems:"64" doc:"Host directories to mount in the container; the server restricts which are allowed"`
	Network   string   `json:"network,omitempty" enum:"none,host,bridge,shared" doc:"Container network; default: set by the server"`
	Grace     string   `json:"grace,omitempty" format:"span" maxLength:"32" doc:"Grace period between SIGTERM and SIGKILL" example:"10s"`
	SignalTo  string   `json:"signal,omitempty" enum:"all,leader" doc:"Which processes get SIGTERM: all at once, or only the first. By default, those that handle it, and then the rest"`
	TTL       string   `json:"ttl,omitempty" format:"span-or-none" maxLength:"32" doc:"Queue TTL, after which the task expires; default: the pool's; none for no limit" example:"1h"`

	MaxRuntime string            `json:"max_runtime,omitempty" format:"time-limit" maxLength:"32" doc:"Time limit over all attempts, after which the task is stopped and fails; none for the longest that the pool allows. Default: the pool's default_run, or else none" example:"4h"`
	Retries    int               `json:"retries,omitempty" minimum:"0" maximum:"100" doc:"How many times to restart the task if it fails" example:"3"`
	Estimate   string            `json:"estimate,omitempty" format:"written-span" maxLength:"32" doc:"Expected run time; helps the task to be backfilled" example:"2h"`
	Checkpoint string            `json:"checkpoint_every,omitempty" format:"span" maxLength:"32" doc:"How often the task checkpoints; used to choose preemption victims" example:"15m"`
	Deadline   string            `json:"deadline,omitempty" format:"time" maxLength:"64" doc:"Time by which the task should finish (RFC 3339); it is scheduled to meet this if possible" example:"2026-12-03T08:00:00Z"`
	After      []uint64          `json:"after,omitempty" maxItems:"1000" doc:"Tasks of the same tenant that must succeed first; the first task of an array stands for the whole array"`
	AfterAny   []uint64          `json:"after_any,omitempty" maxItems:"1000" doc:"Like after, but the tasks may end in any state"`
	Hold       bool              `json:"hold,omitempty" doc:"Submit the task held; it does not start until it is released"`
	OnIdle     string            `json:"on_idle,omitempty" enum:"keep,share,park,yield,stop" doc:"Action when its GPUs are idle: keep them, share them with the tenant's other tasks, park the task and lend them, yield (preempt it if tasks are queued), or stop it. Default: the pool's policy for its class"`
	OnResize   string            `json:"on_resize,omitempty" enum:"restart" doc:"With restart, the task checkpoints on a signal and may be restarted with another size or placement. By default only a GPU fraction is resized, in place"`
	Signal     string            `json:"resize_signal,omitempty" enum:"TERM,INT,HUP,USR1,USR2" doc:"Signal that announces such a restart; default: TERM" example:"USR1"`
	Min        string            `json:"min,omitempty" format:"share" maxLength:"32" doc:"Minimum GPUs per member, a count or a fraction; default: the request" example:"1"`
	Max        string            `json:"max,omitempty" format:"share" maxLength:"32" doc:"Maximum GPUs per member, a count or a fraction; default: the request" example:"8"`
	NoShare    bool              `json:"no_share,omitempty" doc:"Never share its GPUs or shrink it for other tasks"`
	NoPreempt  bool              `json:"no_preempt,omitempty" doc:"Make it non-preemptible; it then runs only within its guaranteed quota, or on GPUs guaranteed to no one"`
	Requeue    *bool             `json:"requeue,omitempty" doc:"true: it may borrow idle GPUs that are kept for others, and is requeued when they are needed. false: never; default: true if it checkpoints or the pool says so"`
	Labels     map[string]string `json:"labels,omitempty" maxProperties:"32" doc:"Free-form labels, matched by idle exemptions"`
	Stdin      bool              `json:"stdin,omitempty" doc:"Read standard input from attach (in a gang, the first member does). Such a task is not restarted once it has run"`
	Split      bool              `json:"split_output,omitempty" doc:"Separate standard error from standard output in attach. Their relative order is then not guaranteed"`
	Terminal   string            `json:"terminal,omitempty" maxLength:"16" doc:"Run on a terminal of this size, COLUMNSxROWS; the class then defaults to interactive" example:"80x24"`
	Array      string            `json:"array,omitempty" format:"array" maxLength:"1024" doc:"Job array, one task per index: comma-separated indices and FIRST-LAST:STEP ranges, optionally with %LIMIT on how many run at once" example:"0-99%10"`

	Begin           string   `json:"begin,omitempty" format:"time" maxLength:"64" doc:"Earliest start (RFC 3339). Until then the task is queued, and its TTL does not count" example:"2026-12-03T22:00:00Z"`
	AfterFailure    []uint64 `json:"after_failure,omitempty" maxItems:"1000" doc:"Like after, but each must end without success; an array counts as failed if any of its tasks is"`
	AfterEach       []uint64 `json:"after_each,omitempty" maxItems:"1000" doc:"Arrays whose task with the same index must succeed first; without such a task, like after"`
	AfterSingle     []uint64 `json:"after_single,omitempty" maxItems:"1000" doc:"Those dependencies that mean only the first task of an array, not the whole array"`
	LimitPerAttempt bool     `json:"limit_per_attempt,omitempty" doc:"The time limit starts again whenever the task is requeued, except for a resize or a migration"`
	TimeoutRequeues int      `json:"timeout_requeues,omitempty" minimum:"0" maximum:"1000" doc:"How many times to requeue the task at its time limit, with a new limit, before it fails"`
	OutputFile      string   `json:"output_file,omitempty" format:"file-pattern" maxLength:"4096" doc:"File for standard output and error, written as the task's user and relative to its directory. Placeholders: %j task, %A array, %a index, %t member, %x name, %u user, %N host. Not for containers" example:"logs/%j.out"`
	ErrorFile       string   `json:"error_file,omitempty" format:"file-pattern" maxLength:"4096" doc:"Like output_file, for standard error alone"`
	AppendOutput    bool     `json:"append_output,omitempty" doc:"Append to these files. Otherwise the first attempt truncates them"`
	OnEnd           []string `json:"on_end,omitempty" format:"no-zero" maxItems:"4096" doc:"Command to run when the task ends in any state, as a task without GPUs that has the same user, directory, environment and image"`
	Webhook         string   `json:"webhook,omitempty" format:"webhook" maxLength:"2048" doc:"URL that gets a POST with the outcome when the task ends in any state. Internal addresses must be allowed by an admin" example:"https://hooks.example.org/gpupool"`
	Scripts         []Script `json:"scripts,omitempty" maxItems:"8" doc:"Files that the command runs; a warning is added to the task's output if one differs when it starts"`

	MinRuntime string `json:"min_runtime,omitempty" format:"time-limit" maxLength:"32" doc:"If the task could start only with a lower time limit, to end before a booking or a reservation, that attempt gets the longest one of at least this" example:"1h"`

	Spread bool `json:"spread,omitempty" doc:"Put each member of a gang on a host of its own if enough hosts have room. By default a gang takes as few hosts as possible"`

	Shell *Shell `json:"shell,omitempty" doc:"The submitting shell on the server's machine. It is visible only to the task's program, and is deleted when the task ends"`
}

// TaskChange updates a queued task, or the time limit of a running one. Empty fields are left
// unchanged.
type TaskChange struct {
	Priority   string `json:"priority,omitempty" enum:"high,normal,low"`
	MaxRuntime string `json:"max_runtime,omitempty" format:"time-limit-change" maxLength:"32" doc:"Time limit over all attempts; none for no limit; +2h adds to the present one" example:"4h"`
	TTL        string `json:"ttl,omitempty" format:"span-or-none" maxLength:"32" doc:"Queue TTL; none for no limit" example:"1h"`
	Begin      string `json:"begin,omitempty" format:"time" maxLength:"64" doc:"Earliest start (RFC 3339); a time in the past means at once" example:"2026-12-03T22:00:00Z"`
	MinRuntime string `json:"min_runtime,omitempty" format:"time-limit" maxLength:"32" doc:"As in a submission; none to remove it" example:"1h"`
	Kind       string `json:"kind,omitempty" maxLength:"256" doc:"Models of GPU that it accepts, as after the colon in a submission's gpus" example:"A100|4090"`
	Partition  string `json:"partition,omitempty" maxLength:"256" doc:"A pool or a name in slurm.partitions, or several of one pool with commas. Without kind, it also decides the kind" example:"big"`

	Expected *Expected `json:"expected,omitempty" doc:"The values that the client saw of the fields that it changes, by their keys in a task. If one differs now, the answer is 409, and nothing changes"`
}

// LeaseSpec requests GPUs for a program that gpupool does not start. The client must renew the lease,
// and release it when it is done.
//
// GivesBack makes the lease preemptible. Most makes it elastic: with Members 2 and Most 4, two members are granted
// together, and two optional ones follow as separate leases when GPUs are free.
type LeaseSpec struct {
	Name      string  `json:"name,omitempty" maxLength:"256" doc:"Display name; need not be unique"`
	Tenant    string  `json:"tenant,omitempty" maxLength:"128" doc:"As for a task"`
	Pool      string  `json:"pool,omitempty" maxLength:"128" doc:"As for a task"`
	Priority  string  `json:"priority,omitempty" enum:"high,normal,low" doc:"As for a task"`
	Class     string  `json:"class,omitempty" enum:"training,inference,interactive" doc:"As for a task"`
	GPUs      string  `json:"gpus,omitempty" format:"gpus" maxLength:"256" doc:"As for a task" example:"1/7"`
	GPUMemory string  `json:"gpu_memory,omitempty" format:"size" maxLength:"32" doc:"As for a task"`
	Isolation string  `json:"isolation,omitempty" enum:"mig,shared,any" doc:"As for a task"`
	Members   int     `json:"members,omitempty" minimum:"0" maximum:"16384" doc:"As for a task"`
	Most      int     `json:"max_members,omitempty" minimum:"0" maximum:"16384" doc:"Maximum number of members. Each member beyond the required number is a separate lease with the next ID, granted when capacity allows and preempted individually. Such a lease is requeued if it is released after a preemption"`
	CPUs      float64 `json:"cpus,omitempty" minimum:"0" doc:"As for a task"`
	Memory    string  `json:"memory,omitempty" format:"size" maxLength:"32" doc:"As for a task"`
	TTL       string  `json:"ttl,omitempty" format:"span-or-none" maxLength:"32" doc:"Queue TTL, as for a task"`
	LeaseTTL  string  `json:"lease_ttl,omitempty" format:"lease-span" maxLength:"32" doc:"The lease expires unless it is renewed within this time; default: 1m" example:"1m"`

	GivesBack bool              `json:"gives_back,omitempty" doc:"The client releases the lease when it is preempted, so it may use borrowed GPUs"`
	Grace     string            `json:"grace,omitempty" format:"lease-span" maxLength:"32" doc:"Time allowed for releasing a preempted lease; renew more often than this to learn of a preemption. Defaults to lease_ttl" example:"2m"`
	NoShare   bool              `json:"no_share,omitempty" doc:"As for a task"`
	Labels    map[string]string `json:"labels,omitempty" maxProperties:"32" doc:"As for a task"`
}

// Reason explains a state, with a stable code and a human-readable message.
type Reason struct {
	Code    string `json:"code" doc:"Machine-readable reason code" example:"waiting_for_gpus"`
	Message string `json:"message" doc:"Human-readable explanation, with the arithmetic"`
	By      string `json:"by,omitempty" doc:"For a cancelled task, the name of the user or token that cancelled it"`
}

// Exit is the exit status of a member.
type Exit struct {
	Code   int    `json:"code" doc:"Exit code of the program; 128 + the signal number after a signal"`
	Signal string `json:"signal,omitempty" doc:"The signal that ended it" example:"SIGKILL"`
	OOM    bool   `json:"oom,omitempty" doc:"Killed for exceeding its memory limit"`
	Lost   string `json:"lost,omitempty" doc:"Why the real exit status is unknown"`

	FailedMember int `json:"failed_member,omitempty" doc:"For a failure in a gang, the index of the member; absent for member 0"`
}

// Slice is a member's allocation on one GPU: all of it, a MIG instance or a share.
type Slice struct {
	GPU       int    `json:"gpu" doc:"Number of the GPU in this installation"`
	GPUID     string `json:"gpu_id" doc:"UUID of the GPU"`
	Mode      string `json:"mode" enum:"whole,mig,shared"`
	Profile   string `json:"profile,omitempty" doc:"MIG profile" example:"1g.10gb"`
	Start     int    `json:"start,omitempty" doc:"First memory slice of the MIG placement"`
	Units     int    `json:"units,omitempty" doc:"Number of memory slices of the MIG placement"`
	Milli     int    `json:"milli" doc:"Thousandths of the GPU's compute"`
	MemoryMiB int64  `json:"memory_mib,omitempty" doc:"Memory, where known"`
	Device    string `json:"device,omitempty" doc:"Value for CUDA_VISIBLE_DEVICES; empty until the slice is created"`
	Text      string `json:"text" doc:"Human-readable description" example:"1g.10gb at 3 of GPU 2"`
	Use       *Use   `json:"use,omitempty" doc:"Latest utilisation sample; absent if unknown"`
}

// Use is a sample of the measured utilisation of a slice.
type Use struct {
	Compute   float64 `json:"compute" doc:"Compute utilisation of the slice, 0 to 1; negative if unknown"`
	MemoryMiB int64   `json:"memory_mib" doc:"GPU memory in use; negative if unknown"`
	Processes int     `json:"processes" doc:"Number of processes on the slice; negative if unknown"`
}

// Member is one rank of a task's gang, with its host and its allocations. A task that is not a gang
// has one member.
//
// In the phase "carving" its GPUs are being allocated, for example by creating a MIG instance.
type Member struct {
	Member int     `json:"member"`
	Host   string  `json:"host"`
	Phase  string  `json:"phase" doc:"carving, ready, starting, running, stopping, ended, freeing or freed"`
	Slices []Slice `json:"slices" nullable:"false"`
	Exit   *Exit   `json:"exit,omitempty"`

	Enforcement string `json:"enforcement,omitempty" enum:"exclusive,hard,memory-capped,soft" doc:"Isolation of this member; see the task's enforcement"`
}

// Task is a submitted task and its current state.
//
// A "yielding" task is being preempted, resized or migrated. A "parked" task is suspended, and its GPUs are lent
// to others until it wakes. The epoch is a fencing token that changes each time the task is granted resources.
//
// Two pairs of fields link related tasks. If task 9 runs the on-end command of task 5, then task 5 has OnEndAs 9, and
// task 9 has OnEndOf 5. RerunAs and RerunOf work in the same way.
type Task struct {
	ID         uint64     `json:"id"`
	Name       string     `json:"name,omitempty"`
	Tenant     string     `json:"tenant"`
	Pool       string     `json:"pool"`
	Priority   string     `json:"priority"`
	Class      string     `json:"class,omitempty"`
	Request    string     `json:"request" doc:"Human-readable resource request per member"`
	Gang       int        `json:"gang,omitempty" doc:"Gang size; absent for a single member"`
	CPUs       float64    `json:"cpus,omitempty"`
	MemoryMiB  int64      `json:"memory_mib,omitempty"`
	Command    []string   `json:"command,omitempty" doc:"Absent for a lease"`
	OnTerminal bool       `json:"terminal,omitempty" doc:"The task has a terminal to attach to"`
	Image      string     `json:"image,omitempty" doc:"Container image; absent for a process"`
	Volumes    []Volume   `json:"volumes,omitempty"`
	Network    string     `json:"network,omitempty" doc:"Container network, as requested"`
	State      string     `json:"state" enum:"queued,starting,running,yielding,parked,succeeded,failed,cancelled,expired"`
	Reason     Reason     `json:"reason"`
	Submitted  time.Time  `json:"submitted"`
	Started    *time.Time `json:"started,omitempty" doc:"Start of its latest run"`
	Ended      *time.Time `json:"ended,omitempty"`
	Epoch      uint32     `json:"epoch" doc:"Epoch of its latest lease; 0 before the first"`
	Failures   int        `json:"failures,omitempty" doc:"Number of failed allocations and starts"`
	Retried    int        `json:"retried,omitempty" doc:"Number of retries after the program failed"`
	Preempted  int        `json:"preempted,omitempty" doc:"Number of preemptions"`
	Drained    int        `json:"drained,omitempty" doc:"Attempts that ended because one of its GPUs was drained or failed"`
	Faults     int        `json:"faults,omitempty" doc:"Application faults that the hardware reported"`
	LastFault  *GPUFault  `json:"last_fault,omitempty"`
	Exit       *Exit      `json:"exit,omitempty" doc:"Exit status of the member that determined the outcome"`
	Members    []Member   `json:"members,omitempty" doc:"Present while the task holds resources"`

	Enforcement string `json:"enforcement,omitempty" enum:"exclusive,hard,memory-capped,soft" doc:"Isolation of its weakest member: whole GPUs, MIG, MPS or time-slicing; absent while it holds no GPU"`

	Array     uint64 `json:"array,omitempty" doc:"ID of the first task of its array; absent if it is in none"`
	Index     *int   `json:"index,omitempty" doc:"Its index in the array"`
	Size      int    `json:"size,omitempty" doc:"Number of tasks in its array; their IDs are consecutive"`
	ArraySpec string `json:"array_spec,omitempty" doc:"The array specification as submitted" example:"0-99%10"`

	Kind      string   `json:"kind,omitempty" doc:"GPU model that it has, or last had" example:"A100-80GB"`
	Kinds     []string `json:"kinds,omitempty" doc:"GPU models of its pool that it accepts; absent for any"`
	Partition string   `json:"partition,omitempty" doc:"Its Slurm partition; while it is queued, all that it waits in, with commas. Absent if that is its pool"`

	Team string `json:"team,omitempty" doc:"Its tenant's present team; absent from a redacted task"`

	PartitionAliases  []string `json:"partition_aliases,omitempty" doc:"The names by which its submission asked for that partition"`
	AwaitsMaintenance bool     `json:"awaits_maintenance,omitempty" doc:"It cannot start until a booking of all GPUs has ended"`
	MinRuntime        string   `json:"min_runtime,omitempty" doc:"The lowest time limit that it accepts in order to start sooner"`

	EarlierAttempts []EarlierAttempt `json:"earlier_attempts,omitempty" doc:"Its runs that ended with a requeue, oldest first, up to the last 2,000; absent from short tasks"`

	AboveFloor bool   `json:"above_floor,omitempty" doc:"It is a model worker that gets only GPUs which no other task wants"`
	Notice     string `json:"notice,omitempty" doc:"What happens to a task that cannot fit beside the GPUs that are kept for models, or of which fewer fit on a GPU than its fraction suggests; also the variables that a task for another tenant did not inherit"`
	Borrowed   string `json:"borrowed,omitempty" doc:"Whose GPUs it borrows and when that leads to preemption; absent if it borrows none, and in lists"`
	RerunOf    uint64 `json:"rerun_of,omitempty" doc:"The ended task of which this is a rerun"`
	RerunAs    uint64 `json:"rerun_as,omitempty" doc:"The task that reruns this one"`

	RevokedToken string `json:"revoked_token,omitempty" doc:"ID of the token that submitted it, if that was revoked; it can then only report on itself"`

	User          string  `json:"user,omitempty" doc:"Unix user that it runs as; absent if the server's configuration decides"`
	Dir           string  `json:"dir,omitempty" doc:"Working directory, if the submission named one"`
	GPUs          float64 `json:"gpus,omitempty" doc:"GPUs requested per member; absent for none, and for a request by MIG profile or memory"`
	RunSeconds    float64 `json:"run_seconds,omitempty" doc:"Run time over all attempts"`
	Restarts      int     `json:"restarts,omitempty" doc:"Restarts after a preemption, a requeue, a retry, the time limit, a drain or the loss of its host"`
	RestartReason *Reason `json:"restart_reason,omitempty" doc:"Why it was last stopped in order to run again"`
	Position      int     `json:"position,omitempty" doc:"Position in its pool's queue, from 1; in lists only, and absent while it is held or waits for dependencies or its start time"`
	Redacted      bool    `json:"redacted,omitempty" doc:"Another tenant's task, of which only the owner, size, state, times and hosts are shown"`

	MaxIdle      string `json:"max_idle,omitempty" doc:"Its pool's limit on the time for which its GPUs may be idle; absent once it has ended"`
	LimitWarning string `json:"limit_warning,omitempty" doc:"Its pool's time limit or idle limit, once that is about to be reached"`

	Consumed *Consumed `json:"consumed,omitempty" doc:"CPU time, memory and GPU utilisation; absent if nothing was measured"`

	Begin           *time.Time `json:"begin,omitempty" doc:"Earliest start"`
	AfterFailure    []uint64   `json:"after_failure,omitempty" doc:"Starts once these have ended without success"`
	AfterEach       []uint64   `json:"after_each,omitempty" doc:"Starts once the tasks with its index in these arrays have succeeded"`
	LimitPerAttempt bool       `json:"limit_per_attempt,omitempty" doc:"Its time limit starts again whenever it is requeued"`
	TimeoutRequeues int        `json:"timeout_requeues,omitempty" doc:"How many times it may be requeued at its time limit"`
	TimedOut        int        `json:"timed_out,omitempty" doc:"Number of times the task was requeued at its time limit"`
	OutputFile      string     `json:"output_file,omitempty" doc:"As submitted"`
	ErrorFile       string     `json:"error_file,omitempty" doc:"As submitted"`
	OnEnd           []string   `json:"on_end,omitempty" doc:"Command that runs when it ends"`
	OnEndAs         uint64     `json:"on_end_as,omitempty" doc:"ID of the task that runs the on_end command"`
	OnEndOf         uint64     `json:"on_end_of,omitempty" doc:"The ended task whose on_end command this is"`
	Webhook         *Webhook   `json:"webhook,omitempty"`

	Held       bool       `json:"held,omitempty" doc:"Held: does not start until it is released"`
	After      []uint64   `json:"after,omitempty" doc:"Starts once these have succeeded"`
	AfterAny   []uint64   `json:"after_any,omitempty" doc:"Starts once these have ended"`
	MaxRuntime string     `json:"max_runtime,omitempty" doc:"Time limit over all attempts, as requested or as imposed by the pool"`
	Estimate   string     `json:"estimate,omitempty" doc:"Run time estimate given by the user"`
	Checkpoint string     `json:"checkpoint_every,omitempty"`
	Deadline   *time.Time `json:"deadline,omitempty"`
	Forecast   *Forecast  `json:"forecast,omitempty" doc:"Run time predicted at submission or for a new time limit; absent without data"`

	WaitsUntil        *time.Time `json:"waits_until,omitempty" doc:"When it expires if it stays queued behind other tenants; absent while its TTL is paused"`
	RunsUntil         *time.Time `json:"runs_until,omitempty" doc:"When it reaches its time limit"`
	ExpectedStart     *time.Time `json:"expected_start,omitempty" doc:"Estimated start of a queued task; absent if unknown"`
	ExpectedStartLate *time.Time `json:"expected_start_late,omitempty" doc:"Pessimistic (p90) start estimate, based on similar tasks; absent if unknown"`
	StartBy           *time.Time `json:"start_by,omitempty" doc:"Latest start in the present order, from time limits. If present, expected_start is no estimate: show this instead"`
	MayStartSooner    bool       `json:"may_start_sooner,omitempty" doc:"A task of unknown length could end before expected_start"`
	ExpiresFirst      bool       `json:"expires_first,omitempty" doc:"Its queue TTL ends before start_by, or else before expected_start, so it may never start"`

	OnIdle    string            `json:"on_idle,omitempty" doc:"Action when its GPUs are idle; absent if the pool's policy applies"`
	OnResize  string            `json:"on_resize,omitempty" doc:"How it is resized; absent if only in place"`
	Signal    string            `json:"resize_signal,omitempty" doc:"Signal that tells it to checkpoint; absent for TERM"`
	MinGPUs   float64           `json:"min_gpus,omitempty" doc:"Minimum GPUs per member; absent if equal to the request"`
	MaxGPUs   float64           `json:"max_gpus,omitempty" doc:"Maximum GPUs per member; absent if equal to the request"`
	NoShare   bool              `json:"no_share,omitempty"`
	NoPreempt bool              `json:"no_preempt,omitempty"`
	Requeue   *bool             `json:"requeue,omitempty" doc:"Whether its user agreed that it is requeued to return borrowed GPUs; absent if they did not say"`
	Labels    map[string]string `json:"labels,omitempty"`
	Usage     *Judged           `json:"usage,omitempty" doc:"Classification of its GPU utilisation; absent if unknown"`
	Resized   string            `json:"resized,omitempty" doc:"Current request per member, if it differs from the submitted one" example:"4 whole GPUs"`
	ResizedBy string            `json:"resized_by,omitempty" doc:"Who resized it; absent if it was resized automatically"`
	Plan      *Plan             `json:"plan,omitempty" doc:"An announced restart or migration"`

	Interruption *Interruption `json:"interruption,omitempty" doc:"The booking that preempts the task unless it ends sooner"`
	QuotaRoomAt  *time.Time    `json:"quota_room_at,omitempty" doc:"For a task that waits for its quota limit: when it fits under that, if its tenant's tasks run to their time limits"`
}

// Forecast is a task's predicted run time, based on similar tasks that have ended.
type Forecast struct {
	P50     string `json:"p50" doc:"Median run time" example:"40m"`
	P90     string `json:"p90" doc:"90th percentile of the run time" example:"2h"`
	Basis   string `json:"basis" doc:"Data behind the forecast: task_model, task, tenant_request, tenant, everyone_request, everyone, estimate, as_long_again or none. Later versions may add values" example:"task"`
	Samples int    `json:"samples" doc:"Number of ended tasks behind the forecast"`
}

// Reservation lists the GPUs that the scheduler has reserved for a queued task.
type Reservation struct {
	At       *time.Time `json:"at,omitempty" doc:"When enough GPUs are expected to be free; absent if unknown"`
	GPUs     []int      `json:"gpus" nullable:"false" doc:"Numbers of the reserved GPUs"`
	Yielding int        `json:"yielding,omitempty" doc:"Number of tasks being preempted for it"`
}

// Attempts lists the attempts of a task whose output is retained.
type Attempts struct {
	Items []uint32 `json:"items" nullable:"false" doc:"Their numbers, for the parameter attempt of its logs: oldest first, among its last 2,000"`
}

// Progress counts the tasks of an array by state.
type Progress struct {
	Size      int `json:"size"`
	Waiting   int `json:"waiting"`
	Running   int `json:"running" doc:"Tasks that hold resources"`
	Succeeded int `json:"succeeded"`
	Failed    int `json:"failed" doc:"Ended without success: includes expired and cancelled"`
	Expired   int `json:"expired,omitempty" doc:"Reached their queue TTL without running"`
	Cancelled int `json:"cancelled,omitempty"`

	Rerunnable  int       `json:"rerunnable,omitempty" doc:"Tasks that a rerun of the array would submit"`
	RerunOf     uint64    `json:"rerun_of,omitempty" doc:"The array whose tasks this one reruns"`
	RerunAs     uint64    `json:"rerun_as,omitempty" doc:"The newest array that reruns tasks of this one"`
	AfterReruns *Failures `json:"after_reruns,omitempty" doc:"What has become of the tasks that failed counts; absent if none was rerun"`

	Parked int `json:"parked,omitempty" doc:"Those of running that are parked"`
}

// Failures divides the tasks of an array that ended without success. The counts do not overlap.
type Failures struct {
	Recovered int `json:"recovered" doc:"Their rerun has succeeded"`
	Rerunning int `json:"rerunning" doc:"Their rerun has not ended yet"`
	Failed    int `json:"failed"`
	Expired   int `json:"expired"`
	Cancelled int `json:"cancelled"`
}

// Terminal reports whether the task has ended: it succeeded, failed, was cancelled or expired.
func (t Task) Terminal() bool { return work.State(t.State).Terminal() }

// Explanation says why a task is queued, where it runs, or how it ended.
type Explanation struct {
	Task    Task     `json:"task"`
	Code    string   `json:"code" doc:"Machine-readable reason code" example:"waiting_for_gpus"`
	Message string   `json:"message" doc:"Human-readable explanation, with the arithmetic"`
	Ahead   int      `json:"ahead" doc:"Number of tasks ahead of it in the queue"`
	Behind  string   `json:"behind,omitempty" doc:"Whose tasks it waits behind and why, as a sentence"`
	Detail  []string `json:"detail,omitempty" doc:"Its allocations and their start times, as sentences"`
	Sooner  []string `json:"sooner,omitempty" doc:"Suggestions for starting sooner, as sentences"`
	Actions []string `json:"actions,omitempty" doc:"Which of park, resize, preempt and rerun the task allows now"`
	RunLeft string   `json:"run_left,omitempty" doc:"Time left until its time limit"`

	Reservation *Reservation `json:"reservation,omitempty" doc:"Resources reserved for it"`
	Array       *Progress    `json:"array,omitempty" doc:"Progress of its array"`
}

// Lease is the state of a request made with a [LeaseSpec].
//
// Recalled is set when the server preempts the lease. The client should then release it before Expires.
type Lease struct {
	ID      uint64     `json:"id" doc:"ID of the task that holds the lease"`
	Name    string     `json:"name,omitempty"`
	Tenant  string     `json:"tenant"`
	Pool    string     `json:"pool"`
	Request string     `json:"request"`
	State   string     `json:"state" doc:"queued or starting until it is granted, then running" enum:"queued,starting,running,yielding,parked,succeeded,failed,cancelled,expired"`
	Reason  Reason     `json:"reason"`
	Epoch   uint32     `json:"epoch" doc:"Fencing token to pass when renewing or releasing; it changes if the lease was revoked and granted again"`
	Expires *time.Time `json:"expires,omitempty" doc:"When it expires unless it is renewed"`
	Devices []string   `json:"devices" nullable:"false" doc:"Values for CUDA_VISIBLE_DEVICES, for all members"`
	Members []Member   `json:"members,omitempty"`

	Enforcement string `json:"enforcement,omitempty" enum:"exclusive,hard,memory-capped,soft" doc:"Isolation: whole GPUs, MIG, MPS or time-slicing; absent while it holds no GPU"`
	First       uint64 `json:"first,omitempty" doc:"For a lease with optional members: ID of the lease that has the required ones"`
	GivesBack   bool   `json:"gives_back,omitempty" doc:"The client releases the lease when it is preempted"`
	Borrowed    string `json:"borrowed,omitempty" doc:"Whose GPUs it borrows, and when it may be preempted"`
	Recalled    bool   `json:"recalled,omitempty" doc:"The lease is being preempted (see reason): it cannot be renewed and is revoked when it expires"`
}

// Event is one entry of the event stream, which reports the records of the server's journal.
type Event struct {
	Seq    uint64    `json:"seq" doc:"Sequence number; send it as Last-Event-ID to resume after this event"`
	At     time.Time `json:"at"`
	Kind   string    `json:"kind" example:"task.state"`
	Task   uint64    `json:"task,omitempty"`
	Tenant string    `json:"tenant,omitempty"`
	Text   string    `json:"text" doc:"Human-readable description; for a task's events, the task is the implied subject" example:"runs again"`
	Fact   any       `json:"fact" doc:"The journal record; its schema depends on the kind"`
}

// Self describes the authenticated caller and the server. Pays is the tenant that the caller's tasks are charged to by
// default, and How is the authentication method.
type Self struct {
	Role     string `json:"role" enum:"inference,viewer,tenant,operator,admin"`
	Tenant   string `json:"tenant,omitempty" doc:"Absent for callers who see all tenants"`
	Pays     string `json:"pays,omitempty" doc:"Default tenant of the caller's tasks, also for callers who see all tenants"`
	ReadOnly bool   `json:"read_only,omitempty" doc:"Only read requests are allowed"`
	ID       string `json:"id,omitempty" doc:"Token ID, OIDC subject or certificate subject"`
	Name     string `json:"name,omitempty" doc:"Name of the token or user"`
	How      string `json:"how,omitempty" doc:"Authentication method: token, oidc or certificate"`

	Expires  *time.Time `json:"expires,omitempty" doc:"When the credential expires"`
	Version  string     `json:"version"`
	Hardware string     `json:"hardware,omitempty" doc:"A note on the hardware, for example that the GPUs are fake"`

	SharedHome bool `json:"shared_home,omitempty" doc:"The hosts share their users and home directories (kubernetes.shared_home)"`

	Home string `json:"home,omitempty" doc:"Home directory of the Unix user that the caller's tasks run as; absent if they have none, or cannot start there"`
}

// Page is one page of a paginated list.
type Page[T any] struct {
	Items []T    `json:"items" nullable:"false"`
	Next  string `json:"next,omitempty" doc:"Cursor to pass as after for the next page; absent on the last page"`

	Incomplete string `json:"incomplete,omitempty" doc:"What the server lacks of the period that was asked for; absent if the answer is complete"`
}
