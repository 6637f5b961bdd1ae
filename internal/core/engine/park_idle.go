package engine

import (
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/elastic"
	"github.com/gpupool/gpupool/internal/core/work"
)

// idlePolicy classifies tasks by their measured GPU use and parks or stops idle ones. Only the classification is
// journaled, not the samples, so idle actions depend on the classification alone.
//
// To park a task is to suspend it, move its GPU memory to host memory and lend out its GPUs. Waking it resumes it.
// Three rules can take the GPUs of an idle task, and handleIdle tries them in this order:
//
//  1. The pool's idle limit parks or ends the task, after a warning.
//  2. A task whose terminal stays detached is parked, if it can be.
//  3. The task's own idle action (--on-idle) stops it, parks it, or lets queued tasks preempt it (yield).
type idlePolicy struct {
	*step
	deadlines *deadlines
	pools     *poolStore
	leases    *leaseStore
	lifecycle *lifecycle
}

// newIdlePolicy takes the stores and components that it uses.
func newIdlePolicy(st *step, s *stores, lc *lifecycle) *idlePolicy {
	return &idlePolicy{step: st, deadlines: s.deadlines, pools: s.pools, leases: s.leases, lifecycle: lc}
}

// staleUsage is how long after its last sample a task still counts as idle.
const staleUsage = time.Minute

// addSamples preempts tasks that overrun their share of GPU memory, and reclassifies the sampled tasks. An idle task
// whose samples have stopped arriving no longer counts as idle.
func (ip *idlePolicy) addSamples(samples []UsageSample) {
	ip.preemptOverruns(samples)
	// Each run of consecutive samples of one task is handled together.
	for len(samples) > 0 {
		n := 1
		for n < len(samples) && samples[n].Owner.Task == samples[0].Owner.Task {
			n++
		}
		ip.addTaskSamples(samples[:n])
		samples = samples[n:]
	}
	for _, p := range ip.pools.all {
		for _, t := range slices.Clone(p.idle) {
			if ip.now > t.usageWindow().LastSampleAt().Add(staleUsage) {
				ip.setUtilisation(t, elastic.Utilisation{Kind: elastic.Unknown, Since: ip.now})
			}
		}
	}
}

// addTaskSamples averages compute over a task's slices and sums memory. One busy slice keeps it from being idle.
func (ip *idlePolicy) addTaskSamples(samples []UsageSample) {
	t := ip.tasks[samples[0].Owner.Task]
	if t == nil || !t.canCompute() {
		return
	}

	const unknown = -1 // A negative sample was not measured, which makes the whole sum unknown.
	n := 0
	compute := 0.0
	peakCompute := 0.0
	mem := int64(0)
	var period time.Duration
	for _, s := range samples {
		if s.Owner.Epoch != t.lease.Epoch {
			continue // a sample from an earlier lease
		}
		n++
		period = max(period, s.Period)
		peakCompute = max(peakCompute, s.Compute)
		if s.Compute < 0 || compute < 0 {
			compute = unknown
		} else {
			compute += s.Compute
		}
		if s.MemMiB < 0 || mem < 0 {
			mem = unknown
		} else {
			mem += s.MemMiB
		}
	}
	if n == 0 {
		return
	}
	if compute > 0 {
		compute /= float64(n)
	}

	if compute >= 0 && period > 0 {
		// Add the sample to the task's usage totals.
		if t.unjournaledUsage == nil {
			t.unjournaledUsage = new(work.Usage)
		}
		t.unjournaledUsage.GPUSampled += period
		t.unjournaledUsage.GPUBusy += time.Duration(min(compute, 1) * float64(period))
		t.unjournaledUsage.GPUMemMiB = max(t.unjournaledUsage.GPUMemMiB, mem)
	}

	ip.reclassify(t, func(thresholds elastic.Thresholds) {
		// If any slice is busy, lower the idle threshold to the mean, so that this sample counts as busy.
		if peakCompute >= thresholds.Idle {
			thresholds.Idle = min(thresholds.Idle, compute)
		}
		t.usageWindow().Add(ip.now, period, compute, mem, thresholds.Idle)
	})
}

// addReportedLoad takes the load that a task reports itself.
func (ip *idlePolicy) addReportedLoad(t *Task, load float64) {
	if t.canCompute() {
		ip.reclassify(t, func(thresholds elastic.Thresholds) {
			t.usageWindow().ReportLoad(ip.now, load, thresholds.Idle)
		})
	}
}

