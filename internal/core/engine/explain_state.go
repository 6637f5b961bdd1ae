package engine

import (
	"fmt"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine/booking"
	"github.com/gpupool/gpupool/internal/core/engine/inventory"
	"github.com/gpupool/gpupool/internal/core/engine/quota"
	"github.com/gpupool/gpupool/internal/core/queue"
	"github.com/gpupool/gpupool/internal/core/recall"
	"github.com/gpupool/gpupool/internal/core/work"
)

// explainer describes why a task is in its current state. It changes no state.
//
// A parked task is one that has been suspended, with its GPU memory moved to the host. Its GPUs are lent to other tasks
// until it is woken (resumed). A booking is a tenant's advance reservation of GPUs for a period, whereas a reservation
// holds GPUs for one queued task.
type explainer struct {
	*env
	inventory *inventory.Inventory
	quota     *quota.Ledger
	bookings  *booking.Calendar
	pools     *poolStore
	leases    *leaseStore
	taskStore *taskStore
	placer    *placer
	backfill  *backfill
	estimator *estimator

	namesAllTasks bool // its reader may list every tenant's tasks

	rules policyRules
}

// policyRules are pure methods of components that can emit facts, which an explainer must not hold.
type policyRules struct {
	admits           func(*work.Spec) bool
	onlyReasonToKeep func(*Reservation) *Task
	allClaimed       func(*Task, []*Reservation) bool
	chooseParts      func(*Task, []*Reservation) []work.Part
}

// newExplainer takes the stores and components that it uses.
func newExplainer(s *stores, pl *placer, bf *backfill, es *estimator, rules policyRules) *explainer {
	return &explainer{
		env:       s.env,
		inventory: s.inventory,
		quota:     s.quota,
		bookings:  s.bookings,
		pools:     s.pools,
		leases:    s.leases,
		taskStore: s.taskStore,
		placer:    pl,
		backfill:  bf,
		estimator: es,
		rules:     rules,
	}
}

// forViewer returns an explainer that names the tasks which v may list.
func (ex *explainer) forViewer(v Viewer) *explainer {
	out := *ex
	out.namesAllTasks = v.ListsAllTasks
	return &out
}

// visibleTo tells which tasks may be named to the reader of t's explanation.
func (ex *explainer) visibleTo(t *Task) func(work.TaskID) bool {
	return func(id work.TaskID) bool { return ex.namesAllTasks || ex.env.visibleTo(t)(id) }
}

func (ex *explainer) nameFor(t, recipient *Task) string {
	return taskList([]work.TaskID{t.ID}, ex.visibleTo(recipient))
}

// Explanation describes why a task is in its current state.
type Explanation struct {
	Task           *Task
	Reason         work.Reason
	Ahead          int           // tasks ahead of it in the queue; only while queued
	Behind         Behind        // whose tasks those are; only while queued
	Start          StartEstimate // when it is expected to start; only while queued
	Options        Advice        // what would let it start at its present size; only while queued
	Alternatives   Advice        // other ways to start sooner; only while queued
	BoundCaveat    string        // what can make it miss Start.AtLatest; only while queued
	Overtaking     string        // which later tasks may start first; only while queued
	Demotion       string        // until when it ranks lower for its width, if it does
	NeedsIdleLimit bool          // it waits for a parked task whose claim only max_idle would end
	CutShort       string        // which attempt was killed at the end of its grace period, if any
	PoolFallback   string        // why its pool fell back to static, if it did
	Faults         string        // GPU faults reported for its program, if any
}

