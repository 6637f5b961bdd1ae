package lease

import (
	"slices"
	"strconv"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/work"
)

// SiteReports handles reports from sites, the backends that create GPU slices and run processes, and the
// timeouts of their commands. Reports may be late or repeated, so each handler first checks the phase of the part (one
// gang member's allocation). An error means that the state is unknown: the part keeps its resources and the site is
// asked again.
//
// Parking suspends a process and frees its slices (PhaseVacating). Waking gives the task a new lease, which has
// ResumedFromEpoch set, and resumes the same process on it.
type SiteReports struct {
	*state.Step
	pools      *state.PoolStore
	leases     *state.LeaseStore
	quarantine *Quarantine
	lifecycle  *Lifecycle
}

// NewSiteReports takes the stores and components that it uses.
func NewSiteReports(st *state.Step, s *state.Stores, q *Quarantine, lc *Lifecycle) *SiteReports {
	return &SiteReports{Step: st, pools: s.Pools, leases: s.Leases, quarantine: q, lifecycle: lc}
}

// CreateSlicesDone marks a part as ready. The last one starts the gang.
func (sr *SiteReports) CreateSlicesDone(ev CreateSlicesDone) {
	l, p := sr.Part(ev.Owner)
	if l == nil || p.Phase != state.PhaseCreatingSlices {
		return // the lease is closing, or this is a duplicate
	}
	sr.Emit(state.SlicesCreated(ev))
	sr.lifecycle.advance(l)
}

// CreateSlicesFailed counts the failure against the part's GPUs, and gives up the lease or the wake.
func (sr *SiteReports) CreateSlicesFailed(ev CreateSlicesFailed) {
	l, p := sr.Part(ev.Owner)
	if l == nil || p.Phase != state.PhaseCreatingSlices {
		return
	}
	sr.quarantine.quarantinePart(p, ev.Err)
	if l.ResumedFromEpoch != 0 {
		sr.lifecycle.abortWake(l, "creating its slices failed: "+ev.Err)
		return
	}
	sr.lifecycle.Close(l, work.Queued, work.CreateSlicesFailed.Reasonf("creating its slices failed: %s", ev.Err))
}

// Progress extends the timeout of a slow start, such as an image pull. It journals at most three extensions per
// AllocTimeout.
func (sr *SiteReports) Progress(ev Progress) {
	l, p := sr.PartOfProcess(ev.Owner)
	if l == nil || l.Closing || (p.Phase != state.PhaseCreatingSlices && p.Phase != state.PhaseStarting && p.Phase != state.PhaseResuming) {
		return
	}
	if sr.Now >= max(l.Since, l.LastProgressAt).Add(sr.Cfg.AllocTimeout/3) {
		sr.Emit(state.StartProgressed{Task: l.Task, Epoch: l.Epoch, Message: ev.Message})
	}
}

// AllocTimedOut gives up a lease that has not started in time.
func (sr *SiteReports) AllocTimedOut(l *state.Lease) {
	for _, p := range l.Parts {
		switch p.Phase {
		case state.PhaseCreatingSlices:
			sr.quarantine.quarantinePart(p, "slices were not created within "+sr.Cfg.AllocTimeout.String())
		case state.PhaseStarting: // so that the next attempt goes elsewhere
			sr.quarantine.quarantinePart(p, "a task did not start on it within "+sr.Cfg.AllocTimeout.String())
		}
	}
	if l.ResumedFromEpoch != 0 {
		reason := "not running " + sr.Now.Sub(l.Since).String() + " after it was given GPUs again"
		if l.Phase() == state.PhaseCreatingSlices {
			sr.lifecycle.abortWake(l, reason)
		} else { // The process is in an unknown state.
			sr.ResumeFailed(ResumeFailed{l.ProcessOwner(0), reason})
		}
		return
	}
	since := "placement"
	if l.LastProgressAt != 0 {
		since = "its last progress"
	}
	sr.lifecycle.Close(l, work.Queued, work.AllocTimeout.Reasonf("not running %s after %s", sr.Cfg.AllocTimeout, since))
}