// usageWindow returns the task's recent samples. It is large, so it is allocated on first use.
func (t *Task) usageWindow() *elastic.Window {
	if t.window == nil {
		t.window = &elastic.Window{}
	}
	return t.window
}

// canCompute reports whether the task runs and is not suspended.
func (t *Task) canCompute() bool {
	return t.IsRunning() &&
		t.lease != nil &&
		!t.lease.phase().MayBeSuspended() &&
		t.lease.phase() != PhaseResuming
}

// reclassify calls addSample to update the task's usage window, and records the new classification if it has changed.
func (ip *idlePolicy) reclassify(t *Task, addSample func(elastic.Thresholds)) {
	thresholds := elastic.ThresholdsOf(t.pool.Elastic)
	addSample(thresholds)
	if u := thresholds.Classify(t.usageWindow(), ip.now, t.Utilisation); u.Changed(t.Utilisation) {
		ip.setUtilisation(t, u)
	}
}

func (ip *idlePolicy) setUtilisation(t *Task, u elastic.Utilisation) {
	if u.Kind != elastic.Idle {
		ip.shadowWake(t)
	}
	ip.emit(UtilisationClassified{t.ID, u})
	if u.Kind == elastic.Idle {
		ip.handleIdle(t)
	}
}

// handleIdle applies the idle limits and the idle action of a task.
func (ip *idlePolicy) handleIdle(t *Task) {
	if ip.enforceIdleLimit(t) || ip.parkIfDetached(t) {
		return
	}
	p := t.pool
	ip.deadlines.setIdleRecheckTimer(t)
	idle := ip.now.Sub(t.Utilisation.Since)
	idleTimeout := p.Elastic.IdleTimeout[classOf(t)]
	timedOut := idleTimeout > 0 && idle >= idleTimeout

	switch t.idleAction() {
	case work.IdleStop:
		if timedOut && t.mode() == work.Dynamic && !t.exemptFromReclaim() && !t.lease.Closing {
			ip.lifecycle.close(t.lease, work.StateCancelled, work.Idle.Reasonf(
				"stopped because its GPUs were idle for %s (on-idle stop)",
				work.FormatSeconds(idle)))
		}
	case work.IdlePark:
		ip.shadowPark(t)
		if timedOut && ip.mayPark(t) {
			ip.lifecycle.park(t, t.whyParkedIdle("", ip.now), 0) // There is no preemptor.
			return
		}
		fallthrough
	case work.IdleYield: // The task keeps its GPUs until another task needs them.
		if p.queue.Len() > 0 { // A queued task may want its GPUs.
			ip.pools.requestPass(p)
		}
	}
}

// enforceIdleLimit warns a task of its pool's idle limit, then enforces it. It reports whether it took the GPUs.
func (ip *idlePolicy) enforceIdleLimit(t *Task) bool {
	deadline, maxIdle := t.idleDeadline(), t.poolLimit().MaxIdle
	warned := deadline == t.AnnouncedDeadlines.IdleDeadline // A warning records the deadline that it announces.
	switch {
	case deadline == 0 || t.lease.Closing: // No limit applies, or the task is already releasing its GPUs.
		return false
	case !warned && ip.now >= deadline.Add(-warningLead(maxIdle)):
		// A late warning postpones the deadline, so that the task always gets the full notice.
		deadline = max(deadline, ip.now.Add(warningLead(maxIdle)))
		ip.emit(Warned{
			Task: t.ID,
			At:   deadline,
			Reason: work.Idle.Reasonf("its GPUs will have been idle for %s, the idle limit of pool %s",
				work.FormatDuration(maxIdle), t.pool.Name),
		})
		return false
	case !warned || ip.now < deadline:
		return false
	}

	reason := work.Idle.Reasonf("its GPUs were idle for %s, the idle limit of pool %s",
		work.FormatSeconds(ip.now.Sub(t.Utilisation.Since)), t.pool.Name)
	if ip.canParkNow(t) {
		reason.Msg = "parked because " + reason.Msg
		ip.lifecycle.park(t, reason, 0)
	} else {
		reason.Msg = "stopped because " + reason.Msg
		ip.lifecycle.close(t.lease, work.StateCancelled, reason)
	}
	return true
}

// canParkNow reports whether a task is parkable, and no recent park, wake or resize of it has failed.
func (ip *idlePolicy) canParkNow(t *Task) bool { return ip.parkable(t) && t.FailedMoves == 0 }

