package schedule

import (
	"fmt"
	"math"
	"slices"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/layout"
	"github.com/gpupool/gpupool/internal/models/schedule/event"
)

// This file keeps one model's change from harming the others.

// lacksLayout reports whether an outdated engine must keep serving although the pool is full. That is so if its successor
// needs another kind of worker, and the GPUs that are held have no layout with one that serves about as well as now.
func (s *planner) lacksLayout(old *engine) bool {
	m := old.model.current
	if old.model == m && m.Memory.SplitsLayers { // Nobody changed it: its GPUs have turned out too small.
		return false
	}
	if s.now < m.waitsUntil {
		return true
	}
	others := func(x *model) bool { return x != m && x.class.pool == m.class.pool && x.inUse(s.now) }
	if old.worker.class.pool != m.class.pool || slices.ContainsFunc(s.workers, m.class.ownsOrBorrows) || !slices.ContainsFunc(s.sortedModels, others) {
		return false
	}
	d := s.describe(m.class.pool, func(x *model) bool { return x == m || others(x) })
	held := layout.Predict(d.Input, d.present).GPUs
	after, needed := layout.Within(d.Input, max(held, float64(m.class.Milli)/1000)), layout.Needed(d.Input)
	for i, x := range d.models {
		if j := slices.IndexFunc(x.engines, (*engine).outdated); j >= 0 && !x.engines[j].worker.canRun(x) {
			e := x.engines[j]
			was := e.model.class
			if !was.ownsOrBorrows(e.worker) { // An adopted engine has only the current definition.
				was = e.worker.class
			}
			d.Models[i].Class = max(slices.Index(d.classes, was), 0)
		}
	}
	if !after.Harms(layout.Within(d.Input, held)) {
		return false
	}
	m.waitsUntil = s.now.Add(planInterval)
	if !old.worker.hasEngine((*engine).canStay) { // Its worker is replaced, so the models need no more GPUs in the end.
		m.waitsFor = "its new worker must start before the old one ends, and gets the next GPUs that become free; no job is stopped for that"
		return true
	}
	m.waitsFor = fmt.Sprintf("it needs a worker of its own kind, with which the models would need %.0f GPUs, and they can get only %.0f: "+
		"free or add GPUs, change the other models too, or undo the change", math.Ceil(max(needed.GPUs, held+1)), math.Ceil(held))
	return true
}

// awaitsUnpinning reports whether an outdated engine must keep serving, because the pins leave its successor no room.
func (s *planner) awaitsUnpinning(old *engine) bool {
	m := old.model.current
	p := s.pinsOf(m)
	if p == nil || old.model == m || !old.canBeAwake() || p.fitsInsteadOf(old) {
		return false
	}
	m.waitsUntil = s.now
	m.waitsFor = "pinned models leave its new revision no GPU memory: unpin one, add GPUs, or undo the change"
	return true
}

// awaitsPinnedWorker reports whether an outdated engine must keep serving, because giving way would free no GPU for its
// successor: that needs a worker of another kind, and other models' pins keep every worker of the pool.
func (s *planner) awaitsPinnedWorker(old *engine) bool {
	m := old.model.current
	isOthersPin := func(e *engine) bool { return e.model.current != m && e.staysAwake() && e.canStay() }
	mayGiveRoom := func(w *worker) bool {
		// A wider worker takes the pins along; see pin_recall.go.
		canBeReplaced := !w.hasEngine(isOthersPin) || w.modelsCanMoveTo(m.class) || w.canSpareWorkerOf(m.class)
		return w.class.pool == m.class.pool && (w.canRun(m) || canBeReplaced)
	}
	if old.worker.Cordoned || old.worker.class.pool != m.class.pool || slices.ContainsFunc(s.workers, mayGiveRoom) {
		return false
	}
	m.waitsUntil = s.now
	m.waitsFor = "it needs a worker of its own kind, and pinned models keep all the others: " +
		"free or add GPUs, unpin those models or change them too, or undo the change"
	return true
}

// RolloutWaits says why a model's change cannot be rolled out now, or returns "".
func (s *Scheduler) RolloutWaits(name string) string {
	if pending, _ := s.Rollout(name); pending && s.now < s.models[name].waitsUntil.Add(planInterval) {
		return s.models[name].waitsFor
	}
	return ""
}

// excuseShortage suspends load shedding where a model's rollout takes memory, since that shortage will pass.
func (m *model) excuseShortage(until work.Time) {
	if m.lastFailure == "" && until > m.waitsUntil.Add(planInterval) {
		m.rolledOutAt = until
	}
	for _, e := range m.engines {
		if !e.Started() && e.reason.Code == event.Changed || e.replaces() != nil {
			for _, x := range e.occupants() {
				x.model.rolledOutAt = until
			}
		}
	}
}

// isLastPinnedCopy reports whether the engine alone keeps the promise that its model is always awake.
func (e *engine) isLastPinnedCopy() bool {
	return e.model.Pinned && e.Started() && e.usable() &&
		!e.model.hasEngine(func(x *engine) bool { return x != e && x.isServing() })
}