func (ex *explainer) explain(id work.TaskID) (Explanation, error) {
	t := ex.tasks[id]
	if t == nil {
		return Explanation{}, work.NotFoundf("task %d not found; ended tasks are retained only for a while", id)
	}
	x := Explanation{Task: t, Reason: t.Reason, Faults: t.describeFaults()}
	if t.CutShortEpoch != 0 {
		x.CutShort = fmt.Sprintf("attempt %d was killed after its grace period of %s: if it was saving a checkpoint, the save was cut short",
			t.CutShortEpoch, work.FormatDuration(ex.grace(t)))
	}
	if !t.HasEnded() {
		x.PoolFallback = t.pool.whyStatic()
	}

	switch {
	case t.IsQueued():
		why := ex.whyWaiting(t)
		x.Reason = why.Reason
		x.Options = ex.options(t)
		if why.obstacle == byRunningTasks && why.Code != work.WaitCPUOrMemory {
			x.Reason.Msg += ex.suggestPreemption(t)
		}
		if t.inQueue {
			x.Start = ex.estimator.estimateStarts(t.Spec.Pool)[id]
			x.Alternatives = ex.alternatives(t)
			x.NeedsIdleLimit = ex.waitsForEndlessClaim(t)
			x.Overtaking = ex.describeOvertaking(t)
			var rank queue.Rank
			x.Ahead, x.Behind, rank = ex.position(t)
			x.Demotion = ex.describeDemotion(t, rank)
			x.BoundCaveat = ex.describeBound(t, x)
		}
		if note := ex.placer.describeOversized(t); note != "" {
			x.Reason.Msg += "; " + note
		}
		if t.Reason.Code != "" { // it has been placed before
			x.Reason.Msg += "; previously: " + t.Reason.Msg
		}
	case t.IsParked() && !t.lease.Closing:
		x.Reason = ex.whyParked(t)
	case t.IsRunning() && !t.nonPreemptible() && ex.borrowsParked(t):
		x.Reason.Msg += "; its GPU is borrowed from a parked task, and it is preempted when that task wakes"
	case t.IsRunning() && ex.unavailableGPU(t) != nil && !t.lease.Closing && !t.lease.ReleaseRequested:
		g := ex.unavailableGPU(t)
		x.Reason.Msg += fmt.Sprintf("; its GPU %d is %s (%s), but it keeps running there",
			g.Number, g.Health, ex.inventory.OutOfServiceReason(g.Number))
	case t.lease != nil && t.lease.Closing:
		x.Reason = t.lease.Reason
		x.Reason.Msg += "; its processes are being stopped, then it is " + string(t.lease.NextState)
	}

	x.Reason.Msg += ex.whyNotParked(t)
	if at := t.idleDeadline(); at > 0 {
		x.Reason.Msg += "; its GPUs are idle, and the pool's idle limit reclaims them at " + truncateToMinute(at).Text() + " if they stay idle"
	}
	if t.lease != nil {
		x.Reason.Msg += ex.unknownStateNote(t.lease)
	}
	return x, nil
}

func (ex *explainer) whyParked(t *Task) work.Reason {
	reason := t.Reason
	p := t.lease.Parts[0]
	host := ex.hostAt(p.Host).Info.Name
	switch {
	case p.Phase == PhaseCreatingSlices || p.Phase == PhaseResuming:
		reason = work.Woken.Reasonf("it was woken, has GPUs on %s again, and is resuming", host)
	case t.WakeRequested && ex.placer.whyWakeForbidden(t).Code != "":
		reason = ex.placer.whyWakeForbidden(t)
	case t.WakeRequested:
		where := fmt.Sprintf("%d GPU(s) on %s, where it is parked", len(p.ParkedSlices)+len(p.Slices), host)
		if t.PinnedToOriginalGPUs {
			where = "its original GPUs on " + host + ", because the driver cannot resume it on others"
		}
		reason = work.WaitWake.Reasonf("it was woken %s ago and waits for %s; %s%s",
			work.FormatSeconds(ex.now.Sub(t.QueuedAt)), where, ex.wakeObstacle(t), ex.inventory.UnavailableNote(t.pool.Name, &t.Spec.Request))
	default:
		reason.Msg = "it is parked on " + host + ": " + reason.Msg + ex.describeClaim(t)
	}
	return reason
}

// whyNotParked notes that an idle task cannot be parked for lack of host memory, or returns "".
func (ex *explainer) whyNotParked(t *Task) string {
	wouldPark := t.IsRunning() && t.IsIdle() && t.pool.CanPark() && t.ParkableIfDynamic()
	if !wouldPark || !t.hasOpenLease() {
		return ""
	}
	h, needed := ex.hostAt(t.lease.Parts[0].Host), ex.memoryToPark(t)
	if h.Info.MemMiB == 0 || h.FreeMemMiB >= needed {
		return ""
	}
	return fmt.Sprintf("; it is idle, but cannot be parked: that takes %s of host memory, and %s has %s free",
		work.FormatMiB(needed), h.Info.Name, work.FormatMiB(h.FreeMemMiB))
}

