package serving

import (
	"cmp"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/models/revision"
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

type history = revision.History[definition]

// definition is one revision of a model: what its owner said, and what was derived from that. The JSON keys are persisted.
type definition struct {
	apitype.ModelSpec
	UserName string     `json:"user_name,omitempty"` // holds ModelSpec.User, whose JSON key is shadowed by User below
	User     *work.User `json:"user,omitempty"`      // the account of its engines; nil is the default

	// Revision is a random key of the cached reads of its files. Models stored by early releases have none.
	Revision string `json:"revision,omitempty"`
	// ReadsWrappers is false if release 0.5.0 or earlier stored the model. Its command is then read as that release did,
	// so that an upgrade restarts no engine.
	ReadsWrappers bool `json:"reads_wrappers,omitempty"`
	// Files tells apart the launches of one command: it changes with the model's own files, and with a restart.
	Files string `json:"files,omitempty"`

	captured
	Prepared *prepared      `json:"prepared,omitempty"`
	Learned  *learnedRecord `json:"learned,omitempty"`
	// StartedLoRA is the settings for adapters with which an engine last started.
	StartedLoRA engine.LoRA `json:"started_lora,omitzero"`
}

// said returns what the owner said, without the result of a client's dry run of its script.
func (def *definition) said() apitype.ModelSpec {
	spec := def.ModelSpec
	spec.Command = engine.WithoutScriptCall(spec.Command)
	return spec
}

// sameRevision is the one test of whether a model has changed.
func sameRevision(a, b definition) bool {
	if slices.ContainsFunc(a.said().Diff(b.said()), isRevised) {
		return false
	}
	// A source's branch may have moved, or its pool may have got its first GPUs.
	rederived := a.Source != "" && a.isPrepared() && b.isPrepared() && slices.ContainsFunc(a.withCommand().Diff(b.withCommand()), isRevised)
	return !rederived && a.Files == b.Files && a.ReadsWrappers == b.ReadsWrappers && reflect.DeepEqual(a.User, b.User)
}

// revisions returns the history with all its definitions. def may be nil.
func (def *storedModel) revisions() history {
	if def == nil {
		return nil
	}
	return def.History.Amend(def.History.Latest().Number, def.definition)
}

// at returns the model as of one of its revisions, with the present liveFields.
func (def *storedModel) at(h history) storedModel {
	x := *def
	if len(h) != len(def.History) {
		x.definition, x.History = h.Latest().Definition, h
		x.setLiveFields(def.ModelSpec)
	}
	return x
}

func (def *definition) setLiveFields(from apitype.ModelSpec) {
	def.ModelSpec, _ = apitype.ModelUpdate{Fields: liveFields, Spec: from}.Apply(def.ModelSpec) // The fields exist.
}

// served returns the model as new engines get it.
func (def *storedModel) served() storedModel {
	if fallback := def.History.Fallback(); def.lacksCommand() && fallback != nil {
		return def.at(fallback)
	}
	return def.at(def.History.Serving())
}

// revise returns old, which may be nil, with a candidate as its latest revision. If that is no change, only the
// candidate's liveFields apply.
func revise(old *storedModel, candidate storedModel, cause string) (next storedModel, isNew bool) {
	h := old.revisions()
	if old != nil && old.Base != candidate.Base { // An adapter cannot stand in for a model, or for one of another base.
		h = nil
	}
	next = candidate
	if next.Files == "" && cause != causePrepared && !strings.HasPrefix(cause, causeUndo) {
		next.Files = next.filesID(h)
	}
	for _, r := range h { // A return to an earlier revision need not learn its size again.
		if sameRevision(r.Definition, next.definition) {
			next.Learned, next.StartedLoRA = r.Definition.Learned, r.Definition.StartedLoRA
		}
	}
	if next.History, isNew = h.Propose(work.TimeOf(time.Now()), cause, next.definition, sameRevision); !isNew {
		next.definition = old.definition
		next.setLiveFields(candidate.ModelSpec)
		next.adoptFiles(candidate.definition)
		next.Prepared = candidate.Prepared
	}
	return next, isNew
}

// The causes of a revision.
const (
	causeAdd        = "add"
	causeSet        = "set"
	causeUndo       = "undo to "
	causeRestart    = "restart"
	causeConfigured = "configuration"
	causePrepared   = "source"
)

// amendRevision edits what was learned about one revision.
func (def *storedModel) amendRevision(number int, edit func(*definition) bool) bool {
	h := def.History.UpTo(number)
	if len(h) == len(def.History) {
		return edit(&def.definition)
	}
	d := h.Latest().Definition
	changed := h != nil && edit(&d)
	def.History = def.History.Amend(number, d)
	return changed
}

// shownSpec is apitype.Model.Spec. For files that a client has brought, that has always held the whole command.
func (def *definition) shownSpec() *apitype.ModelSpec {
	spec := def.ModelSpec
	if spec.SourcePath != "" {
		spec = def.withCommand()
		spec.Source, spec.SourcePath = "", ""
	}
	return &spec
}

// describeRevision completes what the endpoint knows of a rollout, which may be nil.
func (def *storedModel) describeRevision(r *apitype.ModelRevision) *apitype.ModelRevision {
	latest, fallback := def.History.Latest(), def.History.Fallback()
	if fallback != nil && latest.State != revision.Started {
		previous := fallback.Latest().Definition
		r = cmp.Or(r, &apitype.ModelRevision{State: "untried"})
		r.Previous, r.Failure = previous.shownSpec(), cmp.Or(latest.Failure, r.Failure)
	}
	if r != nil && r.Failure != "" {
		r.State = "failed"
	}
	return r
}

// Revisions returns the definition that a change of a model starts from, and the model's history.
func (s *Serving) Revisions(name string) (base *apitype.ModelSpec, all []apitype.ModelHistoryEntry) {
	s.storeOutcomes()
	def := findByName(s.storedModels(), name)
	if def == nil {
		return nil, nil
	}
	h, serving := def.revisions(), def.served().History.Latest().Number
	for i, r := range h {
		entry := apitype.ModelHistoryEntry{
			Number: r.Number, Cause: r.Cause, State: string(r.State), Failure: r.Failure, Serving: r.Number == serving, Spec: r.Definition.said(),
		}
		entry.Spec.Command = append([]string{}, entry.Spec.Command...) // It is never null in JSON.
		if r.Created != 0 {
			entry.Created = time.Unix(0, int64(r.Created)).UTC().Truncate(time.Second)
		}
		if i > 0 {
			before := h[i-1].Definition
			fields := slices.DeleteFunc(entry.Spec.Diff(before.said()), func(field string) bool { return !isRevised(field) || field == "source_path" })
			entry.Changed = slices.Concat(fields, before.Stamps.changedIn(r.Definition.Stamps))
		}
		all = append(all, entry)
	}
	base = new(def.at(def.History.Base()).ModelSpec)
	base.Command = append([]string{}, base.Command...)
	return base, all
}

// templateDigest is endpoint.Class.Template.
func (o *Options) templateDigest() string {
	if !o.Remote {
		return ""
	}
	return digest(string(o.PodTemplate))
}
