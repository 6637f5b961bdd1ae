package engine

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

// pool is a pool's configuration, queue and counters.
type pool struct {
	work.Pool
	poolState `json:"-"` // Snapshots store it apart from Pool, whose keys it repeats.

	queue         queue.Queue
	waiting       int           // queued tasks, including gated ones
	hostOnly      int           // tasks in the queue that need no GPU
	needsPass     bool          // the whole queue must be scheduled in this Step; see wakeups
	arrivals      []work.TaskID // tasks enqueued since the last pass
	scheduled     bool          // it was scheduled in this Step, so other pools may borrow
	shares        *quota.Shares
	training      int // thousandths of GPUs held by its tasks that are neither inference nor interactive
	lent          int // thousandths of its GPUs that borrowers hold
	departures    departures
	borrowers     int           // parts on its hosts that belong to other pools' tasks
	backfillLines []*queue.Line // lines whose head did not fit in this pass
	number        int

	idle           taskSet
	resizable      taskSet     // running tasks that may be resized or moved
	nextReserveAt  work.Time   // limits the rate of searches for a reservation
	nextResizeAt   work.Time   // see timer.Resize
	parked         int         // its parked tasks
	prepartitioned []gpu.Model // models that an administrator has partitioned with MIG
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

// poolState is what snapshots store of a pool apart from its configuration.
type poolState struct {
	Reservations []*Reservation           `json:"kept,omitempty"`     // oldest first
	ScaleOutAt   work.Time                `json:"asked,omitempty"`    // the last call of the scale-out hook
	Preemptions  []work.Time              `json:"preempts,omitempty"` // within the last hour
	Override     work.PoolMode            `json:"mode,omitempty"`     // replaces the configured mode unless empty
	Restarts     []work.Time              `json:"again,omitempty"`    // for resizes and moves, within the last hour
	TenantModes  map[string]work.PoolMode `json:"tenants,omitempty"`  // overrides; replaced, never modified, as views share it
	ModeHistory  modeHistory              `json:"guard,omitzero"`
}

// modeHistory is the history of a pool's mode override.
type modeHistory struct {
	Change    *ModeChange `json:"change,omitempty"` // nil without an override
	Fallbacks int         `json:"falls,omitempty"`  // how often the guard made the pool static
}

// priorityWeight is the weight of priority against fair share.
func (p *pool) priorityWeight() float64 {
	if p.Weight != nil {
		return *p.Weight
	}
	return queue.DefaultWeight
}

// backlogged reports whether the queue is long enough for the pool to borrow and to scale out.
func (p *pool) backlogged() bool { return p.BacklogThreshold > 0 && p.queue.Len() > p.BacklogThreshold }

// backfillReservation is the pool's one reservation that preempted nothing, or nil. Other tasks may backfill it.
func (p *pool) backfillReservation() *Reservation {
	for _, r := range p.Reservations {
		if !r.preempts() {
			return r
		}
	}
	return nil
}

// timeLimit takes each limit from the first entry that applies to a task and sets it, so that a user cannot escape one
// limit by choosing the class of another. An entry that sets neither exempts its tasks from the later ones.
func (p *pool) timeLimit(s *work.Spec) (limit work.TimeLimit) {
	for _, b := range p.TimeLimits {
		if !b.AppliesTo(s) {
			continue
		}
		if b.MaxRun == 0 && b.MaxIdle == 0 {
			break
		}
		limit.MaxRun = cmp.Or(limit.MaxRun, b.MaxRun)
		limit.MaxIdle = cmp.Or(limit.MaxIdle, b.MaxIdle)
	}
	return limit
}

func (p *pool) validateTimeLimit(s *work.Spec) error {
	if most := p.timeLimit(s).MaxRun; !s.Granted && most > 0 && s.MaxRuntime > most {
		return work.Errorf(work.CodeLimit, "the time limit for this task is %s in pool %s, and it requests %s: request less, or ask an admin to raise the limit",
			work.FormatDuration(most), p.Name, work.FormatDuration(s.MaxRuntime))
	}
	return nil
}

// mode is the pool's mode: its override, or else the configured one.
func (p *pool) mode() work.PoolMode { return cmp.Or(p.Override, p.Mode) }

func (p *pool) modeFor(tenant string) work.PoolMode { return cmp.Or(p.TenantModes[tenant], p.mode()) }

// partitions reports whether the pool slices GPUs and resizes tasks for a tenant.
func (p *pool) partitions(tenant string) bool {
	return p.modeFor(tenant) == work.Dynamic && p.CanPartition()
}

// requestOf is a task's current size, as the pool's mode grants it.
func (p *pool) requestOf(t *Task) work.Request {
	return p.grants(t.Spec, *cmp.Or(t.Size, &t.Spec.Request))
}

// grants adapts a request to the pool's mode. A pool that does not partition rounds up to whole GPUs.
func (p *pool) grants(s *work.Spec, r work.Request) work.Request {
	switch {
	case p.partitions(s.Tenant):
		return dynamicRequest(s, r)
	case r.IsFractional() && r.Isolation != work.IsolationShared:
		switch as := p.onPrepartitioned(r); {
		case len(as.Models) > 0:
			return as
		case s.Adopted != "": // its pods request exactly that slice, so a whole GPU would not do
			as.Models = []string{"cut-by-MIG"}
			return as
		}
	}
	return r.WholeGPUs()
}

// onPrepartitioned restricts a fractional request to the MIG instances that an administrator created. The result
// names no model if none fits.
func (p *pool) onPrepartitioned(r work.Request) work.Request {
	as := r
	as.Models = nil
	if r.Isolation != work.IsolationMIG {
		as.Isolation = work.IsolationDefault // On these models that means an instance too, but a time-sliced one will do.
	}
	replicas := false
	for _, m := range p.prepartitioned {
		named := len(r.Models) == 0 || slices.Contains(r.Models, m.Key) || slices.Contains(r.Models, m.BaseKey)
		if named && len(as.FractionalFits(m)) > 0 {
			as.Models = append(as.Models, m.Key)
			replicas = replicas || m.Replica
		}
	}
	if !replicas {
		as.Isolation = work.IsolationMIG
	}
	return as
}

// dynamicRequest adapts a request to a dynamic pool.
func dynamicRequest(s *work.Spec, r work.Request) work.Request {
	if s.NoShare && r.IsFractional() {
		r.Isolation = work.IsolationMIG
	}
	return r
}

// ByGuard is the author of mode changes made by the thrashing guard in package accounting.
const ByGuard = "guard"

// ModeChange is the latest override of a pool's mode.
type ModeChange struct {
	At     work.Time `json:"at"`
	By     string    `json:"by"`
	Reason string    `json:"reason,omitempty"`
	Log    []string  `json:"log,omitempty"`
}

// whyStatic explains a fallback to static mode while it lasts.
func (p *pool) whyStatic() string {
	if c := p.ModeHistory.Change; c != nil && c.By == ByGuard {
		return fmt.Sprintf("pool %s fell back to static mode at %s: %s; re-enable it with gpupool pools set %s --mode dynamic", p.Name, c.At.Text(), c.Reason, p.Name)
	}
	return ""
}

// departures records when the last tasks left a pool's queue, to estimate Retry-After.
type departures struct {
	at [16]work.Time // a ring
	n  int
}

func (d *departures) add(now work.Time) {
	d.at[d.n%len(d.at)] = now
	d.n++
}

// interval is the mean time between departures, or 0 if unknown.
func (d *departures) interval(now work.Time) time.Duration {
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
	Task         work.TaskID   `json:"task"`
	Made         work.Time     `json:"made"`
	At           work.Time     `json:"at"` // when the GPUs are expected to be free
	Parts        []work.Part   `json:"parts"`
	Victims      []work.TaskID `json:"victims,omitempty"`
	OtherVictims []work.TaskID `json:"givers,omitempty"`
	Guess        bool          `json:"guess,omitempty"` // there is no evidence for At, so users are not told it
	inForce      bool          // the parts are withheld from placement
}

// preempts reports whether tasks are preempted for the reservation. Its GPUs then go to no other task, not even one
// that ranks higher.
func (r *Reservation) preempts() bool { return len(r.Victims)+len(r.OtherVictims) > 0 }

// ExpectedAt is when the reserved task is expected to start, or 0 if that is unknown or its holders are overdue.
func (r *Reservation) ExpectedAt(now work.Time) work.Time {
	if r.Guess || r.At >= never || r.At < now && !r.preempts() {
		return 0
	}
	return r.At
}

// reviewAt is when an unused reservation is recomputed. That is not before its start, which other tasks rely on.
func (r *Reservation) reviewAt() work.Time {
	switch {
	case r.At >= never:
		return r.Made.Add(reviewInterval)
	case r.preempts():
		return max(r.Made, r.At).Add(reviewInterval)
	}
	return max(r.Made.Add(reviewInterval), r.At)
}

// conflictsWith reports whether parts use GPUs of the reservation, or CPU or memory on a host where it needs them.
func (r *Reservation) conflictsWith(parts []work.Part) bool {
	return r.overlaps(parts) || slices.ContainsFunc(r.Parts, func(a work.Part) bool {
		return slices.ContainsFunc(parts, func(b work.Part) bool {
			return a.Host == b.Host && (a.CPUMilli > 0 && b.CPUMilli > 0 || a.MemMiB > 0 && b.MemMiB > 0)
		})
	})
}

func (r *Reservation) overlaps(parts []work.Part) bool {
	return anyGPU(r.Parts, func(g int) bool { return anyGPU(parts, func(h int) bool { return g == h }) })
}

// enforce withholds a reservation's resources from placement. Between Steps all are enforced.
func (en *env) enforce(r *Reservation) {
	for _, p := range r.Parts {
		en.cluster.Reserve(p)
	}
	r.inForce = true
}

func (en *env) suspend(r *Reservation) {
	if r.inForce {
		for _, p := range r.Parts {
			en.cluster.Unreserve(p)
		}
	}
	r.inForce = false
}

// suspendAll suspends reservations and returns a copy of the list.
func (en *env) suspendAll(all []*Reservation) []*Reservation {
	for _, r := range all {
		en.suspend(r)
	}
	return slices.Clone(all)
}

// reinstate enforces again those of the reservations that the pool still has.
func (en *env) reinstate(p *pool, all []*Reservation) {
	for _, r := range all {
		if !r.inForce && slices.Contains(p.Reservations, r) {
			en.enforce(r)
		}
	}
}
