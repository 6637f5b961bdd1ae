package storm

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/driver"
	"github.com/gpupool/gpupool/internal/site/runner"
)

// The round limits of a drain. They must outlast a GPU's quarantine after failed MIG operations, which is at most
// ten minutes. A pool that fell back to static mode stays there.
const (
	drainRounds   = 300
	cleanupRounds = 40
)

// drain checks liveness. It heals all faults and runs until every acknowledged task has ended and no slice or
// process remains.
func (w *world) drain() {
	w.heal()
	if w.srv == nil {
		w.restart()
	}
	w.skew = max(0, w.engine().Now().Sub(w.now)) // Catch up with the engine's clock, which never goes back.
	for _, t := range w.engine().Tenants() {     // Quotas may rightly keep a suspended or non-preemptible task waiting.
		t.LimitGPUs = 0
		t.MaxRunning = 0
		t.GuaranteeGPUs = 0
		w.send(engine.SetTenant{Tenant: t})
	}
	for _, g := range w.engine().GPUs() { // The engine rejects this for GPUs without an operator's verdict.
		w.send(engine.SetGPUVerdict{GPU: g.Number, Do: gpu.VerdictNone, By: "storm"})
	}
	for round := range drainRounds {
		w.healed = round > 2 // In-flight messages have arrived by then.
		w.round(round)
		left := w.unfinished()
		if left == nil {
			break
		}
		if round == drainRounds-1 {
			fail(left.kind, "%s", left.message)
		}
	}
	for _, t := range w.engine().Tasks() { // Cancel the tasks that this cluster can never place.
		if !t.State.Terminal() {
			w.send(engine.Cancel{Task: t.ID, By: "storm"})
		}
	}
	w.checkNoLeaks()
}

// heal ends all faults.
func (w *world) heal() {
	w.faultsPaused = true
	w.disk.next = diskOK
	for i, cut := range w.partitioned {
		if cut {
			w.togglePartition(i)
		}
	}
	for _, h := range w.hosts {
		if w.away[h.Name] {
			w.toggleHost(h.Name)
		}
		for _, g := range h.GPUs {
			if w.broken[g.ID] {
				w.toggleGPU(h.Name, g.ID)
			}
			w.driver.SetVerdict(driver.Verdict{GPUID: g.ID, Action: gpu.VerdictNone})
		}
	}
}

// round advances time without faults. It releases held tasks, wakes parked ones and lets running processes exit.
func (w *world) round(n int) {
	w.now = w.now.Add(11 * time.Second)
	if n%8 == 7 {
		w.now = w.now.Add(2 * time.Minute)
	}
	w.post("observe", w.observe())
	w.flush()
	for _, t := range w.engine().Tasks() {
		switch {
		case t.Held && t.State == work.Queued:
			w.send(engine.Hold{Task: t.ID, By: "storm"})
		case t.State == work.Parked && !t.Awake:
			w.send(engine.Wake{Task: t.ID, By: "storm"})
		}
	}
	w.send(engine.Tick{})
	w.flush()
	for _, m := range w.runner.filter(func(m *member) bool { return m.running() && !m.suspended }) {
		w.runner.end(m, runner.Exit{})
	}
	w.reportExits()
	w.flush()
}

// flush executes all reachable commands and delivers all messages, without injecting faults.
func (w *world) flush() {
	was := w.faultsPaused
	w.faultsPaused = true
	defer func() { w.faultsPaused = was }()
	for w.srv != nil {
		for _, l := range slices.Clone(w.srv.queues) {
			for len(l.todo) > 0 && w.reachable(l.todo[0]) {
				w.advanceQueue(l)
			}
		}
		for _, m := range w.runner.filter(func(m *member) bool { return m.running() && m.stopping && !w.away[m.host] }) {
			w.exit(m, runner.Exit{Code: 143, Signal: "SIGTERM"})
		}
		if len(w.srv.inbox) == 0 {
			return
		}
		w.deliver()
	}
}

// unfinished returns the reason why a drain cannot end. It returns nil if the remaining tasks can never be placed
// on this cluster, or depend on one that cannot.
func (w *world) unfinished() *violation {
	e := w.engine()
	for _, t := range w.activeTasks() {
		if why := e.Why(t); why.Code != work.WaitCapacity && why.Code != work.WaitReserve && why.Code != work.WaitAfter {
			return &violation{"stuck", fmt.Sprintf("task %d is %s for ever: %s %s", t.ID, t.State, why.Code, why.Msg)}
		}
	}
	if ls := e.Leases(); len(ls) > 0 {
		return &violation{"leaked", fmt.Sprintf("lease %d.%d is left over: its first part is %s", ls[0].Task, ls[0].Epoch, ls[0].Parts[0].Phase)}
	}
	return nil
}

// activeTasks returns the tasks that have not ended.
func (w *world) activeTasks() []*engine.Task {
	return slices.DeleteFunc(slices.Clone(w.engine().Tasks()), func(t *engine.Task) bool { return t.State.Terminal() })
}

// checkNoLeaks restarts the server and checks that no task, lease, slice or process remains.
func (w *world) checkNoLeaks() {
	for round := range cleanupRounds {
		w.round(round)
		if len(w.activeTasks()) == 0 && len(w.engine().Leases()) == 0 {
			break
		}
	}
	if err := w.srv.writer.Snapshot(context.Background()); err != nil {
		fail("recovery", "the last snapshot: %v", err)
	}
	w.restart()
	w.flush()
	e := w.engine()
	if open := w.activeTasks(); len(open) > 0 {
		fail("stuck", "task %d is %s after everything was cancelled: %s", open[0].ID, open[0].State, e.Why(open[0]).Msg)
	}
	if left := w.unfinished(); left != nil { // no task is left, so it is a lease
		fail(left.kind, "%s", left.message)
	}
	if parts := w.observe().Parts; len(parts) > 0 {
		fail("leaked", "slices of %s remain on %s without a lease", parts[0].Owner, parts[0].Host)
	}
	if ms := w.runner.filter(func(m *member) bool { return !m.refused }); len(ms) > 0 {
		if ms[0].running() {
			fail("leaked", "%s is running without a lease", ms[0].owner())
		}
		fail("leaked", "%s exited, but the exit was never recorded", ms[0].owner())
	}
	for _, g := range e.GPUs() {
		if len(g.Held) > 0 {
			fail("leaked", "GPU %d is held by %s without a lease", g.Number, g.Held[0].Owner)
		}
	}
	w.checkReplay()
}
