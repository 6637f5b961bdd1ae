package engine

import (
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
)

// drawPolicies draws a pool's admin policies.
func (w *world) drawPolicies(p *work.Pool) {
	if w.booking {
		p.Booking = work.BookingRules{MaxDuration: time.Hour, MaxAdvance: 2 * time.Hour, MaxPerTenant: 2, UnusedTimeout: 2 * time.Minute}
	}
	p.CrossTenantTimeSlicing = w.rules.IntN(4) == 0
	if w.rules.IntN(3) == 0 {
		p.TimeLimits = []work.TimeLimit{{Tenants: []string{"b"}, MaxRun: time.Duration(w.rules.IntN(2)) * 5 * time.Minute, MaxIdle: 2 * time.Minute}, {Class: work.Interactive, MaxRun: time.Hour}}
	}
}

// bookEvent draws a booking or a cancellation.
func (w *world) bookEvent() Event {
	if w.rules.IntN(4) == 0 {
		return Unbook{ID: uint64(w.rules.IntN(5)), By: "ann"}
	}
	from := w.now.Add(time.Duration(w.rules.IntN(6)*w.rules.IntN(20)) * time.Minute)
	return Book{Tenant: []string{"a", "b", "c"}[w.rules.IntN(3)], Pool: []string{"main", "rest"}[w.rules.IntN(2)], GPUs: 1 + w.rules.IntN(3), From: from, Duration: time.Duration(1+w.rules.IntN(30)) * time.Minute, By: "ann", Operator: false, Kind: ""}
}

// ruleEvent draws a change to a task.
func (w *world) ruleEvent() Event {
	if len(w.tasks) == 0 || w.booking && w.rules.IntN(4) > 0 {
		return w.bookEvent()
	}
	priority, runs, waits := work.Priority(w.rules.IntN(work.NumPriorities)), time.Duration(w.rules.IntN(4))*time.Minute, time.Duration(w.rules.IntN(3))*time.Minute
	ev := ChangeSpec{Task: w.tasks[w.rules.IntN(len(w.tasks))], By: "ann", Priority: &priority, MaxRuntime: &runs, TTL: &waits, Begin: nil, Operator: w.rules.IntN(4) == 0, Request: nil, Token: nil}
	if t := w.e.Task(ev.Task); t != nil && t.State == work.Queued && waits == 0 && len(w.e.Hosts()) > 0 {
		r := t.Spec.Request
		r.Hosts, r.CPUMilli = []string{w.e.Hosts()[int(ev.Task)%len(w.e.Hosts())].Info.Name}, r.CPUMilli/2
		ev.Request = &r
	}
	if w.rules.IntN(2) == 0 { // also of one that runs
		ev.Priority, ev.TTL = nil, nil
	}
	return ev
}
