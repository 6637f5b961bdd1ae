package state

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine/quota"
	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/queue"
	"github.com/gpupool/gpupool/internal/core/work"
)

// Pool is a pool's configuration, queue and counters.
//
// In dynamic mode a pool slices GPUs and resizes tasks. In static mode it hands out whole GPUs, or MIG instances that
// an administrator created. A Step is the handling of one event, and a pass is one scheduling attempt over the queue.
type Pool struct {
	work.Pool
	PoolState `json:"-"` // stored separately in snapshots, because its JSON keys clash with Pool's

	Queue             queue.Queue       `json:"-"`
	Waiting           int               `json:"-"` // queued tasks, including held, deferred and dependent ones
	QueuedWithoutGPU  int               `json:"-"`
	NeedsPass         bool              `json:"-"` // the whole queue must be scheduled in this Step; see PassTriggers
	Arrivals          []work.TaskID     `json:"-"` // tasks enqueued since the last pass
	Scheduled         bool              `json:"-"` // it was scheduled in this Step, so other pools may borrow
	Shares            *quota.Shares     `json:"-"`
	TrainingMilli     int               `json:"-"` // thousandths of GPUs held by its tasks that are neither inference nor interactive
	LentMilli         int               `json:"-"` // thousandths of its GPUs that borrowers hold
	WorkerMilli       int               `json:"-"` // thousandths of GPUs held by its model workers
	Departures        departures        `json:"-"`
	Borrowers         int               `json:"-"` // allocations on its hosts that belong to other pools' tasks
	BackfillSubQueues []*queue.SubQueue `json:"-"` // sub-queues whose first task did not fit in this pass
	SearchedHosts     int               `json:"-"` // by the searches for a reservation that failed in this pass
	PassRestarts      uint64            `json:"-"` // see PoolStore.RestartPass
	number            int               // index in PoolStore.All

	Idle           taskSet     `json:"-"`
	Resizable      taskSet     `json:"-"` // running tasks that may be resized or moved
	NextResizeAt   work.Time   `json:"-"` // when its tasks are next considered for resizing
	Parked         int         `json:"-"` // its tasks that are suspended, with their GPUs lent out
	Prepartitioned []gpu.Model `json:"-"` // models that an administrator has partitioned with MIG
	FailedReclaim  [3]uint64   `json:"-"` // the state in which Engine.Reclaim last found nothing
	FloorCache     struct {
		GPUs []int  `json:"-"`
		At   uint64 `json:"-"` // 1 + Env.FactsApplied when Placer.FloorGPUs computed it
	} `json:"-"`
}

// taskSet is a set of tasks, sorted by ID.
type taskSet []*Task

// set adds or removes a task, and reports whether it was added.
func (s *taskSet) set(t *Task, member bool) bool {
	i, found := slices.BinarySearchFunc(*s, t, (*Task).compare)
	if found && !member {
		*s = slices.Delete(*s, i, i+1)
	} else if member && !found {
		*s = slices.Insert(*s, i, t)
	}
	return member && !found
}

// PoolState is a pool's persisted state, apart from its configuration. The JSON keys are persisted; do not rename them.
type PoolState struct {
	Reservations []*Reservation           `json:"kept,omitempty"`     // backfill reservations are in the order of their turns
	ScaleOutAt   work.Time                `json:"asked,omitempty"`    // the last call of the scale-out hook
	Preemptions  []work.Time              `json:"preempts,omitempty"` // within the last hour
	Override     work.PoolMode            `json:"mode,omitempty"`     // replaces the configured mode unless empty
	Restarts     []work.Time              `json:"again,omitempty"`    // for resizes and moves, within the last hour
	TenantModes  map[string]work.PoolMode `json:"tenants,omitempty"`  // overrides; replaced, never modified, as views share it
	ModeHistory  modeHistory              `json:"guard,omitzero"`
	Floor        *work.Floor              `json:"floor,omitempty"` // nil if it has no models
}

// modeHistory is the history of a pool's mode override.
type modeHistory struct {
	Change    *ModeChange `json:"change,omitempty"` // nil without an override
	Fallbacks int         `json:"falls,omitempty"`  // how often the thrashing guard switched the pool to static mode
}

// WeightOfPriority is the weight of priority against fair share.
func (p *Pool) WeightOfPriority() float64 {
	if p.PriorityWeight != nil {
		return *p.PriorityWeight
	}
	return queue.DefaultWeight
}

// Backlogged reports whether the queue is long enough for the pool to borrow and to scale out.
func (p *Pool) Backlogged() bool { return p.BacklogThreshold > 0 && p.Queue.Len() > p.BacklogThreshold }

// BackfillReservations lists the reservations that preempted nothing, the first task's first. Other tasks may backfill
// them.
func (p *Pool) BackfillReservations() (out []*Reservation) {
	for _, r := range p.Reservations {
		if !r.Preempts() {
			out = append(out, r)
		}
	}
	return out
}

