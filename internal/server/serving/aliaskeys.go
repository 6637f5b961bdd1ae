package serving

import (
	"fmt"
	"iter"
	"reflect"
	"slices"
	"strings"
	"sync"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/catalog"
	"github.com/gpupool/gpupool/internal/models/openai"
	"github.com/gpupool/gpupool/internal/models/resolve"
)

// maxNamedKeys is how many keys a warning names.
const maxNamedKeys = 3

// WatchAliases is called before a change. Its result is called afterwards, and returns a warning for each alias that keys
// have lost, and each model that they have gained through a selector. It considers only the keys of the tenants that sees accepts.
func (s *Serving) WatchAliases(sees func(tenant string) bool) (warnings func() []string) {
	before := s.store.all()
	return func() []string {
		return keyWarnings(before, s.store.all(), func(yield func(work.Token) bool) {
			s.Loop.Auth().Tokens.All()(func(t work.Token) bool { return !sees(t.Tenant) || yield(t) })
		})
	}
}

func keyWarnings(before, after []catalog.Model, keys iter.Seq[work.Token]) []string {
	return slices.Concat(aliasWarnings(before, after, keys), selectorWarnings(before, after, keys), leavingWarnings(before, after, keys))
}

// selectorWarnings names the keys that are limited to some models, and now reach another through a selector.
func selectorWarnings(before, after []catalog.Model, keys iter.Seq[work.Token]) (warnings []string) {
	was, is := newKeyReach(before), newKeyReach(after)
	inLimits := sync.OnceValue(func() map[string]bool {
		names := map[string]bool{}
		for t := range keys {
			for _, name := range t.Models {
				names[name] = true
			}
		}
		return names
	})
	for i := range after {
		def := &after[i]
		if !def.IsSelector() || !slices.ContainsFunc(def.Names(), func(name string) bool { return inLimits()[name] }) {
			continue
		}
		for _, name := range def.AllTargets() {
			target := catalog.Owner(after, name)
			gains := func(t work.Token) bool {
				return len(t.Models) > 0 && target != nil && !target.IsRemote() && is.through(t, def, target.Name) && !was.reaches(t, target.Name)
			}
			if gained := nameKeys(keys, gains); gained != "" {
				warnings = append(warnings, fmt.Sprintf("selector %s opens model %s to %s. "+
					"To keep a tenant's keys from it, run gpupool models set %[2]s --for", def.Name, target.Name, gained))
			}
		}
	}
	return warnings
}

// keyReach tells which of some models a key's requests can get to.
type keyReach struct {
	all     []catalog.Model
	visible map[string]map[string]bool // by tenant; a cache
}

func newKeyReach(all []catalog.Model) keyReach { return keyReach{all, map[string]map[string]bool{}} }

func (r keyReach) visibleTo(tenant string) map[string]bool {
	if r.visible[tenant] == nil {
		r.visible[tenant] = catalog.VisibleTo(tenant, r.all)
	}
	return r.visible[tenant]
}

// through reports whether a key may call def, and that is the named model or a selector for it.
func (r keyReach) through(t work.Token, def *catalog.Model, model string) bool {
	isNamed := func(name string) bool { return slices.Contains(t.Models, name) }
	if !slices.ContainsFunc(def.Names(), isNamed) || !r.visibleTo(t.Tenant)[def.Name] {
		return false
	}
	return def.Name == model || slices.ContainsFunc(def.AllTargets(), func(name string) bool {
		target := catalog.UsableTarget(r.all, r.visibleTo(t.Tenant), name)
		return target != nil && target.Name == model
	})
}

func (r keyReach) reaches(t work.Token, model string) bool {
	return slices.ContainsFunc(t.Models, func(name string) bool {
		def := catalog.Owner(r.all, name)
		return def != nil && r.through(t, def, model)
	})
}

// aliasWarnings names the inference keys that a moved or removed alias cuts off. Since a removal is meant to end the use of
// a name, it counts only the keys whose limits have that name.
func aliasWarnings(before, after []catalog.Model, keys iter.Seq[work.Token]) (warnings []string) {
	owners := make(map[string]int, len(after)) // the first model with each name or alias
	for i := len(after) - 1; i >= 0; i-- {
		for _, name := range after[i].Names() {
			owners[name] = i
		}
	}
	for k := range before {
		old := &before[k]
		for _, alias := range old.Aliases {
			switch i, isKept := owners[alias]; {
			case !isKept:
				lost := nameKeys(keys, func(t work.Token) bool { return slices.Contains(t.Models, alias) && mayUse(t, alias, old, before) })
				if lost != "" {
					warnings = append(warnings, fmt.Sprintf("removing the alias %s cuts off %s. "+
						"Restore it, or allow them another name with gpupool tokens set ID --models", alias, lost))
				}
			case after[i].Name != old.Name || !reflect.DeepEqual(old.Presets, after[i].Presets):
				lost := nameKeys(keys, func(t work.Token) bool { return mayUse(t, alias, old, before) && !mayUse(t, alias, &after[i], after) })
				switch {
				case lost == "":
				case after[i].Name != old.Name:
					warnings = append(warnings, fmt.Sprintf("moving the alias %s from model %s to %s cuts off %s. "+
						"Allow them the alias with gpupool tokens set ID --models, and check that %s is open to their tenants",
						alias, old.Name, after[i].Name, lost, after[i].Name))
				default:
					warnings = append(warnings, fmt.Sprintf("the preset of the alias %s cuts off %s. "+
						"Allow them the alias with gpupool tokens set ID --models", alias, lost))
				}
			}
		}
	}
	return warnings
}

// mayUse reports whether a key's limits and its tenant allow a name of one of the models.
func mayUse(t work.Token, name string, m *catalog.Model, all []catalog.Model) bool {
	return openai.Caller{Models: t.Models}.Allows(&resolve.Model{ModelSpec: m.ModelSpec}, name) && catalog.VisibleTo(t.Tenant, all)[m.Name]
}

// nameKeys gives the number of valid inference keys that match, and the first few. It returns "" if there is none.
func nameKeys(keys iter.Seq[work.Token], matches func(work.Token) bool) string {
	return nameTokens(keys, maxNamedKeys, func(t work.Token) bool { return t.Role == work.RoleInference && matches(t) })
}

// nameTokens is nameKeys for tokens of any role.
func nameTokens(keys iter.Seq[work.Token], most int, matches func(work.Token) bool) string {
	var names []string
	for t := range keys {
		if t.Expired(now()) || !matches(t) {
			continue
		}
		name := t.ID
		if t.Name != "" {
			name += fmt.Sprintf(" (%q)", t.Name)
		}
		names = append(names, name)
	}
	switch n := len(names); {
	case n == 0:
		return ""
	case n == 1:
		return "1 API key: " + names[0]
	case n > most:
		return fmt.Sprintf("%d API keys: %s and %d more", n, strings.Join(names[:most], ", "), n-most)
	}
	return fmt.Sprintf("%d API keys: %s", len(names), strings.Join(names, ", "))
}
