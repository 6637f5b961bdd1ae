package engine

import (
	"slices"
	"strconv"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
)

// siteReports handles reports from sites, the backends that create GPU slices and run processes, and the
// timeouts of their commands. Reports may be late or repeated, so each handler first checks the phase of the part (one
// gang member's allocation). An error means that the state is unknown: the part keeps its resources and the site is
// asked again.
//
// Parking suspends a process and frees its slices (PhaseVacating). Waking gives the task a new lease, which has
// ResumedFromEpoch set, and resumes the same process on it.
type siteReports struct {
	*step
	pools      *poolStore
	leases     *leaseStore
	quarantine *quarantine
	lifecycle  *lifecycle
}

// newSiteReports takes the stores and components that it uses.
func newSiteReports(st *step, s *stores, q *quarantine, lc *lifecycle) *siteReports {
	return &siteReports{step: st, pools: s.pools, leases: s.leases, quarantine: q, lifecycle: lc}
}

// Retries back off exponentially between these bounds.
const (
	firstBackoff = 5 * time.Second
	maxBackoff   = 10 * time.Minute
)

func backoff(tries int) time.Duration {
	return min(firstBackoff<<min(tries-1, 20), maxBackoff)
}

// isAllocFailure reports whether c means that the site failed to start a task. Such a task is requeued, never failed. A
// bad command is not an allocation failure: it is reported as a start followed by an exit.
func isAllocFailure(c work.Code) bool {
	return c == work.CreateSlicesFailed || c == work.StartFailed || c == work.AllocTimeout
}

func (sr *siteReports) createSlicesDone(ev CreateSlicesDone) {
	l, p := sr.part(ev.Owner)
	if l == nil || p.Phase != PhaseCreatingSlices {
		return // the lease is closing, or this is a duplicate
	}
	sr.emit(SlicesCreated(ev))
	sr.lifecycle.advance(l)
}

func (sr *siteReports) createSlicesFailed(ev CreateSlicesFailed) {
	l, p := sr.part(ev.Owner)
	if l == nil || p.Phase != PhaseCreatingSlices {
		return
	}
	sr.quarantine.quarantinePart(p, ev.Err)
	if l.ResumedFromEpoch != 0 {
		sr.lifecycle.abortWake(l, "creating its slices failed: "+ev.Err)
		return
	}
	sr.lifecycle.close(l, work.Queued, work.CreateSlicesFailed.Reasonf("creating its slices failed: %s", ev.Err))
}

// progress extends the timeout of a slow start, such as an image pull. It journals at most three extensions per
// AllocTimeout.
func (sr *siteReports) progress(ev Progress) {
	l, p := sr.partOfProcess(ev.Owner)
	if l == nil || l.Closing || (p.Phase != PhaseCreatingSlices && p.Phase != PhaseStarting && p.Phase != PhaseResuming) {
		return
	}
	if sr.now >= max(l.Since, l.LastProgressAt).Add(sr.cfg.AllocTimeout/3) {
		sr.emit(StartProgressed{l.Task, l.Epoch, ev.Message})
	}
}

func (sr *siteReports) allocTimedOut(l *Lease) {
	for _, p := range l.Parts {
		switch p.Phase {
		case PhaseCreatingSlices:
			sr.quarantine.quarantinePart(p, "slices were not created within "+sr.cfg.AllocTimeout.String())
		case PhaseStarting: // so that the next attempt goes elsewhere
			sr.quarantine.quarantinePart(p, "a task did not start on it within "+sr.cfg.AllocTimeout.String())
		}
	}
	if l.ResumedFromEpoch != 0 {
		reason := "not running " + sr.now.Sub(l.Since).String() + " after it was given GPUs again"
		if l.phase() == PhaseCreatingSlices {
			sr.lifecycle.abortWake(l, reason)
		} else { // The process is in an unknown state.
			sr.resumeFailed(ResumeFailed{l.processOwner(0), reason})
		}
		return
	}
	since := "placement"
	if l.LastProgressAt != 0 {
		since = "its last progress"
	}
	sr.lifecycle.close(l, work.Queued, work.AllocTimeout.Reasonf("not running %s after %s", sr.cfg.AllocTimeout, since))
}

