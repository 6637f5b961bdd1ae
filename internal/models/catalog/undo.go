package catalog

import (
	"maps"
	"slices"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/revision"
)

// A model keeps two lists. Its History has the revisions, which are the definitions that need an engine to restart. Its
// Changes are what the user did, which is what undo takes back. For example:
//
//	the user's command                   History   the Change that it adds
//	models add m                         1         none
//	models set m --ttl 1h                1         Live has the earlier TTL
//	models set m -- --max-model-len 8k   1 2       Revision is 1
//	models restart m                     1 2 3     none, since the user chose nothing new
//
// The first undo now returns to the definition of revision 1, and the second restores the TTL. The history is bounded, so
// restarts can push revision 1 out of it. keepDropped then moves that definition into the change that needs it.

// Change is what it takes to revert one thing that a user did. The JSON keys are persisted.
type Change struct {
	// Revision is the one that the change replaced, or 0 if it touched only live fields. Dropped holds its definition once
	// the history no longer does.
	Revision int         `json:"revision,omitempty"`
	Dropped  *Definition `json:"dropped,omitempty"`

	Live      apitype.ModelUpdate `json:"live,omitzero"`        // the earlier values of the live fields that it changed
	TakenFrom []apitype.ModelSpec `json:"taken_from,omitempty"` // other models, with the aliases and presets that it took
}

// NoteChange records how def differs from old, so that Undo can revert that. all holds the models before the change.
func (def *Model) NoteChange(old *Model, all []Model) {
	if old == nil || !old.SameForm(&def.Definition) { // Its history begins here.
		def.Changes = nil
		return
	}
	var c Change
	if base := old.History.Base(); !sameContent(old.At(base).Definition, def.Definition) && def.History.Latest().Number != old.History.Latest().Number {
		c.Revision = base.Latest().Number
	}
	c.Live.Fields = slices.DeleteFunc(def.Diff(old.ModelSpec), IsRevised)
	c.Live.Spec, _ = apitype.ModelUpdate{Fields: c.Live.Fields, Spec: old.ModelSpec}.Apply(c.Live.Spec) // The fields exist.
	for _, other := range all {
		taken := slices.DeleteFunc(slices.Clone(other.Aliases), func(alias string) bool { return !slices.Contains(def.Aliases, alias) })
		if other.Name != def.Name && len(taken) > 0 {
			c.TakenFrom = append(c.TakenFrom, withAliases(apitype.ModelSpec{Name: other.Name, Presets: other.Presets}, taken))
		}
	}
	def.Changes = slices.Clip(old.Changes)
	if c.Revision != 0 || len(c.Live.Fields) > 0 {
		def.Changes = append(def.Changes, c)[max(len(def.Changes)+1-revision.Kept, 0):]
	}
	def.keepDropped(old.Revisions())
}

// keepDropped moves the definitions that changes need from an earlier history into those changes, if def has lost them.
func (def *Model) keepDropped(earlier History) {
	def.Changes = slices.Clone(def.Changes)
	for i, c := range def.Changes {
		if h := earlier.UpTo(c.Revision); h != nil && def.History.UpTo(c.Revision) == nil && h.Latest().State != revision.Failed {
			def.Changes[i].Dropped = new(h.Latest().Definition)
		}
	}
}

// sameContent reports whether two definitions differ in nothing that their owner has chosen, as after a restart.
func sameContent(a, b Definition) bool {
	a.Files, a.Revision = b.Files, b.Revision
	return sameRevision(a, b) && len(a.Stamps.ChangedIn(b.Stamps)) == 0
}

// Undo returns the model as it was before the last change that still makes a difference. number is the revision that it
// returns to, for which the caller must call Revise, or 0 if only live fields change.
func (def *Model) Undo() (next Model, number int, err error) {
	for i, c := range slices.Backward(def.Changes) {
		next = *def
		next.Changes, next.Returns = def.Changes[:i:i], c.TakenFrom
		earlier, at := def.replacedBy(c)
		if at != 0 && !sameContent(earlier, def.Definition) {
			next.Definition, number = earlier, at
			next.SetLiveFields(def.ModelSpec)
		}
		next.ModelSpec, _ = c.Live.Apply(next.ModelSpec)           // The fields exist.
		next.ModelSpec = withAliases(next.ModelSpec, next.Aliases) // Another model may have taken a preset's alias since.
		if number != 0 || len(next.Diff(def.ModelSpec)) > 0 {
			return next, number, nil
		}
	}
	return *def, 0, work.Conflictf("model %s has no earlier change to undo: gpupool models history lists its revisions, for --to", def.Name)
}

// replacedBy returns the revision that was in effect before a change. Its number is 0 if there is none to return to.
func (def *Model) replacedBy(c Change) (d Definition, number int) {
	if c.Dropped != nil {
		return *c.Dropped, c.Revision
	}
	r := def.Revisions().UpTo(c.Revision).Serving().Latest()
	if r.State == revision.Failed {
		return d, 0
	}
	return r.Definition, r.Number
}

// withAliases returns a spec with other aliases, and only the presets that still have a name.
func withAliases(spec apitype.ModelSpec, aliases []string) apitype.ModelSpec {
	spec.Aliases, spec.Presets = aliases, maps.Clone(spec.Presets)
	maps.DeleteFunc(spec.Presets, func(name string, _ map[string]any) bool { return name != spec.Name && !slices.Contains(aliases, name) })
	return spec
}

// ReturnAliases returns the models that get back the aliases which def gives up by an undo.
func ReturnAliases(all []Model, def Model) (changed []Model) {
	held := Find(all, def.Name)
	for _, from := range def.Returns {
		owner := Find(all, from.Name)
		if owner == nil || held == nil || owner.FromConfig {
			continue
		}
		x, presets := *owner, map[string]map[string]any{}
		returned := slices.DeleteFunc(slices.Clone(from.Aliases), func(alias string) bool { return !slices.Contains(held.Aliases, alias) })
		for _, alias := range returned {
			if preset, ok := from.Presets[alias]; ok {
				presets[alias] = preset
			}
		}
		maps.Copy(presets, x.Presets)
		x.Aliases, x.Presets, x.Raw = slices.Concat(x.Aliases, returned), presets, nil
		changed = append(changed, x)
	}
	return changed
}
