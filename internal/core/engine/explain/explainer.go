package explain

import (
	"fmt"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/internal/core/engine/calendar"
	"github.com/gpupool/gpupool/internal/core/engine/filter"
	"github.com/gpupool/gpupool/internal/core/engine/inventory"
	"github.com/gpupool/gpupool/internal/core/engine/quota"
	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/queue"
	"github.com/gpupool/gpupool/internal/core/recall"
	"github.com/gpupool/gpupool/internal/core/work"
)

// Explainer describes why a task is in its current state. It changes no state.
//
// A parked task is one that has been suspended, with its GPU memory moved to the host. Its GPUs are lent to other tasks
// until it is woken (resumed). A booking is a tenant's advance reservation of GPUs for a period, whereas a reservation
// holds GPUs for one queued task.
type Explainer struct {
	*state.Env
	inventory *inventory.Inventory
	quota     *quota.Ledger
	bookings  *calendar.Calendar
	pools     *state.PoolStore
	leases    *state.LeaseStore
	taskStore *state.TaskStore
	placer    *filter.Placer
	backfill  *filter.Backfill
	estimator *Estimator

	namesAllTasks bool // its reader may list every tenant's tasks

	rules PolicyRules
}

// PolicyRules are pure methods of components that can emit facts, which an explainer must not hold.
type PolicyRules struct {
	Admits           func(*work.Spec) bool
	OnlyReasonToKeep func(*state.Reservation) *state.Task
	AllClaimed       func(*state.Task, []*state.Reservation) bool
	ChooseParts      func(*state.Task, []*state.Reservation) []work.Part
}

// NewExplainer takes the stores and components that it uses.
func NewExplainer(s *state.Stores, pl *filter.Placer, bf *filter.Backfill, es *Estimator, rules PolicyRules) *Explainer {
	return &Explainer{
		Env:       s.Env,
		inventory: s.Inventory,
		quota:     s.Quota,
		bookings:  s.Bookings,
		pools:     s.Pools,
		leases:    s.Leases,
		taskStore: s.TaskStore,
		placer:    pl,
		backfill:  bf,
		estimator: es,
		rules:     rules,
	}
}

// ForViewer returns an explainer that names the tasks which v may list.
func (ex *Explainer) ForViewer(v Viewer) *Explainer {
	out := *ex
	out.namesAllTasks = v.ListsAllTasks
	return &out
}

// visibleTo tells which tasks may be named to the reader of t's explanation.
func (ex *Explainer) visibleTo(t *state.Task) func(work.TaskID) bool {
	return func(id work.TaskID) bool { return ex.namesAllTasks || ex.Env.VisibleTo(t)(id) }
}

func (ex *Explainer) nameFor(t, recipient *state.Task) string {
	return state.TaskList([]work.TaskID{t.ID}, ex.visibleTo(recipient))
}