// ModeInForce is the pool's mode: its override, or else the configured one.
func (p *Pool) ModeInForce() work.PoolMode { return cmp.Or(p.Override, p.Mode) }

// ModeFor is the mode for a tenant: its own override, or else the pool's mode.
func (p *Pool) ModeFor(tenant string) work.PoolMode {
	return cmp.Or(p.TenantModes[tenant], p.ModeInForce())
}

// SlicesGPUsFor reports whether the pool slices GPUs and resizes tasks for a tenant.
func (p *Pool) SlicesGPUsFor(tenant string) bool {
	return p.ModeFor(tenant) == work.Dynamic && p.CanPartition()
}

// RequestOf returns a task's current request, adapted to the pool's mode.
func (p *Pool) RequestOf(t *Task) work.Request {
	return p.EffectiveRequest(t.Spec, *cmp.Or(t.ResizedRequest, &t.Spec.Request))
}

// EffectiveRequest adapts a request to the pool's mode. A pool that does not partition rounds up to whole GPUs.
func (p *Pool) EffectiveRequest(s *work.Spec, r work.Request) work.Request {
	switch {
	case p.SlicesGPUsFor(s.Tenant):
		return DynamicRequest(s, r)
	case r.IsFractional() && r.Isolation != work.IsolationShared:
		// Prefer an existing MIG instance to a whole GPU.
		switch restricted := p.OnPrepartitioned(r); {
		case len(restricted.Models) > 0:
			return restricted
		case s.AdoptedWorkload != "": // The task stands for Kubernetes pods, which request exactly that slice.
			restricted.Models = []string{"cut-by-MIG"} // No GPU model has this name, so the request cannot be placed.
			return restricted
		}
	}
	return r.WholeGPUs()
}

// OnPrepartitioned restricts a fractional request to the MIG instances that an administrator created. The result
// names no model if none fits.
func (p *Pool) OnPrepartitioned(r work.Request) work.Request {
	restricted := r
	restricted.Models = nil
	if r.Isolation != work.IsolationMIG {
		restricted.Isolation = work.IsolationDefault // also accept time-sliced replicas of MIG instances
	}
	anyTimeSliced := false
	for _, m := range p.Prepartitioned {
		// A GPU with a fixed MIG layout is a model of its own. A request may also name the unpartitioned base model.
		allowed := len(r.Models) == 0 || slices.Contains(r.Models, m.Key) || slices.Contains(r.Models, m.MIGOnlyBaseKey)
		if allowed && len(restricted.FractionalFits(m)) > 0 {
			restricted.Models = append(restricted.Models, m.Key)
			anyTimeSliced = anyTimeSliced || m.TimeSlicedReplica
		}
	}
	if !anyTimeSliced {
		restricted.Isolation = work.IsolationMIG
	}
	return restricted
}

// DynamicRequest adapts a request to a dynamic pool.
func DynamicRequest(s *work.Spec, r work.Request) work.Request {
	if s.NoShare && r.IsFractional() {
		r.Isolation = work.IsolationMIG
	}
	return r
}

// ByThrashGuard is the ModeChange.By of the thrashing guard in package accounting, which switches an unstable pool back
// to static mode.
const ByThrashGuard = "guard"

// ModeChange is the latest override of a pool's mode.
type ModeChange struct {
	At     work.Time `json:"at"`
	By     string    `json:"by"`
	Reason string    `json:"reason,omitempty"`
	Log    []string  `json:"log,omitempty"`
}

// WhyStatic explains a fallback to static mode while it lasts.
func (p *Pool) WhyStatic() string {
	if c := p.ModeHistory.Change; c != nil && c.By == ByThrashGuard {
		return fmt.Sprintf("pool %s fell back to static mode at %s: %s; re-enable it with gpupool pools set %s --mode dynamic",
			p.Name, c.At.Text(), c.Reason, p.Name)
	}
	return ""
}

// departures records when the last tasks left a pool's queue, to estimate Retry-After.
type departures struct {
	at [16]work.Time // a ring
	n  int           // departures so far
}

func (d *departures) add(now work.Time) {
	d.at[d.n%len(d.at)] = now
	d.n++
}

// Interval is the mean time between departures, or 0 if unknown.
func (d *departures) Interval(now work.Time) time.Duration {
	k := min(d.n, len(d.at))
	if k < 2 {
		return 0
	}
	first := d.at[(d.n-k)%len(d.at)]
	return now.Sub(first) / time.Duration(k)
}

