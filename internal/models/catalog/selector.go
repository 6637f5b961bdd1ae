package catalog

import (
	"maps"
	"slices"
)

// Names returns the model's name and its aliases.
func (def *Definition) Names() []string { return append([]string{def.Name}, def.Aliases...) }

// Owner returns the model that has a name or alias, or nil. A name wins over another model's alias.
func Owner(all []Model, name string) *Model {
	if def := Find(all, name); def != nil {
		return def
	}
	for i := range all {
		if slices.Contains(all[i].Aliases, name) {
			return &all[i]
		}
	}
	return nil
}

// SameForm reports whether one definition can stand in for another: both have engines, or are adapters of one base, or are
// remote, or are selectors. A change of form begins a new history.
func (def *Definition) SameForm(other *Definition) bool {
	return def.Base == other.Base && def.IsSelector() == other.IsSelector() && def.IsRemote() == other.IsRemote()
}

// With returns the models as they are once some have been added or replaced.
func With(all []Model, changed ...Model) []Model {
	all = slices.Clone(all)
	for _, def := range changed {
		if old := Find(all, def.Name); old != nil {
			*old = def
		} else {
			all = append(all, def)
		}
	}
	return all
}

// SelectorOf returns a selector that has a name among its targets or in its split, or nil.
func SelectorOf(all []Model, target string) *Model {
	for i := range all {
		if def := &all[i]; def.IsSelector() && slices.Contains(def.AllTargets(), target) {
			return def
		}
	}
	return nil
}

// UsableTarget returns the model that a selector's target names, if it is among the visible ones. Otherwise it returns nil.
func UsableTarget(all []Model, visible map[string]bool, name string) *Model {
	if def := Owner(all, name); def != nil && !def.IsSelector() && visible[def.Name] {
		return def
	}
	return nil
}

// Related returns the models that have a name or alias, with their bases and targets, and with those of these. It keeps their
// order. What a tenant sees of the named ones depends on no others.
func Related(all []Model, name string) (related []Model) {
	chosen := map[int]bool{}
	for names := []string{name}; len(names) > 0; names = names[1:] {
		for i := range all {
			if def := &all[i]; (def.Name == names[0] || slices.Contains(def.Aliases, names[0])) && !chosen[i] {
				chosen[i] = true
				names = append(names, def.AllTargets()...)
				if def.Base != "" {
					names = append(names, def.Base)
				}
			}
		}
	}
	for _, i := range slices.Sorted(maps.Keys(chosen)) {
		related = append(related, all[i])
	}
	return related
}
