package lease

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine/calendar"
	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/recall"
	"github.com/gpupool/gpupool/internal/core/work"
)

// Lifecycle performs the actions on leases that policies decide on: it starts, stops, parks, resizes and restarts them,
// and asks external clients to release theirs. Each action emits facts (journaled state changes) and sends commands to
// the lease's site, the backend that manages its host.
//
// A lease is one allocation of a task, with one part for each gang member. Its epoch numbers it among the leases of
// that task. To park a task is to suspend its process and free its GPUs; waking it resumes the process on a new lease.
// Only tasks with one member are parked or resized in place, which is why those actions address member 0.
type Lifecycle struct {
	*state.Step
	bookings   *calendar.Calendar
	pools      *state.PoolStore
	Quarantine *Quarantine
}

// NewLifecycle takes the stores and components that it uses.
func NewLifecycle(st *state.Step, s *state.Stores, q *Quarantine) *Lifecycle {
	return &Lifecycle{Step: st, bookings: s.Bookings, pools: s.Pools, Quarantine: q}
}

// Place gives a queued task a lease on f.Parts, one for each gang member, and asks for their GPU slices to be created.
// It fills in the task and epoch of f.
func (lc *Lifecycle) Place(t *state.Task, f state.Placed) {
	f.Task = t.ID
	f.Epoch = t.Epoch + 1
	lc.Emit(f)
	lc.Emit(state.StateChanged{Task: t.ID, State: work.Starting, Reason: placedReason(lc.Now.Sub(t.QueuedAt))})
	for i, p := range t.CurrentLease.Parts {
		if p.Phase == state.PhaseCreatingSlices {
			lc.Send(t.CurrentLease, i, work.CreateSlices)
		}
	}
	lc.Quarantine.StartProbation(t.CurrentLease) // On a GPU with recent crashes, this task is the test, and others are kept off.
	lc.advance(t.CurrentLease)
}

// placedReason and runningReason avoid fmt, which would take as long as the placement itself.
func placedReason(waited time.Duration) work.Reason {
	if waited == 0 {
		return work.Reason{Code: work.Placed, Msg: "placed after 0s; creating its slices"}
	}
	return work.Reason{Code: work.Placed, Msg: "placed after " + formatMillis(waited) + "; creating its slices"}
}

func runningReason(waited, startup time.Duration) work.Reason {
	return work.Reason{Code: work.Running, Msg: "queued for " + formatMillis(waited) + "; start-up took " + formatMillis(startup)}
}

func formatMillis(d time.Duration) string { return d.Round(time.Millisecond).String() }

// advance starts the members once all parts are ready, and marks the task running once all members run.
func (lc *Lifecycle) advance(l *state.Lease) {
	t := l.OwningTask
	// A woken task already has a process, which is resumed instead of started.
	if l.ResumedFromEpoch != 0 && !l.Closing && t.IsParked() {
		if l.Phase() == state.PhaseResuming {
			lc.Send(l, 0, work.Resume)
		}
		return
	}

	if l.Closing || t.State != work.Starting {
		return
	}
	for i, p := range l.Parts {
		if p.Phase == state.PhaseStarting {
			lc.Send(l, i, work.Start)
		}
	}

	pending := func(p *state.Part) bool { return p.Phase != l.ActivePhase() && p.Phase != state.PhaseEnded }
	if l.HasPart(pending) {
		return
	}
	lc.Emit(state.StateChanged{Task: t.ID, State: work.StateRunning, Reason: runningReason(l.Since.Sub(t.QueuedAt), lc.Now.Sub(l.Since))})
	if t.Spec.IsExternalLease() {
		lc.Emit(state.Renewed{Task: t.ID, Epoch: l.Epoch, Expires: lc.Now.Add(t.Spec.LeaseTTL)})
		lc.Renew(l)
	}
}

// Renew restarts the TTL of an external client's lease. It is not journaled, and moves no timer.
func (lc *Lifecycle) Renew(l *state.Lease) { l.RenewedAt = lc.Now }

