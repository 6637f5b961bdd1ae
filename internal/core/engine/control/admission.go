package control

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"strings"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine/filter"
	"github.com/gpupool/gpupool/internal/core/engine/quota"
	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/forecast"
	"github.com/gpupool/gpupool/internal/core/work"
)

// Admission validates submissions and applies back-pressure.
type Admission struct {
	*state.Step
	quota     *quota.Ledger
	predictor *state.Predictor
	pools     *state.PoolStore
	TaskStore *state.TaskStore
	placer    *filter.Placer
}

// NewAdmission takes the stores and components that it uses.
func NewAdmission(st *state.Step, s *state.Stores, pl *filter.Placer) *Admission {
	return &Admission{
		Step:      st,
		quota:     s.Quota,
		predictor: s.Predictor,
		pools:     s.Pools,
		TaskStore: s.TaskStore,
		placer:    pl,
	}
}

// maxArrayBytes bounds what one array submission writes to the journal, which stores the full spec of each task.
const maxArrayBytes = 64 << 20

// Submit validates a submission and creates its tasks from a copy of s. rerun is nil unless they replace ended ones.
func (ad *Admission) Submit(s *work.Spec, rerun *Rerun) error {
	// An adopted task stands for Kubernetes pods that another controller has created. Rejecting its priority would leave
	// those pods pending, so lower the priority instead.
	if p := ad.pools.ByName[s.Pool]; s.AdoptedWorkload != "" && p != nil && p.CheckPriority(s) != nil {
		s.Priority = work.Normal
	}
	if s.IdempotencyKey != "" {
		if id, ok := ad.TaskStore.Keys[state.IdempotencyKey(s)]; ok {
			return ad.handleDuplicate(ad.Tasks[id], s)
		}
	}

	if err := s.Validate(); err != nil {
		return err
	}
	if ad.quota.Tenant(s.Tenant) == nil {
		return work.NotFoundf("tenant %q not found: an admin can create it with gpupool tenants create %s",
			s.Tenant, s.Tenant)
	}
	if err := ad.CheckFeasible(s); err != nil {
		return err
	}
	p := ad.pools.ByName[s.Pool]
	s = ad.placer.SparingModels(p, s)
	if err := cmp.Or(ad.CheckQuota(p, s), ad.placer.CheckPinned(p, s), ad.checkGrace(s)); err != nil {
		return err
	}

	if s.TimeoutRequeues > 0 && s.MaxRuntime == 0 && p.TimeLimit(s).MaxRun == 0 {
		return work.Invalidf("the task has no time limit at which to requeue it: set one with --max-runtime")
	}
	if err := cmp.Or(p.ValidateTimeLimit(s), ad.TaskStore.ValidateDependencies(s)); err != nil {
		return err
	}

	n := 1
	if s.Array != nil {
		n = s.Array.Size()
		if encoded, err := json.Marshal(s); err == nil && n*len(encoded) > maxArrayBytes {
			return work.Invalidf("an array of %d tasks with %d KiB of command and environment each is too large: "+
				"the limit is %d MiB in all, so move long values into a file, or submit fewer tasks",
				n, len(encoded)>>10, maxArrayBytes>>20)
		}
	}
	if err := ad.checkQueueCapacity(p, s, n); err != nil {
		return err
	}
	ad.accept(p, s, n, rerun)
	return nil
}

// Admits reports whether a variant of a task that was accepted would be accepted now.
func (ad *Admission) Admits(s *work.Spec) bool {
	p := ad.pools.ByName[s.Pool]
	return cmp.Or(s.Validate(), ad.CheckFeasible(s), ad.CheckQuota(p, s), ad.placer.CheckPinned(p, s), ad.checkGrace(s),
		p.ValidateTimeLimit(s), ad.checkQueueCapacity(p, s, 1)) == nil
}

// checkGrace rejects a task that would take too long to leave when it is preempted.
func (ad *Admission) checkGrace(s *work.Spec) error {
	if s.Grace > ad.Cfg.MaxGrace {
		return work.OverLimitf("a grace period of %s would delay preemption for too long: "+
			"request at most %s, or ask an admin to raise allocation.max_grace",
			work.FormatDuration(s.Grace), work.FormatDuration(ad.Cfg.MaxGrace))
	}
	if s.Revocable && s.Grace == 0 && s.LeaseTTL > ad.Cfg.MaxGrace {
		return work.OverLimitf("a preemptible lease without a grace period has its whole TTL of %s to release its GPUs, "+
			"which is too long: set a grace period of at most %s",
			work.FormatDuration(s.LeaseTTL), work.FormatDuration(ad.Cfg.MaxGrace))
	}
	return nil
}