// parkIfDetached parks an idle task whose terminal stays detached, and reports whether it did. One that cannot be parked
// keeps running, because nobody has chosen this timer.
func (ip *idlePolicy) parkIfDetached(t *Task) bool {
	if at := t.detachedDeadline(); at == 0 || ip.now < at || !ip.canParkNow(t) {
		return false
	}
	ip.lifecycle.park(t, work.Idle.Reasonf("parked because its terminal was detached and its GPUs were idle for %s; resume it with gpupool attach",
		work.FormatSeconds(ip.now.Sub(max(t.DetachedAt, t.Utilisation.Since)))), 0)
	return true
}

// setTerminalAttached records that a user has attached to a task's terminal, or detached from it.
func (ip *idlePolicy) setTerminalAttached(t *Task, ev SetTerminalAttached) error {
	hasTerminal := t.Spec.Terminal != (work.Terminal{})
	if attached := t.DetachedAt == 0; hasTerminal && attached != ev.Attached {
		ip.emit(TerminalAttached(ev))
	}
	return nil
}

// detachTerminals marks all terminals as detached after a restart, until their users reconnect.
func (ip *idlePolicy) detachTerminals() {
	for _, l := range ip.leases.sorted() {
		if l.task.DetachedAt == 0 && l.task.Spec.Terminal != (work.Terminal{}) {
			ip.emit(TerminalAttached{l.Task, false})
		}
	}
}

// shadowPark records, in shadow (dry-run) mode, that a dynamic pool would park the task now.
func (ip *idlePolicy) shadowPark(t *Task) {
	if idle := ip.now.Sub(t.Utilisation.Since); t.mode() == work.Shadow &&
		!t.Shadow.WouldPark &&
		t.ParkableIfDynamic() &&
		elastic.WorthParking(idle, ip.ParkCost(t)) {
		ip.emit(ShadowDecision{
			t.ID,
			work.MovePark,
			work.Idle.Reasonf("idle for %s%s: in dynamic mode a queued task could take its GPUs now",
				work.FormatSeconds(idle), memoryAllocatedNote(t.Utilisation)),
		})
	}
}

// shadowWake follows up on shadowPark: it records that a dynamic pool would now wake the task again.
func (ip *idlePolicy) shadowWake(t *Task) {
	if t.Shadow.WouldPark {
		ip.emit(ShadowDecision{
			t.ID,
			work.MoveWake,
			work.Woken.Reasonf("active again: in dynamic mode it would be woken now, and take %s to resume once it has GPUs",
				work.FormatSeconds(ip.ParkCost(t).Resume)),
		})
	}
}

func (ip *idlePolicy) parkOnRequest(t *Task, ev Park) error {
	switch {
	case !t.pool.CanPark():
		return work.Conflictf("pool %s cannot park tasks: an idle task there can be requeued (--on-idle yield) or stopped", t.pool.Name)
	case ip.whyNoCheckpoint(t) != "":
		return work.Conflictf("task %d cannot be parked: %s; use --on-idle yield to have an idle task requeued instead",
			t.ID, ip.whyNoCheckpoint(t))
	case !ip.parkable(t):
		return work.Conflictf("task %d cannot be parked: that needs a running, single-member task on whole GPUs, "+
			"and enough host memory for its GPU memory", t.ID)
	}
	t.window = nil // It is not parked for being idle, so a late report of use must not wake it.
	ip.emit(Suspending{
		Owner:     t.lease.owner(0),
		By:        ev.By,
		IdleSince: t.idleSince(),
		Reason:    work.Idle.Reasonf("parked by %s; resume it with gpupool task wake %d", ev.By, t.ID),
	})
	ip.lifecycle.send(t.lease, 0, work.Suspend)
	return nil
}

// wakeOnRequest wakes a task that is parked or being parked. A running task that is idle is marked as busy instead.
func (ip *idlePolicy) wakeOnRequest(t *Task, ev Wake) error {
	wakeable := t.hasOpenLease() &&
		(t.WakeRequested || t.IsParked() || t.IsRunning() || t.lease.phase() == PhaseSuspending)
	switch {
	case !wakeable:
		return work.Conflictf("task %d is %s: only a parked task can be woken", t.ID, t.State)
	case t.WakeRequested: // It is already waking.
	case t.IsParked() || t.lease.phase() == PhaseSuspending:
		ip.emit(WakeRequested{t.ID, ev.By})
	case t.IsIdle():
		ip.setUtilisation(t, elastic.Utilisation{Kind: elastic.Steady, Since: ip.now})
	}
	return nil
}

func memoryAllocatedNote(u elastic.Utilisation) string {
	if u.IdleWithMemory() {
		return " (GPU memory still allocated)"
	}
	return ""
}
