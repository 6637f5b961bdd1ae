package serving

import (
	"fmt"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/models/catalog"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

// The records have the keys of those in testdata/releases. DEF stands for a definition, which 0.5.0 wrote without
// reads_wrappers, and which later releases copied as it was.
func TestModelOfAnEarlyReleaseKeepsItsLaunch(t *testing.T) {
	const latest = `"name":"m","command":["sleep","1"],"revision":"new","reads_wrappers":true`
	records := map[string]string{
		"latest":   `{DEF,"revision":"x"}`,
		"previous": `{` + latest + `,"failure":"exit 2","previous":{"spec":{DEF},"id":"x"}}`,
		"history": `{` + latest + `,"history":[{"number":1,"state":"proven","definition":{DEF,"revision":"x"}},
			{"number":2,"state":"proven","cause":"set"}]}`,
		"dropped": `{` + latest + `,"history":[{"number":20,"state":"proven"}],"changes":[{"revision":1,"dropped":{DEF,"revision":"x"}}]}`,
	}
	const docker = `"command":["docker","run","--name","a","vllm/vllm-openai","org/m"]`
	// The engine, its launch, its worker's GPUs, and whether the worker reaches into a container. They are those of 0.14.0,
	// except that an early model on the CPU no longer holds a GPU.
	for definition, want := range map[string]struct{ early, later string }{
		docker:                             {"command 1537ce495c33a553 1 false", "vllm 979d71ef6f00353e 1 true"},
		docker + `,"engine":"vllm"`:        {"vllm 979d71ef6f00353e 1 false", "vllm 979d71ef6f00353e 1 true"},
		`"command":["vllm","serve","o/m"]`: {"vllm 683d53e560f6f7b2 1 false", "vllm 683d53e560f6f7b2 1 false"},
		`"command":["llama-server","-hf","o/m","-ngl","0"]`:   {"llama.cpp e007a2f518f62ea5 0 false", "llama.cpp e007a2f518f62ea5 0 false"},
		`"command":["sleep"],"env":["CUDA_VISIBLE_DEVICES="]`: {"command 7e60db5f2f563386 0 false", "command 7e60db5f2f563386 0 false"},
	} {
		s := servingWith(t)
		check := func(what, record, want string) {
			t.Helper()
			def, err := catalog.Decode([]byte(strings.Replace(record, "DEF", `"name":"m",`+definition, 1)))
			must(t, err)
			for range 2 { // as it was stored, and after this release has stored it
				x := def.Served()
				if undone, _, err := def.Undo(); err == nil {
					x.Definition = undone.Definition
				}
				m := s.resolver.propose(nil, []catalog.Model{x}).models["m"]
				unittest.Equal(t, what+": it names an engine", x.Engine != "", strings.Contains(definition, `"engine"`))
				unittest.Equal(t, what+" "+definition, fmt.Sprint(m.Engine, " ", m.Launching.Launch, " ", m.Scheduling.Workers.Request.GPUs, m.IsWrapped), want)
				stored, err := catalog.Encode(def)
				must(t, err)
				def, err = catalog.Decode(stored)
				must(t, err)
			}
		}
		for what, record := range records {
			check(what, record, want.early)
		}
		check("0.6.0", `{DEF,"revision":"x","reads_wrappers":true}`, want.later)
	}
}

func TestConfiguredContainerOfAnEarlyReleaseIsDetectedOnlyOnceItChanges(t *testing.T) {
	s := servingWith(t)
	record := `{"name":"m","command":["sleep","docker","run","vllm/vllm-openai","org/m"],"revision":"x","fixed":true}`
	_, err := s.Loop.Apply(t.Context(), engine.SetModelDefinition{Name: "m", Model: []byte(record)})
	must(t, err)
	launch := s.described("m").Launching.Launch
	s.ConfigModels = []apitype.ModelSpec{s.store.all()[0].ModelSpec}
	must(t, s.reloader.applyConfigured(t.Context()))
	unittest.Equal(t, "unchanged", []string{s.described("m").Engine, s.described("m").Launching.Launch}, []string{"command", launch})
	s.ConfigModels[0].Env = []string{"A=b"}
	must(t, s.reloader.applyConfigured(t.Context()))
	unittest.Equal(t, "changed", s.described("m").Engine, "vllm")
}
