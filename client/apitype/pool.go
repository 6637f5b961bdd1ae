package apitype

import (
	"time"
)

// Pool is a named group of hosts with one queue and one policy.
//
// In static mode, tasks get whole, exclusive GPUs. In dynamic mode, GPUs are shared, and idle tasks can be parked
// (suspended, with their GPUs lent to others) and later woken. Shadow mode allocates like static, and reports what
// dynamic would do. A fallback is an automatic return from dynamic to static mode.
type Pool struct {
	Name      string  `json:"name"`
	Mode      string  `json:"mode" enum:"static,shadow,dynamic" doc:"Effective mode"`
	Hosts     int     `json:"hosts"`
	GPUs      int     `json:"gpus"`
	FreeGPUs  int     `json:"free_gpus" doc:"Schedulable GPUs that are neither allocated nor kept"`
	KeptGPUs  int     `json:"kept_gpus,omitempty" doc:"Empty GPUs that are now kept for models, a booking or a queued task"`
	HeldGPUs  float64 `json:"held_gpus" doc:"Allocated GPUs; slices count as fractions"`
	Unusable  int     `json:"unusable" doc:"GPUs that are cordoned, drained, broken, suspect or on an unreachable host"`
	Cordoned  int     `json:"cordoned,omitempty" doc:"Unusable GPUs that are cordoned, draining or drained"`
	Waiting   int     `json:"waiting" doc:"Queued tasks"`
	Throttled int     `json:"throttled,omitempty" doc:"Queued tasks that are throttled by their array's limit; they use no queue capacity"`
	Running   int     `json:"running" doc:"Tasks that hold resources"`
	Idle      int     `json:"idle" doc:"Running tasks whose GPUs are idle"`
	Parked    int     `json:"parked" doc:"Suspended tasks whose GPUs are lent"`
	TTL       string  `json:"ttl,omitempty" doc:"Default queue TTL"`
	Warning   string  `json:"warning,omitempty" doc:"How the pool deviates from the recommendations"`

	Affects string `json:"affects,omitempty" doc:"Which tasks a new mode makes worse off, one kind per line; only in the response to an update"`

	MaxRun     string      `json:"max_run,omitempty" doc:"Time limit of the caller's batch jobs; absent if they have none"`
	DefaultRun string      `json:"default_run,omitempty" doc:"Their time limit if they state none; absent if that is max_run"`
	Kinds      []PoolKind  `json:"kinds,omitempty" doc:"Its kinds of GPU, smallest first, if it has several"`
	TimeLimits []TimeLimit `json:"time_limits,omitempty" doc:"The rules that can apply to the caller; each limit comes from the first matching rule that sets it"`
	Advice     string      `json:"advice,omitempty" doc:"A setting that would let waiting jobs start; only for callers who see all tenants"`

	Capacity   int      `json:"capacity" doc:"Queue capacity in tasks; 0 = unlimited"`
	NormalUpTo *int     `json:"normal_up_to,omitempty" doc:"Queue length up to which normal priority is accepted; high priority is accepted up to the capacity. Absent = unlimited"`
	LowUpTo    *int     `json:"low_up_to,omitempty" doc:"A tenant's queue length up to which its low-priority tasks are accepted. Absent = unlimited"`
	BorrowFrom []string `json:"borrow_from,omitempty" doc:"Pools whose idle GPUs it may borrow"`
	Reserve    float64  `json:"reserve_gpus,omitempty" doc:"GPUs that training leaves free for inference and interactive tasks"`
	LendGPUs   float64  `json:"lend_gpus,omitempty" doc:"Most GPUs lent to other pools; 0 = all idle ones"`
	Lent       []Loan   `json:"lent,omitempty" doc:"Loans to other pools"`

	ModeSince *time.Time `json:"mode_since,omitempty" doc:"When the configured mode was last overridden"`
	ModeBy    string     `json:"mode_by,omitempty" doc:"Who set the mode, or guard after an automatic fallback. Admins only"`
	ModeWhy   string     `json:"mode_why,omitempty" doc:"Why the mode was set. Admins only"`
	ModeLog   []string   `json:"mode_log,omitempty" doc:"The parks, resizes and migrations that led to a fallback. Admins only"`
	Fallbacks int        `json:"fallbacks" doc:"Number of automatic fallbacks to static"`
	Fallback  string     `json:"fallback,omitempty" doc:"Reason for the fallback to static, until a mode is set again"`
	Shadow    *Shadow    `json:"shadow,omitempty" doc:"What it would allocate in dynamic mode; absent if it is dynamic"`

	TenantModes map[string]string `json:"tenant_modes,omitempty" doc:"Tenants that a rollout has given a mode of their own"`
}

