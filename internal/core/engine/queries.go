package engine

import (
	"cmp"
	"iter"
	"maps"
	"slices"

	"github.com/gpupool/gpupool/internal/core/elastic"
	"github.com/gpupool/gpupool/internal/core/engine/inventory"
	"github.com/gpupool/gpupool/internal/core/engine/quota"
	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/placement"
	"github.com/gpupool/gpupool/internal/core/work"
)

// These methods read the state. Callers must not modify what they return, and must copy what they keep.
//
// A lease is a task's allocation, numbered by its epoch. A pool in static mode allocates whole GPUs until a task ends. In
// dynamic mode it also shares GPUs, and parks idle tasks: it suspends them and lends their GPUs to others.

// Now is the time of the last Step.
func (e *Engine) Now() work.Time { return e.env.Now }

// Config returns the engine's configuration, with its defaults filled in. It never changes.
func (e *Engine) Config() Config { return e.env.Cfg }

// Task returns a task, or nil.
func (e *Engine) Task(id work.TaskID) *Task { return e.env.Tasks[id] }

// Tasks lists all retained tasks by ID.
func (e *Engine) Tasks() []*Task { return e.env.SortedTasks() }

// TasksAfter yields the tasks with numbers above id, ascending. It costs a binary search and what is yielded.
func (e *Engine) TasksAfter(id work.TaskID) iter.Seq[*Task] {
	i, found := slices.BinarySearch(e.taskStore.IDs, id)
	if found {
		i++
	}
	return e.taskStore.Retained(slices.All(e.taskStore.IDs[i:]))
}

// TasksBefore yields the tasks with numbers below id, descending.
func (e *Engine) TasksBefore(id work.TaskID) iter.Seq[*Task] {
	i, _ := slices.BinarySearch(e.taskStore.IDs, id)
	return e.taskStore.Retained(slices.Backward(e.taskStore.IDs[:i]))
}

// LastTask is the highest task number given so far.
func (e *Engine) LastTask() work.TaskID { return e.taskStore.LastID }

// Leases lists all leases that still hold resources, by task and epoch.
func (e *Engine) Leases() []*Lease { return e.leases.Sorted() }

// Hosts lists all hosts by number.
func (e *Engine) Hosts() []*placement.Host { return e.env.Cluster.Hosts }

// GPUs lists all GPUs by number.
func (e *Engine) GPUs() []*placement.GPU { return e.env.Cluster.GPUs }

// Cluster gives read access to placement.
func (e *Engine) Cluster() *placement.Cluster { return e.env.Cluster }

// Tenants lists all tenants by name, as they were set; see work.Tenant.InForce.
func (e *Engine) Tenants() []work.Tenant { return e.quota.Tenants() }

// Tenant returns a tenant by name.
func (e *Engine) Tenant(name string) (work.Tenant, bool) {
	if t := e.quota.Tenant(name); t != nil {
		return *t, true
	}
	return work.Tenant{}, false
}

// Usage is what a tenant or a team uses in all pools.
func (e *Engine) Usage(tenant string) quota.Usage { return e.quota.Usage(tenant) }

// HasGuaranteeFor reports whether a tenant's guaranteed quota has room for some more thousandths of GPUs.
func (e *Engine) HasGuaranteeFor(tenant string, milli int) bool {
	return e.quota.Claimable(tenant) > 0 && e.quota.HasHeadroom(tenant, milli)
}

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
	Change         *state.ModeChange        // the latest override, or nil
	Fallbacks      int                      // how often it fell back to static by itself
	FallbackReason string                   // why it fell back to static, if it did
}

// Pools lists all pools in their order.
func (e *Engine) Pools() (out []PoolView) {
	for _, p := range e.pools.All {
		out = append(out, PoolView{
			Pool:           p.Pool,
			EffectiveMode:  p.ModeInForce(),
			Waiting:        p.Waiting - e.pools.Wishes(p),
			Idle:           len(p.Idle),
			Parked:         p.Parked,
			TenantModes:    p.TenantModes,
			Change:         p.ModeHistory.Change,
			Fallbacks:      p.ModeHistory.Fallbacks,
			FallbackReason: p.WhyStatic(),
		})
	}
	return out
}