func (sr *siteReports) startDone(o work.Owner) {
	l, p := sr.partOfProcess(o)
	if l == nil || p.Phase != PhaseStarting {
		return
	}
	sr.emit(Started{o})
	if !l.Closing {
		sr.advanceIfStarted(l)
	}
}

// advanceIfStarted calls advance once no member is starting, so that no start is sent twice.
func (sr *siteReports) advanceIfStarted(l *Lease) {
	if !l.hasPart(func(p *Part) bool { return p.Phase == PhaseStarting }) {
		sr.lifecycle.advance(l)
	}
}

func (sr *siteReports) startFailed(ev StartFailed) {
	l, p := sr.partOfProcess(ev.Owner)
	if l == nil || !p.Phase.live() {
		return
	}
	sr.memberEnded(l, ev.Owner.Member, work.Exit{LostReason: "never started: " + ev.Err})
	if !l.Closing {
		sr.lifecycle.close(l, work.Queued, work.StartFailed.Reasonf("could not be started: %s", ev.Err))
	} else {
		sr.lifecycle.finishClose(l)
	}
}

func (sr *siteReports) processExited(ev ProcessExited) {
	l, p := sr.partOfProcess(ev.Owner)
	if l == nil || !l.mayHaveProcess(p) {
		return // a duplicate, or no lease owns it
	}
	if p.Phase == PhaseStarting { // the exit overtook the report of its start
		sr.emit(Started{ev.Owner})
		sr.advanceIfStarted(l)
	}

	beforeStopSignal := ev.Exit.BeforeStopSignal
	ev.Exit.BeforeStopSignal = false // it is not journaled
	sr.memberEnded(l, ev.Owner.Member, ev.Exit)
	if l.Closing {
		// A program may exit with code 0 in response to the stop signal, without having finished its work. Clearing
		// closedWithoutSignalAt records that a member may have received the signal, so code 0 does not prove success.
		if !beforeStopSignal {
			l.notice.closedWithoutSignalAt = 0
		}
		sr.lifecycle.finishClose(l)
		return
	}

	if ev.Exit.KilledExternally {
		sr.requeueInterrupted(l, exitReason(l, ev.Exit))
		return
	}
	if !ev.Exit.OK() {
		sr.memberFailed(l, ev)
		return
	}
	if !l.allIn(PhaseEnded) {
		return
	}

	// All members exited with code 0. If the reply to a lease renewal told the program to stop, it may only have
	// obeyed, so it is requeued unless it has declared its work finished.
	if l.notice.stopRequestedInRenewal && !l.task.DeclaredFinished {
		sr.requeueAfterStopNotice(l.task)
		return
	}
	sr.quarantine.clearCrashes(l.task)
	sr.lifecycle.close(l, work.Succeeded, ev.Exit.Reason())
}

// exitReason describes an exit. For Kubernetes pods, Exit.LostReason holds a description even when the outcome is
// known, as for a failed init container, so it is used as the message.
func exitReason(l *Lease, x work.Exit) work.Reason {
	reason := x.Reason()
	switch {
	case !l.task.pool.RunsPods() || x.LostReason == "":
	case x.KilledExternally || x.Code == 0:
		reason.Msg = x.LostReason
	default:
		reason = work.Reason{Code: work.ExitCode, Msg: x.LostReason}
	}
	return reason
}

// memberEnded records the exit of member i, with the GPU usage that was sampled but not yet journaled.
func (sr *siteReports) memberEnded(l *Lease, i int, exit work.Exit) {
	exit.Used = exit.Used.Plus(l.task.unjournaledUsage)
	l.task.unjournaledUsage = nil
	exit.Uncharged = exit.ReportDelay > 0
	sr.emit(Exited{l.owner(i), exit})
	if l.Parts[i].Phase == PhaseFreeing { // emit has already applied the exit, which may have changed the phase.
		sr.lifecycle.free(l, i)
	}
}

