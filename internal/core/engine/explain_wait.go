package engine

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/placement"
	"github.com/gpupool/gpupool/internal/core/work"
)

// obstacle is a kind of thing that keeps a task queued. It is finer than a reason code, which is part of the API.
type obstacle string

const (
	byNothing      obstacle = "nothing" // it waits for the next scheduling pass
	byGate         obstacle = "gate"    // a hold, a start time or a dependency
	byLimit        obstacle = "limit"   // a rule that holds however many GPUs are free
	byBooking      obstacle = "booking"
	byParkedTask   obstacle = "parked task"
	byReservation  obstacle = "reservation"
	byFloor        obstacle = "floor"
	byMinRuntime   obstacle = "minimum run time"
	byHardware     obstacle = "hardware" // too little of it is in service
	byPods         obstacle = "pods"     // a disruption budget, or a long grace period
	byRunningTasks obstacle = "running tasks"
)

// cause is why a task is queued. Every view prints it. Its message names only tasks that its reader may see, and gives no advice.
type cause struct {
	work.Reason
	obstacle obstacle
}

// whyWaiting puts a queued task through the tests of scheduler.tryPlace, and reports the first that it fails.
func (ex *explainer) whyWaiting(t *Task) cause {
	why := ex.firstObstacle(t)
	why.Msg += ex.ownServersInTheWay(t).describe()
	return why
}

// firstObstacle is whyWaiting without the search for servers, which is too slow for the thousands of reasons of one Step.
func (ex *explainer) firstObstacle(t *Task) cause {
	if t.gated() {
		return cause{ex.whyGated(t), byGate}
	}
	if reason := cmp.Or(ex.placer.whyBlocked(t), ex.whyLatencyReserve(t)); reason.Code != "" {
		return cause{reason, byLimit}
	}
	defer ex.suspendOwnReservation(t)()
	q := ex.placer.query(t)
	parts, reason := ex.placer.choose(t, q)
	if parts != nil {
		return cause{work.WaitTurn.Reasonf("it fits now and is next in the queue"), byNothing}
	}
	if reason = cmp.Or(reason, ex.whyModelLimitOrHostReserve(t, q)); reason.Code != "" {
		return cause{reason, byLimit}
	}

	if reason = ex.placer.whyAwaitsModels(t); reason.Code != "" {
		return cause{reason, byRunningTasks}
	}
	causes := ex.claimsInTheWay(t)
	if len(causes) == 0 || t.GathersGPUs() {
		causes = slices.Insert(causes, 0, ex.whyNoRoom(t))
	}
	first := causes[0]
	for _, other := range causes[1:] {
		first.Msg += "; " + other.Msg
	}
	first.Msg += ex.inventory.UnavailableNote(t.pool.Name, &t.Spec.Request)
	return first
}

// whyNoRoom explains why a task does not fit on the GPUs that are in service and not allocated.
func (ex *explainer) whyNoRoom(t *Task) cause {
	p, r := t.pool, t.request()
	moves := ex.describeMoves(t)
	defer ex.liftReservations(p)()
	defer ex.hideFromPlacement(ex.placer.taintedGPUs(t))()
	reason := ex.cluster.WhyNoFit(p.Name, t.Tenant(), r)
	if reason.Code == work.WaitNoFeasibleHost {
		suitable := ex.suitableGPUs(p, r)
		if len(suitable) > 0 && !r.NeedsNoGPU() && !slices.ContainsFunc(suitable, ex.inService) {
			reason.Msg = fmt.Sprintf("needs %s, and no such GPU of pool %s is in service", r, p.Name)
		}
		return cause{reason, byHardware}
	}
	if t.GathersGPUs() {
		reason.Code = work.WaitOwnReservation
		reason.Msg += "; " + t.Reservation().Describe(ex.now) + ex.describeStart(t.Reservation())
	}
	if moves != "" {
		reason.Msg = fmt.Sprintf("needs %s; %s", r, moves)
		return cause{reason, byRunningTasks}
	}
	if clause := ex.whyPodsStay(t); clause != "" {
		reason.Msg += "; " + clause
		return cause{reason, byPods}
	}
	if until, _ := ex.placer.borrowersProtectedUntil(t); until > ex.now {
		reason.Msg += "; it is within its guaranteed quota, but queue.min_runtime protects tasks in its way until " + until.Text()
		return cause{reason, byMinRuntime}
	}
	return cause{reason, byRunningTasks}
}

