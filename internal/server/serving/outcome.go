package serving

import (
	"cmp"
	"context"
	"maps"
	"reflect"
	"slices"
	"sync"

	"github.com/gpupool/gpupool/internal/models/cachescope"
	"github.com/gpupool/gpupool/internal/models/catalog"
	"github.com/gpupool/gpupool/internal/models/resolve"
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
	if m == nil || m.Unprepared || cmp.Or(m.AdapterID, m.Launching.Launch) != t.Launch {
		return
	}
	if l := cachescope.ParseLaunch(t.Launch); t.Failure != "" && l.Separation == cachescope.Marked && !m.Unproven && !m.TriesAdapters {
		s.Log.Warn("a model does not start with marks, so its tenants are kept to their own slots", "model", m.Name, "err", t.Failure)
		_ = s.addTemplate(context.Background(), m.Name, l.ID, "") // It logs its failure.
		return
	}
	concerned := []*resolve.Model{m}
	if t.Failure != "" && m.TriesAdapters {
		concerned = slices.DeleteFunc(slices.Collect(maps.Values(models)), func(a *resolve.Model) bool { return !a.IsNewAdapterOf(m) })
		t.Failure = "model " + m.Name + " does not start with this adapter: " + t.Failure
	}
	for _, x := range concerned {
		s.store.amend(x.Name, func(def *catalog.Model) bool { return s.markRevision(def, x, t) })
	}
}

// markRevision writes an outcome into the stored definition of a model, and reports whether that has changed.
func (s *Serving) markRevision(def *catalog.Model, tried *resolve.Model, t event.RevisionTried) (changed bool) {
	number := tried.Stored.History.Latest().Number
	wasRemoved := def.Key != tried.Stored.Key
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
		differs = !reflect.DeepEqual(d.StartedLoRA, tried.Launching.LoRA)
		d.StartedLoRA = tried.Launching.LoRA
		return differs
	}
	hasNewLoRA := def.AmendRevision(number, rememberLoRA)
	return changed || hasNewLoRA
}