// memberFailed closes a lease because one of its members failed without being told to stop.
func (sr *siteReports) memberFailed(l *Lease, ev ProcessExited) {
	r := exitReason(l, ev.Exit)
	if len(l.Parts) > 1 {
		r.Msg = "member " + strconv.Itoa(ev.Owner.Member) + " " + r.Msg
	}
	for _, p := range l.Parts {
		if h := sr.hostAt(p.Host); !h.Up && p.Phase != PhaseEnded { // the outage may have caused the failure
			sr.requeueInterrupted(l, work.HostLost.Reasonf("%s, and host %s of another member is unreachable", r.Msg, h.Info.Name))
			return
		}
	}
	r.Msg += l.task.faultBeforeExit(sr.now)

	// The first call quarantines a GPU that caused the failure. If the other conditions hold too, the task is requeued
	// without using one of its retries.
	if sr.quarantine.quarantineGPUIfAtFault(l, &ev.Exit) &&
		l.task.GPUFailures == 0 && // A task is not requeued for this twice in a row.
		!l.task.DeclaredFinished &&
		l.task.Spec.Class != work.Interactive {
		sr.lifecycle.close(l, work.Queued, work.GPUFailed.Reasonf(
			"%s on GPU %d, where tasks that run elsewhere fail within seconds: it is requeued for another GPU",
			r.Msg, l.task.SoleGPUPlusOne-1))
		return
	}

	if n := l.task.RetryCount + 1; n <= l.task.Spec.Retries {
		sr.lifecycle.close(l, work.Queued, work.Retried.Reasonf("%s; it is requeued (retry %d of %d)", r.Msg, n, l.task.Spec.Retries))
		return
	}
	sr.lifecycle.close(l, work.Failed, r)
}

// requeueInterrupted requeues a task that an outage ended. An interactive session fails instead, unless a
// controller recreates its pod.
func (sr *siteReports) requeueInterrupted(l *Lease, reason work.Reason) {
	if l.task.Spec.Class == work.Interactive && l.task.Spec.AdoptedWorkload == "" {
		reason.Msg += "; interactive sessions are not requeued"
		sr.lifecycle.close(l, work.Failed, reason)
		return
	}
	reason.Msg += "; it is requeued and keeps its queue position"
	sr.lifecycle.close(l, work.Queued, reason)
}

// requeueAfterStopNotice requeues a task that exited because a renewal told it of a planned restart. If
// that restart is not needed any more, the task keeps its size.
func (sr *siteReports) requeueAfterStopNotice(t *Task) {
	if plan := t.PlannedRestart; plan != nil && (plan.Preemptor == 0 || sr.pools.preemptorOf(t.ID) != nil) {
		sr.lifecycle.restart(t, plan.Move, plan.To, plan.Reason)
		return
	}
	sr.lifecycle.close(t.lease, work.Queued, work.Preempted.Reasonf(
		"it stopped for a planned restart that is no longer needed, and is requeued"))
}

// assumeStopSignalsSent is called when this server takes over. The previous server may have signalled the leases that
// are already closing, so exit code 0 no longer proves that their work is done.
func (sr *siteReports) assumeStopSignalsSent() {
	for _, l := range sr.leases.byKey { // map order is irrelevant: the iterations are independent
		if l.notice.closedWithoutSignalAt < sr.now {
			l.notice.closedWithoutSignalAt = 0
		}
	}
}

func (sr *siteReports) freeDone(o work.Owner) {
	if l, p := sr.part(o); l != nil && (p.Phase == PhaseFreeing || p.Phase == PhaseVacating) {
		sr.emit(Freed{o})
		if l.task.pool.RunsPods() {
			sr.allocateToBoundPods(p.Host) // Pods that are already bound to this host get the freed GPUs first.
		}
	}
}

