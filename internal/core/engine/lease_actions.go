package engine

import (
	"cmp"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine/booking"
	"github.com/gpupool/gpupool/internal/core/recall"
	"github.com/gpupool/gpupool/internal/core/work"
)

// lifecycle performs the actions on leases that policies decide on: it starts, stops, parks, resizes and restarts them,
// and asks external clients to release theirs. Each action emits facts (journaled state changes) and sends commands to
// the lease's site, the backend that manages its host.
//
// A lease is one allocation of a task, with one part for each gang member. Its epoch numbers it among the leases of
// that task. To park a task is to suspend its process and free its GPUs; waking it resumes the process on a new lease.
// Only tasks with one member are parked or resized in place, which is why those actions address member 0.
type lifecycle struct {
	*step
	bookings   *booking.Calendar
	pools      *poolStore
	quarantine *quarantine
}

// newLifecycle takes the stores and components that it uses.
func newLifecycle(st *step, s *stores, q *quarantine) *lifecycle {
	return &lifecycle{step: st, bookings: s.bookings, pools: s.pools, quarantine: q}
}

// place gives a queued task a lease on f.Parts, one for each gang member, and asks for their GPU slices to be created.
// It fills in the task and epoch of f.
func (lc *lifecycle) place(t *Task, f Placed) {
	f.Task = t.ID
	f.Epoch = t.Epoch + 1
	lc.emit(f)
	lc.emit(StateChanged{t.ID, work.Starting, placedReason(lc.now.Sub(t.QueuedAt))})
	for i, p := range t.lease.Parts {
		if p.Phase == PhaseCreatingSlices {
			lc.send(t.lease, i, work.CreateSlices)
		}
	}
	lc.quarantine.startProbation(t.lease) // On a GPU with recent crashes, this task is the test, and others are kept off.
	lc.advance(t.lease)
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
func (lc *lifecycle) advance(l *Lease) {
	t := l.task
	// A woken task already has a process, which is resumed instead of started.
	if l.ResumedFromEpoch != 0 && !l.Closing && t.IsParked() {
		if l.phase() == PhaseResuming {
			lc.send(l, 0, work.Resume)
		}
		return
	}

	if l.Closing || t.State != work.Starting {
		return
	}
	for i, p := range l.Parts {
		if p.Phase == PhaseStarting {
			lc.send(l, i, work.Start)
		}
	}

	pending := func(p *Part) bool { return p.Phase != l.activePhase() && p.Phase != PhaseEnded }
	if l.hasPart(pending) {
		return
	}
	lc.emit(StateChanged{t.ID, work.StateRunning, runningReason(l.Since.Sub(t.QueuedAt), lc.now.Sub(l.Since))})
	if t.Spec.IsExternalLease() {
		lc.emit(Renewed{t.ID, l.Epoch, lc.now.Add(t.Spec.LeaseTTL)})
		l.renewedAt = lc.now
	}
}

// close stops a lease's members and frees its slices. Once all members have stopped, the task enters nextState.
func (lc *lifecycle) close(l *Lease, nextState work.State, reason work.Reason) {
	t := l.task

	// Remember the phases, to find out below which of them changed.
	var buf [8]Phase // avoids an allocation for most leases
	before := buf[:0]
	for _, p := range l.Parts {
		before = append(before, p.Phase)
	}
	if !l.Closing {
		l.notice.closedWithoutSignalAt = lc.now // Lease.finished needs this to recognise an exit before the stop signal.
	}

	// A task that loses its host after the state Starting may already have run. If it is the on-end command of another
	// task (OnEndOf), it fails instead of being requeued, so that it never runs twice.
	if nextState == work.Queued && t.OnEndOf != 0 && reason.Code == work.HostLost && t.State != work.Starting {
		nextState, reason = work.Failed, reason.Code.Reasonf("its host went down, and an on-end command runs at most once")
	}

	// For any other task, such an attempt counts as interrupted, unless its lease was already closing.
	interrupted := nextState == work.Queued && reason.Code == work.HostLost && !l.Closing && t.State != work.Starting
	if nextState == work.Queued && t.IsRunning() {
		lc.emit(StateChanged{t.ID, work.Yielding, reason}) // Yielding means that it is stopping to be requeued.
	}
	lc.emit(LeaseClosing{l.Task, l.Epoch, nextState, reason, interrupted})

	// Emitting LeaseClosing has updated the phases. Send a command only for the parts whose phase changed.
	for i, p := range l.Parts {
		if p.Phase == before[i] {
			continue
		}
		switch p.Phase {
		case PhaseStopping:
			lc.send(l, i, work.Stop)
		case PhaseFreeing:
			lc.free(l, i)
		}
	}
	lc.finishClose(l)
}

// requeueOrFailLost closes a lease whose hardware is gone: a task is requeued, and an external lease fails.
func (lc *lifecycle) requeueOrFailLost(l *Lease, reason work.Reason) {
	if l.task.Spec.IsExternalLease() {
		lc.close(l, work.Failed, reason)
		return
	}
	lc.close(l, work.Queued, reason)
}

// finishClose moves the task to its next state once all members of its closing lease have stopped. It does not wait for
// members on hosts that are down: their stale epoch fences them off, and they are stopped when the host returns.
func (lc *lifecycle) finishClose(l *Lease) {
	// A detached lease is no longer its task's current one, so it must not change the task's state.
	if l.Detached || l.hasPart(func(p *Part) bool { return p.Phase.live() && lc.hostAt(p.Host).Up }) {
		return
	}

	if reason, finished := l.finished(); finished {
		lc.emit(StateChanged{l.Task, work.Succeeded, reason})
		return
	}
	lc.emit(StateChanged{l.Task, l.NextState, l.Reason})
}

func (lc *lifecycle) free(l *Lease, i int) {
	if len(l.Parts[i].Slices) == 0 {
		lc.emit(Freed{l.owner(i)})
		return
	}
	lc.send(l, i, work.Free)
}

// send queues a command for the site of a part.
func (lc *lifecycle) send(l *Lease, member int, action work.Action) {
	p := l.Parts[member]
	h := &lc.hostAt(p.Host).Info
	command := work.Command{Action: action, Site: h.Driver, Host: h.Name, Owner: l.processOwner(member)}

	// After a wake, slices belong to the new lease's epoch, while the process is still known by its original one.
	switch {
	case action.AppliesToSlices():
		command.Owner = l.owner(member)
	case !p.Phase.MayBeSuspended() && p.Phase != PhaseCreatingSlices:
		command.SlicesOwner = l.owner(member)
	}

	switch action {
	case work.CreateSlices, work.Resize:
		command.Tenant = l.tenant()
		command.Spec = l.task.Spec
		command.TimeSlicing = p.TimeSliced || slices.ContainsFunc(p.Slices, lc.sharedBetweenTenants)
		command.Slices = p.Slices
		command.GPUIDs = lc.gpuIDs(p.Slices)
		if action == work.Resize {
			command.Slices = p.ResizeTo
		}
	case work.Start:
		command.Spec = l.task.Spec
		command.Array = l.task.Array
		command.Index = l.task.Index
		command.Slices = p.Slices
		command.Devices = p.Devices
		// If the task requests no host memory, its share of that is in proportion to its share of the host's GPUs.
		if l.task.Spec.Request.MemMiB == 0 && len(h.GPUs) > 0 {
			milli := p.Milli()
			if l.task.wantsOneGPUForModels() { // It may have begun beside a job, and grows when that ends.
				milli = 1000
			}
			command.HostMemoryShareMiB = h.MemMiB * int64(milli) / int64(1000*len(h.GPUs))
		}
		if len(l.Parts) > 1 {
			for _, peer := range l.Parts {
				command.Hosts = append(command.Hosts, lc.hostAt(peer.Host).Info.Name)
			}
		}
	case work.Resume:
		command.Devices = p.Devices
		command.PreviousGPUs = lc.gpuIDs(l.task.OriginalSlices)
	case work.Stop:
		command.Grace = lc.grace(l.task)
		l.signalledAt = cmp.Or(l.signalledAt, lc.now)
		if l.NextState == work.Queued { // it will run again, so send its configured signal to let it checkpoint
			command.Signal = l.task.Spec.Signal
		}
	}
	lc.out.Commands = append(lc.out.Commands, command)
}

// resend repeats the command that a part's phase is waiting on.
func (lc *lifecycle) resend(l *Lease, i int) {
	p := l.Parts[i]
	if l.mayHaveProcess(p) && p.Phase != PhaseStarting && p.Phase != PhaseStopping { // those commands report the exit anyway
		lc.watchProcess(l, i)
	}
	switch p.Phase {
	case PhaseCreatingSlices:
		lc.send(l, i, work.CreateSlices)
	case PhaseStarting:
		lc.send(l, i, work.Start)
	case PhaseRunning:
		if p.ResizeTo != nil {
			lc.send(l, i, work.Resize)
		}
	case PhaseStopping:
		lc.send(l, i, work.Stop)
	case PhaseSuspending:
		lc.send(l, i, work.Suspend)
	case PhaseResuming:
		lc.send(l, i, work.Resume)
	case PhaseVacating, PhaseFreeing:
		if p.RetryAt <= lc.now { // otherwise its timer retries
			lc.send(l, i, work.Free)
		}
	}
}

// watchProcess asks the site to report when a member's process exits, and resumes the process if a failed park may have
// left it suspended.
func (lc *lifecycle) watchProcess(l *Lease, i int) {
	lc.send(l, i, work.Watch)
	if l.mayBeSuspended(l.Parts[i]) {
		lc.send(l, i, work.Resume)
	}
}

// preempt carries out the action that was chosen for a victim. preemptor is 0 if there is none.
func (lc *lifecycle) preempt(r recall.Victim, reason work.Reason, preemptor work.TaskID) {
	v := lc.tasks[r.Task]
	switch r.Action {
	case alreadyLeaving: // Its lease is being released anyway.
	case work.MoveResizeInPlace:
		lc.resizeInPlace(v, r.ShrinkTo, reason)
	case work.MovePark:
		idle := v.IsIdle()
		lc.park(v, reason, preemptor)
		if !idle { // A busy task needs GPUs again at once, so it queues for them when it has been parked.
			lc.emit(WakeRequested{v.ID, "the scheduler, because it was not idle"})
		}
	case work.MoveResizeByRestart:
		lc.announceRestart(v, RestartPlan{Move: r.Action, To: r.RestartAs, Preemptor: preemptor, Reason: reason})
	case work.MoveMigrate:
		lc.announceRestart(v, RestartPlan{Move: r.Action, To: v.ResizedRequest, Preemptor: preemptor, Reason: reason})
	default:
		if v.lease.external() {
			lc.requestRelease(v.lease, reason, preemptor)
			return
		}
		lc.close(v.lease, work.Queued, reason)
	}
}

// evict preempts a lease without a preemptor, for a drain or a booking.
func (lc *lifecycle) evict(l *Lease, action work.MoveKind, reason work.Reason) {
	if !l.external() {
		reason.Msg += "; it is requeued and keeps its queue position"
	}
	lc.preempt(recall.Victim{Owner: l.owner(0), Candidate: recall.Candidate{Action: action}}, reason, 0)
}

// abandonPreemption drops the reservation that relied on v, so that its preemptor chooses again.
func (lc *lifecycle) abandonPreemption(v *Task) {
	if t := lc.pools.preemptorOf(v.ID); t != nil {
		t.nextPreemptAt = 0
		lc.emit(ReservationSet{Task: t.ID}) // Without parts, this cancels the reservation.
	}
}

// park suspends a task. preemptor is 0 if there is none.
func (lc *lifecycle) park(t *Task, reason work.Reason, preemptor work.TaskID) {
	lc.emit(Suspending{Owner: t.lease.owner(0), Reason: reason, Preemptor: preemptor, IdleSince: t.idleSince()})
	lc.send(t.lease, 0, work.Suspend)
}

// resumeInPlace resumes a suspended task on the slices that it still holds.
func (lc *lifecycle) resumeInPlace(l *Lease) {
	lc.emit(Resuming{l.owner(0)})
	lc.send(l, 0, work.Resume)
}

// vacate frees the slices of a suspended task. It fills in the owner and memory size of f and emits it; the caller may
// set the other fields.
func (lc *lifecycle) vacate(l *Lease, f Suspended) {
	t := l.task
	f.Owner = l.owner(0)
	f.MemMiB = lc.memoryToPark(t)
	lc.emit(f)
	if !t.IsParked() {
		lc.emit(StateChanged{t.ID, work.Parked, t.Reason})
	}
	lc.send(l, 0, work.Free)
}

// abortWake frees the slices on which a woken task could not resume. It stays parked and queued.
func (lc *lifecycle) abortWake(l *Lease, reason string) {
	lc.emit(MoveFailed{l.Task, work.MoveWake, reason})
	lc.vacate(l, Suspended{})
}

// resizeInPlace changes the size of a task's slices without restarting it.
func (lc *lifecycle) resizeInPlace(t *Task, to []work.Slice, reason work.Reason) {
	lc.emit(Resizing{t.lease.owner(0), to, reason})
	lc.send(t.lease, 0, work.Resize)
}

func (lc *lifecycle) announceRestart(t *Task, plan RestartPlan) {
	plan.At = lc.now.Add(t.restartNotice())
	_, plan.Cost = lc.restartCost(t)
	lc.emit(RestartPlanned{t.ID, plan})
}

// restart requeues a task so that it starts with a new size or placement. No rollback is needed: if the task does not
// fit, it stays queued.
func (lc *lifecycle) restart(t *Task, move work.MoveKind, to *work.Request, reason work.Reason) {
	if move != work.MoveMigrate {
		lc.emit(SizeSet{t.ID, to, t.SizePinnedBy})
	}
	lc.close(t.lease, work.Queued, reason)
}

// releaseHint is appended to the reason of a lease whose client has been asked to release it.
func releaseHint(deadline work.Time) string {
	return ": release it before " + deadline.Std().Format(time.TimeOnly) + " UTC, when it is revoked, and request a new lease"
}

// requestRelease asks an external client to return its lease within its grace period.
func (lc *lifecycle) requestRelease(l *Lease, reason work.Reason, preemptor work.TaskID) {
	if l.ReleaseRequested {
		return
	}
	at := lc.now.Add(l.task.releaseGrace())
	reason.Msg += releaseHint(at)
	lc.emit(Renewed{l.Task, l.Epoch, at}) // The lease now expires at the deadline, even if that shortens it.
	lc.emit(ReleaseRequested{Task: l.Task, Epoch: l.Epoch, Reason: reason, Preemptor: preemptor})
}

// cancelReleaseRequest withdraws a release request that is no longer needed.
func (lc *lifecycle) cancelReleaseRequest(l *Lease, reason string) {
	if l.ReleaseRequested && !l.Closing && !lc.releaseStillNeeded(l) {
		lc.emit(ReleaseRequested{
			Task:      l.Task,
			Epoch:     l.Epoch,
			Cancelled: true,
			Reason:    work.Running.Reasonf("%s: the lease can be renewed again", reason),
		})
	}
}

// cancelReleaseRequests withdraws the release requests whose preemptors were placed elsewhere or left the queue.
func (lc *lifecycle) cancelReleaseRequests() {
	for id := range lc.pools.releasedVictims.drain {
		if t := lc.tasks[id]; t != nil && t.lease != nil {
			lc.cancelReleaseRequest(t.lease, "the preemption was cancelled")
		}
	}
}

func (lc *lifecycle) releaseStillNeeded(l *Lease) bool {
	return lc.mustVacate(l) || l.Preemptor != 0 && lc.pools.preemptorOf(l.Task) != nil
}

// mustVacate reports whether a GPU of the lease is being drained or is booked by another tenant now.
func (lc *lifecycle) mustVacate(l *Lease) bool {
	return lc.onDrainingGPU(l) || slices.ContainsFunc(lc.bookings.All(), func(b *booking.Entry) bool {
		return lc.now >= b.From && slices.Contains(lc.conflictingLeases(b), l)
	})
}

// conflictingLeases lists the preemptible leases of other tenants on a booking's GPUs.
// Any external lease counts, because it can only have started there subject to the booking; see distantBooking.
func (lc *lifecycle) conflictingLeases(b *booking.Entry) (out []*Lease) {
	for _, n := range lc.bookings.GPUs(b) {
		for _, l := range lc.leasesOnGPU(n) {
			if l.tenant() != b.Tenant && !l.Closing && !l.task.Spec.NoPreempt && !slices.Contains(out, l) {
				out = append(out, l)
			}
		}
	}
	return out
}
