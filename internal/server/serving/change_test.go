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
	"github.com/gpupool/gpupool/internal/models/catalog"
	"github.com/gpupool/gpupool/internal/models/modelfile"
	"github.com/gpupool/gpupool/internal/models/modelfile/modelfiletest"
	"github.com/gpupool/gpupool/internal/models/schedule/event"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

func (s *Serving) tried(failure string) {
	s.storeTried(event.RevisionTried{Model: "m", Launch: s.described("m").Launching.Launch, Failure: failure})
}

func TestFailedRevisionIsShownUntilReplaced(t *testing.T) {
	o := host(t)
	s, good := New(o), vllmModel(t, "m", modelfiletest.Tiny())
	must(t, s.Put(t.Context(), good, nil))
	s.tried("")
	worked, bad := s.described("m").Launching.Launch, good
	bad.Command, bad.Tenants = append(slices.Clone(good.Command), "--typo"), []string{"team"}
	must(t, s.Put(t.Context(), bad, nil))
	s.storeTried(event.RevisionTried{Model: "m", Launch: worked}) // A late report of the old revision proves nothing.
	unittest.Equal(t, "fallback", s.described("m").Previous.Launching.Launch, worked)
	s.tried("unknown flag")
	s.tried("")

	s = New(o)
	must(t, s.Update(t.Context(), "m", apitype.ModelUpdate{Fields: []string{"ttl"}, Spec: apitype.ModelSpec{TTL: "1h"}}, nil))
	m := s.described("m")
	unittest.Equal(t, "served", []string{m.Launching.Launch, m.TTL, m.Tenants[0]}, []string{worked, "1h", "team"})
	unittest.Equal(t, "shown", *s.Models("", true)[0].Revision, apitype.ModelRevision{State: "failed", Failure: "unknown flag", Previous: &good})

	must(t, s.Put(t.Context(), good, nil))
	s.tried("")
	unittest.Equal(t, "after undoing it", s.Models("", true)[0].Revision, nil)
	unittest.Equal(t, "added again", []string{s.described("m").Launching.Launch, s.described("m").Tenants[0]}, []string{worked, "team"})
}