// Mode returns the mode that is in force for a tenant of a pool, or for the whole pool if the tenant
// is empty, and the override at that level, if there is one. Both are empty for an unknown pool.
func (e *Engine) Mode(pool, tenant string) (inForce, override work.PoolMode) {
	p := e.pools.ByName[pool]
	switch {
	case p == nil:
		return "", ""
	case tenant != "":
		return p.ModeFor(tenant), p.TenantModes[tenant]
	}
	return p.ModeInForce(), p.Override
}

// Throttled counts a pool's queued tasks that their arrays' concurrency limits hold back. They take no queue capacity.
func (e *Engine) Throttled(pool string) int {
	_, all := e.pools.ThrottledTasks(e.pools.ByName[pool], "")
	return all
}

// StateReason is the reason for a task's state, without advice. It is cheaper than Explain, for lists.
func (e *Engine) StateReason(t *Task) work.Reason {
	if t.IsQueued() {
		return e.explainer.WhyWaiting(t).Reason
	}
	return t.Reason
}

// ReasonFor is StateReason, followed by the options that its viewer has to start the task. For a woken task, it says what
// that waits for.
func (e *Engine) ReasonFor(t *Task, v Viewer) work.Reason {
	if t.IsParked() && t.WakeRequested && t.HasOpenLease() {
		return e.explainer.ForViewer(v).WhyParked(t)
	}
	if !t.IsQueued() {
		return t.Reason
	}
	reason := e.explainer.ForViewer(v).WhyWaiting(t).Reason
	if !v.Role.AtLeast(work.RoleTenant) { // It has none, so spare the searches.
		return reason
	}
	return e.explainer.Options(t).After(reason, v.Role)
}

// AwaitsMaintenance reports whether an eligible task cannot start until a maintenance window has ended.
func (e *Engine) AwaitsMaintenance(t *Task) bool {
	defer state.TryShortestLimit(t)()
	return !t.Spec.Request.NeedsNoGPU() && e.placer.AwaitsMaintenance(t)
}

// WhyBlocked is the limit that keeps an eligible task from starting, if any. It costs no placement search.
func (e *Engine) WhyBlocked(t *Task) work.Reason { return e.placer.WhyBlocked(t) }

// Explain says why a task is queued, where it runs, or how it ended.
func (e *Engine) Explain(id work.TaskID) (Explanation, error) { return e.explainer.Explain(id) }

// ExplainTo is Explain for a viewer who may see more than the task's tenant.
func (e *Engine) ExplainTo(v Viewer, id work.TaskID) (Explanation, error) {
	return e.explainer.ForViewer(v).Explain(id)
}

// InterruptingBooking returns the first booking that preempts a task unless it ends sooner, or nil.
func (e *Engine) InterruptingBooking(t *Task) *work.Booking {
	return e.explainer.InterruptingBooking(t)
}

// DescribeBorrowing explains whose GPUs a task is borrowing and when it may be preempted. It returns "" if the task
// borrows none.
func (e *Engine) DescribeBorrowing(t *Task) string { return e.explainer.DescribeBorrowing(t) }

// EstimateStarts estimates the start times of the first queued tasks of a pool. It walks all leases and the head of the
// queue.
func (e *Engine) EstimateStarts(poolName string) map[work.TaskID]StartEstimate {
	return e.estimator.EstimateStarts(poolName)
}

// CheckPriority returns an error if a spec has a priority that its tenant may not choose.
func (e *Engine) CheckPriority(s *work.Spec) error {
	if p := e.pools.ByName[s.Pool]; p != nil {
		return p.CheckPriority(s)
	}
	return nil
}

// CheckFeasible returns an error if the task's pool has hosts and none could ever hold it.
func (e *Engine) CheckFeasible(s *work.Spec) error { return e.admission.CheckFeasible(s) }

// PlanRerun prepares a rerun of an ended task, or of all failed and expired tasks of its array.
func (e *Engine) PlanRerun(t *Task, wholeArray bool) (Rerun, error) {
	plan, err := e.admission.PlanRerun(t, wholeArray)
	return Rerun(plan), err
}