func (sr *siteReports) freeFailed(ev FreeFailed) {
	if l, p := sr.part(ev.Owner); l != nil && (p.Phase == PhaseFreeing || p.Phase == PhaseVacating) {
		sr.emit(FreeRetry{ev.Owner, p.FailedCommands + 1, sr.now.Add(backoff(p.FailedCommands + 1)), ev.Err})
	}
}

const (
	// maxProcessRetryInterval caps the back-off for a process whose state is unknown, since other tasks may be waiting
	// for it to exit.
	maxProcessRetryInterval = time.Minute
	// maxResumes bounds precautionary resumes. After a failed park the process may be suspended anyway, so it is sent a
	// resume (Lease.mayBeSuspended). A bound is needed because resumes always fail on a site that cannot suspend.
	maxResumes = 4
)

// processStateUnknown handles a site's failure to control or query a process. The process may still exist, so its part
// keeps its resources, and a retry is scheduled with back-off.
func (sr *siteReports) processStateUnknown(ev ProcessControlFailed) {
	l, p := sr.partOfProcess(ev.Owner)
	if l == nil || !l.mayHaveProcess(p) || p.RetryAt > sr.now { // a retry is already scheduled
		return
	}
	tries := sr.recentTries(p) + 1
	sr.emit(ProcessStateUnknown{l.owner(ev.Owner.Member), tries, sr.now.Add(min(backoff(tries), maxProcessRetryInterval)), ev.Err})
}

// retry repeats the commands that failed for a part.
func (sr *siteReports) retry(o work.Owner) {
	l, p := sr.part(o)
	switch {
	case p.Phase == PhaseStopping:
		sr.lifecycle.send(l, o.Member, work.Stop)
	case l.mayHaveProcess(p):
		sr.lifecycle.watchProcess(l, o.Member)
	}
	if p.Phase == PhaseFreeing || p.Phase == PhaseVacating {
		sr.lifecycle.send(l, o.Member, work.Free)
	}
}

// recentTries counts a part's consecutive failures, unless the last was long ago.
func (sr *siteReports) recentTries(p *Part) int {
	if sr.now > p.RetryAt.Add(maxProcessRetryInterval) {
		return 0
	}
	return p.FailedCommands
}

// processesSeen stops processes that belong to no lease.
func (sr *siteReports) processesSeen(ev ProcessesSeen) {
	for _, o := range ev.Owners {
		if l, p := sr.partOfProcess(o); l == nil || !l.mayHaveProcess(p) {
			sr.out.Commands = append(sr.out.Commands, work.Command{Action: work.Stop, Site: ev.Site, Owner: o})
		}
	}
}

func (sr *siteReports) suspendDone(ev SuspendDone) {
	l, p := sr.partOfProcess(ev.Owner)
	if l != nil && p.Phase == PhaseRunning && !l.Closing { // a retry succeeded after the first attempt was reported as failed
		sr.lifecycle.resumeInPlace(l)
		return
	}
	if l == nil || p.Phase != PhaseSuspending || l.Closing {
		return
	}

	noLongerNeeded := l.Preemptor != 0 && sr.pools.preemptorOf(l.Task) == nil && l.task.pool.queue.Len() == 0
	// Undo the suspension if nobody needs the GPUs any more, or if the task was woken meanwhile, unless a drain or a
	// booking requires it to leave.
	if (noLongerNeeded || (l.task.WakeRequested && !sr.gpuNeededByWakingTask(l))) && !sr.lifecycle.mustVacate(l) {
		sr.lifecycle.resumeInPlace(l)
		return
	}

	f := Suspended{PinnedToOriginalGPUs: ev.Pinned}
	// Use the time that this suspension took to update the estimate of how fast the host copies GPU memory.
	oldRate := sr.copyRates[sr.hostName(l)]
	if rate := oldRate.WithSample(l.task.Utilisation.MemMiB, sr.now.Sub(l.task.LastMovedAt)); rate != oldRate {
		f.CopyRate = rate
	}
	sr.lifecycle.vacate(l, f)
}

