package serving

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/catalog"
	"github.com/gpupool/gpupool/internal/models/phase"
	"github.com/gpupool/gpupool/internal/models/resolve"
)

// A selector is stored like any model, but has nothing to resolve: no command, no files and no memory. It refers to its
// targets by name, so each change is checked from both sides. A selector must name models that can answer it, and no
// other change may take one away.

// checkSelectors checks both sides of a change that a user makes to one model. all holds the models before it.
func (rs *resolver) checkSelectors(all []catalog.Model, def catalog.Model) error {
	old, names := catalog.Find(all, def.Name), def.Names()
	if old != nil {
		names = append(names, old.Names()...)
	}
	if !def.IsSelector() && !slices.ContainsFunc(names, func(name string) bool { return catalog.SelectorOf(all, name) != nil }) {
		return nil
	}
	def.Raw = nil // See affectedBy.
	after := catalog.With(all, append(catalog.ReturnAliases(all, def), def)...)
	models := rs.propose(nil, after).models
	return cmp.Or(checkTargets(old, &def, after, models), checkTargeted(old, &def, after, models))
}

// checkTargets checks the names that a selector gains. One that it has had for long must not hold up another change, such
// as a restriction. old may be nil.
func checkTargets(old, def *catalog.Model, after []catalog.Model, models map[string]*resolve.Model) error {
	for _, name := range def.AllTargets() {
		if old != nil && slices.Contains(old.AllTargets(), name) {
			continue
		}
		switch target := catalog.Owner(after, name); {
		case target == nil:
			return work.Invalidf("selector %s needs the target %q, and there is no model or alias of that name: "+
				"add it first, or choose one from gpupool models", def.Name, name).In("targets")
		case target.IsSelector():
			return work.Invalidf("the target %s of selector %s is a selector too, and those cannot be nested: name its targets instead (%s)",
				name, def.Name, strings.Join(target.Targets, ", ")).In("targets")
		case poolingKind(target, models) != "":
			return work.Invalidf("the target %s of selector %s is for %s, and the results of different models must not be mixed: "+
				"give it an alias instead, or if it does generate text, run gpupool models set %s --kind chat",
				name, def.Name, poolingKind(target, models), cmp.Or(target.Base, target.Name)).In("targets")
		}
	}
	return nil
}

// checkTargeted refuses a change after which one of the model's names, old or new, is no use to a selector that has it.
func checkTargeted(old, def *catalog.Model, after []catalog.Model, models map[string]*resolve.Model) error {
	var oldNames []string
	if old != nil {
		oldNames = old.Names()
	}
	for _, name := range append(def.Names(), oldNames...) {
		user := catalog.SelectorOf(after, name)
		if user == nil {
			continue
		}
		mayChangeKind := !slices.Contains(oldNames, name) || slices.ContainsFunc(def.Diff(old.ModelSpec), catalog.IsRevised)
		switch owner := catalog.Owner(after, name); {
		case owner == nil:
			return targetInUse(user, name, "be removed")
		case owner.IsSelector():
			return targetInUse(user, name, "name a selector")
		case mayChangeKind && owner.Name == def.Name && poolingKind(def, models) != "":
			return targetInUse(user, name, "be for "+poolingKind(def, models))
		}
	}
	return nil
}

// poolingKind returns the kind of an embedder or a reranker, and otherwise "".
func poolingKind(def *catalog.Model, models map[string]*resolve.Model) string {
	if def.IsRemote() && isPooling(def.Kind) {
		return def.Kind
	}
	if m := models[def.Name]; m != nil && isPooling(m.ListedKind) {
		return m.ListedKind
	}
	return ""
}

func isPooling(kind string) bool {
	return kind == apitype.KindEmbedding || kind == apitype.KindReranking
}

func targetInUse(user *catalog.Model, name, change string) error {
	remedy := fmt.Sprintf("first take it out with gpupool models set %s --targets or --split, or remove that selector", user.Name)
	if user.FromConfig {
		remedy = "first take it out of that selector's entry in the configuration file"
	}
	return work.Conflictf("%s is a target of selector %s, so it cannot %s: %s", name, user.Name, change, remedy)
}

