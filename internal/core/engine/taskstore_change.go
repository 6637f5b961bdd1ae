package engine

import (
	"cmp"
	"slices"

	"github.com/gpupool/gpupool/internal/core/queue"
	"github.com/gpupool/gpupool/internal/core/work"
)

// A change to a task can move it to another line of the queue, or to another pool.

func (ts *taskStore) applyChanged(f Changed) {
	t := ts.tasks[f.Task]
	in := t.inQueue
	ts.pools.dequeue(t)
	if f.Request != nil && !onlyMoreHosts(t.Spec.Request, *f.Request) {
		ts.pools.unreserve(t)
	}
	t.Spec = f.On(t.Spec)
	t.expectedEnd = 0
	t.Amended = f.Kept
	if f.Pool != "" {
		ts.changePool(t, ts.pools.byName[f.Pool], in || t.State == work.Queued)
	}
	if in {
		ts.pools.enqueue(t)
		ts.pools.startTTL(t)
	}
	if f.Begin != nil {
		ts.deferStart(t)
		ts.updateGate(t)
	}
	ts.deadlines.watchRun(t)
}

// On returns a copy of the spec with the change applied.
func (f Changed) On(s *work.Spec) *work.Spec {
	out := *s
	out.Priority = f.Priority
	out.MaxRuntime = f.MaxRuntime
	out.TTL = f.TTL
	out.Granted = f.Granted
	out.PoolTTL = s.PoolTTL && f.TTL == s.TTL
	out.Pool = cmp.Or(f.Pool, s.Pool)
	out.Request = *cmp.Or(f.Request, &s.Request)
	out.Begin = *cmp.Or(f.Begin, &s.Begin)
	return &out
}

// onlyMoreHosts reports whether a reservation for the old request still suits the new one.
func onlyMoreHosts(was, is work.Request) bool {
	lost := func(host string) bool { return !slices.Contains(is.Hosts, host) }
	fewer := len(is.Hosts) > 0 && (len(was.Hosts) == 0 || slices.ContainsFunc(was.Hosts, lost))
	was.Hosts = is.Hosts
	return !fewer && queue.ShapeOf(was) == queue.ShapeOf(is)
}

// changePool moves a task and its accounting to another pool.
func (ts *taskStore) changePool(t *Task, to *pool, waits bool) {
	use := t.Use
	ts.pools.unreserve(t)
	ts.pools.clearUse(t)
	ts.pools.updateResizable(t, false)
	count := func(sign int) {
		if waits {
			ts.pools.countWaiting(t, sign)
		}
		for l := range t.Leases() {
			for _, p := range l.Parts {
				if p.Phase != PhaseFreed {
					ts.leases.charge(l, p, sign)
				}
				if len(p.ParkedSlices) > 0 {
					ts.pools.countParked(t, sign)
				}
			}
		}
	}
	count(-1)
	t.pool = to
	count(1)
	ts.pools.setUse(UseClassified{t.ID, use})
}
