package serving

import (
	"cmp"
	"context"
	"maps"
	"reflect"
	"slices"
	"sync"

	"github.com/gpupool/gpupool/internal/models/catalog"
	"github.com/gpupool/gpupool/internal/models/endpoint"
	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/models/revision"
	"github.com/gpupool/gpupool/internal/models/schedule/event"
)

// outcomes queues what engines have shown of their revisions, because the endpoint cannot wait for the journal.
type outcomes struct {
	storing sync.Mutex // keeps them in order
	mu      sync.Mutex
	queue   []event.RevisionTried
}

func (s *Serving) queueOutcome(t event.RevisionTried) {
	s.outcomes.mu.Lock()
	defer s.outcomes.mu.Unlock()
	if s.outcomes.queue = append(s.outcomes.queue, t); len(s.outcomes.queue) == 1 {
		go s.storeOutcomes()
	}
}

// storeOutcomes returns once all outcomes so far are stored.
func (s *Serving) storeOutcomes() {
	o := &s.outcomes
	o.storing.Lock()
	defer o.storing.Unlock()
	o.mu.Lock()
	queue := o.queue
	o.queue = nil
	o.mu.Unlock()
	for _, t := range slices.Compact(queue) {
		s.storeTried(t)
	}
}

// storeTried stores an outcome with the revision that is served, unless it is of another launch.
func (s *Serving) storeTried(t event.RevisionTried) {
	defer s.noteHosts(t.Model)
	models := s.resolver.propose(nil, s.store.all()).models
	m := models[t.Model]
	if m == nil || m.Unprepared || cmp.Or(m.AdapterID, m.Launch) != t.Launch {
		return
	}
	if l := endpoint.ParseLaunch(t.Launch); t.Failure != "" && l.Separation == endpoint.Marked && !m.Unproven && !m.triesAdapters {
		s.Log.Warn("a model does not start with marks, so its tenants are kept to their own slots", "model", m.Name, "err", t.Failure)
		_ = s.addTemplate(context.Background(), m.Name, l.ID, "") // It logs its failure.
		return
	}
	concerned := []*resolvedModel{m}
	if t.Failure != "" && m.triesAdapters {
		concerned = slices.DeleteFunc(slices.Collect(maps.Values(models)), func(a *resolvedModel) bool { return !a.isNewAdapterOf(m) })
		t.Failure = "model " + m.Name + " does not start with this adapter: " + t.Failure
	}
	for _, x := range concerned {
		s.store.amend(x.Name, func(def *catalog.Model) bool { return s.markRevision(def, x, t) })
	}
}

// markRevision writes an outcome into the stored definition of a model, and reports whether that has changed.
func (s *Serving) markRevision(def *catalog.Model, tried *resolvedModel, t event.RevisionTried) (changed bool) {
	number := tried.stored.History.Latest().Number
	wasRemoved := def.Key != tried.stored.Key
	if hasFailedSince := def.History.Serving().Latest().Number < number; wasRemoved || hasFailedSince {
		return false
	}
	def.History, changed = def.History.Mark(number, revision.Outcome(t.Failure, t.Unproven), t.Failure)
	if t.Failure != "" {
		if changed && tried.Previous != nil {
			s.Log.Warn("a model's new revision failed, so the previous one keeps serving", "model", tried.Name, "revision", number, "err", t.Failure)
		}
		return changed
	}
	rememberLoRA := func(d *catalog.Definition) (differs bool) {
		differs = !reflect.DeepEqual(d.StartedLoRA, tried.LoRA)
		d.StartedLoRA = tried.LoRA
		return differs
	}
	hasNewLoRA := def.AmendRevision(number, rememberLoRA)
	return changed || hasNewLoRA
}

// isNewAdapterOf reports whether rm is an untried adapter for which the engines of base must start differently.
func (rm *resolvedModel) isNewAdapterOf(base *resolvedModel) bool {
	if rm.Base != base.Name || rm.stored.History.Latest().State != revision.Untried {
		return false
	}
	needs, has := withAdapter(engine.LoRA{}, rm, base), base.stored.StartedLoRA
	return needs.Rank > has.Rank || needs.All != nil && !slices.Contains(has.All, rm.AsAdapter())
}

// resolveFallback fills in what comes back if a model fails: its last revision that worked, or else the same revision
// without its new adapters.
func (rs *resolver) resolveFallback(rm, base *resolvedModel) {
	h, lora := rm.stored.History, rm.LoRA
	state, previous := h.Latest().State, rm.stored
	rm.Unproven = state != revision.Proven
	rm.triesAdapters = rm.triesAdapters && (state == revision.Proven || state == revision.Started)
	switch {
	case rm.triesAdapters:
		lora = previous.StartedLoRA
	case h.Fallback() != nil:
		previous = previous.At(h.Fallback())
	default:
		return
	}
	previous.History = nil
	if p, err := rs.resolve(previous, base); err == nil {
		rm.Previous, rm.previousFilesKey = &rs.sizeForPool(*p, base, lora).Model, p.filesKey
	}
}
