package idle

import (
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/elastic"
	"github.com/gpupool/gpupool/internal/core/engine/lease"
	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/work"
)

// Policy classifies tasks by their measured GPU use and parks or stops idle ones. Only the classification is
// journaled, not the samples, so idle actions depend on the classification alone.
//
// To park a task is to suspend it, move its GPU memory to host memory and lend out its GPUs. Waking it resumes it.
// Three rules can take the GPUs of an idle task, and HandleIdle tries them in this order:
//
//  1. The pool's idle limit parks or ends the task, after a warning.
//  2. A task whose terminal stays detached is parked, if it can be.
//  3. The task's own idle action (--on-idle) stops it, parks it, or lets queued tasks preempt it (yield).
type Policy struct {
	*state.Step
	deadlines *state.Deadlines
	pools     *state.PoolStore
	leases    *state.LeaseStore
	lifecycle *lease.Lifecycle
}

// NewPolicy takes the stores and components that it uses.
func NewPolicy(st *state.Step, s *state.Stores, lc *lease.Lifecycle) *Policy {
	return &Policy{Step: st, deadlines: s.Deadlines, pools: s.Pools, leases: s.Leases, lifecycle: lc}
}

// staleUsage is how long after its last sample a task still counts as idle.
const staleUsage = time.Minute

// AddSamples preempts tasks that overrun their share of GPU memory, and reclassifies the sampled tasks. An idle task
// whose samples have stopped arriving no longer counts as idle.
func (ip *Policy) AddSamples(samples []UsageSample) {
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
	for _, p := range ip.pools.All {
		for _, t := range slices.Clone(p.Idle) {
			if ip.Now > usageWindow(t).LastSampleAt().Add(staleUsage) {
				ip.setUtilisation(t, elastic.Utilisation{Kind: elastic.Unknown, Since: ip.Now})
			}
		}
	}
}

// usageWindow returns a task's recent samples. It is large, so it is allocated on first use.
func usageWindow(t *state.Task) *elastic.Window {
	if t.Window == nil {
		t.Window = &elastic.Window{}
	}
	return t.Window
}