// PreemptionNotice reports whether a lease is being preempted, by when it must be released, and why.
func (e *Engine) PreemptionNotice(l *Lease) (deadline work.Time, reason work.Reason, preempting bool) {
	switch t := l.OwningTask; {
	case l.Closing:
		return l.SignalledAt.Add(e.env.Grace(t)), l.Reason, true
	case l.ReleaseRequested:
		return l.ExpiresAt(), t.Reason, true
	case t.PlannedRestart != nil:
		return t.PlannedRestart.At.Add(e.env.Grace(t)), t.PlannedRestart.Reason, true
	}
	return 0, work.Reason{}, false
}

// MilliIfDynamic is what a task would hold in a dynamic pool, in thousandths of GPUs.
func (e *Engine) MilliIfDynamic(t *Task) int {
	return e.env.Cluster.MinMilli(t.Pool.Name, state.DynamicRequest(t.Spec, *cmp.Or(t.ResizedRequest, &t.Spec.Request)))
}

// ParkCost estimates how long it takes to suspend and resume a task.
func (e *Engine) ParkCost(t *Task) elastic.Cost { return e.env.ParkCost(t) }

// KindOf returns the model of the GPUs that a member has, or had before it was parked. It is "" if there are none.
func (e *Engine) KindOf(p *Part) string { return e.env.KindOf(p) }

// ForecastCoverage counts the finished tasks that had a run-time prediction, and those that ended within its p90.
func (e *Engine) ForecastCoverage() (within, total int) { return e.predictor.Forecast.Coverage() }

// TenantDefaults returns the default quotas.
func (e *Engine) TenantDefaults() work.Tenant { return e.admin.Quota.Defaults() }

// TenantsBegan returns, for each tenant, the last task from before its creation. Events of earlier tasks belong to a removed
// tenant of that name. It lacks the tenants that 0.10.0 or an earlier release created, which see all that has their name.
func (e *Engine) TenantsBegan() map[string]work.TaskID { return maps.Clone(e.taskStore.TenantsBegan) }

// KindOfBooking returns the model of a booking's GPUs, if it named one or its pool has several.
func (e *Engine) KindOfBooking(b *work.Booking) string { return e.env.KindToShow(b) }

// HasExternalVerdict reports whether the driver's verdict on a GPU has a cause other than a fault.
func (e *Engine) HasExternalVerdict(n int) bool {
	v := e.inventory.Health(n).DriverVerdict
	return v != nil && (v.By == inventory.ByCluster || v.ForeignMiB > 0 || v.Excluded)
}

// MayParkIdle reports whether an idle policy might act on a task: its GPUs are idle or not yet measured, and it could
// be parked, or it is a detached shell.
func (e *Engine) MayParkIdle(id work.TaskID) bool {
	t := e.env.Tasks[id]
	if t == nil ||
		t.Window != nil && t.Window.LastSampleAt() != 0 && t.Window.GPUsIdleSince() == 0 { // sampled, and not idle
		return false
	}
	policyParks := t.IdleAction() == work.IdlePark || t.PoolLimit().MaxIdle > 0
	detachedShell := t.DetachedAt != 0
	return detachedShell || policyParks && (t.Suspended() || e.idle.Parkable(t))
}

// WakeIsBlocked reports whether a parked task was woken, has no GPUs yet, and is not preempting anyone for them.
func (e *Engine) WakeIsBlocked(id work.TaskID) bool {
	t := e.env.Tasks[id]
	return t != nil && t.IsParked() && t.InQueue && !t.IsPreempting()
}

// GuaranteeInForce is a tenant's guaranteed quota in GPUs. reduced says that it is less than what was set, because the
// guarantees add up to more than the GPUs in service.
func (e *Engine) GuaranteeInForce(tenant string) (gpus float64, reduced bool) {
	return state.MilliToGPUs(e.quota.Guarantee(tenant)), e.quota.IsReduced(tenant)
}

