package engine

import (
	"cmp"
	"iter"
	"slices"

	"github.com/gpupool/gpupool/internal/core/elastic"
	"github.com/gpupool/gpupool/internal/core/engine/quota"
	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/placement"
	"github.com/gpupool/gpupool/internal/core/work"
)

// These methods read the state. Callers must not modify what they return, and must copy what they keep.
//
// A lease is a task's allocation, numbered by its epoch. A pool in static mode allocates whole GPUs until a task ends. In
// dynamic mode it also shares GPUs, and parks idle tasks: it suspends them and lends their GPUs to others.

// Now is the time of the last Step.
func (e *Engine) Now() work.Time { return e.env.now }

// Config returns the engine's configuration, with its defaults filled in. It never changes.
func (e *Engine) Config() Config { return e.env.cfg }

// Task returns a task, or nil.
func (e *Engine) Task(id work.TaskID) *Task { return e.env.tasks[id] }

// Tasks lists all retained tasks by ID.
func (e *Engine) Tasks() []*Task { return e.env.sortedTasks() }

// TasksAfter yields the tasks with numbers above id, ascending. It costs a binary search and what is yielded.
func (e *Engine) TasksAfter(id work.TaskID) iter.Seq[*Task] {
	i, found := slices.BinarySearch(e.taskStore.ids, id)
	if found {
		i++
	}
	return e.taskStore.retained(slices.All(e.taskStore.ids[i:]))
}

// TasksBefore yields the tasks with numbers below id, descending.
func (e *Engine) TasksBefore(id work.TaskID) iter.Seq[*Task] {
	i, _ := slices.BinarySearch(e.taskStore.ids, id)
	return e.taskStore.retained(slices.Backward(e.taskStore.ids[:i]))
}

// LastTask is the highest task number given so far.
func (e *Engine) LastTask() work.TaskID { return e.taskStore.lastID }

// Leases lists all leases that still hold resources, by task and epoch.
func (e *Engine) Leases() []*Lease { return e.leases.sorted() }

// Hosts lists all hosts by number.
func (e *Engine) Hosts() []*placement.Host { return e.env.cluster.Hosts }

// GPUs lists all GPUs by number.
func (e *Engine) GPUs() []*placement.GPU { return e.env.cluster.GPUs }

// Cluster gives read access to placement.
func (e *Engine) Cluster() *placement.Cluster { return e.env.cluster }

// Tenants lists all tenants by name.
func (e *Engine) Tenants() []work.Tenant { return e.quota.Tenants() }

// Tenant returns a tenant by name.
func (e *Engine) Tenant(name string) (work.Tenant, bool) {
	if t := e.quota.Tenant(name); t != nil {
		return *t, true
	}
	return work.Tenant{}, false
}

// Usage is what a tenant uses in all pools.
func (e *Engine) Usage(tenant string) quota.Usage { return e.quota.Usage(tenant) }

// HeldOfModel is what a tenant holds of a GPU model or family, in thousandths of GPUs.
func (e *Engine) HeldOfModel(tenant, name string) int { return e.quota.HeldOfModel(tenant, name) }

// TenantOf is the tenant to which the pods of a Kubernetes namespace belong.
func (e *Engine) TenantOf(namespace string) string { return e.quota.TenantOf(namespace) }

// Tokens lists all tokens, oldest first.
func (e *Engine) Tokens() []work.Token { return e.registry.Tokens() }

// TokenCounts counts the tokens of each tenant.
func (e *Engine) TokenCounts() map[string]int { return e.registry.TokenCounts() }

// Token returns a token by its ID.
func (e *Engine) Token(id string) (work.Token, bool) { return e.registry.Token(id) }

// ModelDefinitions lists the definitions of the models that the gateway serves, by name.
func (e *Engine) ModelDefinitions() []ModelDefinitionSet { return e.registry.ModelDefinitions() }

// HealthOf is the health of a GPU.
func (e *Engine) HealthOf(n int) GPUHealth { return e.inventory.Report(n) }

// FaultsOf is the faults that were reported on a GPU.
func (e *Engine) FaultsOf(n int) GPUFaults { return e.inventory.Faults(n) }

// VerdictsOn returns the actions (cordon, drain or broken) that an operator and the driver have requested for a GPU.
func (e *Engine) VerdictsOn(n int) (operator, driver gpu.Verdict) {
	x := e.inventory.Health(n)
	if x.OperatorVerdict != nil {
		operator = x.OperatorVerdict.Action
	}
	if x.DriverVerdict != nil {
		driver = x.DriverVerdict.Action
	}
	return operator, driver
}

// Bookings lists the tenants' advance reservations that have not ended, by start time.
func (e *Engine) Bookings() []work.Booking {
	out := make([]work.Booking, 0, len(e.bookings.All()))
	for _, b := range e.bookings.All() {
		out = append(out, b.Booking)
	}
	slices.SortStableFunc(out, func(a, b work.Booking) int { return cmp.Compare(a.From, b.From) })
	return out
}

// PoolView is a pool and its counters.
type PoolView struct {
	work.Pool
	EffectiveMode  work.PoolMode            // its current mode, which may be an override
	Waiting        int                      // queued tasks, without model workers above the floor
	Idle           int                      // running tasks that are idle
	Parked         int                      // tasks that are suspended
	TenantModes    map[string]work.PoolMode // tenants with a mode of their own; read only
	Change         *ModeChange              // the latest override, or nil
	Fallbacks      int                      // how often it fell back to static by itself
	FallbackReason string                   // why it fell back to static, if it did
}