// Explanation describes why a task is in its current state.
type Explanation struct {
	Task           *state.Task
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

// Explain describes a task's state, and what it waits for.
func (ex *Explainer) Explain(id work.TaskID) (Explanation, error) {
	t := ex.Tasks[id]
	if t == nil {
		return Explanation{}, work.NotFoundf("task %d not found; ended tasks are retained only for a while", id)
	}
	x := Explanation{Task: t, Reason: t.Reason, Faults: t.DescribeFaults()}
	if t.CutShortEpoch != 0 {
		x.CutShort = fmt.Sprintf("attempt %d was killed after its grace period of %s: if it was saving a checkpoint, the save was cut short",
			t.CutShortEpoch, work.FormatDuration(ex.Grace(t)))
	}
	if !t.HasEnded() {
		x.PoolFallback = t.Pool.WhyStatic()
	}

	switch {
	case t.IsQueued():
		why := ex.WhyWaiting(t)
		x.Reason = why.Reason
		x.Options = ex.Options(t)
		if why.Obstacle == filter.ByRunningTasks && why.Code != work.WaitCPUOrMemory {
			x.Reason.Msg += ex.suggestPreemption(t)
		}
		if t.InQueue {
			x.Start = ex.estimator.EstimateStarts(t.Spec.Pool)[id]
			x.Alternatives = ex.alternatives(t)
			x.NeedsIdleLimit = ex.waitsForEndlessClaim(t)
			x.Overtaking = ex.describeOvertaking(t)
			var rank queue.Rank
			x.Ahead, x.Behind, rank = ex.position(t)
			x.Demotion = ex.describeDemotion(t, rank)
			x.BoundCaveat = ex.describeBound(t, x)
		}
		if note := ex.placer.DescribeOversized(t); note != "" {
			x.Reason.Msg += "; " + note
		}
		if t.Reason.Code != "" { // it has been placed before
			x.Reason.Msg += "; previously: " + t.Reason.Msg
		}
	case t.IsParked() && !t.CurrentLease.Closing:
		x.Reason = ex.WhyParked(t)
	case t.IsRunning() && !t.NonPreemptible() && ex.borrowsParked(t):
		x.Reason.Msg += "; its GPU is borrowed from a parked task, and it is preempted when that task wakes"
	case t.IsRunning() && ex.UnavailableGPU(t) != nil && !t.CurrentLease.Closing && !t.CurrentLease.ReleaseRequested:
		g := ex.UnavailableGPU(t)
		x.Reason.Msg += fmt.Sprintf("; its GPU %d is %s (%s), but it keeps running there",
			g.Number, g.Health, ex.inventory.OutOfServiceReason(g.Number))
	case t.CurrentLease != nil && t.CurrentLease.Closing:
		x.Reason = t.CurrentLease.Reason
		x.Reason.Msg += "; its processes are being stopped"
		if t.CurrentLease.NextState != work.Queued || !t.Spec.ForbidsRequeue() { // Otherwise the reason says what follows.
			x.Reason.Msg += ", then it is " + string(t.CurrentLease.NextState)
		}
	}

	x.Reason.Msg += ex.whyNotParked(t)
	if at := t.IdleDeadline(); at > 0 {
		x.Reason.Msg += "; its GPUs are idle, and the pool's idle limit reclaims them at " + filter.TruncateToMinute(at).Text() + " if they stay idle"
	}
	if t.CurrentLease != nil {
		x.Reason.Msg += ex.unknownStateNote(t.CurrentLease)
	}
	return x, nil
}

// WhyParked says why a parked task is still suspended.
func (ex *Explainer) WhyParked(t *state.Task) work.Reason {
	reason := t.Reason
	p := t.CurrentLease.Parts[0]
	host := ex.HostAt(p.Host).Info.Name
	switch {
	case p.Phase == state.PhaseCreatingSlices || p.Phase == state.PhaseResuming:
		reason = work.Woken.Reasonf("it was woken, has GPUs on %s again, and is resuming", host)
	case t.WakeRequested && ex.placer.WhyWakeForbidden(t).Code != "":
		reason = ex.placer.WhyWakeForbidden(t)
	case t.WakeRequested:
		where := fmt.Sprintf("%d GPU(s) on %s, where it is parked", len(p.ParkedSlices)+len(p.Slices), host)
		if t.PinnedToOriginalGPUs {
			where = "its original GPUs on " + host + ", because the driver cannot resume it on others"
		}
		reason = work.WaitWake.Reasonf("it was woken %s ago and waits for %s; %s%s",
			work.FormatSeconds(ex.Now.Sub(t.QueuedAt)), where, ex.wakeObstacle(t), ex.inventory.UnavailableNote(t.Pool.Name, &t.Spec.Request))
	default:
		reason.Msg = "it is parked on " + host + ": " + reason.Msg + ex.describeClaim(t)
	}
	return reason
}

// whyNotParked notes that an idle task cannot be parked for lack of host memory, or returns "".
func (ex *Explainer) whyNotParked(t *state.Task) string {
	wouldPark := t.IsRunning() && t.IsIdle() && t.Pool.CanPark() && t.ParkableIfDynamic()
	if !wouldPark || !t.HasOpenLease() {
		return ""
	}
	h, needed := ex.HostAt(t.CurrentLease.Parts[0].Host), ex.MemoryToPark(t)
	if h.Info.MemMiB == 0 || h.FreeMemMiB >= needed {
		return ""
	}
	return fmt.Sprintf("; it is idle, but cannot be parked: that takes %s of host memory, and %s has %s free",
		work.FormatMiB(needed), h.Info.Name, work.FormatMiB(h.FreeMemMiB))
}

// wakeObstacle says what keeps a woken task off its own GPUs.
func (ex *Explainer) wakeObstacle(t *state.Task) string {
	switch original := t.CurrentLease.Parts[0].OriginalParts(); {
	case !t.InQueue:
		return "its last slices are being freed"
	case t.Reservation() != nil:
		return "the tasks on them are being preempted"
	case state.AnyGPU(original, func(g int) bool { return slices.Contains(ex.placer.BookedGPUs(t), g) }):
		return "another tenant has booked them"
	case state.AnyGPU(original, func(g int) bool { return !ex.GPUAt(g).IsUnallocated() }):
		return ex.describeHolders(t)
	case t.HasLostClaim() && state.AnyGPU(original, ex.leases.IsClaimed):
		return "another parked task has a claim on them"
	}
	return "they are reserved or unavailable"
}

// unknownStateNote mentions a member whose state is unknown.
func (ex *Explainer) unknownStateNote(l *state.Lease) string {
	for _, p := range l.Parts {
		if l.MayHaveProcess(p) && p.Phase != state.PhaseVacating && p.RetryAt > ex.Now {
			return fmt.Sprintf("; its process state is unknown (%s): it keeps its resources and is checked again in %s",
				p.LastError, work.FormatSeconds(p.RetryAt.Sub(ex.Now)))
		}
	}
	return ""
}

// describeStart is a clause that says when a reservation's GPUs will be free. It is empty if that is unknown: the task
// may still have an estimate, because other GPUs can be free sooner.
func (ex *Explainer) describeStart(r *state.Reservation) string {
	switch at := ex.estimator.ExpectedStart(r); {
	case at == 0:
		return ""
	case at <= ex.Now && ex.placer.Oversized(ex.Tasks[r.Task]):
		return ", start when the models have a pause"
	case at <= ex.Now:
		return ", start expected at any moment"
	case ex.estimator.awaitsLimit(r):
		return ", start when tasks end whose time limits last until " + filter.TruncateToMinute(at).Text()
	default:
		return ", start expected at about " + filter.TruncateToMinute(at).Text()
	}
}

// suggestPreemption describes the moves, or else the preemptions of lower priorities, that would let a task start. It
// is advice only, and empty if neither would help. recall.Find is the scheduler's search for preemption victims.
func (ex *Explainer) suggestPreemption(t *state.Task) string {
	if own := t.Reservation(); own != nil && !own.Preempts() {
		defer ex.SuspendOwnReservation(t)()
	}
	defer ex.placer.HideForbidden(t)()
	q := ex.placer.Query(t)
	// Setting RestartAs makes the search find a new place for the victim.
	asMigration := func(o work.Owner) (recall.Candidate, bool) {
		candidate, ok := ex.asVictim(o)
		if v := ex.Tasks[o.Task]; ok {
			candidate.RestartAs = new(v.Request())
		}
		return candidate, ok
	}
	if migration, ok := recall.Find(ex.Cluster, recall.SearchParams{
		Query: q, MaxVictimPriority: work.High, CandidateFor: asMigration,
	}); ok && len(migration.Victims) > 0 {
		return fmt.Sprintf("; it would fit if %s migrated", state.TaskList(filter.TasksOf(migration.Victims), ex.visibleTo(t)))
	}

	below := t.Spec.Priority + 1 // A larger number is a lower priority.
	if below >= work.NumPriorities {
		return ""
	}
	if preemption, ok := recall.Find(ex.Cluster, recall.SearchParams{
		Query: q, MaxVictimPriority: below, CandidateFor: ex.asVictim,
	}); ok && len(preemption.Victims) > 0 {
		lostGPUHours := float64(preemption.Cost) / 3.6e6 // Cost is in GPU-milliseconds.
		return fmt.Sprintf("; it would fit if %s, of lower priority, were preempted, losing %.1f GPU hours of work",
			state.TaskList(filter.TasksOf(preemption.Victims), ex.visibleTo(t)), lostGPUHours)
	}
	return ""
}

// asVictim describes a running task as a preemption candidate, whose cost is the work that it would lose.
func (ex *Explainer) asVictim(o work.Owner) (recall.Candidate, bool) {
	l := ex.LeaseOf(o)
	if l == nil || l.OwningTask.Spec.IsExternalLease() || !l.RunningSteadily() {
		return recall.Candidate{}, false
	}
	return recall.Candidate{Tenant: l.Tenant(), Parts: l.HeldParts(), Cost: l.OwningTask.GPUTime(l.OwningTask.UnsavedWork(ex.Now))}, true
}

// DescribeBorrowing explains whose GPUs a task is borrowing and when it may be preempted. It returns "" if the task
// borrows none.
func (ex *Explainer) DescribeBorrowing(t *state.Task) string {
	b := ex.InterruptingBooking(t)
	if b == nil || !b.All {
		return ex.describeLoan(t, describeInterruption(b))
	}
	return strings.TrimSuffix(describeInterruption(b)+"; "+ex.describeLoan(t, ""), "; ") // No loan may hide maintenance.
}

// describeLoan gives the likeliest cause of a preemption. warning is that of a booking, if there is one.
func (ex *Explainer) describeLoan(t *state.Task, warning string) string {
	l := t.CurrentLease
	if l == nil || l.Closing || t.Spec.NoPreempt || l.Milli() == 0 {
		return ""
	}
	if t.NonPreemptible() {
		return warning
	}
	if t.Loan == state.FloorLoan {
		return "its GPU is borrowed from the models' floor: it is preempted when a request needs it"
	}
	if o := ex.Tasks[t.Backfill.For]; o != nil && o.IsQueued() && ex.BorrowsFrom(l, o) && ex.LatestReleaseTime(t) > t.Backfill.Until {
		when := "when that task can start"
		if t.Backfill.Until > ex.Now {
			when += ", from " + filter.TruncateToMinute(t.Backfill.Until).Text()
		}
		return fmt.Sprintf("it is backfilled on GPUs that are reserved for %s: it is preempted %s", ex.nameFor(o, t), when)
	}
	if ex.borrowsParked(t) {
		return "its GPU is borrowed from a parked task: it is preempted when that task wakes"
	}
	if ex.Borrows(l) {
		return fmt.Sprintf("its GPU is borrowed from pool %s: it is preempted when that pool needs it",
			ex.HostAt(l.Parts[0].Host).Pool)
	}
	const forTenant = "its GPU is borrowed from another tenant's guaranteed quota: it may be preempted when that tenant needs it"
	const forModels = "if the models lose a GPU"
	if warning == "" && ex.placer.UsesOthersGuarantee(t, l.HeldParts(), 0) {
		warning = forTenant
	}
	if warning == "" && ex.pools.ExceedsReducedGuarantee(t) {
		warning = "it runs above its tenant's guaranteed quota, which is reduced to fit the GPUs in service: it may be preempted for another tenant's"
	}
	switch {
	case !ex.pools.YieldsToModels(t):
		return warning
	case warning != "":
		return warning + ", or " + forModels
	}
	return "it runs above its tenant's guaranteed quota: it may be preempted " + forModels
}

// borrowsParked reports whether a parked task can take one of t's GPUs back.
func (ex *Explainer) borrowsParked(t *state.Task) bool {
	mayReclaim := func(lender *state.Task) bool { return lender.MayReclaimFrom(t.CurrentLease) }
	return state.AnyGPU(t.CurrentLease.HeldParts(), func(g int) bool { return slices.ContainsFunc(ex.leases.ParkedTasksByGPU[g], mayReclaim) })
}

// Viewer is the reader of a reason.
type Viewer struct {
	Role          work.Role // decides which remedies it is told of
	ListsAllTasks bool      // other tenants' tasks may be named to it
}