// CheckQuota rejects a task that its tenant's limits would never allow.
func (ad *Admission) CheckQuota(p *state.Pool, s *work.Spec) error {
	if !ad.quota.HasLimits(s.Tenant) {
		return nil
	}
	r := p.EffectiveRequest(s, s.Request)
	var models []string // the GPU models on which the task could run
	for _, m := range ad.Cluster.CandidateModels(p.Name, r) {
		singleModel := r
		singleModel.Models = []string{ad.Cluster.ModelAt(m).Key}
		// Whole GPUs must all fit on this model, whereas the slices of a gang can be on several models.
		if r.IsFractional() || len(r.Indexes) > 0 || ad.Cluster.Feasible(p.Name, singleModel, false /* onlyUsable */) {
			models = append(models, singleModel.Models[0])
		}
	}
	// The task needs at least what it states, or what the pool rounds that up to, in thousandths of a GPU.
	smallestDemand := state.Demand(r, max(state.NominalMilli(r), ad.Cluster.MinMilli(p.Name, r)))
	return ad.quota.CheckSize(s.Tenant, p.Name, smallestDemand, ad.Cluster.MinSharedGPUs(p.Name, r), models)
}

// CheckFeasible returns an error if the task's pool has hosts and none could ever hold it.
// That includes a task that would need capacity that the pool sets aside: the CPUs and memory that go with a host's
// GPUs (CheckHostShare), or the GPUs for latency-sensitive tasks (CheckLatencyReserve).
func (ad *Admission) CheckFeasible(s *work.Spec) error {
	p := ad.pools.ByName[s.Pool]
	if p == nil {
		var names []string
		for _, p := range ad.pools.All {
			names = append(names, p.Name)
		}
		return work.NotFoundf("pool %q not found; available pools: %s",
			s.Pool, cmp.Or(strings.Join(names, ", "), "none yet"))
	}
	if r := p.EffectiveRequest(s, s.Request); ad.Cluster.HasHosts(p.Name) && !ad.Cluster.Feasible(p.Name, r, false /* onlyUsable */) {
		if s.AwaitsHost {
			return nil
		}
		return ad.Cluster.InfeasibleError(p.Name, r, s.AdoptedWorkload != "")
	}
	return cmp.Or(ad.CheckHostShare(p, s), ad.CheckLatencyReserve(p, s))
}

// handleDuplicate handles a submission whose idempotency key already belongs to t. It replies with t's ID if the specs
// match, and returns a conflict otherwise.
func (ad *Admission) handleDuplicate(t *state.Task, s *work.Spec) error {
	// Copy the fields that may legitimately differ from s, so that the comparison ignores them.
	original := *t.Spec
	original.TTL, original.TTLIsPoolDefault = s.TTL, s.TTLIsPoolDefault // the pool's default is filled in
	original.Trace = s.Trace                                            // a retry may belong to another trace
	original.ByAdmin, original.ByToken = s.ByAdmin, s.ByToken           // another member may repeat it
	original.ByPerson = s.ByPerson                                      // likewise
	original.Scripts = s.Scripts                                        // they may have been edited since
	original.ByNonAdmin = s.ByNonAdmin                                  // an earlier release did not record it
	if original.Begin != 0 && s.Begin != 0 {                            // a client may compute it from the time of each try
		original.Begin = s.Begin
	}
	if s.ByOwner && s.Request.Isolation == work.IsolationDefault && original.Request.Isolation == work.IsolationAny { // See SparingModels.
		original.Request.Isolation = s.Request.Isolation
	}
	if t.Amended { // The task was edited after it was submitted.
		original.Priority = s.Priority
		original.MaxRuntime = s.MaxRuntime
		original.RuntimeLimitExempt = s.RuntimeLimitExempt
		original.Pool = s.Pool
		original.Begin = s.Begin
		original.MinRuntime = s.MinRuntime
		original.Request.Models = s.Request.Models
		original.Labels = s.Labels
	}

	a, errA := json.Marshal(original) // compared as JSON, so that nil and empty lists are equal
	b, errB := json.Marshal(*s)
	if errA != nil || errB != nil || !bytes.Equal(a, b) {
		return work.Conflictf("idempotency key %q was already used for task %d, which has a different spec: use a new key",
			s.IdempotencyKey, t.ID)
	}
	ad.Out.Task = t.ID
	return nil
}

// accept creates the n tasks of a submission.
func (ad *Admission) accept(p *state.Pool, s *work.Spec, n int, rerun *Rerun) {
	stored := new(*s)
	// A submission and a stored spec encode the queue TTL differently. A submitted 0 selects the pool's default, and is
	// stored as that default. A negative TTL means no limit, and is stored as 0.
	stored.TTL = max(cmp.Or(s.TTL, p.TTL), 0)
	stored.TTLIsPoolDefault = s.TTLIsPoolDefault || s.TTL == 0 && p.TTL > 0

	first := ad.TaskStore.LastID + 1
	ad.Out.Task = first
	predict := func(s *work.Spec) forecast.Forecast {
		return ad.predictor.Forecast.Predict(state.ForecastJob(s, forecast.HashCommand(s.Command)))
	}
	f := state.Submitted{Task: first, Spec: stored, Prediction: predict(stored)}
	for i := range n {
		if s.Array != nil {
			f.Task = first + work.TaskID(i)
			f.Array = first
			f.Index = s.Array.Index(i)
		}
		// An external client, which runs its own program, requests an elastic size as an array. For 2 to 4 members, the
		// first task is a gang of 2, and two more tasks have one member each. f keeps this spec for all later tasks.
		if i == 1 && s.IsExternalLease() {
			singleMember := *stored
			singleMember.Request.Members = 0 // 0 means a single member.
			singleMember.TTL = max(s.TTL, 0)
			f.Spec = &singleMember
		}
		if rerun != nil {
			f.RerunOf = rerun.Replaces[i]
		}
		if rerun != nil && rerun.Own != nil && rerun.Own[i] != ownSettings(f.Spec) {
			f.Spec = rerun.Own[i].applyTo(stored)
			f.Prediction = predict(f.Spec)
		}
		ad.Emit(f)
	}
}

