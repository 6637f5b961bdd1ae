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
	if router == "matrix" { // This router decides which models run together, in place of groups.
		s.note("routing.router", colocationAdvice)
		return nil
	}
	return cmp.Or(s.convertGroups(child(root, "groups")), s.convertGroups(child(root, "routing", "router", "settings", "groups")))
}

// findModel returns the model that a setting names. If there is none, it adds a note for the user and returns nil.
func (s section) findModel(setting, name string) *Model {
	m := s.byName[name]
	if m == nil {
		s.note(setting, "ignored %q, which is not a model of this file", name)
	}
	return m
}

// convertGroups pins the members of a persistent group, unless llama-swap would still unload them:
// for another member of the group, or after their TTL.
func (s section) convertGroups(groups *input.Node) error {
	if !groups.Null && groups.Kind != input.Mapping {
		return groups.Errorf("groups: expected names, each with its members")
	}
	for _, e := range groups.Entries {
		var members []string
		var persistent boolean
		swap := boolean(true) // By default, llama-swap runs one member of a group at a time.
		setting := "groups." + e.Key.Text
		err := s.decode(e.Value, setting+".", map[string]any{
			"members":    &members,
			"persistent": &persistent,
			"swap":       &swap,
			"exclusive":  nil,
		})
		if err != nil {
			return err
		}
		for _, name := range members {
			switch m := s.findModel(setting, name); {
			case m == nil: // findModel has added a note.
			case bool(persistent) &&
				(!bool(swap) || len(members) == 1) && // No other member replaces it.
				m.Spec.TTL == "": // It is not unloaded when idle.
				m.Spec.Pinned = true
			default:
				section{converter: s.converter, model: m.Spec.Name}.note("groups", colocationAdvice)
			}
		}
	}
	return nil
}

// convertSelectors makes each selector an alias of its first local target, so that clients keep working.
// A selector is a name that llama-swap routes to one of several models. A local target is a model of this file.
func (s section) convertSelectors(selectors *input.Node) error {
	if !selectors.Null && selectors.Kind != input.Mapping {
		return selectors.Errorf("selectors: expected names, each with its targets")
	}
	for _, e := range selectors.Entries {
		var targets []string
		name, setting := e.Key.Text, "selectors."+e.Key.Text
		if err := s.decodeValue(child(e.Value, "targets"), setting+".targets", &targets); err != nil {
			return err
		}
		for len(targets) > 0 && s.byName[targets[0]] == nil {
			targets = targets[1:]
		}
		if len(targets) == 0 || s.byName[name] != nil {
			s.note(setting, "ignored: expected an unused name, and a target that is a model of this file")
			continue
		}
		m := s.byName[targets[0]]
		s.byName[name] = m
		addAlias(&m.Spec, name, m.Spec.Presets[targets[0]])
		s.note(setting, "imported as an alias of %s, without its strategy and other targets", targets[0])
	}
	return nil
}
