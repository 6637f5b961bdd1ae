package explain

import (
	"slices"

	"github.com/gpupool/gpupool/internal/core/engine/filter"
	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/work"
)

// Bookings, parked tasks, reservations and the models' floor keep GPUs from a task although no job runs on them. Such a
// claim is blamed only if lifting it lets the task fit, and if it does not fit otherwise.

// claimSearch repeats a task's placement with some claims lifted.
type claimSearch struct {
	*Explainer
	task    *state.Task
	workers []*state.Lease // model workers, which leave for the task unless the floor keeps them
}

// claimsInTheWay lists the claims without which a task would fit, none of them needlessly. The caller has suspended the
// task's own reservation.
func (ex *Explainer) claimsInTheWay(t *state.Task) (causes []Cause) {
	if own := t.Reservation(); own != nil && own.Preempts() {
		return nil
	}
	pl := ex.placer
	s := claimSearch{Explainer: ex, task: t}
	if t.Pool.Floor != nil && !t.IsModelWorker() {
		s.workers = pl.ModelWorkers(t.Pool)
	}
	all := []filter.Obstacle{filter.ByBooking, filter.ByParkedTask, filter.ByReservation, filter.ByFloor}
	lifted := all
	parts := s.findWithout(lifted)
	if parts == nil {
		return nil
	}
	for _, claim := range slices.Backward(all) { // The floor is always there, so any other claim says more.
		fewer := slices.DeleteFunc(slices.Clone(lifted), func(o filter.Obstacle) bool { return o == claim })
		if found := s.findWithout(fewer); found != nil {
			lifted, parts = fewer, found
		}
	}
	for _, claim := range lifted {
		isAlone := len(lifted) == 1 && !t.GathersGPUs()
		if reason := s.describe(claim, parts, isAlone); reason.Code != "" {
			causes = append(causes, Cause{reason, claim})
		}
	}
	return causes
}

func (s claimSearch) findWithout(lifted []filter.Obstacle) []work.Part {
	t := s.task
	if slices.Contains(lifted, filter.ByReservation) {
		defer s.LiftReservations(t.Pool)()
	}
	q := s.placer.Query(t)
	defer s.HideFromPlacement(s.placer.ExcludedGPUs(t, lifted...))()
	trial := s.Cluster.Try()
	defer trial.Undo()
	for _, l := range s.workers {
		if p := l.Parts[0]; p.Phase != state.PhaseFreed {
			trial.Free(l.Owner(0), p.Part)
		}
	}
	return s.Cluster.Find(q)
}

// describe words a claim on the parts that the task would otherwise get. isAlone says that the reason has no other clause.
func (s claimSearch) describe(claim filter.Obstacle, parts []work.Part, isAlone bool) work.Reason {
	t := s.task
	var reason work.Reason
	opening := "needs " + t.Request().String() + ", and "
	switch claim {
	case filter.ByBooking:
		return s.whyBooked(t, parts)
	case filter.ByReservation:
		reason = s.whyReserved(t, parts)
		opening = "it would fit now, but "
	case filter.ByFloor:
		reason = s.placer.WhyFloor(t)
	default:
		reason = s.whyClaimed(t, parts)
	}
	if isAlone {
		reason.Msg = opening + reason.Msg
	}
	return reason
}

// whyBooked names the booking that keeps a task off parts.
func (ex *Explainer) whyBooked(t *state.Task, parts []work.Part) work.Reason {
	for _, b := range ex.bookings.All() {
		gpus := ex.bookings.GPUs(b)
		if ex.placer.MayUseBooked(t, b) || !state.AnyGPU(parts, func(g int) bool { return slices.Contains(gpus, g) }) {
			continue
		}
		whose := b.Tenant
		if t.Spec.AdoptedWorkload != "" { // Every user of gpupool may list the bookings, but not every reader of a pod's events.
			whose = "another tenant"
		}
		reason := work.WaitOtherTenantBooking.Reasonf("%s booked by %s from %s to %s", filter.GPUsAre(gpus), whose, b.From.Text(), b.To.Text())
		if ex.Now < b.From {
			reason.Msg += ", and this task might still be running then"
		}
		return reason
	}
	return work.Reason{}
}

// whyReserved names the reservation that keeps a task off parts.
func (ex *Explainer) whyReserved(t *state.Task, parts []work.Part) work.Reason {
	for _, r := range t.Pool.Reservations {
		if r.Task == t.ID || !r.ConflictsWith(parts) || !ex.backfill.HasRoom(r) {
			continue
		}
		resources := "CPUs and memory"
		if r.Overlaps(parts) {
			resources = "GPUs"
		}
		owner := ex.Tasks[r.Task]
		reason := work.WaitTurn.Reasonf("the free %s are reserved for %s (%s priority%s), and this task might delay it",
			resources, ex.nameFor(owner, t), owner.Spec.Priority, ex.describeStart(r))
		if r.IsOpen(ex.Now) && !ex.MayPass(t, owner) {
			reason.Msg += "; queue.reserve_after lets only batch jobs do that, and only if their tenant has used no more than that task's"
		} else if waiting := ex.rules.OnlyReasonToKeep(r); waiting != nil && ex.MayPass(t, owner) {
			reason.Msg += "; queue.reserve_after would let it pass, but not " + ex.whileQueued(waiting, t)
		}
		return reason
	}
	return work.Reason{}
}

// whileQueued is a clause that names the task for whose sake no job may pass a reservation.
func (ex *Explainer) whileQueued(waiting, recipient *state.Task) string {
	what := "a notebook, shell or server"
	if ex.RunsToCompletion(waiting) {
		what = "a wide job that was interrupted or has waited long"
	}
	return "while " + what + " is queued for such GPUs (" + ex.nameFor(waiting, recipient) + ")"
}
