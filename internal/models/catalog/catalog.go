// Package catalog holds the models' definitions and revisions: what is stored for a model, what a change makes of it,
// and which definition is served. It is pure: its callers read the files, the clock and the journal.
package catalog

import (
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/models/cachescope"
)

// Model is a model as it is stored in the journal. The JSON keys are persisted; do not rename them.
type Model struct {
	Definition // of its latest revision, with the liveFields that apply to all

	// History lacks the definition of the latest revision; see Revisions. It is nil in a change that is being checked.
	History History `json:"history,omitempty"`

	// Changes lists what Undo can revert, oldest first. Returns is TakenFrom of the one that is being reverted.
	Changes []Change            `json:"changes"`
	Returns []apitype.ModelSpec `json:"-"`

	Created    time.Time `json:"created"`
	SealedKey  []byte    `json:"sealed_key,omitempty"` // the encrypted API key of its engines, which outlive the server
	Key        string    `json:"key,omitempty"`        // SealedKey decrypted; save omits it, but old records have it
	FromConfig bool      `json:"fixed,omitempty"`      // defined in the configuration file

	Scopes cachescope.Record `json:"scopes,omitzero"` // kept only for engines that ignore a cache salt

	LogFrom []LogOffset `json:"log_from,omitempty"` // earlier lines under its name are those of a removed model

	Format int             `json:"format,omitempty"` // see recordFormat
	Raw    json.RawMessage `json:"-"`                // the encoded record; nil if it is not stored yet
}

// LogOffset is a place in a worker's log. The JSON keys are persisted.
type LogOffset struct {
	Task   uint64 `json:"task"`
	Epoch  uint32 `json:"epoch"`
	Offset int64  `json:"offset"`
}

// Find returns the model of that name, or nil.
func Find(all []Model, name string) *Model {
	for i := range all {
		if all[i].Name == name {
			return &all[i]
		}
	}
	return nil
}

// VisibleTo returns the set of models that a tenant may use. A LoRA adapter that lists no tenants inherits those of its
// base model. A selector also needs a target that the tenant may use.
func VisibleTo(tenant string, all []Model) map[string]bool {
	visible := map[string]bool{}
	for _, def := range all {
		visible[def.Name] = tenant == "" || def.IsFor(tenant)
	}
	for _, def := range all {
		if def.Base != "" && len(def.Tenants) == 0 && tenant != "" {
			visible[def.Name] = visible[def.Base]
		}
	}
	isUsable := func(target string) bool { return UsableTarget(all, visible, target) != nil }
	for i := range all {
		if def := &all[i]; def.IsSelector() && tenant != "" && !slices.ContainsFunc(def.Targets, isUsable) {
			visible[def.Name] = false
		}
	}
	return visible
}

// Updated returns a candidate with some fields changed.
func (def *Model) Updated(u apitype.ModelUpdate) (next Model, err error) {
	next = *def
	next.Files = ""
	switch {
	case slices.Contains(u.Fields, "source"):
		next.SourcePath = ""
		next.ExpirePrepared()
	case slices.Contains(u.Fields, "command") && len(u.Spec.Command) > 0 && !strings.HasPrefix(u.Spec.Command[0], "-"):
		next.ModelSpec = *def.ShownSpec()
		next.Source = "" // A whole command replaces a source.
	}
	next.ModelSpec, err = u.Apply(next.ModelSpec)
	return next, err
}

// ReleaseAliases returns the models as they are once def has taken its aliases from them, and those that this changes.
// Only an update moves an alias: a model that is added with one is more likely a mistake.
func ReleaseAliases(all []Model, def Model, cause string) (after, changed []Model) {
	if isUpdate := cause == CauseSet || strings.HasPrefix(cause, CauseUndo); !isUpdate || len(def.Aliases) == 0 {
		return all, nil
	}
	after = slices.Clone(all)
	taken := func(alias string) bool { return slices.Contains(def.Aliases, alias) }
	for i := range after {
		if x := &after[i]; x.Name != def.Name && !x.FromConfig && slices.ContainsFunc(x.Aliases, taken) {
			x.ModelSpec, x.Raw = withAliases(x.ModelSpec, slices.DeleteFunc(slices.Clone(x.Aliases), taken)), nil
			changed = append(changed, *x)
		}
	}
	return after, changed
}

// Digest returns a short hash. Digests are persisted, and depend on the names of the parts' types.
func Digest(parts ...any) string {
	return fmt.Sprintf("%.8x", sha256.Sum256(fmt.Appendf(nil, "%#v", parts)))
}
