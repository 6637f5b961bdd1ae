package engine

import (
	"cmp"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/elastic"
	"github.com/gpupool/gpupool/internal/core/engine/booking"
	"github.com/gpupool/gpupool/internal/core/recall"
	"github.com/gpupool/gpupool/internal/core/work"
)

// lifecycle performs the actions on leases that policies decide on: start, stop, park, resize,
// restart and recall. Each emits facts and sends the desired state to the lease's site.
type lifecycle struct {
	*step
	bookings   *booking.Calendar
	pools      *poolStore
	quarantine *quarantine
}

// place gives a queued task a lease on parts.
func (lc *lifecycle) place(t *Task, parts []work.Part, b Backfill) {
	epoch := t.Epoch + 1
	lc.emit(Placed{Task: t.ID, Epoch: epoch, Parts: parts, Backfill: b})
	lc.emit(Became{t.ID, work.Starting, placedAfter(lc.now.Sub(t.Queued))})
	for i, p := range t.lease.Parts {
		if p.Phase == PhaseCarving {
			lc.send(t.lease, i, work.Carve)
		}
	}
	lc.quarantine.startProbation(t.lease)
	lc.advance(t.lease)
}

// placedAfter and runsAfter avoid fmt, which would take as long as the placement itself.
func placedAfter(waited time.Duration) work.Reason {
	if waited == 0 {
		return work.Reason{Code: work.Placed, Msg: "placed after 0s; creating its slices"}
	}
	return work.Reason{Code: work.Placed, Msg: "placed after " + inMillis(waited) + "; creating its slices"}
}

func runsAfter(waited, took time.Duration) work.Reason {
	return work.Reason{Code: work.Running, Msg: "queued for " + inMillis(waited) + "; start-up took " + inMillis(took)}
}

func inMillis(d time.Duration) string { return d.Round(time.Millisecond).String() }

