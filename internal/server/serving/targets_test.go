package serving

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/catalog"
	"github.com/gpupool/gpupool/internal/models/modelfile/modelfiletest"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

func selectorModel(name string, targets ...string) apitype.ModelSpec {
	return apitype.ModelSpec{Name: name, Targets: targets}
}

func changed(spec apitype.ModelSpec, change func(*apitype.ModelSpec)) apitype.ModelSpec {
	change(&spec)
	return spec
}

func TestBadSelectorChangesNothing(t *testing.T) {
	type spec = apitype.ModelSpec
	small := changed(commandModel("small"), func(m *spec) { m.Aliases = []string{"quick"} })
	kind := func(name, kind string) spec { return changed(commandModel(name), func(m *spec) { m.Kind = kind }) }
	chat := changed(selectorModel("chat", "big", "quick"), func(m *spec) { m.Split, m.Aliases = map[string]int{"new": 5}, []string{"talk"} })
	s := servingWith(t, commandModel("big"), small, commandModel("new"), kind("vectors", "embedding"), kind("scores", "reranking"), chat)
	before := s.Export(t.Context())

	add := func(m spec) error { return s.Put(t.Context(), m, nil) }
	set := func(name, field string, m spec) error {
		return s.Update(t.Context(), name, apitype.ModelUpdate{Fields: []string{field}, Spec: m}, nil)
	}
	for _, c := range []struct {
		err  error
		want string
	}{
		{add(selectorModel("x", "big", "typo")), `needs the target "typo", and there is no model or alias of that name: add it first`},
		{add(selectorModel("x", "chat")), "cannot be nested: name its targets instead (big, quick)"},
		{add(selectorModel("x", "talk")), "cannot be nested"},
		{add(selectorModel("x", "x")), "names the selector itself"},
		{add(selectorModel("x", "big", "big")), "named twice"},
		{add(selectorModel("x", "big", "")), "an empty one"},
		{add(selectorModel("x", "vectors")), "is for embedding"},
		{add(selectorModel("x", strings.Fields("a b c d e f g h i")...)), "at most 8"},
		{add(selectorModel("big", "small")), "big is a target of selector chat, so it cannot name a selector"},
		{add(changed(commandModel("x"), func(m *spec) { m.Targets = []string{"big"} })), "in place of a command"},
		{set("chat", "split", spec{Split: map[string]int{"new": 60, "small": 41}}), "at most 100 percent, got 101"},
		{set("chat", "split", spec{Split: map[string]int{"new": -1}}), "0 to 100 percent"},
		{set("chat", "split", spec{Split: map[string]int{"typo": 1}}), `needs the target "typo"`},
		{set("chat", "split", spec{Split: map[string]int{"scores": 1}}), "is for reranking"},
		{set("chat", "patience", spec{Patience: "soon"}), "patience"},
		{set("chat", "patience", spec{Patience: "-1s"}), "patience"},
		{set("chat", "targets", spec{}), "targets"},
		{set("chat", "ttl", spec{TTL: "1m"}), "set ttl on its targets"},
		{set("chat", "default_params", spec{DefaultParams: map[string]any{"seed": 1}}), "set default_params on its targets"},
		{set("chat", "aliases", spec{Aliases: []string{"quick"}}), "names the selector itself"},
		{set("big", "patience", spec{Patience: "1s"}), "for a selector"},
		{set("big", "kind", spec{Kind: "embedding"}), "cannot be for embedding"},
		{set("small", "aliases", spec{}), "quick is a target of selector chat, so it cannot be removed"},
		{set("vectors", "aliases", spec{Aliases: []string{"quick"}}), "cannot be for embedding"},
		{s.Remove(t.Context(), "big"), "first take it out with gpupool models set chat --targets"},
		{s.Remove(t.Context(), "small"), "quick is a target"},
		{s.Remove(t.Context(), "new"), "new is a target"},
		{s.Restart(t.Context(), "chat"), "no engine of its own"},
		{s.Unload("chat"), "no engine of its own"},
	} {
		unittest.Contains(t, "refusal", c.err, c.want)
	}
	unittest.Equal(t, "the models", s.Export(t.Context()), before)

	must(t, set("new", "aliases", spec{Aliases: []string{"quick"}})) // An alias may move to another model that can answer.
	for _, name := range []string{"small", "chat", "big"} {
		must(t, s.Remove(t.Context(), name))
	}
}

