package work

import (
	"cmp"
	"slices"
	"time"
)

// PoolMode says how far the pool may go with a GPU.
type PoolMode string

// The modes of a pool.
const (
	Static  PoolMode = "static"  // whole GPUs, exclusive, rounded up, for the task's whole life
	Shadow  PoolMode = "shadow"  // static, and it says what dynamic would have done
	Dynamic PoolMode = "dynamic" // slices and shares, and what idles is taken back
)

// Modes lists them, the most careful first.
func Modes() []PoolMode { return []PoolMode{Static, Shadow, Dynamic} }

// Pool is a named group of hosts with one policy.
type Pool struct {
	Name  string        `json:"name"`
	Hosts []string      `json:"hosts,omitempty"` // name patterns with *; empty = every host that no earlier pool took
	Mode  PoolMode      `json:"mode"`
	AsCut bool          `json:"as_cut,omitempty"` // its hosts are Kubernetes nodes; use the methods below
	TTL   time.Duration `json:"ttl,omitempty"`    // of tasks that name none; 0 = none

	Weight         *float64      `json:"weight,omitempty"`           // of priority against fair share, 0 to 1; nil = the default
	Capacity       int           `json:"capacity,omitempty"`         // tasks that may wait; 0 = no bound
	BackPressure   float64       `json:"back_pressure,omitempty"`    // share of the capacity beyond which only high priority is accepted
	AskAt          int           `json:"ask_at,omitempty"`           // waiting tasks beyond which it asks for more GPUs, and refuses low priority of a tenant that has them; 0 = never
	BorrowFrom     []string      `json:"borrow_from,omitempty"`      // pools whose idle GPUs it may use when it asks for more
	LendGPUs       float64       `json:"lend_gpus,omitempty"`        // GPUs that tasks of other pools hold at most; 0 = all but what it keeps
	ScaleOutEvery  time.Duration `json:"scale_out_every,omitempty"`  // least time between two calls of the scale-out hook; 0 = there is none
	ReserveGPUs    float64       `json:"reserve_gpus,omitempty"`     // GPUs that training leaves to inference and interactive work
	MinRuntime     time.Duration `json:"min_runtime,omitempty"`      // run time that no one is preempted before
	Trust          bool          `json:"trust,omitempty"`            // its tenants trust each other: their tasks may share a GPU, by turns
	PreemptPerHour int           `json:"preempt_per_hour,omitempty"` // preemptions in any hour at most; 0 = no limit

	PreemptLower bool    `json:"preempt_lower,omitempty"` // a task may preempt its own tenant's work of lower priority
	HostShare    float64 `json:"host_share,omitempty"`    // the fraction of a host's CPU and memory that is kept for its GPUs

	HighPriority HighPriorityRule `json:"high_priority,omitzero"`

	Booking    BookingRules `json:"booking,omitzero"`
	Elastic    PoolElastic  `json:"elastic,omitzero"`
	TimeLimits []TimeLimit  `json:"time_limits,omitempty"` // how long its tasks may run and idle: each limit is from the first entry that sets it

	Place int      `json:"place,omitempty"` // in the settings, from 1; PoolGone = they do not name it any more
	Into  []string `json:"into,omitempty"`  // the pools that have its hosts since it is gone
}

// CanPartition reports whether gpupool creates the pool's MIG instances and shares, and enforces their sizes.
func (p *Pool) CanPartition() bool { return !p.AsCut }

// CanPark reports whether the pool's site can suspend tasks.
func (p *Pool) CanPark() bool { return !p.AsCut }

// RunsPods reports whether members are pods, which kube-scheduler may bind elsewhere and a kubelet may delay or reject.
func (p *Pool) RunsPods() bool { return p.AsCut }

// HasEphemeralHosts reports whether hosts are routinely deleted, for example by a cluster autoscaler.
func (p *Pool) HasEphemeralHosts() bool { return p.AsCut }

// PoolGone is the place of a pool that the settings do not name any more. Older journals name no places.
const PoolGone = -1

// TimeLimit is how long some tasks of a pool may run, and leave their GPUs idle, whatever their users
// ask for.
type TimeLimit struct {
	Tenants []string      `json:"tenants,omitempty"`  // whose tasks; none = everyone's
	Class   Class         `json:"class,omitempty"`    // of which class; "" = of any
	MaxRun  time.Duration `json:"max_run,omitempty"`  // 0 = for ever
	MaxIdle time.Duration `json:"max_idle,omitempty"` // 0 = for ever
}

// For reports whether the bound is for a task.
func (b TimeLimit) For(s *Spec) bool {
	return (len(b.Tenants) == 0 || slices.Contains(b.Tenants, s.Tenant)) && (b.Class == "" || b.Class == cmp.Or(s.Class, Training))
}