// Shadow estimates what a static or shadow pool would allocate in dynamic mode.
// GPUs and Idle are measured, and Mean and IdleIf are their estimated counterparts in dynamic mode. Most is the
// estimated peak allocation, and Sentence is a human-readable summary.
type Shadow struct {
	Pool       string `json:"pool"`
	Mode       string `json:"mode" enum:"static,shadow"`
	TellsMoves bool   `json:"tells_moves" doc:"Whether each hypothetical park, resize or migration is reported as an event; true in shadow mode only"`

	Since    time.Time `json:"since" doc:"Start of the measured period, at most two weeks ago"`
	GPUs     float64   `json:"gpus" doc:"Mean allocated GPUs"`
	Needed   int       `json:"gpus_needed" doc:"GPUs needed for 90 % of wakes to start without waiting; without wakes, the peak allocation. Queued tasks are not counted"`
	Mean     float64   `json:"gpus_mean" doc:"Mean allocated GPUs in dynamic mode"`
	Most     float64   `json:"gpus_most" doc:"Peak allocated GPUs in dynamic mode"`
	Parks    int       `json:"parks" doc:"Number of parks in dynamic mode"`
	Wakes    int       `json:"wakes" doc:"Number of wakes in dynamic mode"`
	Idle     float64   `json:"idle" doc:"Idle fraction of the allocated GPUs"`
	IdleIf   float64   `json:"idle_if_dynamic" doc:"Idle fraction in dynamic mode"`
	Sentence string    `json:"sentence"`
}

// Loan sums up the GPUs that a pool has lent to another, and how quickly it reclaimed them. Called counts the loans
// that were reclaimed, and LongestS and MeanS are how long that took.
type Loan struct {
	Borrower string  `json:"borrower" doc:"The borrowing pool"`
	GPUs     float64 `json:"gpus" doc:"GPUs currently lent"`
	GPUHours float64 `json:"gpu_hours" doc:"Total GPU hours lent"`
	Loans    int     `json:"loans" doc:"Number of loans"`
	Called   int     `json:"called" doc:"Number of loans that were reclaimed"`
	LongestS float64 `json:"longest_s" doc:"Longest time to reclaim a loan, in seconds"`
	MeanS    float64 `json:"mean_s" doc:"Mean time to reclaim a loan, in seconds"`
}

// PoolMode is the request to set a pool's mode.
type PoolMode struct {
	Mode string `json:"mode" enum:"static,shadow,dynamic" doc:"static: whole, exclusive GPUs. shadow: like static, but reports what dynamic would do. dynamic: MIG slices and fractional GPUs; idle GPUs are reclaimed"`

	Expected *Expected `json:"expected,omitempty" doc:"The values that the client saw of the fields that it changes, by their keys in a pool. If one differs now, the answer is 409, and nothing changes"`
}

// TimeLimit is one of a pool's rules for run time and idle time. A rule that sets no time exempts its tasks.
type TimeLimit struct {
	Tenants []string `json:"tenants,omitempty" doc:"Absent for all tenants"`
	Class   string   `json:"class,omitempty" doc:"Absent for all classes"`
	MaxRun  string   `json:"max_run,omitempty"`
	MaxIdle string   `json:"max_idle,omitempty"`

	Kind       string `json:"kind,omitempty" doc:"Kind of GPU; absent for all"`
	DefaultRun string `json:"default_run,omitempty" doc:"Time limit of training that states none"`
}

// PoolKind is a GPU model of a pool, with the limits of the caller's batch jobs on it.
type PoolKind struct {
	Kind       string `json:"kind" example:"A100-80GB"`
	Default    bool   `json:"default,omitempty" doc:"Tasks and bookings that name no kind get it, if it could ever hold them"`
	MaxRun     string `json:"max_run,omitempty"`
	DefaultRun string `json:"default_run,omitempty"`
}
