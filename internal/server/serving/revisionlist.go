package serving

import (
	"cmp"
	"slices"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/models/catalog"
	"github.com/gpupool/gpupool/internal/models/phase"
	"github.com/gpupool/gpupool/internal/models/revision"
)

// Revisions returns the definition that a change of a model starts from, and the model's history.
func (s *Serving) Revisions(name string) (base *apitype.ModelSpec, all []apitype.ModelHistoryEntry) {
	s.storeOutcomes()
	def := catalog.Find(s.listed().models, name)
	if def == nil {
		return nil, nil
	}
	h, serving := def.Revisions(), def.Served().History.Latest().Number
	for i, r := range h {
		entry := apitype.ModelHistoryEntry{
			Number: r.Number, Cause: r.Cause, State: string(r.State), Failure: r.Failure, Serving: r.Number == serving, Spec: r.Definition.Said(),
		}
		if _, failure := s.preparer.outcome(def); failure != "" && i == len(h)-1 && def.LacksCommand() {
			entry.State, entry.Failure = string(revision.Failed), failure
		}
		entry.Serving = entry.Serving && entry.State != string(revision.Failed)
		entry.Spec.Command = append([]string{}, entry.Spec.Command...) // It is never null in JSON.
		entry.Commit = r.Definition.HubSource().Revision
		if r.Created != 0 {
			entry.Created = time.Unix(0, int64(r.Created)).UTC().Truncate(time.Second)
		}
		if i > 0 {
			before := h[i-1].Definition
			fields := slices.DeleteFunc(entry.Spec.Diff(before.Said()), func(field string) bool { return !catalog.IsRevised(field) || field == "source_path" })
			entry.Changed = slices.Concat(fields, before.Stamps.ChangedIn(r.Definition.Stamps))
			if was := all[i-1].Commit; was != "" && entry.Commit != "" && was != entry.Commit {
				entry.Changed = append(entry.Changed, "commit")
			}
		}
		all = append(all, entry)
	}
	base = new(def.At(def.History.Base()).ModelSpec)
	base.Command = append([]string{}, base.Command...)
	return base, all
}

// MarkUses says which revision in a model's history serves, and which comes next. The history alone does not tell, because an
// engine of the revision before answers only during a rollout, and the endpoint knows of a failure before that is stored.
func MarkUses(m *apitype.Model) {
	if len(m.History) == 0 {
		return
	}
	latest, change := &m.History[len(m.History)-1], cmp.Or(m.Revision, &apitype.ModelRevision{})
	hasFailed := latest.State == string(revision.Failed) || change.State == "failed"
	switch {
	case !hasFailed && (hasWorked(*latest) || latest.Spec.IsSelector()):
		latest.Use = apitype.UseServing
		return
	case !hasFailed:
		latest.Use = apitype.UseNext
		if m.State == string(phase.Cold) {
			return
		}
	}
	for i := len(m.History) - 2; i >= 0; i-- {
		if hasWorked(m.History[i]) {
			m.History[i].Use = apitype.UseServing
			return
		}
	}
}

func hasWorked(r apitype.ModelHistoryEntry) bool {
	return r.State == string(revision.Started) || r.State == string(revision.Proven)
}