// gpuNeededByWakingTask reports whether a queued, woken task has a claim on one of the lease's GPUs. The lease must
// then vacate it even if its own task is woken at once.
func (sr *siteReports) gpuNeededByWakingTask(l *Lease) bool {
	queued := func(t *Task) bool { return t != l.task && t.inQueue }
	return slices.ContainsFunc(l.Parts[0].Slices, func(s work.Slice) bool {
		return slices.ContainsFunc(sr.leases.parkedTasksByGPU[s.GPU], queued)
	})
}

// suspendFailed gives up parking a task whose process could not be suspended. The task keeps its GPUs. MoveFailed is
// the fact for any failed park, wake or resize.
func (sr *siteReports) suspendFailed(ev SuspendFailed) {
	l, p := sr.partOfProcess(ev.Owner)
	if l == nil || p.Phase != PhaseSuspending || l.Closing {
		return
	}
	sr.emit(MoveFailed{l.Task, work.MovePark, ev.Err})
	sr.emit(Resumed{l.owner(ev.Owner.Member)}) // Record the process as running again.
	if l.task.IsRunning() {
		sr.emit(StatusNoted{Task: l.Task, Status: "parking failed, and it keeps running: " + ev.Err})
	}
	sr.lifecycle.abandonPreemption(l.task)
	if l.task.IsParked() { // an aborted wake, and the process runs after all
		sr.emit(StateChanged{l.Task, work.StateRunning, work.Woken.Reasonf("resumed")})
	}
}

func (sr *siteReports) resumeDone(o work.Owner) {
	l, p := sr.partOfProcess(o)
	if l == nil || p.Phase != PhaseResuming || l.Closing {
		return
	}
	sr.emit(Resumed{l.owner(o.Member)})
	if t := l.task; t.IsParked() {
		sr.emit(StateChanged{
			t.ID,
			work.StateRunning,
			work.Woken.Reasonf("resumed; it waited %s for a GPU, and resuming took %s",
				formatMillis(l.Since.Sub(t.QueuedAt)), formatMillis(sr.now.Sub(l.Since))),
		})
	}
}

// resumeFailed requeues a task that cannot be resumed.
func (sr *siteReports) resumeFailed(ev ResumeFailed) {
	l, p := sr.partOfProcess(ev.Owner)
	// If this was a precautionary resume after a failed park, only schedule another attempt.
	if l != nil && l.mayBeSuspended(p) && sr.recentTries(p) < maxResumes {
		sr.processStateUnknown(ProcessControlFailed(ev))
	}
	if l == nil || p.Phase != PhaseResuming || l.Closing {
		return
	}
	sr.emit(MoveFailed{l.Task, work.MoveWake, ev.Err})
	sr.lifecycle.close(l, work.Queued, work.MoveFailed.Reasonf("resuming failed, so it is requeued: %s", ev.Err))
}

// resumeRefused handles a task that can resume only on its original GPUs: it stays parked until they are free.
func (sr *siteReports) resumeRefused(ev ResumeRefused) {
	l, p := sr.partOfProcess(ev.Owner)
	if l == nil || p.Phase != PhaseResuming || l.Closing || l.task.OriginalSlices == nil {
		sr.resumeFailed(ResumeFailed(ev))
		return
	}
	sr.lifecycle.abortWake(l, ev.Err)
}

func (sr *siteReports) resizeDone(ev ResizeDone) {
	if l, p := sr.part(ev.Owner); l != nil && p.ResizeTo != nil {
		sr.emit(Resized{ev.Owner})
	}
}

func (sr *siteReports) resizeFailed(ev ResizeFailed) {
	if l, p := sr.part(ev.Owner); l != nil && p.ResizeTo != nil {
		sr.emit(MoveFailed{l.Task, work.MoveResizeInPlace, ev.Err})
		sr.lifecycle.abandonPreemption(l.task)
	}
}