// Close stops a lease's members and frees its slices. Once all members have stopped, the task enters nextState.
func (lc *Lifecycle) Close(l *state.Lease, nextState work.State, reason work.Reason) {
	t := l.OwningTask

	// Remember the phases, to find out below which of them changed.
	var buf [8]state.Phase // avoids an allocation for most leases
	before := buf[:0]
	for _, p := range l.Parts {
		before = append(before, p.Phase)
	}
	if !l.Closing {
		l.Notice.ClosedWithoutSignalAt = lc.Now // Lease.Finished needs this to recognise an exit before the stop signal.
	}

	// A task that loses its host after the state Starting may already have run. If it is the on-end command of another
	// task (OnEndOf), it fails instead of being requeued, so that it never runs twice.
	if nextState == work.Queued && t.OnEndOf != 0 && reason.Code == work.HostLost && t.State != work.Starting {
		nextState, reason = work.Failed, reason.Code.Reasonf("its host went down, and an on-end command runs at most once")
	}

	if nextState == work.Queued && failsInsteadOfRequeue(t) {
		reason = withoutRequeue(reason)
	}

	// For any other task, such an attempt counts as interrupted, unless its lease was already closing.
	interrupted := nextState == work.Queued && reason.Code == work.HostLost && !l.Closing && t.State != work.Starting
	if nextState == work.Queued && t.IsRunning() {
		lc.Emit(state.StateChanged{Task: t.ID, State: work.Yielding, Reason: reason}) // Yielding means that it is stopping to be requeued.
	}
	lc.Emit(state.LeaseClosing{Task: l.Task, Epoch: l.Epoch, NextState: nextState, Reason: reason, Interrupted: interrupted})

	// Emitting LeaseClosing has updated the phases. Send a command only for the parts whose phase changed.
	for i, p := range l.Parts {
		if p.Phase == before[i] {
			continue
		}
		switch p.Phase {
		case state.PhaseStopping:
			lc.Send(l, i, work.Stop)
		case state.PhaseFreeing:
			lc.free(l, i)
		}
	}
	lc.finishClose(l)
}

// RequeueOrFailLost closes a lease whose hardware is gone: a task is requeued, and an external lease fails.
func (lc *Lifecycle) RequeueOrFailLost(l *state.Lease, reason work.Reason) {
	if l.OwningTask.Spec.IsExternalLease() {
		lc.Close(l, work.Failed, reason)
		return
	}
	lc.Close(l, work.Queued, reason)
}

// finishClose moves the task to its next state once all members of its closing lease have stopped. It does not wait for
// members on hosts that are down: their stale epoch fences them off, and they are stopped when the host returns.
func (lc *Lifecycle) finishClose(l *state.Lease) {
	// A detached lease is no longer its task's current one, so it must not change the task's state.
	if l.Detached || l.HasPart(func(p *state.Part) bool { return p.Phase.Live() && lc.HostAt(p.Host).Up }) {
		return
	}

	if reason, finished := l.Finished(); finished {
		lc.Emit(state.StateChanged{Task: l.Task, State: work.Succeeded, Reason: reason})
		return
	}
	next := l.NextState
	if next == work.Queued && failsInsteadOfRequeue(l.OwningTask) {
		next = work.Failed
	}
	lc.Emit(state.StateChanged{Task: l.Task, State: next, Reason: l.Reason})
}

// failsInsteadOfRequeue reports whether a task has run, and must not run again. It is stopped like one that is requeued, so
// it gets its checkpoint signal, and succeeds if it turns out to have finished.
func failsInsteadOfRequeue(t *state.Task) bool {
	return t.Spec.ForbidsRequeue() && t.State != work.Starting
}

// withoutRequeue rewords the reason of a requeue for a task that fails instead. Such reasons end with what happens next.
func withoutRequeue(reason work.Reason) work.Reason {
	const ending = "; it fails, because it was submitted with --no-requeue"
	cause := strings.TrimSuffix(reason.Msg, ending)
	for _, next := range []string{"; it is requeued", ": it is requeued", ", at the back of the queue"} {
		cause, _, _ = strings.Cut(cause, next)
	}
	if by, isOnRequest := strings.CutPrefix(cause, "requeued by "); isOnRequest {
		cause = "stopped by " + by
	}
	reason.Msg = strings.Replace(cause, ", so it is requeued", "", 1) + ending
	return reason
}

func (lc *Lifecycle) free(l *state.Lease, i int) {
	if len(l.Parts[i].Slices) == 0 {
		lc.Emit(state.Freed{Owner: l.Owner(i)})
		return
	}
	lc.Send(l, i, work.Free)
}