// Reservation is GPUs set aside for a queued task: by backfill scheduling, or because other tasks are being preempted
// for it.
type Reservation struct {
	Task           work.TaskID   `json:"task"`
	CreatedAt      work.Time     `json:"made"`
	At             work.Time     `json:"at"` // when the GPUs are expected to be free
	Parts          []work.Part   `json:"parts"`
	ReclaimVictims []work.TaskID `json:"victims,omitempty"`    // preempted by quota or as borrowers
	OtherVictims   []work.TaskID `json:"givers,omitempty"`     // preempted for any other reason
	Uncertain      bool          `json:"guess,omitempty"`      // At is a guess, so it is not shown to users
	Since          work.Time     `json:"since,omitempty"`      // when its task became first; 0 if it preempts, or has format 8 or older
	KeptMilli      int           `json:"kept_milli,omitempty"` // how much of its GPUs is empty, which counts as its tenant's usage
	ReviewAt       work.Time     `json:"review_at,omitempty"`  // 0 if it preempts, or has format 8 or older
	OpenUntil      work.Time     `json:"open_until,omitempty"` // until when batch jobs may use its GPUs; see cycle/reserve_after.go
	InForce        bool          `json:"-"`                    // the parts are withheld from placement
}

// Preempts reports whether tasks are preempted for the reservation. Its GPUs then go to no other task, not even one
// that ranks higher.
func (r *Reservation) Preempts() bool { return len(r.ReclaimVictims)+len(r.OtherVictims) > 0 }

// ExpectedAt is when the reservation's task is expected to start. It is 0 if that is unknown, or if the tasks on the
// reserved GPUs have run past their predicted end, or while any later job may pass.
func (r *Reservation) ExpectedAt(now work.Time) work.Time {
	if r.Uncertain || r.IsOpen(now) || r.At >= Never || (r.At < now && !r.Preempts()) {
		return 0
	}
	return r.At
}

// NextReview is when an unused reservation is recomputed.
func (r *Reservation) NextReview() work.Time {
	switch {
	case r.ReviewAt != 0:
		return r.ReviewAt
	case r.Preempts() && r.At < Never:
		return max(r.CreatedAt, r.At).Add(ReviewInterval)
	}
	return r.CreatedAt.Add(ReviewInterval)
}

// ConflictsWith reports whether parts use GPUs of the reservation, or CPU or memory on a host where it needs them.
func (r *Reservation) ConflictsWith(parts []work.Part) bool {
	return r.Overlaps(parts) || slices.ContainsFunc(r.Parts, func(a work.Part) bool {
		return slices.ContainsFunc(parts, func(b work.Part) bool {
			return a.Host == b.Host && (a.CPUMilli > 0 && b.CPUMilli > 0 || a.MemMiB > 0 && b.MemMiB > 0)
		})
	})
}

// Overlaps reports whether the parts use a reserved GPU.
func (r *Reservation) Overlaps(parts []work.Part) bool {
	return AnyGPU(r.Parts, func(g int) bool { return AnyGPU(parts, func(h int) bool { return g == h }) })
}

// EnforceReservation withholds a reservation's resources from placement. Between Steps all are enforced.
func (en *Env) EnforceReservation(r *Reservation) {
	for _, p := range r.Parts {
		en.Cluster.Reserve(p)
	}
	r.InForce = true
}

// SuspendReservation temporarily makes a reservation's resources available to placement.
func (en *Env) SuspendReservation(r *Reservation) {
	if r.InForce {
		for _, p := range r.Parts {
			en.Cluster.Unreserve(p)
		}
	}
	r.InForce = false
}

// SuspendReservations suspends reservations and returns a copy of the list.
func (en *Env) SuspendReservations(all []*Reservation) []*Reservation {
	for _, r := range all {
		en.SuspendReservation(r)
	}
	return slices.Clone(all)
}

// SuspendOwnReservation lets searches for t see its reserved GPUs, until reinstate is called.
func (en *Env) SuspendOwnReservation(t *Task) (reinstate func()) {
	own := t.Reservation()
	if own == nil || !own.InForce {
		return func() {}
	}
	en.SuspendReservation(own)
	return func() { en.EnforceReservation(own) }
}

// ReinstateReservations enforces suspended reservations again, unless they were cancelled in the meantime.
func (en *Env) ReinstateReservations(p *Pool, suspended []*Reservation) {
	for _, r := range suspended {
		if !r.InForce && slices.Contains(p.Reservations, r) {
			en.EnforceReservation(r)
		}
	}
}

// CheckPriority rejects high priority where the pool restricts it. Callers exempt operators.
func (p *Pool) CheckPriority(s *work.Spec) error {
	if s.Priority != work.High || p.HighPriority.Allows(s.Tenant) {
		return nil
	}
	return work.Forbiddenf("tenant %s may not use high priority in pool %s: "+
		"use normal priority, or ask an admin to raise the task or to add you to queue.high_priority.tenants",
		s.Tenant, p.Name)
}
