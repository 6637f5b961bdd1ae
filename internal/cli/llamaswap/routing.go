package llamaswap

import (
	"cmp"
	"strings"

	"github.com/gpupool/gpupool/internal/input"
)

// convertRouting converts the global settings that refer to models: groups, selectors and hooks.
func (s section) convertRouting(root *input.Node) error {
	var router string
	var preload []string
	// All of these run, and the first error counts. A nil target marks a known key that is read separately.
	err := cmp.Or(
		s.decode(child(root, "routing"), "routing.", map[string]any{"router": nil}),
		s.decode(child(root, "routing", "router"), "routing.router.", map[string]any{"use": &router, "settings": nil}),
		s.convertSelectors(child(root, "selectors")),
		s.decode(child(root, "hooks"), "hooks.", map[string]any{"on_startup": nil}),
		s.decode(child(root, "hooks", "on_startup"), "hooks.on_startup.", map[string]any{"preload": &preload}),
	)
	if err != nil {
		return err
	}
	for _, name := range preload {
		if m := s.findModel("hooks.on_startup.preload", strings.TrimSpace(name)); m != nil {
			m.Preload = true
			section{converter: s.converter, model: m.Spec.Name}.note("hooks.on_startup.preload",
				"loaded by the import, not at each start of the server; keep a model loaded with models set --pinned")
		}
	}
	if router == "matrix" || router == "capacity" { // These decide which models run together, and ignore any groups.
		s.note("routing.router", colocationAdvice)
		return nil
	}
	if groups := child(root, "routing", "router", "settings", "groups"); !groups.Null {
		return s.convertGroups(groups)
	}
	if !child(root, "matrix").Null {
		return nil
	}
	return s.convertGroups(child(root, "groups"))
}

// findModel returns the model that a setting names. If there is none, it adds a note for the user and returns nil.
func (s section) findModel(setting, name string) *Model {
	m := s.byName[name]
	if m == nil {
		s.note(setting, "ignored %q, which is not a model of this file", name)
	}
	return m
}

// group says which models llama-swap runs together.
type group struct {
	swap       boolean // its members run one at a time
	exclusive  boolean // a member unloads all other groups
	persistent boolean // other groups do not unload it
}

// convertGroups has each model unload those that llama-swap would. It pins the members of a persistent group, unless
// llama-swap would still unload them: for another member of the group, or after their TTL.
func (s section) convertGroups(groups *input.Node) error {
	if !groups.Null && groups.Kind != input.Mapping {
		return groups.Errorf("groups: expected names, each with its members")
	}
	defaults := &group{swap: true, exclusive: true}
	groupOf := map[*Model]*group{}
	for _, e := range groups.Entries {
		var members []string
		g, setting := *defaults, "groups."+e.Key.Text
		err := s.decode(e.Value, setting+".", map[string]any{"members": &members, "persistent": &g.persistent, "swap": &g.swap, "exclusive": &g.exclusive})
		if err != nil {
			return err
		}
		for _, name := range members {
			if m := s.findModel(setting, name); m != nil {
				groupOf[m] = &g
				m.Spec.Pinned = bool(g.persistent && (!g.swap || len(members) == 1)) && m.Spec.TTL == ""
			}
		}
	}
	const maxModels = 1000 // The lists grow with the square of this.
	if len(s.Models) > maxModels {
		s.note("groups", "not imported for more than %d models: they run together whenever they fit", maxModels)
		return nil
	}
	// The file says nothing about models outside its groups, so two of those run together if gpupool can size both.
	unconstrained := map[*Model]bool{}
	for _, m := range s.Models {
		unconstrained[m] = groupOf[m] == nil && kindOf(&m.Spec).IsKnown()
	}
	for _, m := range s.Models {
		for _, other := range s.Models {
			own, theirs := cmp.Or(groupOf[m], defaults), cmp.Or(groupOf[other], defaults)
			unloads := own == theirs && own.swap || own != theirs && own.exclusive && !theirs.persistent
			if bool(unloads) && m != other && other.Err == nil && (!unconstrained[m] || !unconstrained[other]) {
				m.Spec.Unloads = append(m.Spec.Unloads, other.Spec.Name)
			}
		}
		if m.Err == nil && len(m.Spec.Unloads) > 0 {
			section{converter: s.converter, model: m.Spec.Name}.note("groups", "as in llama-swap, it unloads other models even if all "+
				"would fit; to let them run together, use models set NAME --unset unloads")
		}
	}
	return nil
}