// StartDone marks a member as running. With the last one, the task runs.
func (sr *SiteReports) StartDone(o work.Owner) {
	l, p := sr.PartOfProcess(o)
	if l == nil || p.Phase != state.PhaseStarting {
		return
	}
	sr.Emit(state.Started{Owner: o})
	if !l.Closing {
		sr.advanceIfStarted(l)
	}
}

// advanceIfStarted calls advance once no member is starting, so that no start is sent twice.
func (sr *SiteReports) advanceIfStarted(l *state.Lease) {
	if !l.HasPart(func(p *state.Part) bool { return p.Phase == state.PhaseStarting }) {
		sr.lifecycle.advance(l)
	}
}

// StartFailed requeues a task of which one member could not be started.
func (sr *SiteReports) StartFailed(ev StartFailed) {
	l, p := sr.PartOfProcess(ev.Owner)
	if l == nil || !p.Phase.Live() {
		return
	}
	sr.memberEnded(l, ev.Owner.Member, work.Exit{LostReason: "never started: " + ev.Err})
	if !l.Closing {
		sr.lifecycle.Close(l, work.Queued, work.StartFailed.Reasonf("could not be started: %s", ev.Err))
	} else {
		sr.lifecycle.finishClose(l)
	}
}

// ProcessExited ends a member, and decides what becomes of its task.
func (sr *SiteReports) ProcessExited(ev ProcessExited) {
	l, p := sr.PartOfProcess(ev.Owner)
	if l == nil || !l.MayHaveProcess(p) {
		return // a duplicate, or no lease owns it
	}
	if p.Phase == state.PhaseStarting { // the exit overtook the report of its start
		sr.Emit(state.Started{Owner: ev.Owner})
		sr.advanceIfStarted(l)
	}

	beforeStopSignal := ev.Exit.BeforeStopSignal
	ev.Exit.BeforeStopSignal = false // it is not journaled
	sr.memberEnded(l, ev.Owner.Member, ev.Exit)
	if l.Closing {
		if !beforeStopSignal {
			sr.lifecycle.assumeSignalled(l)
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
	if !l.AllIn(state.PhaseEnded) {
		return
	}

	// All members exited with code 0. If the reply to a lease renewal told the program to stop, it may only have
	// obeyed, so it is requeued unless it has declared its work finished.
	if l.Notice.StopRequestedInRenewal && !l.OwningTask.DeclaredFinished {
		sr.requeueAfterStopNotice(l.OwningTask)
		return
	}
	sr.quarantine.clearCrashes(l.OwningTask)
	sr.lifecycle.Close(l, work.Succeeded, ev.Exit.Reason())
}

// exitReason describes an exit. For Kubernetes pods, Exit.LostReason holds a description even when the outcome is
// known, as for a failed init container, so it is used as the message.
func exitReason(l *state.Lease, x work.Exit) work.Reason {
	reason := x.Reason()
	switch {
	case !l.OwningTask.Pool.RunsPods() || x.LostReason == "":
	case x.KilledExternally || x.Code == 0:
		reason.Msg = x.LostReason
	default:
		reason = work.Reason{Code: work.ExitCode, Msg: x.LostReason}
	}
	return reason
}

// memberEnded records the exit of member i, with the GPU usage that was sampled but not yet journaled.
func (sr *SiteReports) memberEnded(l *state.Lease, i int, exit work.Exit) {
	exit.Used = exit.Used.Plus(l.OwningTask.UnjournaledUsage)
	l.OwningTask.UnjournaledUsage = nil
	exit.Uncharged = exit.ReportDelay > 0
	sr.Emit(state.Exited{Owner: l.Owner(i), Exit: exit})
	if l.Parts[i].Phase == state.PhaseFreeing { // emit has already applied the exit, which may have changed the phase.
		sr.lifecycle.free(l, i)
	}
}

// memberFailed closes a lease because one of its members failed without being told to stop.
func (sr *SiteReports) memberFailed(l *state.Lease, ev ProcessExited) {
	r := exitReason(l, ev.Exit)
	if len(l.Parts) > 1 {
		r.Msg = "member " + strconv.Itoa(ev.Owner.Member) + " " + r.Msg
	}
	for _, p := range l.Parts {
		if h := sr.HostAt(p.Host); !h.Up && p.Phase != state.PhaseEnded { // the outage may have caused the failure
			sr.requeueInterrupted(l, work.HostLost.Reasonf("%s, and host %s of another member is unreachable", r.Msg, h.Info.Name))
			return
		}
	}
	r.Msg += l.OwningTask.FaultBeforeExit(sr.Now)

	// The first call quarantines a GPU that caused the failure. If the other conditions hold too, the task is requeued
	// without using one of its retries.
	if sr.quarantine.quarantineGPUIfAtFault(l, &ev.Exit) &&
		l.OwningTask.GPUFailures == 0 && // A task is not requeued for this twice in a row.
		!l.OwningTask.DeclaredFinished &&
		l.OwningTask.Spec.Class != work.Interactive {
		sr.lifecycle.Close(l, work.Queued, work.GPUFailed.Reasonf(
			"%s on GPU %d, where tasks that run elsewhere fail within seconds: it is requeued for another GPU",
			r.Msg, l.OwningTask.SoleGPUPlusOne-1))
		return
	}

	if n := l.OwningTask.RetryCount + 1; n <= l.OwningTask.Spec.Retries {
		sr.lifecycle.Close(l, work.Queued, work.Retried.Reasonf("%s; it is requeued (retry %d of %d)", r.Msg, n, l.OwningTask.Spec.Retries))
		return
	}
	sr.lifecycle.Close(l, work.Failed, r)
}

// requeueInterrupted requeues a task that an outage ended. An interactive session fails instead, unless a
// controller recreates its pod.
func (sr *SiteReports) requeueInterrupted(l *state.Lease, reason work.Reason) {
	if l.OwningTask.Spec.Class == work.Interactive && l.OwningTask.Spec.AdoptedWorkload == "" {
		reason.Msg += "; interactive sessions are not requeued"
		sr.lifecycle.Close(l, work.Failed, reason)
		return
	}
	reason.Msg += "; it is requeued and keeps its queue position"
	sr.lifecycle.Close(l, work.Queued, reason)
}

// requeueAfterStopNotice requeues a task that exited because a renewal told it of a planned restart. If
// that restart is not needed any more, the task keeps its size.
func (sr *SiteReports) requeueAfterStopNotice(t *state.Task) {
	if plan := t.PlannedRestart; plan != nil && (plan.Preemptor == 0 || sr.pools.PreemptorOf(t.ID) != nil) {
		sr.lifecycle.Restart(t, plan.Move, plan.To, plan.Reason)
		return
	}
	sr.lifecycle.Close(t.CurrentLease, work.Queued, work.Preempted.Reasonf(
		"it stopped for a planned restart that is no longer needed, and is requeued"))
}

// FreeDone makes the GPUs of a part available again.
func (sr *SiteReports) FreeDone(o work.Owner) {
	if l, p := sr.Part(o); l != nil && (p.Phase == state.PhaseFreeing || p.Phase == state.PhaseVacating) {
		sr.Emit(state.Freed{Owner: o})
		if l.OwningTask.Pool.RunsPods() {
			sr.allocateToBoundPods(p.Host) // Pods that are already bound to this host get the freed GPUs first.
		}
	}
}

// FreeFailed schedules another try, with backoff.
func (sr *SiteReports) FreeFailed(ev FreeFailed) {
	if l, p := sr.Part(ev.Owner); l != nil && (p.Phase == state.PhaseFreeing || p.Phase == state.PhaseVacating) {
		sr.Emit(state.FreeRetry{Owner: ev.Owner, FailedCommands: p.FailedCommands + 1, RetryAt: sr.Now.Add(state.Backoff(p.FailedCommands + 1)), Err: ev.Err})
	}
}

const (
	// maxProcessRetryInterval caps the back-off for a process whose state is unknown, since other tasks may be waiting
	// for it to exit.
	maxProcessRetryInterval = time.Minute
	// maxResumes bounds precautionary resumes. After a failed park the process may be suspended anyway, so it is sent a
	// resume (Lease.MayBeSuspended). A bound is needed because resumes always fail on a site that cannot suspend.
	maxResumes = 4
)

// ProcessStateUnknown handles a site's failure to control or query a process. The process may still exist, so its part
// keeps its resources, and a retry is scheduled with back-off.
func (sr *SiteReports) ProcessStateUnknown(ev ProcessControlFailed) {
	l, p := sr.PartOfProcess(ev.Owner)
	if l == nil || !l.MayHaveProcess(p) || p.RetryAt > sr.Now { // a retry is already scheduled
		return
	}
	tries := sr.recentTries(p) + 1
	sr.Emit(state.ProcessStateUnknown{Owner: l.Owner(ev.Owner.Member), FailedCommands: tries, RetryAt: sr.Now.Add(min(state.Backoff(tries), maxProcessRetryInterval)), Err: ev.Err})
}

// Retry repeats the commands that failed for a part.
func (sr *SiteReports) Retry(o work.Owner) {
	l, p := sr.Part(o)
	switch {
	case p.Phase == state.PhaseStopping:
		sr.lifecycle.Send(l, o.Member, work.Stop)
	case l.MayHaveProcess(p):
		sr.lifecycle.watchProcess(l, o.Member)
	}
	if p.Phase == state.PhaseFreeing || p.Phase == state.PhaseVacating {
		sr.lifecycle.Send(l, o.Member, work.Free)
	}
}

// recentTries counts a part's consecutive failures, unless the last was long ago.
func (sr *SiteReports) recentTries(p *state.Part) int {
	if sr.Now > p.RetryAt.Add(maxProcessRetryInterval) {
		return 0
	}
	return p.FailedCommands
}

// ProcessesSeen stops processes that belong to no lease.
func (sr *SiteReports) ProcessesSeen(ev ProcessesSeen) {
	for _, o := range ev.Owners {
		if l, p := sr.PartOfProcess(o); l == nil || !l.MayHaveProcess(p) {
			sr.Out.Commands = append(sr.Out.Commands, work.Command{Action: work.Stop, Site: ev.Site, Owner: o})
		}
	}
}

// SuspendDone goes on with parking a task whose processes are now suspended.
func (sr *SiteReports) SuspendDone(ev SuspendDone) {
	l, p := sr.PartOfProcess(ev.Owner)
	if l != nil && p.Phase == state.PhaseRunning && !l.Closing { // a retry succeeded after the first attempt was reported as failed
		sr.lifecycle.resumeInPlace(l)
		return
	}
	if l == nil || p.Phase != state.PhaseSuspending || l.Closing {
		return
	}

	noLongerNeeded := l.Preemptor != 0 && sr.pools.PreemptorOf(l.Task) == nil && l.OwningTask.Pool.Queue.Len() == 0
	// Undo the suspension if nobody needs the GPUs any more, or if the task was woken meanwhile, unless a drain or a
	// booking requires it to leave.
	if (noLongerNeeded || (l.OwningTask.WakeRequested && !sr.gpuNeededByWakingTask(l))) && !sr.lifecycle.mustVacate(l) {
		sr.lifecycle.resumeInPlace(l)
		return
	}

	f := state.Suspended{PinnedToOriginalGPUs: ev.Pinned}
	// Use the time that this suspension took to update the estimate of how fast the host copies GPU memory.
	oldRate := sr.CopyRates[sr.HostName(l)]
	if rate := oldRate.WithSample(l.OwningTask.Utilisation.MemMiB, sr.Now.Sub(l.OwningTask.LastMovedAt)); rate != oldRate {
		f.CopyRate = rate
	}
	sr.lifecycle.vacate(l, f)
}

// gpuNeededByWakingTask reports whether a queued, woken task has a claim on one of the lease's GPUs. The lease must
// then vacate it even if its own task is woken at once.
func (sr *SiteReports) gpuNeededByWakingTask(l *state.Lease) bool {
	queued := func(t *state.Task) bool { return t != l.OwningTask && t.InQueue }
	return slices.ContainsFunc(l.Parts[0].Slices, func(s work.Slice) bool {
		return slices.ContainsFunc(sr.leases.ParkedTasksByGPU[s.GPU], queued)
	})
}

// SuspendFailed gives up parking a task whose process could not be suspended. The task keeps its GPUs. MoveFailed is
// the fact for any failed park, wake or resize.
func (sr *SiteReports) SuspendFailed(ev SuspendFailed) {
	l, p := sr.PartOfProcess(ev.Owner)
	if l == nil || p.Phase != state.PhaseSuspending || l.Closing {
		return
	}
	sr.Emit(state.MoveFailed{Task: l.Task, Move: work.MovePark, Err: ev.Err})
	sr.Emit(state.Resumed{Owner: l.Owner(ev.Owner.Member)}) // Record the process as running again.
	if l.OwningTask.IsRunning() {
		sr.Emit(state.StatusNoted{Task: l.Task, Status: "parking failed, and it keeps running: " + ev.Err})
	}
	sr.lifecycle.AbandonPreemption(l.OwningTask)
	if l.OwningTask.IsParked() { // an aborted wake, and the process runs after all
		sr.Emit(state.StateChanged{Task: l.Task, State: work.StateRunning, Reason: work.Woken.Reasonf("resumed")})
	}
}

// ResumeDone completes a wake.
func (sr *SiteReports) ResumeDone(o work.Owner) {
	l, p := sr.PartOfProcess(o)
	if l == nil || p.Phase != state.PhaseResuming || l.Closing {
		return
	}
	sr.Emit(state.Resumed{Owner: l.Owner(o.Member)})
	if t := l.OwningTask; t.IsParked() {
		sr.Emit(state.StateChanged{
			Task:  t.ID,
			State: work.StateRunning,
			Reason: work.Woken.Reasonf("resumed; it waited %s for a GPU, and resuming took %s",
				formatMillis(l.Since.Sub(t.QueuedAt)), formatMillis(sr.Now.Sub(l.Since))),
		})
	}
}

// ResumeFailed requeues a task that cannot be resumed.
func (sr *SiteReports) ResumeFailed(ev ResumeFailed) {
	l, p := sr.PartOfProcess(ev.Owner)
	// If this was a precautionary resume after a failed park, only schedule another attempt.
	if l != nil && l.MayBeSuspended(p) && sr.recentTries(p) < maxResumes {
		sr.ProcessStateUnknown(ProcessControlFailed(ev))
	}
	if l == nil || p.Phase != state.PhaseResuming || l.Closing {
		return
	}
	sr.Emit(state.MoveFailed{Task: l.Task, Move: work.MoveWake, Err: ev.Err})
	sr.lifecycle.Close(l, work.Queued, work.MoveFailed.Reasonf("resuming failed, so it is requeued: %s", ev.Err))
}

// ResumeRefused handles a task that can resume only on its original GPUs: it stays parked until they are free.
func (sr *SiteReports) ResumeRefused(ev ResumeRefused) {
	l, p := sr.PartOfProcess(ev.Owner)
	if l == nil || p.Phase != state.PhaseResuming || l.Closing || l.OwningTask.OriginalSlices == nil {
		sr.ResumeFailed(ResumeFailed(ev))
		return
	}
	sr.lifecycle.abortWake(l, ev.Err)
}

// ResizeDone gives a part its new size.
func (sr *SiteReports) ResizeDone(ev ResizeDone) {
	if l, p := sr.Part(ev.Owner); l != nil && p.ResizeTo != nil {
		sr.Emit(state.Resized{Owner: ev.Owner})
	}
}

// ResizeFailed leaves a part at its size, and gives up the preemption that needed it smaller.
func (sr *SiteReports) ResizeFailed(ev ResizeFailed) {
	if l, p := sr.Part(ev.Owner); l != nil && p.ResizeTo != nil {
		sr.Emit(state.MoveFailed{Task: l.Task, Move: work.MoveResizeInPlace, Err: ev.Err})
		sr.lifecycle.AbandonPreemption(l.OwningTask)
	}
}
