package engine

import (
	"github.com/gpupool/gpupool/internal/core/elastic"
	"github.com/gpupool/gpupool/internal/core/work"
)

// Activity reports non-GPU activity of a task: CPU use, a network request or terminal input. It postpones parking
// (suspending an idle task to lend its GPUs), or wakes a parked task. Like a utilisation sample, it is not journaled.
type Activity struct {
	Task           work.TaskID
	Epoch          uint32 // the lease epoch in which the task's process was started
	PendingRequest string // the request or input that is blocked until the task wakes; empty if the task was running
}

func (ev Activity) apply(e *Engine) { e.idle.addActivity(ev) }

// addActivity restarts the idle time of a running task, or requests a wake for a task that is parked or being parked.
// It ignores activity in any other state, and reports about an earlier process of the task.
func (ip *idlePolicy) addActivity(ev Activity) {
	t := ip.tasks[ev.Task]
	if t == nil || !t.hasOpenLease() || t.ProcessEpoch() != ev.Epoch {
		return
	}
	switch {
	case t.canCompute(): // It is running, so the activity can only restart its idle time.
		if ip.activityDefersIdle(t) {
			ip.reclassify(t, func(elastic.Thresholds) { t.usageWindow().Touch(ip.now) })
		}
	case t.WakeRequested: // It is already waking, so there is nothing to do.
	case !t.IsParked() && t.lease.phase() != PhaseSuspending: // It is neither parked nor being parked, so it needs no wake.
	case ev.PendingRequest != "":
		ip.emit(WakeRequested{Task: t.ID, By: ev.PendingRequest})
	case t.window != nil && t.window.IdleSince() != 0 && ip.activityDefersIdle(t):
		// No request is blocked, but the task would not have counted as idle if this activity had arrived earlier, so
		// wake it. IdleSince is 0 unless the task is idle. Unlike GPUsIdleSince, it takes non-GPU activity into
		// account.
		ip.emit(WakeRequested{Task: t.ID, By: "its user, who returned while it was being parked"})
	}
}

// activityDefersIdle reports whether non-GPU activity keeps a task from counting as idle. It does only if being idle
// would park the task, and only until the GPUs have been idle for the pool's MaxIdle limit.
func (ip *idlePolicy) activityDefersIdle(t *Task) bool {
	limit := t.poolLimit().MaxIdle           // 0 means no limit
	since := t.usageWindow().GPUsIdleSince() // 0 unless the GPUs are idle
	if limit > 0 && since != 0 && ip.now.Sub(since) >= limit {
		return false
	}
	detachedShell := t.DetachedAt != 0 // It has a terminal to which no one is attached.
	return t.idleAction() == work.IdlePark || detachedShell && t.idleAction() != work.IdleStop
}

// MayParkIdle reports whether an idle policy might act on a task: its GPUs are idle or not yet measured, and it could
// be parked, or it is a detached shell.
func (e *Engine) MayParkIdle(id work.TaskID) bool {
	t := e.env.tasks[id]
	if t == nil ||
		t.window != nil && t.window.LastSampleAt() != 0 && t.window.GPUsIdleSince() == 0 { // sampled, and not idle
		return false
	}
	policyParks := t.idleAction() == work.IdlePark || t.poolLimit().MaxIdle > 0
	detachedShell := t.DetachedAt != 0
	return detachedShell || policyParks && (t.Suspended() || e.idle.parkable(t))
}

// WakeIsBlocked reports whether a parked task was woken, has no GPUs yet, and is not preempting anyone for them.
func (e *Engine) WakeIsBlocked(id work.TaskID) bool {
	t := e.env.tasks[id]
	return t != nil && t.IsParked() && t.inQueue && !t.isPreempting()
}

// Suspended reports whether the task is parked, being parked or being woken.
func (t *Task) Suspended() bool {
	return t.IsParked() || t.IsRunning() && t.lease != nil && !t.canCompute()
}
