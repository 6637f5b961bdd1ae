package explain

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/gpupool/gpupool/internal/core/engine/filter"
	"github.com/gpupool/gpupool/internal/core/engine/quota"
	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/placement"
	"github.com/gpupool/gpupool/internal/core/work"
)

// Cause is why a task is queued. Every view prints it. Its message names only tasks that its reader may see, and gives no advice.
type Cause struct {
	work.Reason
	Obstacle filter.Obstacle
}

// WhyWaiting puts a queued task through the tests of Scheduler.tryPlace, and reports the first that it fails.
func (ex *Explainer) WhyWaiting(t *state.Task) Cause {
	why := ex.FirstObstacle(t)
	why.Msg += ex.OwnServersInTheWay(t).describe()
	return why
}

// FirstObstacle is WhyWaiting without the search for servers, which is too slow for the thousands of reasons of one Step.
func (ex *Explainer) FirstObstacle(t *state.Task) Cause {
	if t.Gated() {
		return Cause{ex.whyGated(t), filter.ByGate}
	}
	if reason := cmp.Or(ex.placer.WhyBlocked(t), ex.whyLatencyReserve(t)); reason.Code != "" {
		return Cause{reason, filter.ByLimit}
	}
	defer ex.SuspendOwnReservation(t)()
	q := ex.placer.Query(t)
	parts, reason := ex.placer.Choose(t, q)
	if parts != nil {
		return Cause{work.WaitTurn.Reasonf("it fits now and is next in the queue"), filter.ByNothing}
	}
	if reason = cmp.Or(reason, ex.whyModelLimitOrHostReserve(t, q)); reason.Code != "" {
		return Cause{reason, filter.ByLimit}
	}

	if reason = ex.placer.WhyAwaitsModels(t); reason.Code != "" {
		return Cause{reason, filter.ByRunningTasks}
	}
	causes := ex.claimsInTheWay(t)
	if len(causes) == 0 || t.GathersGPUs() {
		causes = slices.Insert(causes, 0, ex.whyNoRoom(t))
	}
	first := causes[0]
	for _, other := range causes[1:] {
		first.Msg += "; " + other.Msg
	}
	first.Msg += ex.inventory.UnavailableNote(t.Pool.Name, &t.Spec.Request) + ex.describeMatesGuarantee(t)
	return first
}

// describeMatesGuarantee is a clause for a task that would be within its team's guaranteed quota but for team mates, or "".
func (ex *Explainer) describeMatesGuarantee(t *state.Task) string {
	team, milli := ex.quota.TeamOf(t.Tenant()), ex.MinMilli(t)
	if team == "" || milli == 0 || ex.quota.HasHeadroom(team, milli) {
		return ""
	}
	guarantee := ex.quota.Guarantee(team)
	if ex.quota.Charged(t.Tenant()).BlockedMilli+milli > quota.Allowance(guarantee) {
		return ""
	}
	return fmt.Sprintf("; team mates hold the guaranteed quota of %s (%g GPUs), and a task never preempts a team mate's",
		work.DescribeHolder(team), state.MilliToGPUs(guarantee))
}

// whyNoRoom explains why a task does not fit on the GPUs that are in service and not allocated.
func (ex *Explainer) whyNoRoom(t *state.Task) Cause {
	p, r := t.Pool, t.Request()
	moves := ex.describeMoves(t)
	defer ex.LiftReservations(p)()
	defer ex.HideFromPlacement(ex.placer.TaintedGPUs(t))()
	reason := ex.Cluster.WhyNoFit(p.Name, t.Tenant(), r)
	if reason.Code == work.WaitNoFeasibleHost {
		suitable := ex.SuitableGPUs(p, r)
		if len(suitable) > 0 && !r.NeedsNoGPU() && !slices.ContainsFunc(suitable, ex.InService) {
			reason.Msg = fmt.Sprintf("needs %s, and no such GPU of pool %s is in service", r, p.Name)
		} else if t.Spec.AdoptedWorkload != "" && r.CPUMilli+r.MemMiB > 0 {
			reason.Msg += ", counting only the CPUs and memory that other pods have left"
		}
		return Cause{reason, filter.ByHardware}
	}
	if t.GathersGPUs() {
		reason.Code = work.WaitOwnReservation
		reason.Msg += "; " + t.Reservation().Describe(ex.Now) + ex.describeStart(t.Reservation())
	}
	if moves != "" {
		reason.Msg = fmt.Sprintf("needs %s; %s", r, moves)
		return Cause{reason, filter.ByRunningTasks}
	}
	if clause := ex.whyPodsStay(t); clause != "" {
		reason.Msg += "; " + clause
		return Cause{reason, filter.ByPods}
	}
	if until, _ := ex.placer.BorrowersProtectedUntil(t); until > ex.Now {
		reason.Msg += "; it is within its guaranteed quota, but queue.min_runtime protects tasks in its way until " + until.Text()
		return Cause{reason, filter.ByMinRuntime}
	}
	return Cause{reason, filter.ByRunningTasks}
}

