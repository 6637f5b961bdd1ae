package engine

import (
	"slices"
	"strconv"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
)

// siteReports handles what sites report about slices and processes, and their timeouts. Reports may
// be late or repeated, so each handler first checks the part's phase. An error means that the
// state is unknown: the part keeps its resources and the site is asked again.
type siteReports struct {
	*step
	pools      *poolStore
	leases     *leaseStore
	quarantine *quarantine
	lifecycle  *lifecycle
}

// Retries back off exponentially between these bounds.
const (
	firstBackoff = 5 * time.Second
	maxBackoff   = 10 * time.Minute
)

func backoff(tries int) time.Duration {
	return min(firstBackoff<<min(tries-1, 20), maxBackoff)
}

// isAllocFailure reports whether a site failed to start a task. That never fails the task: a program that cannot run
// is started and exits.
func isAllocFailure(c work.Code) bool {
	return c == work.CarveFailed || c == work.StartFailed || c == work.AllocTimeout
}

func (sr *siteReports) carveDone(ev CarveDone) {
	l, p := sr.part(ev.Owner)
	if l == nil || p.Phase != PhaseCarving {
		return // the lease is closing, or this is a duplicate
	}
	sr.emit(Carved(ev))
	sr.lifecycle.advance(l)
}

func (sr *siteReports) carveFailed(ev CarveFailed) {
	l, p := sr.part(ev.Owner)
	if l == nil || p.Phase != PhaseCarving {
		return
	}
	sr.quarantine.quarantinePart(p, ev.Err)
	if l.Runs != 0 {
		sr.lifecycle.abortWake(l, "creating its slices failed: "+ev.Err)
		return
	}
	sr.lifecycle.close(l, work.Queued, work.Reasonf(work.CarveFailed, "creating its slices failed: %s", ev.Err))
}

// progress extends the timeout of a slow start, such as an image pull, at most three times for each timeout.
func (sr *siteReports) progress(ev Progress) {
	l, p := sr.member(ev.Owner)
	if l == nil || l.Closing || p.Phase != PhaseCarving && p.Phase != PhaseStarting && p.Phase != PhaseResuming {
		return
	}
	if sr.now >= max(l.Since, l.Progress).Add(sr.cfg.AllocTimeout/3) {
		sr.emit(Progressed{l.Task, l.Epoch, ev.What})
	}
}

func (sr *siteReports) allocTimedOut(l *Lease) {
	for _, p := range l.Parts {
		switch p.Phase {
		case PhaseCarving:
			sr.quarantine.quarantinePart(p, "slices were not created within "+sr.cfg.AllocTimeout.String())
		case PhaseStarting: // so that the next attempt goes elsewhere
			sr.quarantine.quarantinePart(p, "a task did not start on it within "+sr.cfg.AllocTimeout.String())
		}
	}
	if l.Runs != 0 {
		why := "not running " + sr.now.Sub(l.Since).String() + " after it was given GPUs again"
		if l.Parts[0].Phase == PhaseCarving {
			sr.lifecycle.abortWake(l, why)
		} else { // The process is in an unknown state.
			sr.resumeFailed(ResumeFailed{l.processOwner(0), why})
		}
		return
	}
	since := "placement"
	if l.Progress != 0 {
		since = "its last progress"
	}
	sr.lifecycle.close(l, work.Queued, work.Reasonf(work.AllocTimeout, "not running %s after %s", sr.cfg.AllocTimeout, since))
}

func (sr *siteReports) startDone(o work.Owner) {
	l, p := sr.member(o)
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
	if !slices.ContainsFunc(l.Parts, func(p *Part) bool { return p.Phase == PhaseStarting }) {
		sr.lifecycle.advance(l)
	}
}