// Pools lists all pools in their order.
func (e *Engine) Pools() (out []PoolView) {
	for _, p := range e.pools.all {
		out = append(out, PoolView{
			Pool:           p.Pool,
			EffectiveMode:  p.mode(),
			Waiting:        p.waiting - e.pools.wishes(p),
			Idle:           len(p.idle),
			Parked:         p.parked,
			TenantModes:    p.TenantModes,
			Change:         p.ModeHistory.Change,
			Fallbacks:      p.ModeHistory.Fallbacks,
			FallbackReason: p.whyStatic(),
		})
	}
	return out
}

// Mode returns the mode that is in force for a tenant of a pool, or for the whole pool if the tenant
// is empty, and the override at that level, if there is one. Both are empty for an unknown pool.
func (e *Engine) Mode(pool, tenant string) (inForce, override work.PoolMode) {
	p := e.pools.byName[pool]
	switch {
	case p == nil:
		return "", ""
	case tenant != "":
		return p.modeFor(tenant), p.TenantModes[tenant]
	}
	return p.mode(), p.Override
}

// Throttled counts a pool's queued tasks that their arrays' concurrency limits hold back. They take no queue capacity.
func (e *Engine) Throttled(pool string) int {
	_, all := e.pools.throttledTasks(e.pools.byName[pool], "")
	return all
}

// StateReason is the reason for a task's state, without advice. It is cheaper than Explain, for lists.
func (e *Engine) StateReason(t *Task) work.Reason {
	if t.IsQueued() {
		return e.explainer.whyWaiting(t).Reason
	}
	return t.Reason
}

// Viewer is the reader of a reason.
type Viewer struct {
	Role          work.Role // decides which remedies it is told of
	ListsAllTasks bool      // other tenants' tasks may be named to it
}

// ReasonFor is StateReason, followed by the options that its viewer has to start the task. For a woken task, it says what
// that waits for.
func (e *Engine) ReasonFor(t *Task, v Viewer) work.Reason {
	if t.IsParked() && t.WakeRequested && t.hasOpenLease() {
		return e.explainer.forViewer(v).whyParked(t)
	}
	if !t.IsQueued() {
		return t.Reason
	}
	reason := e.explainer.forViewer(v).whyWaiting(t).Reason
	if !v.Role.AtLeast(work.RoleTenant) { // It has none, so spare the searches.
		return reason
	}
	return e.explainer.options(t).After(reason, v.Role)
}

// WhyBlocked is the limit that keeps an eligible task from starting, if any. It costs no placement search.
func (e *Engine) WhyBlocked(t *Task) work.Reason { return e.placer.whyBlocked(t) }

// Explain says why a task is queued, where it runs, or how it ended.
func (e *Engine) Explain(id work.TaskID) (Explanation, error) { return e.explainer.explain(id) }

// ExplainTo is Explain for a viewer who may see more than the task's tenant.
func (e *Engine) ExplainTo(v Viewer, id work.TaskID) (Explanation, error) {
	return e.explainer.forViewer(v).explain(id)
}

// DescribeBorrowing explains whose GPUs a task is borrowing and when it may be preempted. It returns "" if the task
// borrows none.
func (e *Engine) DescribeBorrowing(t *Task) string { return e.explainer.describeBorrowing(t) }

// EstimateStarts estimates the start times of the first queued tasks of a pool. It walks all leases and the head of the
// queue.
func (e *Engine) EstimateStarts(poolName string) map[work.TaskID]StartEstimate {
	return e.estimator.estimateStarts(poolName)
}

// CheckPriority returns an error if a spec has a priority that its tenant may not choose.
func (e *Engine) CheckPriority(s *work.Spec) error {
	if p := e.pools.byName[s.Pool]; p != nil {
		return p.checkPriority(s)
	}
	return nil
}

// CheckFeasible returns an error if the task's pool has hosts and none could ever hold it.
func (e *Engine) CheckFeasible(s *work.Spec) error { return e.admission.checkFeasible(s) }

// PlanRerun prepares a rerun of an ended task, or of all failed and expired tasks of its array.
func (e *Engine) PlanRerun(t *Task, wholeArray bool) (Rerun, error) {
	return e.admission.planRerun(t, wholeArray)
}

// PreemptionNotice reports whether a lease is being preempted, by when it must be released, and why.
func (e *Engine) PreemptionNotice(l *Lease) (deadline work.Time, reason work.Reason, preempting bool) {
	switch t := l.task; {
	case l.Closing:
		return l.signalledAt.Add(e.env.grace(t)), l.Reason, true
	case l.ReleaseRequested:
		return l.ExpiresAt(), t.Reason, true
	case t.PlannedRestart != nil:
		return t.PlannedRestart.At.Add(e.env.grace(t)), t.PlannedRestart.Reason, true
	}
	return 0, work.Reason{}, false
}

// MilliIfDynamic is what a task would hold in a dynamic pool, in thousandths of GPUs.
func (e *Engine) MilliIfDynamic(t *Task) int {
	return e.env.cluster.MinMilli(t.pool.Name, dynamicRequest(t.Spec, *cmp.Or(t.ResizedRequest, &t.Spec.Request)))
}

// ParkCost estimates how long it takes to suspend and resume a task.
func (e *Engine) ParkCost(t *Task) elastic.Cost { return e.env.ParkCost(t) }

// KindOf returns the model of the GPUs that a member has, or had before it was parked. It is "" if there are none.
func (e *Engine) KindOf(p *Part) string { return e.env.KindOf(p) }

// ForecastCoverage counts the finished tasks that had a run-time prediction, and those that ended within its p90.
func (e *Engine) ForecastCoverage() (within, total int) { return e.predictor.forecast.Coverage() }