// Send queues a command for the site of a part.
func (lc *Lifecycle) Send(l *state.Lease, member int, action work.Action) {
	p := l.Parts[member]
	h := &lc.HostAt(p.Host).Info
	command := work.Command{Action: action, Site: h.Driver, Host: h.Name, Owner: l.ProcessOwner(member)}

	// After a wake, slices belong to the new lease's epoch, while the process is still known by its original one.
	switch {
	case action.AppliesToSlices():
		command.Owner = l.Owner(member)
	case !p.Phase.MayBeSuspended() && p.Phase != state.PhaseCreatingSlices:
		command.SlicesOwner = l.Owner(member)
	}

	switch action {
	case work.CreateSlices, work.Resize:
		command.Tenant = l.Tenant()
		command.Spec = l.OwningTask.Spec
		command.TimeSlicing = p.TimeSliced || slices.ContainsFunc(p.Slices, lc.SharedBetweenTenants)
		command.Slices = p.Slices
		command.GPUIDs = lc.GPUIDs(p.Slices)
		if action == work.Resize {
			command.Slices = p.ResizeTo
		}
	case work.Start:
		command.Spec = l.OwningTask.Spec
		command.Array = l.OwningTask.Array
		command.Index = l.OwningTask.Index
		command.Slices = p.Slices
		command.Devices = p.Devices
		// If the task requests no host memory, its share of that is in proportion to its share of the host's GPUs.
		if l.OwningTask.Spec.Request.MemMiB == 0 && len(h.GPUs) > 0 {
			milli := p.Milli()
			if l.OwningTask.WantsOneGPUForModels() { // It may have begun beside a job, and grows when that ends.
				milli = 1000
			}
			command.HostMemoryShareMiB = h.MemMiB * int64(milli) / int64(1000*len(h.GPUs))
		}
		if len(l.Parts) > 1 {
			for _, peer := range l.Parts {
				command.Hosts = append(command.Hosts, lc.HostAt(peer.Host).Info.Name)
			}
		}
	case work.Resume:
		command.Devices = p.Devices
		command.PreviousGPUs = lc.GPUIDs(l.OwningTask.OriginalSlices)
	case work.Stop:
		command.Grace = lc.Grace(l.OwningTask)
		l.SignalledAt = cmp.Or(l.SignalledAt, lc.Now)
		if l.NextState == work.Queued { // it will run again, so send its configured signal to let it checkpoint
			command.Signal = l.OwningTask.Spec.Signal
		}
	}
	lc.Out.Commands = append(lc.Out.Commands, command)
}

// Resend repeats the command that a part's phase is waiting on.
func (lc *Lifecycle) Resend(l *state.Lease, i int) {
	p := l.Parts[i]
	if l.MayHaveProcess(p) && p.Phase != state.PhaseStarting && p.Phase != state.PhaseStopping { // those commands report the exit anyway
		lc.watchProcess(l, i)
	}
	switch p.Phase {
	case state.PhaseCreatingSlices:
		lc.Send(l, i, work.CreateSlices)
	case state.PhaseStarting:
		lc.Send(l, i, work.Start)
	case state.PhaseRunning:
		if p.ResizeTo != nil {
			lc.Send(l, i, work.Resize)
		}
	case state.PhaseStopping:
		lc.Send(l, i, work.Stop)
	case state.PhaseSuspending:
		lc.Send(l, i, work.Suspend)
	case state.PhaseResuming:
		lc.Send(l, i, work.Resume)
	case state.PhaseVacating, state.PhaseFreeing:
		if p.RetryAt <= lc.Now { // otherwise its timer retries
			lc.Send(l, i, work.Free)
		}
	}
}

// watchProcess asks the site to report when a member's process exits, and resumes the process if a failed park may have
// left it suspended.
func (lc *Lifecycle) watchProcess(l *state.Lease, i int) {
	lc.Send(l, i, work.Watch)
	if l.MayBeSuspended(l.Parts[i]) {
		lc.Send(l, i, work.Resume)
	}
}