func TestOnlyNewWeightsReviseAConfiguredModel(t *testing.T) {
	s, spec := New(host(t)), vllmModel(t, "m", modelfiletest.Tiny())
	old := catalog.Model{Definition: catalog.Definition{ModelSpec: spec, Revision: "x"}, FromConfig: true} // as 0.5.0 stored it
	must(t, s.store.save(t.Context(), old))
	s.ConfigModels = []apitype.ModelSpec{spec}
	launch := s.described("m").Launching.Launch
	for _, file := range []string{"train.log", "optimizer.pt", "model.safetensors"} {
		f, err := os.OpenFile(filepath.Join(spec.Command[2], file), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
		must(t, err)
		_, err = f.WriteString(" ")
		must(t, cmp.Or(err, f.Close(), s.reloader.applyConfigured(t.Context())))
		unittest.Equal(t, "revised after writing "+file, s.described("m").Launching.Launch != launch, file == "model.safetensors")
	}
}

func TestFailedChangeOfFormat6KeepsItsFallback(t *testing.T) {
	def, err := catalog.Decode([]byte(`{"name":"m","command":["typo"],"ttl":"1h","revision":"b","untried":true,"failure":"exit 2",
"previous":{"spec":{"name":"m","command":["good"],"user":"ann"},"id":"a","files":"f","reads_wrappers":true}}`))
	must(t, err)
	spec := apitype.ModelSpec{Name: "m", Command: []string{"good"}, User: "ann", TTL: "1h"}
	unittest.Equal(t, "served", def.Served().Definition, catalog.Definition{ModelSpec: spec, Revision: "a", Files: "f"})
	unittest.Equal(t, "failure", def.History.Latest().Failure, "exit 2")
}

func TestBadAdapterLeavesItsBaseAsItWas(t *testing.T) {
	s := servingWith(t, vllmModel(t, "m", modelfiletest.Tiny()))
	s.tried("")
	worked := s.described("m").Launching.Launch
	must(t, s.Put(t.Context(), adapterModel(t, "a", "m"), nil))
	unittest.Equal(t, "fallback", s.described("m").Previous.Launching.Launch, worked)
	s.tried("LoRA is not supported")
	unittest.Equal(t, "served", s.described("m").Launching.Launch, worked)
	unittest.Contains(t, "the adapter's reason", s.Models("", true)[0].Reason, "LoRA is not supported")
}

func allowAny(apitype.ModelSpec) error { return nil }

func TestUndoRestoresTextsAndNeedsItsWeights(t *testing.T) {
	s, file := New(host(t)), filepath.Join(t.TempDir(), "vllm.yaml")
	spec := vllmModel(t, "m", modelfiletest.Tiny(), "--config", file)
	for _, text := range []string{"seed: 1", "seed: 1", "seed: 2"} {
		must(t, os.WriteFile(file, []byte(text), 0o600))
		must(t, s.Put(t.Context(), spec, nil))
	}
	must(t, s.Undo(t.Context(), "m", 0, nil, allowAny))
	unittest.Equal(t, "text", string(s.described("m").Launching.Texts[0].Content), "seed: 1")
	unittest.Contains(t, "export", fmt.Sprint(s.Export(t.Context()).Warnings), "an earlier text of "+file)
	must(t, os.RemoveAll(spec.Command[2]))
	unittest.Contains(t, "undo", s.Undo(t.Context(), "m", 2, nil, allowAny), "is gone")
	unittest.Equal(t, "latest", s.store.all()[0].History.Latest().Number, 3)
}

func TestUndoDropsAFailedChangeDespiteModifiedWeights(t *testing.T) {
	spec := vllmModel(t, "m", modelfiletest.Tiny())
	s := servingWith(t, spec)
	s.tried("")
	worked := s.described("m").Launching.Launch
	must(t, os.WriteFile(filepath.Join(spec.Command[2], "chat_template.jinja"), []byte("new"), 0o600))
	must(t, s.Put(t.Context(), spec, nil))
	unittest.Contains(t, "before it fails", s.Undo(t.Context(), "m", 0, nil, allowAny), "has changed")
	s.tried("bad template")
	must(t, s.Undo(t.Context(), "m", 0, nil, allowAny))
	unittest.Equal(t, "served", s.described("m").Launching.Launch, worked)
}

func TestEditedTextIsRestoredFromItsCopy(t *testing.T) {
	file := filepath.Join(t.TempDir(), "vllm.yaml")
	must(t, os.WriteFile(file, []byte("seed: 1"), 0o600))
	def := servingWith(t, vllmModel(t, "m", modelfiletest.Tiny(), "--config", file)).store.all()[0]
	must(t, os.WriteFile(file, []byte("seed: 22"), 0o600))
	must(t, checkRestorable(t.Context(), def.Captured, false))
}

func TestUnpreparedSourceNamesItsMissingSecret(t *testing.T) {
	s := New(host(t))
	m, err := s.resolver.resolveWith(newStored(apitype.ModelSpec{Name: "m", Source: "/m", Secrets: []string{"ABSENT"}}, nil, nil), modelfile.Info{})
	must(t, err)
	unittest.Contains(t, "reason", s.endpoint.WhyUnready(m), "the secret ABSENT is not set")
}

func TestAliasMovesInOneStep(t *testing.T) {
	s := servingWith(t, commandModel("a"), commandModel("b"))
	for _, name := range []string{"a", "b", "a"} {
		must(t, s.Update(t.Context(), name, apitype.ModelUpdate{Fields: []string{"aliases"}, Spec: apitype.ModelSpec{Aliases: []string{"chat"}}}, nil))
		unittest.Equal(t, "owner", s.endpoint.Catalogue().Find("chat", "").Name, name)
	}
}

func TestExportHasNoSecrets(t *testing.T) {
	spec := apitype.ModelSpec{
		Env:     []string{"HF_TOKEN=hush", "MAX_TOKENS=100", "HTTPS_PROXY=http://u:hush@p"},
		Command: strings.Fields("docker run -e HF_TOKEN=hush image --api-key hush --tokenizer org/m"),
	}
	withholdSecrets(&spec, t.Logf)
	unittest.Equal(t, "exported", fmt.Sprint(spec.Env, spec.Secrets, spec.Command),
		"[MAX_TOKENS=100] [HF_TOKEN HTTPS_PROXY] [docker run -e HF_TOKEN=WITHHELD image --api-key WITHHELD --tokenizer org/m]")
}

// A new field of ModelSpec must either change the launch, or be listed in liveFields.
func TestEachFieldIsLiveOrChangesTheLaunch(t *testing.T) {
	s, spec := New(host(t)), vllmModel(t, "m", modelfiletest.Tiny())
	spec.Image = "image"
	launch := func(spec apitype.ModelSpec) string {
		m, err := s.resolver.resolveWith(newStored(spec, nil, nil), modelfile.Info{})
		must(t, err)
		return m.Launching.Launch
	}
	values := map[string]string{
		"engine": `"command"`, "gpus": `"2"`, "network": `"host"`, "dir": `"/x"`, "health": `"/x"`, "volumes": `["/x"]`, "presets": `{"m":{"k":1}}`,
		"min_copies": "1", "node_selector": `{"k":"v"}`,
	}
	byKind := map[reflect.Kind]string{reflect.String: `"1m"`, reflect.Slice: `["A=b"]`, reflect.Bool: "true", reflect.Int: "2", reflect.Map: `{"k":1}`}
	// These name the model, an adapter, a remote or a selector, or reach the launch only for some engines or once they are resolved.
	exempt := []string{
		"name", "source", "source_path", "base", "adapter", "user", "parallel", "upstream_name", "kind", "url", "targets", "patience", "split",
	}
	for f := range reflect.TypeFor[apitype.ModelSpec]().Fields() {
		key, _, _ := strings.Cut(f.Tag.Get("json"), ",")
		if !slices.Contains(exempt, key) {
			changed := spec
			changed.Command = slices.Clone(spec.Command)
			must(t, json.Unmarshal(fmt.Appendf(nil, `{%q: %s}`, key, cmp.Or(values[key], byKind[f.Type.Kind()])), &changed))
			unittest.Equal(t, key+" changes the launch", launch(changed) != launch(spec), catalog.IsRevised(key))
		}
	}
	o := host(t)
	o.Remote = true
	s = New(o)
	before := launch(spec)
	o.PodTemplate = []byte("spec: {}")
	s = New(o)
	unittest.Equal(t, "the pod template changes the launch", launch(spec) != before, true)
}
