package work

import (
	"cmp"
	"slices"
	"time"
)

// PoolMode determines whether a pool partitions GPUs and reclaims idle ones.
type PoolMode string

// The modes of a pool.
const (
	Static  PoolMode = "static"  // requests are rounded up to whole GPUs, which a task keeps until it ends
	Shadow  PoolMode = "shadow"  // like static, but reports the actions that dynamic mode would take
	Dynamic PoolMode = "dynamic" // GPUs are partitioned and shared, and idle ones are reclaimed
)

// Modes lists the pool modes, most conservative first.
func Modes() []PoolMode { return []PoolMode{Static, Shadow, Dynamic} }

// Pool is a named group of hosts with one policy, like a Slurm partition. Its JSON keys are persisted, so some
// differ from the field names.
type Pool struct {
	Name         string        `json:"name"`
	Hosts        []string      `json:"hosts,omitempty"` // glob patterns; empty matches the hosts that no other pool does
	Mode         PoolMode      `json:"mode"`
	OnKubernetes bool          `json:"as_cut,omitempty"` // its hosts are Kubernetes nodes; use the methods below
	TTL          time.Duration `json:"ttl,omitempty"`    // default queue TTL; 0 means none

	PriorityWeight       *float64 `json:"weight,omitempty"`        // weight of priority against fair share, from 0 to 1; nil selects the default
	MaxQueueLength       int      `json:"capacity,omitempty"`      // 0 means unlimited
	BackPressureFraction float64  `json:"back_pressure,omitempty"` // fraction of MaxQueueLength above which only high priority is admitted
	// BacklogThreshold is the queue length above which the pool borrows GPUs and scales out. A tenant with this many
	// queued tasks also has its low-priority submissions rejected. 0 disables both.
	BacklogThreshold       int           `json:"ask_at,omitempty"`
	BorrowFrom             []string      `json:"borrow_from,omitempty"`      // pools whose free GPUs it may use while its queue exceeds BacklogThreshold
	LendGPUs               float64       `json:"lend_gpus,omitempty"`        // limit on the GPUs lent to other pools; 0 means all but LatencyReserveGPUs
	ScaleOutEvery          time.Duration `json:"scale_out_every,omitempty"`  // cooldown of the scale-out hook; 0 means no hook
	LatencyReserveGPUs     float64       `json:"reserve_gpus,omitempty"`     // GPUs reserved for inference and interactive work
	MinRuntime             time.Duration `json:"min_runtime,omitempty"`      // how long a new task is protected from preemption by quota
	CrossTenantTimeSlicing bool          `json:"trust,omitempty"`            // different tenants may time-slice one GPU
	PreemptPerHour         int           `json:"preempt_per_hour,omitempty"` // limit on preemptions in any hour; 0 means unlimited
	ReserveAfter           time.Duration `json:"reserve_after,omitempty"`    // how long a task is first before GPUs stand empty for it

	PreemptLower     bool    `json:"preempt_lower,omitempty"`      // a task may preempt its own tenant's work of lower priority
	RequeueByDefault bool    `json:"requeue_by_default,omitempty"` // a task whose user did not say counts as having agreed to be requeued
	HostShare        float64 `json:"host_share,omitempty"`         // the fraction of a host's CPU and memory that is reserved for GPU tasks

	// DefaultKind is the kind of GPU (see IsKind) that a user's submission or booking gets if it names none.
	DefaultKind string `json:"default_kind,omitempty"`

	HighPriority HighPriorityRule `json:"high_priority,omitzero"`

	Booking    BookingRules `json:"booking,omitzero"`
	Elastic    PoolElastic  `json:"elastic,omitzero"`
	TimeLimits []TimeLimit  `json:"time_limits,omitempty"` // each limit comes from the first matching entry that sets it

	ConfigPosition int      `json:"place,omitempty"` // position in the configuration, from 1, or PoolRemoved
	Successors     []string `json:"into,omitempty"`  // for a removed pool, the pools that took over its hosts
}

// CanPartition reports whether gpupool creates the pool's MIG instances and shares, and enforces their sizes.
func (p *Pool) CanPartition() bool { return !p.OnKubernetes }

// CanPark reports whether the pool's execution backend can suspend (park) tasks.
func (p *Pool) CanPark() bool { return !p.OnKubernetes }

// RunsPods reports whether members are pods, which kube-scheduler may bind elsewhere and a kubelet may delay or reject.
func (p *Pool) RunsPods() bool { return p.OnKubernetes }

// HasEphemeralHosts reports whether hosts are routinely deleted, for example by a cluster autoscaler.
func (p *Pool) HasEphemeralHosts() bool { return p.OnKubernetes }

// PoolRemoved is the ConfigPosition of a pool that was removed from the configuration. A ConfigPosition of 0 comes only
// from older journals.
const PoolRemoved = -1

// HasKindLimits reports whether a time limit of the pool names a kind of GPU.
func (p *Pool) HasKindLimits() bool {
	for i := range p.TimeLimits {
		if p.TimeLimits[i].Kind != "" {
			return true
		}
	}
	return false
}

// HasKindRules reports whether any setting of the pool names a kind of GPU.
func (p *Pool) HasKindRules() bool { return p.DefaultKind != "" || p.HasKindLimits() }

// TimeLimit caps the run time and the idle time of the matching tasks of a pool.
type TimeLimit struct {
	Tenants []string      `json:"tenants,omitempty"`  // names and groups; empty matches all tenants
	Class   Class         `json:"class,omitempty"`    // empty matches all classes
	MaxRun  time.Duration `json:"max_run,omitempty"`  // 0 means unlimited
	MaxIdle time.Duration `json:"max_idle,omitempty"` // 0 means unlimited

	Kind       string        `json:"kind,omitempty"`        // of GPU, as IsKind reads it; empty matches all tasks
	DefaultRun time.Duration `json:"default_run,omitempty"` // for training that is submitted without a time limit; 0 means MaxRun
}

// AppliesTo reports whether the limit applies to a task's tenant and class. The caller compares the kind.
func (limit *TimeLimit) AppliesTo(s *Spec) bool {
	names := func(name string) bool { return name == s.Tenant || slices.Contains(s.Groups, name) }
	return (len(limit.Tenants) == 0 || slices.ContainsFunc(limit.Tenants, names)) &&
		(limit.Class == "" || limit.Class == cmp.Or(s.Class, Training))
}

// DefaultMaxGrace is the longest grace period that a preemptor waits for, unless another is configured.
const DefaultMaxGrace = 10 * time.Minute