// Preempt carries out the action that was chosen for a victim. preemptor is 0 if there is none.
func (lc *Lifecycle) Preempt(r recall.Victim, reason work.Reason, preemptor work.TaskID) {
	v := lc.Tasks[r.Task]
	switch r.Action {
	case state.AlreadyLeaving: // Its lease is being released anyway.
	case work.MoveResizeInPlace:
		lc.ResizeInPlace(v, r.ShrinkTo, reason)
	case work.MovePark:
		idle := v.IsIdle()
		lc.Park(v, reason, preemptor)
		if !idle { // A busy task needs GPUs again at once, so it queues for them when it has been parked.
			lc.Emit(state.WakeRequested{Task: v.ID, By: "the scheduler, because it was not idle"})
		}
	case work.MoveResizeByRestart:
		lc.AnnounceRestart(v, state.RestartPlan{Move: r.Action, To: r.RestartAs, Preemptor: preemptor, Reason: reason})
	case work.MoveMigrate:
		lc.AnnounceRestart(v, state.RestartPlan{Move: r.Action, To: v.ResizedRequest, Preemptor: preemptor, Reason: reason})
	default:
		if v.CurrentLease.External() {
			lc.requestRelease(v.CurrentLease, reason, preemptor)
			return
		}
		lc.Close(v.CurrentLease, work.Queued, reason)
	}
}

// Evict preempts a lease without a preemptor, for a drain or a booking.
func (lc *Lifecycle) Evict(l *state.Lease, action work.MoveKind, reason work.Reason) {
	if !l.External() {
		reason.Msg += "; it is requeued and keeps its queue position"
	}
	lc.Preempt(recall.Victim{Owner: l.Owner(0), Candidate: recall.Candidate{Action: action}}, reason, 0)
}

// AbandonPreemption drops the reservation that relied on v, so that its preemptor chooses again.
func (lc *Lifecycle) AbandonPreemption(v *state.Task) {
	if t := lc.pools.PreemptorOf(v.ID); t != nil {
		t.NextPreemptAt = 0
		lc.Emit(state.ReservationSet{Task: t.ID}) // Without parts, this cancels the reservation.
	}
}

// Park suspends a task. preemptor is 0 if there is none.
func (lc *Lifecycle) Park(t *state.Task, reason work.Reason, preemptor work.TaskID) {
	lc.Emit(state.Suspending{Owner: t.CurrentLease.Owner(0), Reason: reason, Preemptor: preemptor, IdleSince: t.IdleSince()})
	lc.Send(t.CurrentLease, 0, work.Suspend)
}

// resumeInPlace resumes a suspended task on the slices that it still holds.
func (lc *Lifecycle) resumeInPlace(l *state.Lease) {
	lc.Emit(state.Resuming{Owner: l.Owner(0)})
	lc.Send(l, 0, work.Resume)
}

// vacate frees the slices of a suspended task. It fills in the owner and memory size of f and emits it; the caller may
// set the other fields.
func (lc *Lifecycle) vacate(l *state.Lease, f state.Suspended) {
	t := l.OwningTask
	f.Owner = l.Owner(0)
	f.MemMiB = lc.MemoryToPark(t)
	lc.Emit(f)
	if !t.IsParked() {
		lc.Emit(state.StateChanged{Task: t.ID, State: work.Parked, Reason: t.Reason})
	}
	lc.Send(l, 0, work.Free)
}

// abortWake frees the slices on which a woken task could not resume. It stays parked and queued.
func (lc *Lifecycle) abortWake(l *state.Lease, reason string) {
	lc.Emit(state.MoveFailed{Task: l.Task, Move: work.MoveWake, Err: reason})
	lc.vacate(l, state.Suspended{})
}

// ResizeInPlace changes the size of a task's slices without restarting it.
func (lc *Lifecycle) ResizeInPlace(t *state.Task, to []work.Slice, reason work.Reason) {
	lc.Emit(state.Resizing{Owner: t.CurrentLease.Owner(0), Slices: to, Reason: reason})
	lc.Send(t.CurrentLease, 0, work.Resize)
}

// AnnounceRestart gives a task its notice of a restart.
func (lc *Lifecycle) AnnounceRestart(t *state.Task, plan state.RestartPlan) {
	plan.At = lc.Now.Add(t.RestartNotice())
	_, plan.Cost = lc.RestartCost(t)
	lc.Emit(state.RestartPlanned{Task: t.ID, PlannedRestart: plan})
}

