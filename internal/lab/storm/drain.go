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

// How long a drain may take. A GPU that was set aside after failed carves comes back after ten
// minutes at the most, and a pool that fell back to static stays so.
const (
	drainRounds = 300
	lastRounds  = 40
)

// drain heals everything outside and lets all work come to an end: nothing that was
// acknowledged may be left over, and nothing of it may stand or run.
func (w *world) drain() {
	w.heal()
	if w.srv == nil {
		w.restart()
	}
	w.skew = max(0, w.srv.writer.Engine.Now().Sub(w.now)) // the clock is set right, and the engine's time has come
	for _, t := range w.srv.writer.Engine.Tenants() {     // Quotas may rightly keep a suspended or non-preemptible task waiting.
		t.LimitGPUs, t.MaxRunning, t.GuaranteeGPUs = 0, 0, 0
		w.send(engine.SetTenant{Tenant: t})
	}
	for _, g := range w.srv.writer.Engine.GPUs() { // refused where no operator said anything
		w.send(engine.JudgeGPU{GPU: g.Number, Do: gpu.VerdictNone, By: "storm"})
	}
	for round := range drainRounds {
		w.healed = round > 2 // what was under way has arrived
		w.round(round)
		left := w.unfinished()
		if left == nil {
			break
		}
		if round == drainRounds-1 {
			fail(left.kind, "%s", left.what)
		}
	}
	for _, t := range w.srv.writer.Engine.Tasks() { // what can never be placed as things are
		if !t.State.Terminal() {
			w.send(engine.Cancel{Task: t.ID, By: "storm"})
		}
	}
	w.empty()
}

// heal ends all faults.
func (w *world) heal() {
	w.gentle = true
	w.disk.next = kept
	for i, cut := range w.cutOff {
		if cut {
			w.toggleCut(i)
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
			w.driver.Judge(driver.Verdict{GPUID: g.ID, Do: gpu.VerdictNone})
		}
	}
}

// round lets a little time pass in which everything outside does what it is told.
func (w *world) round(n int) {
	w.now = w.now.Add(11 * time.Second)
	if n%8 == 7 {
		w.now = w.now.Add(2 * time.Minute)
	}
	w.post("observe", w.look())
	w.quiet()
	for _, t := range w.srv.writer.Engine.Tasks() {
		switch {
		case t.Held && t.State == work.Queued:
			w.send(engine.Hold{Task: t.ID, By: "storm"})
		case t.State == work.Parked && !t.Awake:
			w.send(engine.Wake{Task: t.ID, By: "storm"})
		}
	}
	w.send(engine.Tick{})
	w.quiet()
	for _, m := range w.machines.those(func(m *member) bool { return m.runs() && !m.suspended }) {
		w.machines.end(m, runner.Exit{})
	}
	w.report()
	w.quiet()
}

// quiet lets everything arrive that is under way and can.
func (w *world) quiet() {
	was := w.gentle
	w.gentle = true
	defer func() { w.gentle = was }()
	for w.srv != nil {
		for _, l := range slices.Clone(w.srv.lanes) {
			for len(l.todo) > 0 && w.reachable(l.todo[0]) {
				w.carryOn(l)
			}
		}
		for _, m := range w.machines.those(func(m *member) bool { return m.runs() && m.stopping && !w.away[m.host] }) {
			w.exit(m, runner.Exit{Code: 143, Signal: "SIGTERM"})
		}
		if len(w.srv.inbox) == 0 {
			return
		}
		w.deliver()
	}
}

// unfinished returns what keeps a drain from ending, or nil if the only tasks left can never be placed
// on this cluster, or depend on one that cannot.
func (w *world) unfinished() *violation {
	e := w.srv.writer.Engine
	for _, t := range w.open() {
		if why := e.Why(t); why.Code != work.WaitCapacity && why.Code != work.WaitReserve && why.Code != work.WaitAfter {
			return &violation{"stuck", fmt.Sprintf("task %d is %s for ever: %s %s", t.ID, t.State, why.Code, why.Msg)}
		}
	}
	if ls := e.Leases(); len(ls) > 0 {
		return &violation{"leaked", fmt.Sprintf("lease %d.%d is left over: its first part is %s", ls[0].Task, ls[0].Epoch, ls[0].Parts[0].Phase)}
	}
	return nil
}

// open returns the tasks that have not ended.
func (w *world) open() []*engine.Task {
	return slices.DeleteFunc(slices.Clone(w.srv.writer.Engine.Tasks()), func(t *engine.Task) bool { return t.State.Terminal() })
}

// empty checks that nothing is left anywhere, before and after a restart.
func (w *world) empty() {
	for round := range lastRounds {
		w.round(round)
		if len(w.open()) == 0 && len(w.srv.writer.Engine.Leases()) == 0 {
			break
		}
	}
	if err := w.srv.writer.Snapshot(context.Background()); err != nil {
		fail("recovery", "the last snapshot: %v", err)
	}
	w.restart()
	w.quiet()
	e := w.srv.writer.Engine
	if open := w.open(); len(open) > 0 {
		fail("stuck", "task %d is %s after everything was cancelled: %s", open[0].ID, open[0].State, e.Why(open[0]).Msg)
	}
	if left := w.unfinished(); left != nil { // no task is left, so it is a lease
		fail(left.kind, "%s", left.what)
	}
	if parts := w.look().Parts; len(parts) > 0 {
		fail("leaked", "slices stand for %s on %s, and nobody has a lease", parts[0].Owner, parts[0].Host)
	}
	if ms := w.machines.those(func(m *member) bool { return !m.refused }); len(ms) > 0 {
		if ms[0].runs() {
			fail("leaked", "%s runs, and nobody has a lease", ms[0].owner())
		}
		fail("leaked", "%s ended, and its end was never taken note of", ms[0].owner())
	}
	for _, g := range e.GPUs() {
		if len(g.Held) > 0 {
			fail("leaked", "GPU %d is held by %s, and nobody has a lease", g.Number, g.Held[0].Owner)
		}
	}
	w.same()
}
