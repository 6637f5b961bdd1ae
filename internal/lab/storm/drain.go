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

// Limits on the rounds that drain and checkNoLeaks run. The rounds must outlast a GPU's quarantine after failed MIG
// operations, which is at most ten minutes. They need not wait for a pool that fell back to static mode, because it
// stays in that mode.
const (
	drainRounds   = 300
	cleanupRounds = 40
)

// drain checks liveness by letting the workload finish; it is unrelated to draining a GPU. It heals all faults and runs
// until every acknowledged task has ended and no slice or process remains. Otherwise the run fails: as "stuck" if a
// task never ends, or as "leaked" if a resource outlives its task.
func (w *world) drain() {
	w.heal()
	if w.srv == nil {
		w.restart()
	}
	w.skew = max(0, w.engine().Now().Sub(w.now)) // Catch up with the engine's clock, which never goes back.
	w.removeTeams()
	for _, t := range w.engine().Tenants() { // Quotas may rightly keep a suspended or non-preemptible task waiting.
		t.LimitGPUs = 0
		t.MaxRunning = 0
		t.GuaranteeGPUs = 0
		w.applyEventNow(engine.SetTenant{Tenant: t})
	}
	for _, g := range w.engine().GPUs() { // Uncordon every GPU. The error for those that no operator cordoned is ignored.
		w.applyEventNow(engine.SetGPUVerdict{GPU: g.Number, Action: gpu.VerdictNone, By: "storm"})
	}

	for round := range drainRounds {
		w.healed = round > 2 // In-flight messages have arrived by then.
		w.runRound(round)
		blocker := w.unfinished()
		if blocker == nil {
			break
		}
		if round == drainRounds-1 {
			fail(blocker.kind, "%s", blocker.message)
		}
	}

	for _, t := range w.engine().Tasks() { // Cancel the tasks that this cluster can never place.
		if !t.HasEnded() {
			w.applyEventNow(engine.Cancel{Task: t.ID, By: "storm"})
		}
	}
	w.checkNoLeaks()
}

// heal ends all faults.
func (w *world) heal() {
	w.faultsPaused = true
	w.disk.nextFault = diskOK
	for i, cut := range w.partitioned {
		if cut {
			w.togglePartition(i)
		}
	}
	for _, h := range w.hosts {
		if w.unavailableHosts[h.Name] {
			w.toggleHost(h.Name)
		}
		for _, g := range h.GPUs {
			if w.brokenGPUs[g.ID] {
				w.toggleGPU(h.Name, g.ID)
			}
			w.driver.SetVerdict(driver.Verdict{GPUID: g.ID, Action: gpu.VerdictNone})
		}
	}
}

// runRound advances time without faults. It releases held tasks, wakes parked ones and lets running processes exit.
func (w *world) runRound(n int) {
	w.now = w.now.Add(11 * time.Second)
	if n%8 == 7 { // Every eighth round jumps further, so that long timeouts expire too.
		w.now = w.now.Add(2 * time.Minute)
	}
	w.enqueueEvent("observe", w.observe())
	w.flush()
	for _, t := range w.engine().Tasks() {
		switch {
		case t.OnHold && t.IsQueued():
			w.applyEventNow(engine.Hold{Task: t.ID, On: false, By: "storm"})
		case t.IsParked() && !t.WakeRequested:
			w.applyEventNow(engine.Wake{Task: t.ID, By: "storm"})
		}
	}
	w.applyEventNow(engine.Tick{})
	w.flush()
	for _, m := range w.runner.filter(func(m *member) bool { return m.running() && !m.suspended }) {
		w.runner.end(m, runner.Exit{})
	}
	w.reportExits()
	w.flush()
}

// flush executes all reachable commands and delivers all messages, without injecting faults.
func (w *world) flush() {
	wasPaused := w.faultsPaused
	w.faultsPaused = true
	defer func() { w.faultsPaused = wasPaused }()
	for w.srv != nil {
		for _, queue := range slices.Clone(w.srv.queues) {
			for len(queue.pending) > 0 && w.reachable(queue.pending[0]) {
				w.advanceQueue(queue)
			}
		}
		for _, m := range w.runner.filter(func(m *member) bool { return m.running() && m.stopping && !w.unavailableHosts[m.host] }) {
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
		// A task may rightly wait for ever if no host can hold it, if it needs GPUs that are reserved for inference and
		// interactive work, or if its dependencies cannot end.
		if reason := e.StateReason(t); reason.Code != work.WaitNoFeasibleHost &&
			reason.Code != work.WaitLatencyReserve &&
			reason.Code != work.WaitDependencies {
			return &violation{"stuck", fmt.Sprintf("task %d is %s for ever: %s %s", t.ID, t.State, reason.Code, reason.Msg)}
		}
	}
	if ls := e.Leases(); len(ls) > 0 {
		return &violation{
			"leaked",
			fmt.Sprintf("lease %d.%d is left over: its first part is %s", ls[0].Task, ls[0].Epoch, ls[0].Parts[0].Phase),
		}
	}
	return nil
}

// activeTasks returns the tasks that have not ended.
func (w *world) activeTasks() []*engine.Task {
	return slices.DeleteFunc(slices.Clone(w.engine().Tasks()), func(t *engine.Task) bool { return t.HasEnded() })
}

// checkNoLeaks restarts the server and checks that no task, lease, slice or process remains.
func (w *world) checkNoLeaks() {
	for round := range cleanupRounds {
		w.runRound(round)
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
		fail("stuck", "task %d is %s after everything was cancelled: %s", open[0].ID, open[0].State, e.StateReason(open[0]).Msg)
	}
	if blocker := w.unfinished(); blocker != nil { // All tasks have ended, so this is a leaked lease.
		fail(blocker.kind, "%s", blocker.message)
	}
	if parts := w.observe().Parts; len(parts) > 0 {
		fail("leaked", "slices of %s remain on %s without a lease", parts[0].Owner, parts[0].Host)
	}
	// The runner forgets a process once its exit is journaled, so it should list only those that failed to start.
	if ms := w.runner.filter(func(m *member) bool { return !m.startFailed }); len(ms) > 0 {
		if ms[0].running() {
			fail("leaked", "%s is running without a lease", ms[0].owner())
		}
		fail("leaked", "%s exited, but the exit was never recorded", ms[0].owner())
	}
	for _, g := range e.GPUs() {
		if !g.IsUnallocated() {
			fail("leaked", "GPU %d is held by %s without a lease", g.Number, g.Allocations[0].Owner)
		}
	}
	w.checkReplay()
}
