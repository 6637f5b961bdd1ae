package serving

import (
	"cmp"
	"context"
	"reflect"
	"slices"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/control"
	"github.com/gpupool/gpupool/internal/models/schedule"
)

// liveFields are the fields of apitype.ModelSpec that apply at once, to the engines of every revision. Any other field
// may change endpoint.Model.LaunchID, or belongs with the command.
var liveFields = []string{
	"aliases", "pinned", "copies", "min_copies", "tenants", "first_token", "next_token", "ttl", "start_timeout", "wait_timeout",
	"stall_timeout", "unlisted", "context_length", "strip_params", "set_params", "presets", "unloads",
}

func isRevised(field string) bool { return !slices.Contains(liveFields, field) }

// affectsProgram reports whether a field decides what runs as the model's user, rather than where.
func affectsProgram(field string) bool {
	return isRevised(field) && !slices.Contains([]string{"gpus", "pool", "parallel", "upstream_name"}, field)
}

// revision holds the fields of a storedModel that are kept of the last definition that worked.
type revision struct {
	Spec  apitype.ModelSpec `json:"spec"`
	User  *work.User        `json:"user,omitempty"`
	ID    string            `json:"id,omitempty"`
	Files string            `json:"files,omitempty"`

	ReadsWrappers bool      `json:"reads_wrappers,omitempty"`
	Prepared      *prepared `json:"prepared,omitempty"`
}

func (def *storedModel) revision() revision {
	return revision{def.ModelSpec, def.User, def.Revision, def.Files, def.ReadsWrappers, def.Prepared}
}

// follow makes def the definition after old, which may be nil. A LoRA adapter has no engines to replace.
func (def *storedModel) follow(old *storedModel) {
	if old == nil || old.Base+def.Base != "" {
		def.Revisions = control.Revisions[revision]{Untried: def.Base == ""}
		return
	}
	def.Revisions = old.Revisions
	if slices.ContainsFunc(old.Diff(def.ModelSpec), isRevised) || def.Files != old.Files ||
		def.ReadsWrappers != old.ReadsWrappers || !reflect.DeepEqual(def.User, old.User) {
		def.Change(old.revision())
	} else if def.Revision != old.Revision { // It was added again, perhaps after the cause was removed.
		def.Failure = ""
	}
}

// reverted returns the last revision that worked, with the latest definition's liveFields.
func (def *storedModel) reverted() storedModel {
	x, p := *def, def.Previous
	x.ModelSpec, _ = apitype.ModelUpdate{Fields: liveFields, Spec: def.ModelSpec}.Apply(p.Spec) // The fields exist.
	x.User, x.Revision, x.Files, x.ReadsWrappers, x.Previous = p.User, p.ID, p.Files, p.ReadsWrappers, nil
	x.Prepared = p.Prepared
	return x
}

// served returns the definition that new engines get.
func (def *storedModel) served() storedModel {
	if (def.Failure != "" || def.lacksCommand()) && def.Previous != nil {
		return def.reverted()
	}
	return *def
}

// describeRevision completes what the endpoint knows of a rollout, which may be nil.
func (def *storedModel) describeRevision(r *apitype.ModelRevision) *apitype.ModelRevision {
	if def.Previous != nil {
		r = cmp.Or(r, &apitype.ModelRevision{State: "untried"})
		r.Previous, r.Failure = &def.Previous.Spec, cmp.Or(def.Failure, r.Failure)
	}
	if r != nil && r.Failure != "" {
		r.State = "failed"
	}
	return r
}

// storeTried stores whether a model's latest revision works. If it does not, the model returns to the previous one.
func (s *Serving) storeTried(t schedule.RevisionTried) {
	defer s.noteHosts(t.Model)
	s.amend(t.Model, func(def *storedModel) bool {
		if def.Failure != "" || def.lacksCommand() || !def.Tried(t.Failure) {
			return false
		}
		m := s.propose(nil, s.storedModels()).models[t.Model]
		if m == nil || m.Launch != t.Launch { // It has been changed again.
			return false
		}
		if t.Failure != "" {
			s.Log.Warn("a model's new revision failed, so the previous one keeps serving", "model", t.Model, "err", t.Failure)
		}
		return true
	})
}

// amend saves a model if edit reports that it has changed it.
func (s *Serving) amend(name string, edit func(*storedModel) bool) {
	s.changeMu.Lock()
	defer s.changeMu.Unlock()
	old := findByName(s.storedModels(), name)
	if old == nil {
		return
	}
	if def := *old; edit(&def) {
		ctx, cancel := context.WithTimeout(context.Background(), filesTimeout)
		defer cancel()
		if err := s.save(ctx, def); err != nil {
			s.Log.Warn("cannot store what was learned about a model", "model", name, "err", err)
		}
	}
}

// templateDigest is endpoint.Class.Template.
func (o *Options) templateDigest() string {
	if !o.Remote {
		return ""
	}
	return digest(string(o.PodTemplate))
}