// Bounds of Retry-After.
const (
	minRetry     = time.Second
	maxRetry     = time.Hour
	defaultRetry = 30 * time.Second // used until tasks have left the queue
)

// checkQueueCapacity rejects n tasks if the tenant's limit or the pool's queue has no space for them. A throttled array
// (one with a concurrency limit, as in 0-999%10) takes queue capacity only for the tasks that it may start.
//
// A tenant below its equal share of the queue is admitted even if the queue is full, so k tenants can grow it to
// 1 + 1/2 + … + 1/k of its capacity. For example, if one tenant has filled a queue of 100, a second may still add
// 50 tasks, and a third 33.
func (ad *Admission) checkQueueCapacity(p *state.Pool, s *work.Spec, n int) error {
	if retry, err := ad.quota.CheckQueued(s.Tenant, n); err != nil {
		if retry {
			err.Retry = defaultRetry
		}
		return err
	}
	if s.Array != nil && s.Array.Limit > 0 {
		n = min(n, s.Array.Limit)
	}
	return ad.checkPoolCapacity(p, s, n)
}

// checkPoolCapacity is the pool's part of checkQueueCapacity.
func (ad *Admission) checkPoolCapacity(p *state.Pool, s *work.Spec, n int) error {
	others, _ := p.Shares.CountOtherTenants(s.Tenant)
	tenants := others + 1 // this tenant, and the others that have queued tasks
	tenantThrottled, allThrottled := ad.pools.ThrottledTasks(p, s.Tenant)
	tenantQueued := p.Shares.Waiting(s.Tenant) - tenantThrottled
	poolQueued := p.Waiting - allThrottled

	backlogged := p.BacklogThreshold > 0 && tenantQueued >= p.BacklogThreshold
	meantToWait := cmp.Or(s.TTL, p.TTL) <= 0 // It has no queue TTL.
	if s.Priority == work.Low && backlogged && !meantToWait {
		return ad.busyError(p, tenantQueued-p.BacklogThreshold+1,
			"pool %s rejects low-priority tasks once a tenant has %d tasks queued, and %s has %d",
			p.Name, p.BacklogThreshold, s.Tenant, tenantQueued)
	}

	// The last part of the queue is kept for high priority. With a MaxQueueLength of 1000 and a BackPressureFraction of
	// 0.8, the capacity for other tasks is 800. A MaxQueueLength of 0 means no limit.
	capacity := p.MaxQueueLength
	if p.BackPressureFraction > 0 && s.Priority != work.High {
		capacity = int(float64(p.MaxQueueLength) * p.BackPressureFraction)
	}
	// Take the larger of the space in the whole queue and the space in the tenant's equal share.
	free := max(capacity-poolQueued, capacity/tenants-tenantQueued)
	if p.MaxQueueLength == 0 || n <= free {
		return nil
	}

	message := fmt.Sprintf("the queue of pool %s is full: %d tasks are queued, and its capacity is %d",
		p.Name, poolQueued, p.MaxQueueLength)
	if capacity < p.MaxQueueLength {
		message = fmt.Sprintf("pool %s accepts only high-priority tasks beyond %d queued tasks (%g %% of %d), and %d are queued",
			p.Name, capacity, p.BackPressureFraction*100, p.MaxQueueLength, poolQueued)
	}
	if tenants > 1 {
		message += fmt.Sprintf("; a tenant below its share of the queue is still admitted: with %d tenants that share is %d, and %s has %d",
			tenants, capacity/tenants, s.Tenant, tenantQueued)
	}
	if n > capacity {
		return work.Errorf(work.CodeQueueFull, "%s; %d tasks can never be queued at once: submit fewer, or limit how many of the array run at once, as in 0-999%%10", message, n)
	}
	return ad.busyError(p, n-free, "%s", message)
}

// busyError returns a rejection whose Retry-After is the estimated time until excess tasks have left the queue.
func (ad *Admission) busyError(p *state.Pool, excess int, format string, args ...any) error {
	err := work.Errorf(work.CodeQueueFull, format, args...)
	err.Retry = defaultRetry
	if interval := p.Departures.Interval(ad.Now); interval > 0 {
		err.Retry = time.Duration(excess) * interval
	}
	err.Retry = min(max(err.Retry, minRetry), maxRetry).Round(time.Second)
	err.Msg += "; try again in " + err.Retry.String()
	return err
}