// ExceedsReducedGuarantee reports whether a running task is a borrower because its tenant holds more than a guaranteed
// quota that was reduced. Any of that tenant's tasks may be the victim, so it applies to all that can be preempted.
func (e *Engine) ExceedsReducedGuarantee(t *Task) bool { return e.pools.ExceedsReducedGuarantee(t) }

// Allowed says which requests about a task could be accepted now, where its state alone does not tell.
type Allowed struct{ Park, Resize, Requeue, Rerun bool }

// Allowed lets a user interface offer only what would not be refused.
func (e *Engine) Allowed(t *Task) Allowed {
	if t.HasEnded() {
		_, err := e.admission.PlanRerun(t, false /* wholeArray */)
		return Allowed{Rerun: err == nil}
	}
	allowed := Allowed{Park: e.env.Parkable(t)}
	if t.IsRunning() && t.HasOpenLease() && !t.Spec.IsExternalLease() {
		allowed.Requeue = true
		slice, single := t.OnlySlice()
		_, inPlace := e.elasticity.ResizedShare(t, slice.Milli/2)
		allowed.Resize = t.RestartsToResize() || single && inPlace
	}
	return allowed
}

// KindsOfPlainJob lists the kinds to which the settings confine a tenant's job for one GPU that names none, if they do.
func (e *Engine) KindsOfPlainJob(pool, tenant string) []string {
	s := &work.Spec{Tenant: tenant, Pool: pool, Request: work.Request{GPUs: 1}}
	e.admission.AddDefaults(s, true /* statesTimeLimit */)
	return s.Request.Models
}

// PendingWebhooks lists the ended tasks whose webhooks have no outcome yet, by ID.
func (e *Engine) PendingWebhooks() []work.TaskID {
	return slices.Sorted(maps.Keys(e.taskStore.Webhooks))
}

// NewestRerun returns the last retained task that was submitted in place of t, or t itself.
func (e *Engine) NewestRerun(t *Task) *Task { return e.admission.NewestRerun(t) }

// PurgedUntil returns when the last of a tenant's purged tasks ended, or 0 if its history is complete. The tenant ""
// stands for all.
func (e *Engine) PurgedUntil(tenant string) (until work.Time) {
	for name, at := range e.taskStore.PurgedUntil { // map order is irrelevant: a maximum
		if tenant == "" || name == tenant || name == state.AnyTenant {
			until = max(until, at)
		}
	}
	return until
}

// JobLimits returns the limits of a tenant's job for one GPU of some kinds, in a pool that exists. Without kinds, it is
// for a job that names none. DefaultRun is 0 unless it is below MaxRun.
func (e *Engine) JobLimits(poolName, tenant string, kinds ...string) work.TimeLimit {
	p := e.pools.ByName[poolName]
	s := &work.Spec{Tenant: tenant, Pool: poolName, Request: work.Request{GPUs: 1, Models: kinds}}
	e.admission.AddDefaults(s, true /* statesTimeLimit */)
	limit := p.TimeLimit(s)
	limit.DefaultRun = p.DefaultRun(s)
	return limit
}

// Expiring lists, in no order, the first task to expire of each sub-queue whose TTL is counting. It
// costs a walk over those sub-queues.
func (e *Engine) Expiring() (out []Expiry) {
	for key, w := range e.ttl.Stopwatches { // map order is irrelevant: callers are promised none
		subQueue := key.Pool.Queue.SubQueue(key.SubQueueKey)
		if subQueue == nil || !w.Running {
			continue
		}
		first := Expiry{Pool: key.Pool.Name, Priority: subQueue.Priority, At: state.Never}
		for _, x := range subQueue.Items() {
			// Compare the times first, because QueueExpiresAt may have to walk all sub-queues.
			if t := e.env.Tasks[x.ID]; e.env.Now.Add(t.Spec.TTL-t.TTLUsed(e.env.Now)) < first.At && t.QueueExpiresAt() != 0 {
				first.TTL = t.Spec.TTL
				first.At = t.QueueExpiresAt()
			}
		}
		if first.At != state.Never {
			out = append(out, first)
		}
	}
	return out
}