// whyNeeded says why a model cannot be removed, or returns nil. rest holds the models that would remain.
func whyNeeded(def *catalog.Model, rest []catalog.Model) error {
	for i := range rest {
		if rest[i].Base == def.Name {
			return work.Conflictf("model %s is the base of adapter %s: remove that first", def.Name, rest[i].Name)
		}
	}
	for _, name := range def.Names() {
		if user := catalog.SelectorOf(rest, name); user != nil && catalog.Owner(rest, name) == nil {
			return targetInUse(user, name, "be removed")
		}
	}
	return nil
}

func noEngine(m apitype.ModelSpec) error {
	if m.IsRemote() {
		return work.Conflictf("%s is a remote model and has no engine here: gpupool models show and models requests say how it does", m.Name)
	}
	return work.Conflictf("%s is a selector and has no engine of its own: name one of its targets (%s)",
		m.Name, strings.Join(m.AllTargets(), ", "))
}

// withoutEngines returns the stored selectors and remote models as the endpoint needs them.
func withoutEngines(stored []catalog.Model) (all []*resolve.Model) {
	for i := range stored {
		if def := &stored[i]; !def.NeedsEngine() {
			if m, err := resolve.Resolve(resolve.Inputs{Definition: *def}); err == nil { // It was checked before it was stored.
				all = append(all, m)
			}
		}
	}
	return all
}

// describeSelectors completes the selectors among the models that a tenant sees, from the entries of their targets.
func (s *Serving) describeSelectors(listed []apitype.Model, all []catalog.Model, visible map[string]bool, tenant string) {
	entries := make(map[string]*apitype.Model, len(listed))
	for i := range listed {
		entries[listed[i].ID] = &listed[i]
	}
	entryOf := func(name string) *apitype.Model {
		if def := catalog.UsableTarget(all, visible, name); def != nil {
			return entries[def.Name]
		}
		return nil
	}
	for i := range all {
		def := &all[i]
		if !def.IsSelector() || !visible[def.Name] {
			continue
		}
		m := entries[def.Name]
		if s.Limits != nil { // The requests that the scheduler has count for their targets.
			m.Waiting = s.Limits.Waiting(def.Name)
		}
		for _, name := range def.AllTargets() {
			target := entryOf(name)
			if target == nil && tenant != "" { // An operator also sees a name that the configuration file has got wrong.
				continue
			}
			if share, isSplit := def.Split[name]; isSplit {
				if m.Split == nil {
					m.Split = map[string]int{}
				}
				m.Split[name] = share
			}
			if slices.Contains(def.Targets, name) {
				addTarget(m, name, cmp.Or(target, &apitype.Model{}))
			}
			count := s.choices.of(def.Name, name, tenant)
			count.WhySkipped, count.Remote = count.ExplainSkips(), target != nil && target.Remote
			m.Choices = append(m.Choices, count)
		}
	}
}

// addTarget gives a selector the kind and context of its first target, and the state of its readiest.
func addTarget(m *apitype.Model, name string, target *apitype.Model) {
	if m.Targets == nil {
		m.Kind, m.ContextLength, m.Loading = target.Kind, target.ContextLength, target.Loading
	}
	m.Targets = append(m.Targets, name)
	if target.State == string(phase.Awake) || target.State == string(phase.Asleep) && m.State == string(phase.Cold) {
		m.State = target.State
	}
}

// selectorFit says what a selector does, in the place of a model's memory needs.
func selectorFit(def *catalog.Model) *apitype.ModelFit {
	text := "Its requests go to " + def.Targets[0]
	if others := strings.Join(def.Targets[1:], " or "); others != "" {
		text += ", or to " + others + " if that fails"
		switch patience, _ := def.ParsePatience(); { // The server has checked it.
		case patience == 0:
			text += " or would take longer to begin"
		case patience > 0:
			text += " or would take over " + work.FormatDuration(patience) + " longer to begin"
		}
	}
	sentences := []string{text + "."}
	for _, name := range def.AllTargets() {
		if share := def.Split[name]; share > 0 {
			sentences = append(sentences, fmt.Sprintf("%d %% of its conversations try %s first.", share, name))
		}
	}
	return &apitype.ModelFit{Summary: strings.Join(sentences, " ")}
}