// wakeObstacle says what keeps a woken task off its own GPUs.
func (ex *explainer) wakeObstacle(t *Task) string {
	switch original := t.lease.Parts[0].originalParts(); {
	case !t.inQueue:
		return "its last slices are being freed"
	case t.Reservation() != nil:
		return "the tasks on them are being preempted"
	case anyGPU(original, func(g int) bool { return slices.Contains(ex.placer.bookedGPUs(t), g) }):
		return "another tenant has booked them"
	case anyGPU(original, func(g int) bool { return !ex.gpuAt(g).IsUnallocated() }):
		return ex.describeHolders(t)
	case t.hasLostClaim() && anyGPU(original, ex.leases.isClaimed):
		return "another parked task has a claim on them"
	}
	return "they are reserved or unavailable"
}

// unknownStateNote mentions a member whose state is unknown.
func (ex *explainer) unknownStateNote(l *Lease) string {
	for _, p := range l.Parts {
		if l.mayHaveProcess(p) && p.Phase != PhaseVacating && p.RetryAt > ex.now {
			return fmt.Sprintf("; its process state is unknown (%s): it keeps its resources and is checked again in %s",
				p.LastError, work.FormatSeconds(p.RetryAt.Sub(ex.now)))
		}
	}
	return ""
}

// describeStart is a clause that says when a reservation's GPUs will be free. It is empty if that is unknown: the task
// may still have an estimate, because other GPUs can be free sooner.
func (ex *explainer) describeStart(r *Reservation) string {
	switch at := ex.estimator.expectedStart(r); {
	case at == 0:
		return ""
	case at <= ex.now && ex.placer.oversized(ex.tasks[r.Task]):
		return ", start when the models have a pause"
	case at <= ex.now:
		return ", start expected at any moment"
	case ex.estimator.awaitsLimit(r):
		return ", start when tasks end whose time limits last until " + truncateToMinute(at).Text()
	default:
		return ", start expected at about " + truncateToMinute(at).Text()
	}
}

// truncateToMinute rounds down, since an estimate to the second would be false precision.
func truncateToMinute(at work.Time) work.Time { return at - at%work.Time(time.Minute) }

// suggestPreemption describes the moves, or else the preemptions of lower priorities, that would let a task start. It
// is advice only, and empty if neither would help. recall.Find is the scheduler's search for preemption victims.
func (ex *explainer) suggestPreemption(t *Task) string {
	if own := t.Reservation(); own != nil && !own.preempts() {
		defer ex.suspendOwnReservation(t)()
	}
	defer ex.placer.hideForbidden(t)()
	q := ex.placer.query(t)
	// Setting RestartAs makes the search find a new place for the victim.
	asMigration := func(o work.Owner) (recall.Candidate, bool) {
		candidate, ok := ex.asVictim(o)
		if v := ex.tasks[o.Task]; ok {
			candidate.RestartAs = new(v.request())
		}
		return candidate, ok
	}
	if migration, ok := recall.Find(ex.cluster, recall.SearchParams{
		Query: q, MaxVictimPriority: work.High, CandidateFor: asMigration,
	}); ok && len(migration.Victims) > 0 {
		return fmt.Sprintf("; it would fit if %s migrated", taskList(tasksOf(migration.Victims), ex.visibleTo(t)))
	}

	below := t.Spec.Priority + 1 // A larger number is a lower priority.
	if below >= work.NumPriorities {
		return ""
	}
	if preemption, ok := recall.Find(ex.cluster, recall.SearchParams{
		Query: q, MaxVictimPriority: below, CandidateFor: ex.asVictim,
	}); ok && len(preemption.Victims) > 0 {
		lostGPUHours := float64(preemption.Cost) / 3.6e6 // Cost is in GPU-milliseconds.
		return fmt.Sprintf("; it would fit if %s, of lower priority, were preempted, losing %.1f GPU hours of work",
			taskList(tasksOf(preemption.Victims), ex.visibleTo(t)), lostGPUHours)
	}
	return ""
}