// advance starts the members once all parts are ready, and marks the task running once all members run.
func (lc *lifecycle) advance(l *Lease) {
	t := l.task
	if l.Runs != 0 && !l.Closing && t.State == work.Parked {
		if l.Parts[0].Phase == PhaseResuming {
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
	if slices.ContainsFunc(l.Parts, pending) {
		return
	}
	lc.emit(Became{t.ID, work.StateRunning, runsAfter(l.Since.Sub(t.Queued), lc.now.Sub(l.Since))})
	if t.Spec.External() {
		lc.emit(Renewed{t.ID, l.Epoch, lc.now.Add(t.Spec.LeaseTTL)})
		l.renewedAt = lc.now
	}
}

// close stops a lease's members and frees its slices. When none runs any more, the task's state becomes then.
func (lc *lifecycle) close(l *Lease, then work.State, why work.Reason) {
	t := l.task
	var buf [8]Phase // avoids an allocation for most leases
	before := buf[:0]
	for _, p := range l.Parts {
		before = append(before, p.Phase)
	}
	if !l.Closing {
		l.notice.unsignalled = lc.now
	}
	if then == work.Queued && t.OnEndOf != 0 && why.Code == work.HostLost && t.State != work.Starting {
		then, why = work.Failed, work.Reasonf(why.Code, "its host went down, and an on-end command runs at most once")
	}
	interrupted := then == work.Queued && why.Code == work.HostLost && !l.Closing && t.State != work.Starting
	if then == work.Queued && t.State == work.StateRunning {
		lc.emit(Became{t.ID, work.Yielding, why})
	}
	lc.emit(Closing{l.Task, l.Epoch, then, why, interrupted})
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

// closeLost closes a lease whose hardware is gone: a task is requeued, and an external lease fails.
func (lc *lifecycle) closeLost(l *Lease, why work.Reason) {
	if l.task.Spec.External() {
		lc.close(l, work.Failed, why)
		return
	}
	lc.close(l, work.Queued, why)
}

// finishClose moves the task on once no member of its closing lease runs. A member on a host that is down does not
// delay it: epochs fence it off, and it is stopped when the host returns.
func (lc *lifecycle) finishClose(l *Lease) {
	if l.Settled || slices.ContainsFunc(l.Parts, func(p *Part) bool { return p.Phase.live() && lc.cluster.Hosts[p.Host].Up }) {
		return
	}

	if why, is := l.finished(); is {
		lc.emit(Became{l.Task, work.Succeeded, why})
		return
	}
	lc.emit(Became{l.Task, l.Then, l.Reason})
}

func (lc *lifecycle) free(l *Lease, i int) {
	if len(l.Parts[i].Slices) == 0 {
		lc.emit(Freed{l.owner(i)})
		return
	}
	lc.send(l, i, work.Free)
}

// send queues a command for the site of a part.
func (lc *lifecycle) send(l *Lease, i int, do work.Do) {
	p := l.Parts[i]
	h := &lc.cluster.Hosts[p.Host].Info
	w := work.Want{Do: do, Site: h.Driver, Host: h.Name, Owner: l.processOwner(i)}
	switch {
	case do.OfSlices():
		w.Owner = l.owner(i)
	case !p.Phase.Halted() && p.Phase != PhaseCarving:
		w.On = l.owner(i)
	}
	switch do {
	case work.Carve, work.Resize:
		w.Tenant = l.task.Spec.Tenant
		w.User = l.task.Spec.User
		w.Turns = p.TimeSliced
		w.Slices = p.Slices
		w.GPUIDs = lc.gpuIDs(p.Slices)
		if do == work.Resize {
			w.Slices = p.To
		}
	case work.Start:
		w.Spec = l.task.Spec
		w.Array = l.task.Array
		w.Index = l.task.Index
		w.Slices = p.Slices
		w.Devices = p.Devices
		if l.task.Spec.Request.MemMiB == 0 && len(h.GPUs) > 0 {
			w.MemoryShare = h.MemMiB * int64(p.Milli()) / int64(1000*len(h.GPUs))
		}
		if len(l.Parts) > 1 {
			for _, peer := range l.Parts {
				w.Hosts = append(w.Hosts, lc.cluster.Hosts[peer.Host].Info.Name)
			}
		}
	case work.Resume:
		w.Devices = p.Devices
		w.Was = lc.gpuIDs(l.task.Home)
	case work.Stop:
		w.Grace = lc.grace(l.task)
		l.signalledAt = cmp.Or(l.signalledAt, lc.now)
		if l.Then == work.Queued { // it will run again, and may checkpoint on its own signal
			w.Signal = l.task.Spec.Signal
		}
	}
	lc.out.Commands = append(lc.out.Commands, w)
}

// resend repeats the command that a part's phase is waiting on.
func (lc *lifecycle) resend(l *Lease, i int) {
	p := l.Parts[i]
	if l.mayRun(p) && p.Phase != PhaseStarting && p.Phase != PhaseStopping { // those commands report the exit anyway
		lc.watchProgram(l, i)
	}
	switch p.Phase {
	case PhaseCarving:
		lc.send(l, i, work.Carve)
	case PhaseStarting:
		lc.send(l, i, work.Start)
	case PhaseRunning:
		if p.To != nil {
			lc.send(l, i, work.Resize)
		}
	case PhaseStopping:
		lc.send(l, i, work.Stop)
	case PhaseSuspending:
		lc.send(l, i, work.Suspend)
	case PhaseResuming:
		lc.send(l, i, work.Resume)
	case PhaseVacating, PhaseFreeing:
		if p.Retry <= lc.now { // otherwise its timer retries
			lc.send(l, i, work.Free)
		}
	}
}

// watchProgram asks to be told when a program ends, and resumes one that may be suspended by mistake.
func (lc *lifecycle) watchProgram(l *Lease, i int) {
	lc.send(l, i, work.Watch)
	if l.mayBeSuspended(l.Parts[i]) {
		lc.send(l, i, work.Resume)
	}
}

// preempt carries out the action that was chosen for a victim. preemptor is 0 if there is none.
func (lc *lifecycle) preempt(r recall.Victim, why work.Reason, preemptor work.TaskID) {
	v := lc.tasks[r.Task]
	switch r.Action {
	case alreadyLeaving:
	case work.MoveResize:
		lc.resizeInPlace(v, r.ShrinkTo, why)
	case work.MovePark:
		idle := v.Use.Kind == elastic.Idle
		lc.park(v, why, preemptor)
		if !idle {
			lc.emit(Woken{v.ID, "the scheduler, because it was not idle"})
		}
	case work.MoveRestart:
		lc.announceRestart(v, Plan{Move: r.Action, To: r.RestartAs, For: preemptor, Reason: why})
	case work.MoveAway:
		lc.announceRestart(v, Plan{Move: r.Action, To: v.Size, For: preemptor, Reason: why})
	default:
		if v.lease.external() {
			lc.recallLease(v.lease, why, preemptor)
			return
		}
		lc.close(v.lease, work.Queued, why)
	}
}

// evict preempts a lease without a preemptor, for a drain or a booking.
func (lc *lifecycle) evict(l *Lease, action work.MoveKind, why work.Reason) {
	if !l.external() {
		why.Msg += "; it is requeued and keeps its queue position"
	}
	lc.preempt(recall.Victim{Owner: l.owner(0), Offer: recall.Offer{Action: action}}, why, 0)
}

// abandonPreemption drops the reservation that relied on v, so that its preemptor chooses again.
func (lc *lifecycle) abandonPreemption(v *Task) {
	if t := lc.pools.preemptorOf(v.ID); t != nil {
		t.nextPreemptAt = 0
		lc.emit(Reserved{Task: t.ID})
	}
}

// park suspends a task. preemptor is 0 if there is none.
func (lc *lifecycle) park(t *Task, why work.Reason, preemptor work.TaskID) {
	lc.emit(Suspending{Owner: t.lease.owner(0), Reason: why, For: preemptor})
	lc.send(t.lease, 0, work.Suspend)
}

// parkOrEnd takes the GPUs of a task that has reached an idle limit.
func (lc *lifecycle) parkOrEnd(t *Task, why work.Reason, resumeHint string) {
	if lc.parkable(t) && t.FailedMoves == 0 {
		why.Msg = "parked because " + why.Msg + resumeHint
		lc.park(t, why, 0)
		return
	}
	why.Msg = "stopped because " + why.Msg
	lc.close(t.lease, work.StateCancel, why)
}

// resumeInPlace resumes a suspended task on the slices that it still holds.
func (lc *lifecycle) resumeInPlace(l *Lease) {
	lc.emit(Resuming{l.owner(0)})
	lc.send(l, 0, work.Resume)
}

// vacate frees the slices of a suspended task. f holds what the suspend revealed, if anything.
func (lc *lifecycle) vacate(l *Lease, f Suspended) {
	t := l.task
	f.Owner = l.owner(0)
	f.MemMiB = lc.gpuMemory(t)
	lc.emit(f)
	if t.State != work.Parked {
		lc.emit(Became{t.ID, work.Parked, t.Reason})
	}
	lc.send(l, 0, work.Free)
}

// abortWake frees the slices on which a woken task could not resume. It stays parked and queued.
func (lc *lifecycle) abortWake(l *Lease, why string) {
	lc.emit(MoveFailed{l.Task, work.MoveWake, why})
	lc.vacate(l, Suspended{})
}

// resizeInPlace changes the size of a task's slices without restarting it.
func (lc *lifecycle) resizeInPlace(t *Task, to []work.Slice, why work.Reason) {
	lc.emit(Resizing{t.lease.owner(0), to, why})
	lc.send(t.lease, 0, work.Resize)
}

func (lc *lifecycle) announceRestart(t *Task, plan Plan) {
	plan.At = lc.now.Add(t.restartNotice())
	_, plan.Price = lc.restartCost(t)
	lc.emit(Planned{t.ID, plan})
}

// restart requeues a task with another size. Nothing needs undoing if that fails: it waits like any other.
func (lc *lifecycle) restart(t *Task, move work.MoveKind, to *work.Request, why work.Reason) {
	if move != work.MoveAway {
		lc.emit(Sized{t.ID, to, t.SizedBy})
	}
	lc.close(t.lease, work.Queued, why)
}

// releaseHint is appended to the reason of a recalled lease until its deadline.
func releaseHint(deadline work.Time) string {
	return ": release it before " + deadline.Std().Format(time.TimeOnly) + " UTC, when it is revoked, and request a new lease"
}

// recallLease asks an external client to return its lease within its grace period.
func (lc *lifecycle) recallLease(l *Lease, why work.Reason, preemptor work.TaskID) {
	if l.Recalled {
		return
	}
	at := lc.now.Add(l.task.returnWithin())
	why.Msg += releaseHint(at)
	lc.emit(Renewed{l.Task, l.Epoch, at})
	lc.emit(Recalled{Task: l.Task, Epoch: l.Epoch, Reason: why, For: preemptor})
}

// cancelRecall withdraws a recall that is no longer needed.
func (lc *lifecycle) cancelRecall(l *Lease, why string) {
	if l.Recalled && !l.Closing && !lc.recallNeeded(l) {
		lc.emit(Recalled{Task: l.Task, Epoch: l.Epoch, Off: true, Reason: work.Reasonf(work.Running, "%s: the lease can be renewed again", why)})
	}
}

// cancelRecalls withdraws the recalls whose preemptors were placed elsewhere or left the queue.
func (lc *lifecycle) cancelRecalls() {
	for id := range lc.pools.reprieved.drain {
		if t := lc.tasks[id]; t != nil && t.lease != nil {
			lc.cancelRecall(t.lease, "the preemption was cancelled")
		}
	}
}

func (lc *lifecycle) recallNeeded(l *Lease) bool {
	return lc.mustVacate(l) || l.For != 0 && lc.pools.preemptorOf(l.Task) != nil
}

// mustVacate reports whether a GPU of the lease is being drained or is booked by another tenant now.
func (lc *lifecycle) mustVacate(l *Lease) bool {
	return lc.onDrainingGPU(l) || slices.ContainsFunc(lc.bookings.All(), func(b *booking.Entry) bool { return lc.now >= b.From && slices.Contains(lc.intruders(b), l) })
}

// intruders lists the preemptible leases of other tenants on a booking's GPUs.
func (lc *lifecycle) intruders(b *booking.Entry) (out []*Lease) {
	for _, n := range lc.bookings.GPUs(b) {
		for _, l := range lc.leasesOnGPU(n) {
			if l.task.Spec.Tenant != b.Tenant && !l.Closing && !l.task.nonPreemptible() && !slices.Contains(out, l) {
				out = append(out, l)
			}
		}
	}
	return out
}
