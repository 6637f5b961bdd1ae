package catalog

import (
	"cmp"
	"reflect"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/models/revision"
)

// The causes of a revision.
const (
	CauseAdd        = "add"
	CauseSet        = "set"
	CauseUndo       = "undo to "
	CauseRestart    = "restart"
	CauseConfigured = "configuration"
	CausePrepared   = "source"
)

// liveFields are the fields of apitype.ModelSpec that apply at once, to the engines of every revision. Any other field
// may change the launch ID, or belongs with the command.
var liveFields = []string{
	"aliases", "pinned", "copies", "min_copies", "tenants", "first_token", "next_token", "ttl", "start_timeout", "wait_timeout",
	"stall_timeout", "unlisted", "context_length", "strip_params", "set_params", "presets", "unloads",
	"default_params", "targets", "patience", "split",
}

// IsRevised reports whether a change of a field makes a new revision.
func IsRevised(field string) bool { return !slices.Contains(liveFields, field) }

// AffectsProgram reports whether a field decides what runs as the model's user, rather than where.
func AffectsProgram(field string) bool {
	return IsRevised(field) && !slices.Contains([]string{"gpus", "pool", "parallel", "upstream_name", "kind"}, field)
}

// History lists a model's revisions.
type History = revision.History[Definition]

// Definition is one revision of a model: what its owner said, and what was derived from that. The JSON keys are persisted.
type Definition struct {
	apitype.ModelSpec
	UserName string     `json:"user_name,omitempty"` // holds ModelSpec.User, whose JSON key is shadowed by User below
	User     *work.User `json:"user,omitempty"`      // the account of its engines; nil is the default

	// Revision is a random key of the cached reads of its files. See IsLiteral.
	Revision string `json:"revision,omitempty"`
	// Files tells apart the launches of one command: it changes with the model's own files, and with a restart.
	Files string `json:"files,omitempty"`

	Captured
	Prepared *Prepared `json:"prepared,omitempty"`
	Learned  *Learned  `json:"learned,omitempty"`
	// StartedLoRA is the settings for adapters with which an engine last started.
	StartedLoRA engine.LoRA `json:"started_lora,omitzero"`
}

// IsLiteral reports whether nothing is inferred from the command: neither its engine nor a container.
// Early releases ran models so, and an upgrade must not restart them. A restart or a new command ends it.
func (def *Definition) IsLiteral() bool { return def.Revision == "" }

// Said returns what the owner said, without the result of a client's dry run of its script.
func (def *Definition) Said() apitype.ModelSpec {
	spec := def.ModelSpec
	spec.Command = engine.WithoutScriptCall(spec.Command)
	return spec
}

// sameRevision is the one test of whether a model has changed.
func sameRevision(a, b Definition) bool {
	if slices.ContainsFunc(a.Said().Diff(b.Said()), IsRevised) {
		return false
	}
	// A source's branch may have moved, or its pool may have got its first GPUs.
	rederived := a.Source != "" && a.IsPrepared() && b.IsPrepared() && slices.ContainsFunc(a.WithCommand().Diff(b.WithCommand()), IsRevised)
	return !rederived && a.Files == b.Files && a.IsLiteral() == b.IsLiteral() && reflect.DeepEqual(a.User, b.User)
}

// Revisions returns the history with all its definitions. def may be nil.
func (def *Model) Revisions() History {
	if def == nil {
		return nil
	}
	return def.History.Amend(def.History.Latest().Number, def.Definition)
}

// At returns the model as of one of its revisions, with the present liveFields.
func (def *Model) At(h History) Model {
	x := *def
	if len(h) != len(def.History) {
		x.Definition, x.History = h.Latest().Definition, h
		x.SetLiveFields(def.ModelSpec)
	}
	return x
}

// SetLiveFields copies the fields that apply at once.
func (def *Definition) SetLiveFields(from apitype.ModelSpec) {
	def.ModelSpec, _ = apitype.ModelUpdate{Fields: liveFields, Spec: from}.Apply(def.ModelSpec) // The fields exist.
}

// Served returns the model as new engines get it.
func (def *Model) Served() Model {
	if fallback := def.History.Fallback(); def.LacksCommand() && fallback != nil {
		return def.At(fallback)
	}
	return def.At(def.History.Serving())
}

// Revise returns old, which may be nil, with a candidate as its latest revision. If that is no change, only the
// candidate's liveFields apply.
func Revise(now work.Time, old *Model, candidate Model, cause string) (next Model, isNew bool) {
	h := old.Revisions()
	if old != nil && !old.SameForm(&candidate.Definition) {
		h = nil
	}
	next = candidate
	if next.Files == "" && cause != CausePrepared && !strings.HasPrefix(cause, CauseUndo) {
		next.Files = next.filesID(h)
	}
	for _, r := range h { // A return to an earlier revision need not learn its size again.
		if sameRevision(r.Definition, next.Definition) {
			next.Learned, next.StartedLoRA = r.Definition.Learned, r.Definition.StartedLoRA
		}
	}
	if next.History, isNew = h.Propose(now, cause, next.Definition, sameRevision); !isNew {
		next.Definition = old.Definition
		next.SetLiveFields(candidate.ModelSpec)
		next.AdoptFiles(candidate.Definition)
		next.Prepared = candidate.Prepared
	}
	if next.IsRemote() { // No engine will try it. The server has asked the remote instead.
		next.History, _ = next.History.Mark(next.History.Latest().Number, revision.Proven, "")
	}
	next.keepDropped(h)
	return next, isNew
}

// AmendRevision edits what was learned about one revision.
func (def *Model) AmendRevision(number int, edit func(*Definition) bool) bool {
	h := def.History.UpTo(number)
	if len(h) == len(def.History) {
		return edit(&def.Definition)
	}
	d := h.Latest().Definition
	changed := h != nil && edit(&d)
	def.History = def.History.Amend(number, d)
	return changed
}

// ShownSpec is apitype.Model.Spec. For files that a client has brought, that has always held the whole command.
func (def *Definition) ShownSpec() *apitype.ModelSpec {
	spec := def.ModelSpec
	if spec.SourcePath != "" {
		spec = def.WithCommand()
		spec.Source, spec.SourcePath = "", ""
	}
	return &spec
}

// DescribeRevision completes what the endpoint knows of a rollout, which may be nil.
func (def *Model) DescribeRevision(r *apitype.ModelRevision) *apitype.ModelRevision {
	latest, fallback := def.History.Latest(), def.History.Fallback()
	if fallback != nil && latest.State != revision.Started {
		previous := fallback.Latest().Definition
		r = cmp.Or(r, &apitype.ModelRevision{State: "untried"})
		r.Previous, r.Failure = previous.ShownSpec(), cmp.Or(latest.Failure, r.Failure)
	}
	if r != nil && r.Failure != "" {
		r.State = "failed"
	}
	return r
}
