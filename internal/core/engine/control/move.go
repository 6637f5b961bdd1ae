package control

import (
	"cmp"
	"maps"
	"slices"

	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/work"
)

// Move gives a queued task other kinds of GPU or another pool. The task keeps its age in the queue.
type Move struct {
	Pool   string            // empty for its present one
	Kinds  []string          // the GPU models that it accepts; nil for what a task gets that names none
	Labels map[string]string // replaces these labels, and removes those with an empty value

	NamesKind bool // its user asked for Kinds. Otherwise they are a partition's, which a task without GPUs ignores.
}

// addMove adds a move to a change, if the task could have been submitted that way. So no move gets around a limit.
func (tc *Tasks) addMove(change *state.SpecChanged, t *state.Task, m Move, operator bool) error {
	s, ad := *t.Spec, tc.admission
	s.Pool, s.Request.Models = cmp.Or(m.Pool, s.Pool), m.Kinds
	if s.Request.NeedsNoGPU() && !m.NamesKind {
		s.Request.Models = nil
	}
	if err := tc.checkMovable(t, &s); err != nil {
		return err
	}
	ad.AddDefaults(&s, true /* statesTimeLimit */)
	if err := ad.CheckFeasible(&s); err != nil {
		return err
	}
	p := tc.pools.ByName[s.Pool]
	if err := cmp.Or(ad.CheckQuota(p, &s), tc.placer.CheckPinned(p, &s)); err != nil {
		return err
	}
	if p != t.Pool {
		if err := ad.checkPoolCapacity(p, &s, 1); err != nil {
			return err
		}
		change.Pool = p.Name
		change.PriorityGranted = change.PriorityGranted && operator
	}
	if !slices.Equal(s.Request.Models, t.Spec.Request.Models) {
		change.Request = &s.Request
	}
	if change.Pool != "" || change.Request != nil { // An operator lifted the limit of the place that it leaves.
		change.RuntimeLimitExempt = change.RuntimeLimitExempt && operator
	}

	labels := map[string]string{}
	maps.Copy(labels, s.Labels)
	maps.Copy(labels, m.Labels)
	maps.DeleteFunc(labels, func(key, _ string) bool { value, isNamed := m.Labels[key]; return isNamed && value == "" })
	if !maps.Equal(labels, s.Labels) {
		change.Labels = &labels
	}
	return nil
}

// checkMovable refuses to give t the pool and the kinds of to, if no limit but its own nature forbids that.
func (tc *Tasks) checkMovable(t *state.Task, to *work.Spec) error {
	switch a := tc.Arrays[t.Array]; {
	case t.Spec.AdoptedWorkload != "":
		return work.Conflictf("task %d represents Kubernetes pods, which name their own pool and nodes: recreate their Job or pod", t.ID)
	case t.IsModelWorker():
		return work.Conflictf("task %d is a model worker: change its models with gpupool models set", t.ID)
	case t.ResizedRequest != nil:
		return work.Conflictf("task %d was resized, and that size was checked only for its present GPUs: submit it again", t.ID)
	case len(to.Request.Models) > 0 && to.Request.NeedsNoGPU():
		return work.Invalidf("task %d requests no GPU, so it cannot have a kind: submit it again with --gpus", t.ID)
	case to.Pool != t.Spec.Pool && a != nil && a.Limit > 0:
		return work.Conflictf("task %d is in an array that limits how many tasks run at once, so it must stay in pool %s: submit the array again",
			t.ID, t.Spec.Pool)
	}
	return nil
}
