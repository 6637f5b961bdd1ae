package modelhistory

import (
	"slices"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/models/phase"
	"github.com/gpupool/gpupool/internal/models/schedule/event"
)

// A model retains maxTransitions. Only maxSwaps of them are sleeps and wakes, which would soon push out a restart.
const maxTransitions, maxSwaps = 20, 6

type transition struct {
	apitype.ModelTransition
	isSwap bool
}

// Explain records a transition, and adds its reason to the timeline. It reports whether the transition is part of a start
// or a stop.
func (h *History) Explain(t event.Transition) (_ apitype.ModelTransition, notable bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	model, id := event.ModelOf(t.EngineName), engineID{uint64(t.Worker), t.EngineName}
	x := apitype.ModelTransition{
		At: time.Now(), Phase: t.Phase.String(), Reason: t.Code, Task: id.worker, Detail: t.Detail, ForModel: t.ForModel, ForTask: uint64(t.ForTask),
	}
	why := x.Why()
	if t.Code == event.Failed { // An engine's error may quote a prompt, and viewers see the timeline.
		why = t.Code
	}
	before := h.phases[id].phase
	h.phases[id] = explainedPhase{t.Phase, why}
	if t.Phase == phase.Stopped {
		delete(h.phases, id)
	}
	for _, s := range slices.Backward(h.spans[model]) {
		if s.engine == id {
			if slices.Contains([]phase.Phase{phase.FallingAsleep, phase.Suspending, phase.Stopping, phase.Stopped}, t.Phase) {
				s.WhyEnded = why
			}
			break
		}
	}

	switch before {
	case phase.FallingAsleep, phase.Suspending, phase.Waking, phase.Stopping:
		if t.Phase != phase.Stopping { // The end of these changes adds nothing to their beginning.
			return x, false
		}
	}
	isSwap := t.Phase == phase.FallingAsleep || t.Phase == phase.Waking
	all, swaps := h.transitions[model], 0
	all = append(all, transition{x, isSwap})
	for i, old := range slices.Backward(all) {
		if old.isSwap {
			if swaps++; swaps > maxSwaps {
				all = slices.Delete(all, i, i+1)
			}
		}
	}
	h.transitions[model] = all[max(len(all)-maxTransitions, 0):]
	return x, !isSwap
}

// explainedPhase is an engine's present phase and its reason.
type explainedPhase struct {
	phase phase.Phase
	why   string
}

// Transitions returns a model's transitions since a time, oldest first. Their details concern other tenants' requests,
// models and tasks.
func (h *History) Transitions(model string, since time.Time, withDetails bool) (all []apitype.ModelTransition) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, t := range h.transitions[model] {
		if !withDetails {
			t.ModelTransition = apitype.ModelTransition{At: t.At, Phase: t.Phase, Reason: t.Reason}
		}
		if t.At.After(since) {
			all = append(all, t.ModelTransition)
		}
	}
	return all
}