// addTaskSamples averages compute over a task's slices and sums memory. One busy slice keeps it from being idle.
func (ip *Policy) addTaskSamples(samples []UsageSample) {
	t := ip.Tasks[samples[0].Owner.Task]
	if t == nil || !t.CanCompute() {
		return
	}

	const unknown = -1 // A negative sample was not measured, which makes the whole sum unknown.
	n := 0
	compute := 0.0
	peakCompute := 0.0
	mem := int64(0)
	var period time.Duration
	for _, s := range samples {
		if s.Owner.Epoch != t.CurrentLease.Epoch {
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
		if t.UnjournaledUsage == nil {
			t.UnjournaledUsage = new(work.Usage)
		}
		t.UnjournaledUsage.GPUSampled += period
		t.UnjournaledUsage.GPUBusy += time.Duration(min(compute, 1) * float64(period))
		t.UnjournaledUsage.GPUMemMiB = max(t.UnjournaledUsage.GPUMemMiB, mem)
	}

	ip.reclassify(t, func(thresholds elastic.Thresholds) {
		// If any slice is busy, lower the idle threshold to the mean, so that this sample counts as busy.
		if peakCompute >= thresholds.Idle {
			thresholds.Idle = min(thresholds.Idle, compute)
		}
		usageWindow(t).Add(ip.Now, period, compute, mem, thresholds.Idle)
	})
}

// addReportedLoad takes the load that a task reports itself.
func (ip *Policy) addReportedLoad(t *state.Task, load float64) {
	if t.CanCompute() {
		ip.reclassify(t, func(thresholds elastic.Thresholds) {
			usageWindow(t).ReportLoad(ip.Now, load, thresholds.Idle)
		})
	}
}

// reclassify calls addSample to update the task's usage window, and records the new classification if it has changed.
func (ip *Policy) reclassify(t *state.Task, addSample func(elastic.Thresholds)) {
	thresholds := elastic.ThresholdsOf(t.Pool.Elastic)
	addSample(thresholds)
	if u := thresholds.Classify(usageWindow(t), ip.Now, t.Utilisation); u.Changed(t.Utilisation) {
		ip.setUtilisation(t, u)
	}
}

func (ip *Policy) setUtilisation(t *state.Task, u elastic.Utilisation) {
	if u.Kind != elastic.Idle {
		ip.shadowWake(t)
	}
	ip.Emit(state.UtilisationClassified{Task: t.ID, Utilisation: u})
	if u.Kind == elastic.Idle {
		ip.HandleIdle(t)
	}
}

// HandleIdle applies the idle limits and the idle action of a task.
func (ip *Policy) HandleIdle(t *state.Task) {
	if ip.enforceIdleLimit(t) || ip.parkIfDetached(t) {
		return
	}
	p := t.Pool
	ip.deadlines.SetIdleRecheckTimer(t)
	idle := ip.Now.Sub(t.Utilisation.Since)
	idleTimeout := p.Elastic.IdleTimeout[state.ClassOf(t)]
	timedOut := idleTimeout > 0 && idle >= idleTimeout

	switch t.IdleAction() {
	case work.IdleStop:
		if timedOut && t.Mode() == work.Dynamic && !t.ExemptFromReclaim() && !t.CurrentLease.Closing {
			ip.lifecycle.Close(t.CurrentLease, work.StateCancelled, work.Idle.Reasonf(
				"stopped because its GPUs were idle for %s (on-idle stop)",
				work.FormatSeconds(idle)))
		}
	case work.IdlePark:
		ip.shadowPark(t)
		if timedOut && ip.MayPark(t) {
			ip.lifecycle.Park(t, t.WhyParkedIdle("", ip.Now), 0) // There is no preemptor.
			return
		}
		fallthrough
	case work.IdleYield: // The task keeps its GPUs until another task needs them.
		if p.Queue.Len() > 0 { // A queued task may want its GPUs.
			ip.pools.RequestPass(p)
		}
	}
}

// enforceIdleLimit warns a task of its pool's idle limit, then enforces it. It reports whether it took the GPUs.
func (ip *Policy) enforceIdleLimit(t *state.Task) bool {
	deadline, maxIdle := t.IdleDeadline(), t.PoolLimit().MaxIdle
	warned := deadline == t.AnnouncedDeadlines.IdleDeadline // A warning records the deadline that it announces.
	switch {
	case deadline == 0 || t.CurrentLease.Closing: // No limit applies, or the task is already releasing its GPUs.
		return false
	case !warned && ip.Now >= deadline.Add(-state.WarningLead(maxIdle)):
		// A late warning postpones the deadline, so that the task always gets the full notice.
		deadline = max(deadline, ip.Now.Add(state.WarningLead(maxIdle)))
		ip.Emit(state.Warned{
			Task: t.ID,
			At:   deadline,
			Reason: work.Idle.Reasonf("its GPUs will have been idle for %s, the idle limit of pool %s",
				work.FormatDuration(maxIdle), t.Pool.Name),
		})
		return false
	case !warned || ip.Now < deadline:
		return false
	}

	reason := work.Idle.Reasonf("its GPUs were idle for %s, the idle limit of pool %s",
		work.FormatSeconds(ip.Now.Sub(t.Utilisation.Since)), t.Pool.Name)
	if ip.CanParkNow(t) {
		reason.Msg = "parked because " + reason.Msg
		ip.lifecycle.Park(t, reason, 0)
	} else {
		reason.Msg = "stopped because " + reason.Msg
		ip.lifecycle.Close(t.CurrentLease, work.StateCancelled, reason)
	}
	return true
}

// CanParkNow reports whether a task is parkable, and no recent park, wake or resize of it has failed.
func (ip *Policy) CanParkNow(t *state.Task) bool { return ip.Parkable(t) && t.FailedMoves == 0 }

// parkIfDetached parks an idle task whose terminal stays detached, and reports whether it did. One that cannot be parked
// keeps running, because nobody has chosen this timer.
func (ip *Policy) parkIfDetached(t *state.Task) bool {
	if at := t.DetachedDeadline(); at == 0 || ip.Now < at || !ip.CanParkNow(t) {
		return false
	}
	ip.lifecycle.Park(t, work.Idle.Reasonf("parked because its terminal was detached and its GPUs were idle for %s; resume it with gpupool attach",
		work.FormatSeconds(ip.Now.Sub(max(t.DetachedAt, t.Utilisation.Since)))), 0)
	return true
}

// SetTerminalAttached records that a user has attached to a task's terminal, or detached from it.
func (ip *Policy) SetTerminalAttached(t *state.Task, ev SetTerminalAttached) error {
	hasTerminal := t.Spec.Terminal != (work.Terminal{})
	if attached := t.DetachedAt == 0; hasTerminal && attached != ev.Attached {
		ip.Emit(state.TerminalAttached(ev))
	}
	return nil
}

// DetachTerminals marks all terminals as detached after a restart, until their users reconnect.
func (ip *Policy) DetachTerminals() {
	for _, l := range ip.leases.Sorted() {
		if l.OwningTask.DetachedAt == 0 && l.OwningTask.Spec.Terminal != (work.Terminal{}) {
			ip.Emit(state.TerminalAttached{Task: l.Task, Attached: false})
		}
	}
}

// shadowPark records, in shadow (dry-run) mode, that a dynamic pool would park the task now.
func (ip *Policy) shadowPark(t *state.Task) {
	if idle := ip.Now.Sub(t.Utilisation.Since); t.Mode() == work.Shadow &&
		!t.Shadow.WouldPark &&
		t.ParkableIfDynamic() &&
		elastic.WorthParking(idle, ip.ParkCost(t)) {
		ip.Emit(state.ShadowDecision{
			Task: t.ID,
			Move: work.MovePark,
			Reason: work.Idle.Reasonf("idle for %s%s: in dynamic mode a queued task could take its GPUs now",
				work.FormatSeconds(idle), state.MemoryAllocatedNote(t.Utilisation)),
		})
	}
}

// shadowWake follows up on shadowPark: it records that a dynamic pool would now wake the task again.
func (ip *Policy) shadowWake(t *state.Task) {
	if t.Shadow.WouldPark {
		ip.Emit(state.ShadowDecision{
			Task: t.ID,
			Move: work.MoveWake,
			Reason: work.Woken.Reasonf("active again: in dynamic mode it would be woken now, and take %s to resume once it has GPUs",
				work.FormatSeconds(ip.ParkCost(t).Resume)),
		})
	}
}

// ParkOnRequest parks a task for its user, or says why it cannot.
func (ip *Policy) ParkOnRequest(t *state.Task, ev Park) error {
	switch {
	case !t.Pool.CanPark():
		return work.Conflictf("pool %s cannot park tasks: an idle task there can be requeued (--on-idle yield) or stopped", t.Pool.Name)
	case ip.WhyNoCheckpoint(t) != "":
		return work.Conflictf("task %d cannot be parked: %s; use --on-idle yield to have an idle task requeued instead",
			t.ID, ip.WhyNoCheckpoint(t))
	case !ip.Parkable(t):
		return work.Conflictf("task %d cannot be parked: that needs a running, single-member task on whole GPUs, "+
			"and enough host memory for its GPU memory", t.ID)
	}
	t.Window = nil // It is not parked for being idle, so a late report of use must not wake it.
	ip.Emit(state.Suspending{
		Owner:     t.CurrentLease.Owner(0),
		By:        ev.By,
		IdleSince: t.IdleSince(),
		Reason:    work.Idle.Reasonf("parked by %s; resume it with gpupool task wake %d", ev.By, t.ID),
	})
	ip.lifecycle.Send(t.CurrentLease, 0, work.Suspend)
	return nil
}

// WakeOnRequest wakes a task that is parked or being parked. A running task that is idle is marked as busy instead.
func (ip *Policy) WakeOnRequest(t *state.Task, ev Wake) error {
	wakeable := t.HasOpenLease() &&
		(t.WakeRequested || t.IsParked() || t.IsRunning() || t.CurrentLease.Phase() == state.PhaseSuspending)
	switch {
	case !wakeable:
		return work.Conflictf("task %d is %s: only a parked task can be woken", t.ID, t.State)
	case t.WakeRequested: // It is already waking.
	case t.IsParked() || t.CurrentLease.Phase() == state.PhaseSuspending:
		ip.Emit(state.WakeRequested{Task: t.ID, By: ev.By})
	case t.IsIdle():
		ip.setUtilisation(t, elastic.Utilisation{Kind: elastic.Steady, Since: ip.Now})
	}
	return nil
}