func (ex *Explainer) whyLatencyReserve(t *state.Task) work.Reason {
	if !ex.BlockedByLatencyReserve(t) {
		return work.Reason{}
	}
	p := t.Pool
	return work.WaitLatencyReserve.Reasonf("pool %s reserves %g of its %g GPUs for inference and interactive work; "+
		"other tasks use or have reserved %g, and this task needs %g more",
		p.Name, p.LatencyReserveGPUs, state.MilliToGPUs(ex.TrainingCapacity(p)+t.MilliReservedForInference()),
		state.MilliToGPUs(ex.TrainingCommitted(t)), state.MilliToGPUs(ex.MinMilli(t)))
}

// whyModelLimitOrHostReserve explains why a task waits if it is blocked only by a per-model quota limit, or by the CPU
// and memory that are set aside for GPU tasks. Otherwise it returns the zero Reason.
func (ex *Explainer) whyModelLimitOrHostReserve(t *state.Task, q placement.Query) work.Reason {
	unrestricted := placement.Query{Pool: q.Pool, Tenant: q.Tenant, Party: q.Party, Request: q.Request}
	restricted := q.HostReserve != nil || len(q.BlockedModels) > 0
	if !restricted || ex.Cluster.Find(q) != nil || ex.Cluster.Find(unrestricted) == nil {
		return work.Reason{}
	}
	candidates := ex.Cluster.CandidateModels(q.Pool, q.Request)
	for _, m := range candidates {
		if q.BlockedModels[m] {
			key := ex.Cluster.ModelAt(m).Key
			reason := ex.placer.WhyModelExhausted(t, key)
			hasOtherKind := slices.ContainsFunc(candidates, func(other int) bool { return !q.BlockedModels[other] })
			if hasOtherKind && ex.quota.HeldOfModel(ex.quota.PartyOf(q.Tenant), key) == 0 { // The limit alone would read as if it could never start.
				reason.Msg += ", so it waits for another kind of GPU"
			}
			return reason
		}
	}
	return work.WaitCPUOrMemory.Reasonf("it needs no GPU, and the free CPU and memory are kept for GPUs: %s of each host (allocation.gpu_host_share)",
		state.Percent(t.Pool.HostShare))
}

// whyGated explains why a task is kept out of the queue: a hold, a start time or a dependency. An adopted task stands
// for Kubernetes pods that gpupool did not create.
func (ex *Explainer) whyGated(t *state.Task) work.Reason {
	if t.OnHold {
		// Spec.Hold means that the task was submitted on hold, and not put on hold later.
		if t.Spec.AdoptedWorkload != "" && t.Spec.Hold {
			return work.WaitHeld.Reasonf("the pod before it was stopped at a time limit or for idling")
		}
		if t.Spec.AdoptedWorkload != "" {
			return work.WaitHeld.Reasonf("its pods cannot start yet: some are gone and not yet replaced, a ResourceQuota has no room for them, " +
				"their nodes have lost labels that they select, or they run in another cluster")
		}
		return work.WaitHeld.Reasonf("it is on hold")
	}
	if t.Deferred {
		return work.WaitBegin.Reasonf("it is to start no earlier than %s", t.Spec.Begin.Text())
	}
	var unfinished []work.TaskID
	for _, id := range ex.taskStore.Dependencies(t) {
		if o := ex.Tasks[id]; o != nil && !o.HasEnded() {
			unfinished = append(unfinished, id)
		}
	}
	return work.WaitDependencies.Reasonf("it depends on %s", state.TaskList(unfinished, ex.visibleTo(t)))
}

// describeMoves says how long a task waits for the models on the spare GPUs that it gets, or returns "" if it gets none.
func (ex *Explainer) describeMoves(t *state.Task) string {
	floor := t.Pool.Floor
	if floor == nil {
		return ""
	}
	if end := floor.MovesEnd[t.ID]; end != 0 {
		return "models are moving off its GPUs, by " + end.Text() + " at the latest; it starts when their last answers there have ended"
	}
	isWorker := func(id work.TaskID) bool { return ex.Tasks[id].IsModelWorker() }
	if t.Reservation() != nil && slices.ContainsFunc(filter.TasksOf(ex.placer.WorkersInTheWay(t, filter.NoneIsIdle).Victims), isWorker) {
		return "models are leaving its GPUs; those in use first start elsewhere, which takes at most two engine starts"
	}
	return ""
}