// asVictim describes a running task as a preemption candidate, whose cost is the work that it would lose.
func (ex *explainer) asVictim(o work.Owner) (recall.Candidate, bool) {
	l := ex.leaseOf(o)
	if l == nil || l.task.Spec.IsExternalLease() || !l.runningSteadily() {
		return recall.Candidate{}, false
	}
	return recall.Candidate{Tenant: l.tenant(), Parts: l.heldParts(), Cost: l.task.gpuTime(l.task.unsavedWork(ex.now))}, true
}

func tasksOf(victims []recall.Victim) []work.TaskID {
	out := make([]work.TaskID, len(victims))
	for i, o := range victims {
		out[i] = o.Task
	}
	return out
}

// describeBorrowing explains whose GPUs a task is borrowing and when it may be preempted. It returns "" if the task
// borrows none.
func (ex *explainer) describeBorrowing(t *Task) string {
	l := t.lease
	if l == nil || l.Closing || t.Spec.NoPreempt || l.milli() == 0 {
		return ""
	}
	if t.nonPreemptible() {
		return ex.describeBooking(l)
	}
	if t.Loan == floorLoan {
		return "its GPU is borrowed from the models' floor: it is preempted when a request needs it"
	}
	if o := ex.tasks[t.Backfill.For]; o != nil && o.IsQueued() && ex.borrowsFrom(l, o) && ex.latestReleaseTime(t) > t.Backfill.Until {
		when := "when that task can start"
		if t.Backfill.Until > ex.now {
			when += ", from " + truncateToMinute(t.Backfill.Until).Text()
		}
		return fmt.Sprintf("it is backfilled on GPUs that are reserved for %s: it is preempted %s", ex.nameFor(o, t), when)
	}
	if ex.borrowsParked(t) {
		return "its GPU is borrowed from a parked task: it is preempted when that task wakes"
	}
	if ex.borrows(l) {
		return fmt.Sprintf("its GPU is borrowed from pool %s: it is preempted when that pool needs it",
			ex.hostAt(l.Parts[0].Host).Pool)
	}
	warning := ex.describeBooking(l)
	const forTenant = "its GPU is borrowed from another tenant's guaranteed quota: it may be preempted when that tenant needs it"
	const forModels = "if the models lose a GPU"
	if warning == "" && ex.placer.usesOthersGuarantee(t, l.heldParts(), 0) {
		warning = forTenant
	}
	if warning == "" && ex.pools.exceedsReducedGuarantee(t) {
		warning = "it runs above its tenant's guaranteed quota, which is reduced to fit the GPUs in service: it may be preempted for another tenant's"
	}
	switch {
	case !ex.pools.yieldsToModels(t):
		return warning
	case warning != "":
		return warning + ", or " + forModels
	}
	return "it runs above its tenant's guaranteed quota: it may be preempted " + forModels
}

// borrowsParked reports whether a parked task can take one of t's GPUs back.
func (ex *explainer) borrowsParked(t *Task) bool {
	mayReclaim := func(lender *Task) bool { return lender.mayReclaimFrom(t.lease) }
	return anyGPU(t.lease.heldParts(), func(g int) bool { return slices.ContainsFunc(ex.leases.parkedTasksByGPU[g], mayReclaim) })
}

// describeBooking warns of a booking that may begin while a lease still holds its GPUs.
func (ex *explainer) describeBooking(l *Lease) string {
	holds := func(gpu int) bool { return slices.Contains(ex.leasesOnGPU(gpu), l) }
	for _, b := range ex.bookings.All() {
		if b.Tenant != l.tenant() && ex.now < b.From && ex.latestReleaseTime(l.task) > b.From && slices.ContainsFunc(b.GPUs, holds) {
			return fmt.Sprintf("its GPU is borrowed until another tenant's booking begins: it is preempted if it still runs at %s",
				b.From.Text())
		}
	}
	return ""
}