// Restart requeues a task so that it starts with a new size or placement. No rollback is needed: if the task does not
// fit, it stays queued.
func (lc *Lifecycle) Restart(t *state.Task, move work.MoveKind, to *work.Request, reason work.Reason) {
	if move != work.MoveMigrate {
		lc.Emit(state.SizeSet{Task: t.ID, Request: to, By: t.SizePinnedBy})
	}
	lc.Close(t.CurrentLease, work.Queued, reason)
}

// ReleaseHint is appended to the reason of a lease whose client has been asked to release it.
func ReleaseHint(deadline work.Time) string {
	return ": release it before " + deadline.Std().Format(time.TimeOnly) + " UTC, when it is revoked, and request a new lease"
}

// requestRelease asks an external client to return its lease within its grace period.
func (lc *Lifecycle) requestRelease(l *state.Lease, reason work.Reason, preemptor work.TaskID) {
	if l.ReleaseRequested {
		return
	}
	at := lc.Now.Add(l.OwningTask.ReleaseGrace())
	reason.Msg += ReleaseHint(at)
	lc.Emit(state.Renewed{Task: l.Task, Epoch: l.Epoch, Expires: at}) // The lease now expires at the deadline, even if that shortens it.
	lc.Emit(state.ReleaseRequested{Task: l.Task, Epoch: l.Epoch, Reason: reason, Preemptor: preemptor})
}

// CancelReleaseRequest withdraws a release request that is no longer needed.
func (lc *Lifecycle) CancelReleaseRequest(l *state.Lease, reason string) {
	if l.ReleaseRequested && !l.Closing && !lc.ReleaseStillNeeded(l) {
		lc.Emit(state.ReleaseRequested{
			Task:      l.Task,
			Epoch:     l.Epoch,
			Cancelled: true,
			Reason:    work.Running.Reasonf("%s: the lease can be renewed again", reason),
		})
	}
}

// CancelReleaseRequests withdraws the release requests whose preemptors were placed elsewhere or left the queue.
func (lc *Lifecycle) CancelReleaseRequests() {
	for id := range lc.pools.ReleasedVictims.Drain {
		if t := lc.Tasks[id]; t != nil && t.CurrentLease != nil {
			lc.CancelReleaseRequest(t.CurrentLease, "the preemption was cancelled")
		}
	}
}

// ReleaseStillNeeded reports whether the cause of a request to release a lease still holds.
func (lc *Lifecycle) ReleaseStillNeeded(l *state.Lease) bool {
	return lc.mustVacate(l) || l.Preemptor != 0 && lc.pools.PreemptorOf(l.Task) != nil
}

// mustVacate reports whether a GPU of the lease is being drained or is booked by another tenant now.
func (lc *Lifecycle) mustVacate(l *state.Lease) bool {
	return lc.OnDrainingGPU(l) || slices.ContainsFunc(lc.bookings.All(), func(b *calendar.Entry) bool {
		return lc.Now >= b.From && slices.Contains(lc.ConflictingLeases(b), l)
	})
}

// ConflictingLeases lists the preemptible leases of other tenants on a booking's GPUs.
// Any external lease counts, because it can only have started there subject to the booking; see DistantBooking.
func (lc *Lifecycle) ConflictingLeases(b *calendar.Entry) (out []*state.Lease) {
	for _, n := range lc.bookings.GPUs(b) {
		for _, l := range lc.LeasesOnGPU(n) {
			if l.Tenant() != b.Tenant && !l.Closing && !l.OwningTask.Spec.NoPreempt && !slices.Contains(out, l) {
				out = append(out, l)
			}
		}
	}
	return out
}

// SpecChangeFromCurrent returns a change that keeps the task's current settings, for the caller to modify. If pool is
// not empty, it moves the task to that pool.
func SpecChangeFromCurrent(t *state.Task, pool string) state.SpecChanged {
	return state.SpecChanged{
		Task:               t.ID,
		Pool:               pool,
		Priority:           t.Spec.Priority,
		MaxRuntime:         t.Spec.MaxRuntime,
		TTL:                t.Spec.TTL,
		RuntimeLimitExempt: t.Spec.RuntimeLimitExempt,
		PriorityGranted:    t.PriorityGranted,
		Amended:            true,
	}
}