// liftReservations suspends those of a pool's reservations that are in force, until reinstate is called.
func (en *env) liftReservations(p *pool) (reinstate func()) {
	lifted := en.suspendReservations(slices.DeleteFunc(slices.Clone(p.Reservations), func(r *Reservation) bool { return !r.inForce }))
	return func() { en.reinstateReservations(p, lifted) }
}

// borrowersProtectedUntil is when a task within its guaranteed quota may preempt all the borrowers in its way. It is 0 if
// it does not wait for that. grace is how long they then take to leave.
func (pl *placer) borrowersProtectedUntil(t *Task) (until work.Time, grace time.Duration) {
	if own := t.Reservation(); own != nil && own.preempts() || !pl.pools.withinGuarantee(t) {
		return 0, 0
	}
	defer pl.liftReservations(t.pool)()
	defer pl.hideForbidden(t)()
	plan, ok := pl.fitWithout(t, func(l *Lease) bool { return pl.borrowsGuaranteeOf(t, l) })
	if !ok {
		return 0, 0
	}
	for _, id := range tasksOf(plan.Victims) {
		if v := pl.tasks[id]; v.IsRunning() {
			until = max(until, t.mayPreemptAt(v))
			grace = max(grace, pl.grace(v))
		}
	}
	return until, grace
}

// borrowsGuaranteeOf reports whether t, within its guaranteed quota, may preempt a lease after its minimum run time.
func (pl *placer) borrowsGuaranteeOf(t *Task, l *Lease) bool {
	return !pl.pdbProtected[l.Task] && pl.isBorrowerFor(t, l)
}

func (ex *explainer) whyLatencyReserve(t *Task) work.Reason {
	if !ex.blockedByLatencyReserve(t) {
		return work.Reason{}
	}
	p := t.pool
	return work.WaitLatencyReserve.Reasonf("pool %s reserves %g of its %g GPUs for inference and interactive work; "+
		"other tasks use or have reserved %g, and this task needs %g more",
		p.Name, p.LatencyReserveGPUs, milliToGPUs(ex.trainingCapacity(p)+t.milliReservedForInference()),
		milliToGPUs(ex.trainingCommitted(t)), milliToGPUs(ex.minMilli(t)))
}

// whyModelLimitOrHostReserve explains why a task waits if it is blocked only by a per-model quota limit, or by the CPU
// and memory that are set aside for GPU tasks. Otherwise it returns the zero Reason.
func (ex *explainer) whyModelLimitOrHostReserve(t *Task, q placement.Query) work.Reason {
	unrestricted := placement.Query{Pool: q.Pool, Tenant: q.Tenant, Party: q.Party, Request: q.Request}
	restricted := q.HostReserve != nil || len(q.BlockedModels) > 0
	if !restricted || ex.cluster.Find(q) != nil || ex.cluster.Find(unrestricted) == nil {
		return work.Reason{}
	}
	candidates := ex.cluster.CandidateModels(q.Pool, q.Request)
	for _, m := range candidates {
		if q.BlockedModels[m] {
			key := ex.cluster.ModelAt(m).Key
			reason := ex.quota.WhyOverModelLimit(q.Tenant, key, ex.minMilli(t))
			hasOtherKind := slices.ContainsFunc(candidates, func(other int) bool { return !q.BlockedModels[other] })
			if hasOtherKind && ex.quota.HeldOfModel(q.Tenant, key) == 0 { // The limit alone would read as if it could never start.
				reason.Msg += ", so it waits for another kind of GPU"
			}
			return reason
		}
	}
	return work.WaitCPUOrMemory.Reasonf("it needs no GPU, and the free CPU and memory are kept for GPUs: %s of each host (allocation.gpu_host_share)",
		percent(t.pool.HostShare))
}

// whyGated explains why a task is kept out of the queue: a hold, a start time or a dependency. An adopted task stands
// for Kubernetes pods that gpupool did not create.
func (ex *explainer) whyGated(t *Task) work.Reason {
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
	for _, id := range ex.taskStore.dependencies(t) {
		if o := ex.tasks[id]; o != nil && !o.HasEnded() {
			unfinished = append(unfinished, id)
		}
	}
	return work.WaitDependencies.Reasonf("it depends on %s", taskList(unfinished, ex.visibleTo(t)))
}
