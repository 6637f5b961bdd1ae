package idle

import (
	"github.com/gpupool/gpupool/internal/core/elastic"
	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/work"
)

// Activity reports non-GPU activity of a task: CPU use, a network request or terminal input. It postpones parking
// (suspending an idle task to lend its GPUs), or wakes a parked task. Like a utilisation sample, it is not journaled.
type Activity struct {
	Task           work.TaskID
	Epoch          uint32 // the lease epoch in which the task's process was started
	PendingRequest string // the request or input that is blocked until the task wakes; empty if the task was running
}

// AddActivity restarts the idle time of a running task, or requests a wake for a task that is parked or being parked.
// It ignores activity in any other state, and reports about an earlier process of the task.
func (ip *Policy) AddActivity(ev Activity) {
	t := ip.Tasks[ev.Task]
	if t == nil || !t.HasOpenLease() || t.ProcessEpoch() != ev.Epoch {
		return
	}
	switch {
	case t.CanCompute(): // It is running, so the activity can only restart its idle time.
		if ip.activityDefersIdle(t) {
			ip.reclassify(t, func(elastic.Thresholds) { usageWindow(t).Touch(ip.Now) })
		}
	case t.WakeRequested: // It is already waking, so there is nothing to do.
	case !t.IsParked() && t.CurrentLease.Phase() != state.PhaseSuspending: // It is neither parked nor being parked, so it needs no wake.
	case ev.PendingRequest != "":
		ip.Emit(state.WakeRequested{Task: t.ID, By: ev.PendingRequest})
	case t.Window != nil && t.Window.IdleSince() != 0 && ip.activityDefersIdle(t):
		// No request is blocked, but the task would not have counted as idle if this activity had arrived earlier, so
		// wake it. IdleSince is 0 unless the task is idle. Unlike GPUsIdleSince, it takes non-GPU activity into
		// account.
		ip.Emit(state.WakeRequested{Task: t.ID, By: "its user, who returned while it was being parked"})
	}
}

// activityDefersIdle reports whether non-GPU activity keeps a task from counting as idle. It does only if being idle
// would park the task, and only until the GPUs have been idle for the pool's MaxIdle limit.
func (ip *Policy) activityDefersIdle(t *state.Task) bool {
	limit := t.PoolLimit().MaxIdle          // 0 means no limit
	since := usageWindow(t).GPUsIdleSince() // 0 unless the GPUs are idle
	if limit > 0 && since != 0 && ip.Now.Sub(since) >= limit {
		return false
	}
	detachedShell := t.DetachedAt != 0 // It has a terminal to which no one is attached.
	return t.IdleAction() == work.IdlePark || detachedShell && t.IdleAction() != work.IdleStop
}