func TestUndoNeedsTheTargetsOfThen(t *testing.T) {
	s := servingWith(t, commandModel("big"), commandModel("small"), selectorModel("chat", "big", "small"))
	must(t, s.Put(t.Context(), selectorModel("chat", "big"), nil))
	must(t, s.Remove(t.Context(), "small"))
	unittest.Contains(t, "undo", s.Undo(t.Context(), "chat", 0, nil, allowAny), `needs the target "small"`)
	must(t, s.Put(t.Context(), commandModel("small"), nil))
	must(t, s.Undo(t.Context(), "chat", 0, nil, allowAny))
	unittest.Equal(t, "targets", s.endpoint.Catalogue().Find("chat", "").Targets, []string{"big", "small"})
}

func TestFileKeepsItsSelectorsWhole(t *testing.T) {
	s := servingWith(t)
	must(t, s.reloader.applyConfigured(t.Context()))
	big, small := commandModel("big"), commandModel("small")
	for _, c := range []struct {
		file          []apitype.ModelSpec
		want, problem string
	}{
		{[]apitype.ModelSpec{selectorModel("chat", "big", "small"), big, small}, "big[] chat[big small] small[]", ""},
		{[]apitype.ModelSpec{selectorModel("chat", "big", "small"), big}, "big[] chat[big small] small[]", "small is a target of selector chat"},
		{[]apitype.ModelSpec{selectorModel("chat", "typo"), big}, "big[] chat[big small] small[]", `needs the target "typo"`},
		{[]apitype.ModelSpec{selectorModel("chat", "big", "small"), big, selectorModel("small", "big")}, "big[] chat[big small] small[]", "cannot name a selector"},
		{[]apitype.ModelSpec{selectorModel("chat", "big"), big}, "big[] chat[big]", ""},
		{[]apitype.ModelSpec{commandModel("chat"), selectorModel("big", "chat")}, "big[chat] chat[]", ""},
		{nil, "", ""},
	} {
		_, _, err := s.Reload(t.Context(), ConfigFile{Models: c.file})
		must(t, err)
		s.syncEndpoint()
		var served []string
		for _, m := range s.endpoint.Catalogue().All {
			served = append(served, fmt.Sprint(m.Name, m.Targets))
		}
		slices.Sort(served)
		unittest.Equal(t, "served", strings.Join(served, " "), c.want)
		problems := slices.Sorted(maps.Values(s.declared().Problems))
		unittest.Contains(t, c.want, strings.Join(problems, "\n"), c.problem)
	}
}

func TestSelectorShowsATenantOnlyItsTargets(t *testing.T) {
	only := func(m apitype.ModelSpec, tenants ...string) apitype.ModelSpec { m.Tenants = tenants; return m }
	base, chat := vllmModel(t, "base", modelfiletest.Tiny()), selectorModel("chat", "tuned", "small")
	small := only(commandModel("small"), "ann", "bob")
	chat.Split, small.ContextLength = map[string]int{"new": 5}, 99
	s := servingWith(t, only(base, "ann"), adapterModel(t, "tuned", "base"), small, only(commandModel("new"), "ann", "carol"), chat)
	for tenant, want := range map[string]string{"ann": "[tuned small] map[new:5] 3", "bob": "[small] map[] 1", "carol": ""} {
		got := ""
		for _, m := range s.Models(tenant, false) {
			if m.ID == "chat" {
				got = fmt.Sprint(m.Targets, " ", m.Split, " ", len(m.Choices))
				unittest.Equal(t, tenant+" gets small's context", m.ContextLength == 99, tenant == "bob")
			}
		}
		unittest.Equal(t, tenant, got, want)
		unittest.Equal(t, tenant+" may call it", s.endpoint.Catalogue().Find("chat", tenant) != nil, want != "")
	}
}

func TestKeysThatGainAModelAreNamed(t *testing.T) {
	with := func(targets ...string) (all []catalog.Model) {
		for _, spec := range []apitype.ModelSpec{commandModel("a"), commandModel("b"), selectorModel("chat", targets...)} {
			all = append(all, newStored(spec, nil, nil))
		}
		all[1].Tenants = []string{"lab"}
		return all
	}
	for want, keys := range map[string][]work.Token{
		"selector chat opens model b to 1 API key: k.": {{Tenant: "lab", Models: []string{"chat"}}},
		"": {{Tenant: "web", Models: []string{"chat"}}, {Tenant: "lab"}, {Tenant: "lab", Models: []string{"chat", "b"}}, {Tenant: "lab", Models: []string{"a"}}},
	} {
		for i := range keys {
			keys[i].ID, keys[i].Role = "k", work.RoleInference
		}
		unittest.Contains(t, "warnings", strings.Join(keyWarnings(with("a"), with("a", "b"), slices.Values(keys)), "\n"), want)
	}
}
