package serving

import (
	"cmp"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/models/modelfile/modelfiletest"
	"github.com/gpupool/gpupool/internal/models/schedule"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

func (s *Serving) tried(failure string) {
	s.storeTried(schedule.RevisionTried{Model: "m", Launch: s.described("m").Launch, Failure: failure})
}

func TestFailedRevisionIsShownUntilReplaced(t *testing.T) {
	o := host(t)
	s, good := New(o), vllmModel(t, "m", modelfiletest.Tiny())
	must(t, s.Put(t.Context(), good, nil))
	s.tried("")
	worked, bad := s.described("m").Launch, good
	bad.Command, bad.Tenants = append(slices.Clone(good.Command), "--typo"), []string{"team"}
	must(t, s.Put(t.Context(), bad, nil))
	s.storeTried(schedule.RevisionTried{Model: "m", Launch: worked}) // A late report of the old revision proves nothing.
	unittest.Equal(t, "fallback", s.described("m").Previous.Launch, worked)
	s.tried("unknown flag")
	s.tried("")

	s = New(o)
	must(t, s.Update(t.Context(), "m", apitype.ModelUpdate{Fields: []string{"ttl"}, Spec: apitype.ModelSpec{TTL: "1h"}}, nil))
	m := s.described("m")
	unittest.Equal(t, "served", []string{m.Launch, m.TTL, m.Tenants[0]}, []string{worked, "1h", "team"})
	unittest.Equal(t, "shown", *s.Models("", true)[0].Revision, apitype.ModelRevision{State: "failed", Failure: "unknown flag", Previous: &good})

	must(t, s.Put(t.Context(), good, nil))
	s.tried("")
	unittest.Equal(t, "after undoing it", s.Models("", true)[0].Revision, nil)
	unittest.Equal(t, "added again", []string{s.described("m").Launch, s.described("m").Tenants[0]}, []string{worked, "team"})
}

func TestOnlyNewWeightsReviseAConfiguredModel(t *testing.T) {
	s, spec := New(host(t)), vllmModel(t, "m", modelfiletest.Tiny())
	def, _, err := s.configure(t.Context(), spec, nil)
	must(t, err)
	def.Files, def.Untried = "", false // as 0.5.0 stored it
	for _, file := range []string{"", "train.log", "extra.safetensors"} {
		if file != "" {
			must(t, os.WriteFile(filepath.Join(spec.Command[2], file), nil, 0o600))
		}
		def, _, err = s.configure(t.Context(), spec, []storedModel{def})
		must(t, err)
		unittest.Equal(t, "revised after writing "+file, def.OnTrial(), file == "extra.safetensors")
	}
}

// A new field of ModelSpec must either change the launch, or be listed in liveFields.
func TestEachFieldIsLiveOrChangesTheLaunch(t *testing.T) {
	s, spec := New(host(t)), vllmModel(t, "m", modelfiletest.Tiny())
	spec.Image = "image"
	launch := func(spec apitype.ModelSpec) string {
		m, err := s.resolve(newStored(spec, nil, nil), nil)
		must(t, err)
		return m.LaunchID()
	}
	values := map[string]string{
		"engine": `"command"`, "gpus": `"2"`, "network": `"host"`, "dir": `"/x"`, "health": `"/x"`, "volumes": `["/x"]`, "presets": `{"m":{"k":1}}`,
		"min_copies": "1",
	}
	byKind := map[reflect.Kind]string{reflect.String: `"1m"`, reflect.Slice: `["A=b"]`, reflect.Bool: "true", reflect.Int: "2", reflect.Map: `{"k":1}`}
	// These name the model or an adapter, or reach the launch only for some engines or once they are resolved.
	exempt := []string{"name", "source", "base", "adapter", "user", "parallel", "upstream_name"}
	for f := range reflect.TypeFor[apitype.ModelSpec]().Fields() {
		key, _, _ := strings.Cut(f.Tag.Get("json"), ",")
		if !slices.Contains(exempt, key) {
			changed := spec
			changed.Command = slices.Clone(spec.Command)
			must(t, json.Unmarshal(fmt.Appendf(nil, `{%q: %s}`, key, cmp.Or(values[key], byKind[f.Type.Kind()])), &changed))
			unittest.Equal(t, key+" changes the launch", launch(changed) != launch(spec), isRevised(key))
		}
	}
	s.Remote = true
	before := launch(spec)
	s.PodTemplate = []byte("spec: {}")
	unittest.Equal(t, "the pod template changes the launch", launch(spec) != before, true)
}
