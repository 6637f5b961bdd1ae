package engine

import (
	"github.com/gpupool/gpupool/internal/core/elastic"
	"github.com/gpupool/gpupool/internal/core/work"
)

// Activity reports that a task is in use, whatever its GPUs do: it computes on the CPU, or has a request or input. Like a
// sample, it is not journaled.
type Activity struct {
	Task    work.TaskID
	Epoch   uint32 // of its program
	Waiting string // the request or input that is blocked until the task wakes; empty if the task was running
}

func (ev Activity) happen(e *Engine) { e.idle.addActivity(ev) }

func (ip *idlePolicy) addActivity(ev Activity) {
	t := ip.tasks[ev.Task]
	if t == nil || !t.hasOpenLease() || t.Program() != ev.Epoch {
		return
	}
	switch {
	case t.canCompute():
		if ip.useDefersParking(t) {
			ip.reclassify(t, func(elastic.Thresholds) { t.usageWindow().Touch(ip.now) })
		}
	case t.Awake || t.State != work.Parked && t.lease.Parts[0].Phase != PhaseSuspending:
	case ev.Waiting != "":
		ip.emit(Woken{t.ID, ev.Waiting})
	case t.window != nil && t.window.IdleSince() != 0 && ip.useDefersParking(t):
		ip.emit(Woken{t.ID, "its user, who returned while it was being parked"})
	}
}

// useDefersParking reports whether use other than of its GPUs keeps a task from being idle. It does so only where being
// idle would freeze the task or end a detached shell, and not beyond the pool's idle limit, which is about GPUs.
func (ip *idlePolicy) useDefersParking(t *Task) bool {
	limit, since := t.pool.timeLimit(t.Spec).MaxIdle, t.usageWindow().GPUsIdleSince()
	if limit > 0 && since != 0 && ip.now.Sub(since) >= limit {
		return false
	}
	return t.onIdle() == work.IdlePark || t.DetachedAt != 0 && t.onIdle() != work.IdleStop
}

// MayParkIdle reports whether a task's GPUs are idle or not measured yet, and a policy could park it for that, or
// end it as a detached shell.
func (e *Engine) MayParkIdle(id work.TaskID) bool {
	t := e.tasks[id]
	if t == nil || t.window != nil && t.window.At() != 0 && t.window.GPUsIdleSince() == 0 {
		return false
	}
	policy := t.onIdle() == work.IdlePark || t.pool.timeLimit(t.Spec).MaxIdle > 0
	return t.DetachedAt != 0 || policy && (t.Suspended() || e.idle.parkable(t))
}

// Suspended reports whether the task is parked, or on its way there or back.
func (t *Task) Suspended() bool {
	return t.State == work.Parked || t.State == work.StateRunning && t.lease != nil && !t.canCompute()
}
