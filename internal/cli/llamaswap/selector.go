package llamaswap

import (
	"maps"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/input"
	"github.com/gpupool/gpupool/internal/lazyregexp"
	"github.com/gpupool/gpupool/internal/models/modelfile"
)

// convertSelectors converts the names that llama-swap routes to one of several models.
func (s section) convertSelectors(selectors *input.Node) error {
	if !selectors.Null && selectors.Kind != input.Mapping {
		return selectors.Errorf("selectors: expected names, each with its targets")
	}
	converted := map[string]*Model{} // Adding these to byName at once would let one selector name another.
	for _, e := range selectors.Entries {
		spec, setting := apitype.ModelSpec{Name: e.Key.Text}, "selectors."+e.Key.Text
		var strategy string
		var named []string
		err := s.decode(e.Value, setting+".", map[string]any{
			"strategy": &strategy, "targets": &named, "unlisted": (*boolean)(&spec.Unlisted),
			"settings": nil, "name": nil, "description": nil, "metadata": nil, // The notes below cover the first; the rest are labels.
		})
		if err != nil {
			return err
		}
		for _, name := range named {
			if m := s.byName[name]; m != nil && m.Err == nil && !slices.Contains(spec.Targets, name) {
				spec.Targets = append(spec.Targets, name)
			}
		}
		if len(spec.Targets) == 0 || s.byName[spec.Name] != nil || converted[spec.Name] != nil {
			s.note(setting, "ignored: expected an unused name, and a target that is a model of this file")
			continue
		}
		converted[spec.Name] = s.byName[spec.Targets[0]]
		s.addSelector(setting, spec, strategy, named)
	}
	maps.Copy(s.byName, converted)
	return nil
}

// addSelector adds a selector or, where gpupool's would not serve the same requests, an alias of its first target. named
// has all the targets of the file.
func (s section) addSelector(setting string, spec apitype.ModelSpec, strategy string, named []string) {
	difference := map[string]string{
		"warm": "it takes the first target that can answer within --patience of the quickest, and loads a better one again later",
		"fit": "it chooses by the expected wait, not by evict_cost, never refuses a request as no_evict does, " +
			"and loads a better target again once the models in its way are idle",
		"spillover": "it moves on once a target's queue takes longer than --patience, not at a count of requests; " +
			"set that count with --parallel on each target",
	}[strategy]
	first := spec.Targets[0]
	if difference == "" || slices.ContainsFunc(spec.Targets, func(name string) bool { return !generatesText(&s.byName[name].Spec) }) {
		m := s.byName[first]
		addAlias(&m.Spec, spec.Name, m.Spec.Presets[first])
		s.note(setting, "imported as an alias of %s, without its strategy and other targets", first)
		return
	}
	spec.Targets = spec.Targets[:min(len(spec.Targets), apitype.MaxTargets)]
	s.selectors = append(s.selectors, &Model{Spec: spec})
	s.note(setting, "imported as a selector, which serves only text generation; unlike %s, %s", strategy, difference)
	if dropped := slices.DeleteFunc(named, func(name string) bool { return slices.Contains(spec.Targets, name) }); len(dropped) > 0 {
		s.note(setting, "dropped the targets %s: a selector takes up to %d models of this file", strings.Join(dropped, ", "), apitype.MaxTargets)
	}
}

// otherWork matches the names and programs of models for vectors, scores, sound and pictures.
var otherWork = lazyregexp.New(`(?i)embed|rerank|whisper|kokoro|\b(bge|e5|gte|tts|sd-server)\b`)

// generatesText guesses without a model's files. A wrong "no" costs little, since an alias serves every route.
func generatesText(spec *apitype.ModelSpec) bool {
	words := []string{spec.Name}
	for word := range strings.FieldsSeq(strings.Join(spec.Command, " ")) {
		words = append(words, word[strings.LastIndexByte(word, '/')+1:]) // A directory's name says nothing of one model.
	}
	return kindOf(spec).GuessModelKind(spec.Command, spec.Env, modelfile.Info{}) == "" && !otherWork().MatchString(strings.Join(words, " "))
}