func (sr *siteReports) startFailed(ev StartFailed) {
	l, p := sr.member(ev.Owner)
	if l == nil || !p.Phase.live() {
		return
	}
	sr.memberEnded(l, ev.Owner.Member, work.Exit{Lost: "never started: " + ev.Err})
	if !l.Closing {
		sr.lifecycle.close(l, work.Queued, work.Reasonf(work.StartFailed, "could not be started: %s", ev.Err))
	} else {
		sr.lifecycle.finishClose(l)
	}
}

func (sr *siteReports) processExited(ev ProcessExited) {
	l, p := sr.member(ev.Owner)
	if l == nil || !l.mayRun(p) {
		return // a duplicate, or no lease owns it
	}
	if p.Phase == PhaseStarting { // the exit overtook the report of its start
		sr.emit(Started{ev.Owner})
		sr.advanceIfStarted(l)
	}
	unsignalled := ev.Exit.Unsignalled
	ev.Exit.Unsignalled = false // it is not journaled
	sr.memberEnded(l, ev.Owner.Member, ev.Exit)
	if l.Closing {
		if !unsignalled {
			l.notice.unsignalled = 0
		}
		sr.lifecycle.finishClose(l)
		return
	}
	if ev.Exit.Down {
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
	if l.notice.polled && !l.task.Finished {
		sr.requeueAfterPoll(l.task)
		return
	}
	sr.quarantine.clearCrashes(l.task)
	sr.lifecycle.close(l, work.Succeeded, ev.Exit.Reason())
}

// exitReason puts an exit into words. A cluster uses Exit.Lost to say what happened to a pod, also when
// that is known exactly, as for a failed init container.
func exitReason(l *Lease, x work.Exit) work.Reason {
	why := x.Reason()
	switch {
	case !l.task.pool.RunsPods() || x.Lost == "":
	case x.Down || x.Code == 0:
		why.Msg = x.Lost
	default:
		why = work.Reason{Code: work.ExitCode, Msg: x.Lost}
	}
	return why
}

func (sr *siteReports) memberEnded(l *Lease, i int, exit work.Exit) {
	exit.Used = exit.Used.Plus(l.task.sampled)
	l.task.sampled = nil
	sr.emit(Exited{l.owner(i), exit})
	if l.Parts[i].Phase == PhaseFreeing {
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
		if h := sr.cluster.Hosts[p.Host]; !h.Up && p.Phase != PhaseEnded { // the outage may have caused the failure
			sr.requeueInterrupted(l, work.Reasonf(work.HostLost, "%s, and host %s of another member is unreachable", r.Msg, h.Info.Name))
			return
		}
	}
	r.Msg += l.task.faultBeforeExit(sr.now)
	if sr.quarantine.blameGPU(l, &ev.Exit) && l.task.GPUFailures == 0 && !l.task.Finished && l.task.Spec.Class != work.Interactive {
		sr.lifecycle.close(l, work.Queued, work.Reasonf(work.GPUFailed, "%s on GPU %d, where tasks that run elsewhere fail within seconds: it is requeued for another GPU", r.Msg, l.task.SoleGPU-1))
		return
	}
	if n := l.task.Retried + 1; n <= l.task.Spec.Retries {
		sr.lifecycle.close(l, work.Queued, work.Reasonf(work.Retried, "%s; it is requeued (retry %d of %d)", r.Msg, n, l.task.Spec.Retries))
		return
	}
	sr.lifecycle.close(l, work.Failed, r)
}

// requeueInterrupted requeues a task that an outage ended. An interactive session fails instead, unless a
// controller recreates its pod.
func (sr *siteReports) requeueInterrupted(l *Lease, why work.Reason) {
	if l.task.Spec.Class == work.Interactive && l.task.Spec.Adopted == "" {
		why.Msg += "; interactive sessions are not requeued"
		sr.lifecycle.close(l, work.Failed, why)
		return
	}
	why.Msg += "; it is requeued and keeps its queue position"
	sr.lifecycle.close(l, work.Queued, why)
}

// requeueAfterPoll requeues a task that exited because a renewal told it of a planned restart. If
// that restart is not needed any more, the task keeps its size.
func (sr *siteReports) requeueAfterPoll(t *Task) {
	if plan := t.Plan; plan != nil && (plan.For == 0 || sr.pools.preemptorOf(t.ID) != nil) {
		sr.lifecycle.restart(t, plan.Move, plan.To, plan.Reason)
		return
	}
	sr.lifecycle.close(t.lease, work.Queued, work.Reasonf(work.Preempted, "it stopped for a planned restart that is no longer needed, and is requeued"))
}

// distrustEarlyExits is called when a server takes over: another one may have sent the signals
// for leases that were closed before now, which this server's sites cannot know.
func (sr *siteReports) distrustEarlyExits() {
	for _, l := range sr.leases.byKey { // order: the iterations are independent
		if l.notice.unsignalled < sr.now {
			l.notice.unsignalled = 0
		}
	}
}

func (sr *siteReports) freeDone(o work.Owner) {
	if l, p := sr.part(o); l != nil && (p.Phase == PhaseFreeing || p.Phase == PhaseVacating) {
		sr.emit(Freed{o})
		if l.task.pool.RunsPods() {
			sr.allocateBound(p.Host)
		}
	}
}

func (sr *siteReports) freeFailed(ev FreeFailed) {
	if l, p := sr.part(ev.Owner); l != nil && (p.Phase == PhaseFreeing || p.Phase == PhaseVacating) {
		sr.emit(FreeRetry{ev.Owner, p.Tries + 1, sr.now.Add(backoff(p.Tries + 1)), ev.Err})
	}
}

const (
	// maxUnclear caps the retry interval, since other tasks may be waiting for the program to end.
	maxUnclear = time.Minute
	// maxResumes bounds the resumes of a program that probably runs. They always fail on a site
	// that cannot suspend.
	maxResumes = 4
)

func (sr *siteReports) processUnclear(ev ProcessUnclear) {
	l, p := sr.member(ev.Owner)
	if l == nil || !l.mayRun(p) || p.Retry > sr.now { // a retry is already scheduled
		return
	}
	tries := sr.recentTries(p) + 1
	sr.emit(Unclear{l.owner(ev.Owner.Member), tries, sr.now.Add(min(backoff(tries), maxUnclear)), ev.Err})
}

// retry repeats the commands that failed for a part.
func (sr *siteReports) retry(o work.Owner) {
	l, p := sr.part(o)
	switch {
	case p.Phase == PhaseStopping:
		sr.lifecycle.send(l, o.Member, work.Stop)
	case l.mayRun(p):
		sr.lifecycle.watchProgram(l, o.Member)
	}
	if p.Phase == PhaseFreeing || p.Phase == PhaseVacating {
		sr.lifecycle.send(l, o.Member, work.Free)
	}
}

// recentTries counts a part's consecutive failures, unless the last was long ago.
func (sr *siteReports) recentTries(p *Part) int {
	if sr.now > p.Retry.Add(maxUnclear) {
		return 0
	}
	return p.Tries
}

// processesSeen stops processes that belong to no lease.
func (sr *siteReports) processesSeen(ev ProcessesSeen) {
	for _, o := range ev.Owners {
		if l, p := sr.member(o); l == nil || !l.mayRun(p) {
			sr.out.Commands = append(sr.out.Commands, work.Want{Do: work.Stop, Site: ev.Site, Owner: o})
		}
	}
}

func (sr *siteReports) suspendDone(ev SuspendDone) {
	l, p := sr.member(ev.Owner)
	if l != nil && p.Phase == PhaseRunning && !l.Closing { // a retry succeeded after the first attempt was reported as failed
		sr.lifecycle.resumeInPlace(l)
		return
	}
	if l == nil || p.Phase != PhaseSuspending || l.Closing {
		return
	}
	useless := l.For != 0 && sr.pools.preemptorOf(l.Task) == nil && l.task.pool.queue.Len() == 0
	if (useless || l.task.Awake && !sr.claimedByWoken(l)) && !sr.lifecycle.mustVacate(l) {
		sr.lifecycle.resumeInPlace(l)
		return
	}
	f := Suspended{Pinned: ev.Pinned}
	was := sr.copyRates[sr.hostName(l)]
	if rate := was.Measured(l.task.Use.MemMiB, sr.now.Sub(l.task.Moved)); rate != was {
		f.CopyRate = rate
	}
	sr.lifecycle.vacate(l, f)
}

// claimedByWoken reports whether a queued, woken task has a claim on one of the lease's GPUs. The lease must then
// vacate it even if its own task is woken at once.
func (sr *siteReports) claimedByWoken(l *Lease) bool {
	queued := func(t *Task) bool { return t != l.task && t.inQueue }
	return slices.ContainsFunc(l.Parts[0].Slices, func(s work.Slice) bool { return slices.ContainsFunc(sr.leases.returnRights[s.GPU], queued) })
}

func (sr *siteReports) suspendFailed(ev SuspendFailed) {
	l, p := sr.member(ev.Owner)
	if l == nil || p.Phase != PhaseSuspending || l.Closing {
		return
	}
	sr.emit(MoveFailed{l.Task, work.MovePark, ev.Err})
	sr.emit(Resumed{l.owner(ev.Owner.Member)})
	sr.lifecycle.abandonPreemption(l.task)
	if l.task.State == work.Parked { // an aborted wake, and the process runs after all
		sr.emit(Became{l.Task, work.StateRunning, work.Reasonf(work.Woken, "resumed")})
	}
}

func (sr *siteReports) resumeDone(o work.Owner) {
	l, p := sr.member(o)
	if l == nil || p.Phase != PhaseResuming || l.Closing {
		return
	}
	sr.emit(Resumed{l.owner(o.Member)})
	if t := l.task; t.State == work.Parked {
		sr.emit(Became{t.ID, work.StateRunning, work.Reasonf(work.Woken, "resumed; it waited %s for a GPU, and resuming took %s", inMillis(l.Since.Sub(t.Queued)), inMillis(sr.now.Sub(l.Since)))})
	}
}

// resumeFailed requeues a task that cannot be resumed.
func (sr *siteReports) resumeFailed(ev ResumeFailed) {
	l, p := sr.member(ev.Owner)
	if l != nil && l.mayBeSuspended(p) && sr.recentTries(p) < maxResumes {
		sr.processUnclear(ProcessUnclear(ev))
	}
	if l == nil || p.Phase != PhaseResuming || l.Closing {
		return
	}
	sr.emit(MoveFailed{l.Task, work.MoveWake, ev.Err})
	sr.lifecycle.close(l, work.Queued, work.Reasonf(work.MoveFailed, "resuming failed, so it is requeued: %s", ev.Err))
}

// resumeRefused handles a task that cannot resume on other GPUs than its own: it waits for those.
func (sr *siteReports) resumeRefused(ev ResumeRefused) {
	l, p := sr.member(ev.Owner)
	if l == nil || p.Phase != PhaseResuming || l.Closing || l.task.Home == nil {
		sr.resumeFailed(ResumeFailed(ev))
		return
	}
	sr.lifecycle.abortWake(l, ev.Err)
}

func (sr *siteReports) resizeDone(ev ResizeDone) {
	if l, p := sr.part(ev.Owner); l != nil && p.To != nil {
		sr.emit(Resized{ev.Owner})
	}
}

func (sr *siteReports) resizeFailed(ev ResizeFailed) {
	if l, p := sr.part(ev.Owner); l != nil && p.To != nil {
		sr.emit(MoveFailed{l.Task, work.MoveResize, ev.Err})
		sr.lifecycle.abandonPreemption(l.task)
	}
}
