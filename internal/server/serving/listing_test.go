package serving

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/modelfile/modelfiletest"
	"github.com/gpupool/gpupool/internal/site/people"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

func commandModel(name string, args ...string) apitype.ModelSpec {
	return apitype.ModelSpec{Name: name, Command: append([]string{"sleep"}, args...)}
}

func adapterModel(t *testing.T, name, base string) apitype.ModelSpec {
	return apitype.ModelSpec{Name: name, Base: base, Adapter: modelfiletest.WriteAdapter(t, t.TempDir(), modelfiletest.Tiny(), 64)}
}

func servingWith(t *testing.T, specs ...apitype.ModelSpec) *Serving {
	t.Helper()
	o := host(t)
	o.DefaultPool = "main"
	s := New(o)
	for _, spec := range specs {
		must(t, s.Put(t.Context(), spec, nil))
	}
	return s
}

func TestAdapterInheritsFromItsBase(t *testing.T) {
	base := vllmModel(t, "base", modelfiletest.Tiny())
	base.Tenants = []string{"team"}
	s := servingWith(t, base, adapterModel(t, "adapter", "base"))
	unittest.Equal(t, "another tenant's list", len(s.Models("other", false)), 0)
	unittest.Equal(t, "another tenant's lookup", s.endpoint.Catalogue().Find("adapter", "other"), nil)
	adapter := s.Models("team", true)[0]
	unittest.Equal(t, "base", adapter.Base, "base")
	unittest.Equal(t, "context", adapter.ContextLength, 2048)
	unittest.Equal(t, "command", adapter.Spec.Command, []string{})
	unittest.Equal(t, "rank of the base's engines", s.described("base").Launching.LoRA.Rank, 64)
	unittest.Contains(t, "summary", s.Fit("adapter").Summary, "loaded on demand into the engines of base")
	unittest.Contains(t, "warnings", s.Fit("adapter").Warnings, "was trained on example/tiny")

	unittest.Contains(t, "removing the base", s.Remove(t.Context(), "base"), "remove that first")
	unittest.Contains(t, "replacing the base", s.Put(t.Context(), vllmModel(t, "base", modelfiletest.Qwen7B()), nil), "would not suit its adapter")
	unittest.Contains(t, "unloading the adapter", s.Unload("adapter"), "unload its base model")
	gguf := modelfiletest.WriteGGUFAdapter(t, filepath.Join(t.TempDir(), "a.gguf"), modelfiletest.Tiny(), 8)
	base.Name, base.Command[2] = "remote", "example/not-downloaded"
	must(t, s.Put(t.Context(), base, nil))
	unittest.Contains(t, "wrong format", s.Put(t.Context(), apitype.ModelSpec{Name: "gguf", Base: "remote", Adapter: gguf}, nil), "which vllm cannot load")
	must(t, s.Remove(t.Context(), "adapter"))
	unittest.Equal(t, "cached descriptions", len(s.resolver.resolved), 2)
}

func TestFitExplainsMemory(t *testing.T) {
	qwen := func(options ...string) apitype.ModelSpec {
		return vllmModel(t, "m", modelfiletest.Qwen7B(), options...)
	}
	half := qwen()
	half.GPUs = "3g.40gb"
	cut := qwen("--max-model-len", "9216")
	cut.Env = append(cut.Env, "GPUPOOL_GUESSES=--max-model-len 9216")
	unknown := modelfiletest.Tiny()
	unknown.Config = map[string]any{"layer_types": []string{"new"}}
	s := servingWith(t)
	for _, c := range []struct {
		spec apitype.ModelSpec
		want []string
	}{
		{qwen(), []string{"That is on a crowded GPU", "Asleep it keeps 1.8 GiB", "3 models of this size"}},
		{cut, []string{"context is cut to 9216 of the 32768 tokens", "--context-length 32768"}},
		{half, []string{"a slice of 39.5 GiB"}},
		{qwen("--gpu-memory-utilization", "0.1"), []string{"its memory flag (0.1) allows 8.0 GiB"}},
		{qwen("--gpu-memory-utilization", "0.9"), []string{"leaves room for 3 sleeping models"}},
		{qwen("--kv-cache-memory-bytes", "1G"), []string{"its command gives it 1.0 GiB of KV cache"}},
		{qwen("--max-model-len", "2M", "-q", "awq"), []string{"by its files it does not fit"}},
		{vllmModel(t, "m", unknown), []string{"The KV cache that it needs is unknown"}},
		{commandModel("m", "docker compose up comfyui"), []string{"docker run line", "ComfyUI is not supported"}},
		{commandModel("m", "run-vllm"), []string{"Its size is not known yet", "cannot be sized or put to sleep"}},
		{apitype.ModelSpec{Name: "m", Engine: "llama.cpp", Command: []string{"sleep", "-ts", "1,1"}}, []string{"names a GPU that this server lacks"}},
	} {
		must(t, s.Put(t.Context(), c.spec, nil))
		for _, want := range c.want {
			unittest.Contains(t, "fit", s.Fit("m"), want)
		}
		unittest.Equal(t, "mentions measurements", strings.Contains(s.Fit("m").Summary, "Learned"), false)
	}
}

func TestFineTunesFormAFamily(t *testing.T) {
	a, b, whole := vllmModel(t, "a", modelfiletest.Tiny()), vllmModel(t, "b", modelfiletest.Tiny()), commandModel("whole")
	b.Command[0] = a.Command[0]
	whole.GPUs = "1"
	fit := servingWith(t, a, b, whole).Fit("a")
	unittest.Equal(t, "family, beside, not beside", [][]string{fit.Family, fit.Beside, fit.NotBeside}, [][]string{{"b"}, {"b"}, {"whole"}})
}

func TestVariableThatSplitsAFamilyIsNamed(t *testing.T) {
	a, b, c := vllmModel(t, "a", modelfiletest.Tiny()), vllmModel(t, "b", modelfiletest.Tiny()), vllmModel(t, "c", modelfiletest.Tiny(), "--seed", "1")
	b.Command[0], c.Command[0] = a.Command[0], a.Command[0]
	a.Env, b.Env = []string{"SAME=1", "OTHER=private"}, []string{"SAME=1", "OTHER=2", "DO_NOT_TRACK=1"}
	s := servingWith(t, a, b, c)
	unittest.Contains(t, "what add says", s.Fit("b").Brief, "share warm engines with a, but their environments differ in DO_NOT_TRACK, OTHER.")
	unittest.Equal(t, "a flag differs too, and the variables are blamed", strings.Contains(s.Fit("c").Summary, "could share"), false)
}

func TestKindEmbeddingPutsLlamaCPPIntoThatMode(t *testing.T) {
	program := filepath.Join(t.TempDir(), "llama-server")
	must(t, os.WriteFile(program, []byte("#!/bin/sh\n"), 0o700))
	gguf := modelfiletest.WriteGGUF(t, filepath.Join(t.TempDir(), "m.gguf"), modelfiletest.Tiny())
	for _, c := range []struct {
		kind, flags, want string
	}{
		{"embedding", "", "LLAMA_ARG_EMBEDDINGS=1 LLAMA_ARG_POOLING=last"},
		{"embedding", "--pooling mean", "LLAMA_ARG_EMBEDDINGS=1"},
		{"embedding", "--embeddings", ""}, // An upgrade must not restart it.
		{"chat", "", ""},
		{"", "", ""},
	} {
		s, spec := servingWith(t), apitype.ModelSpec{Name: "m", Kind: c.kind, Command: append([]string{program, "-m", gguf}, strings.Fields(c.flags)...)}
		must(t, s.store.save(t.Context(), newStored(spec, nil, nil))) // as 0.14.0 did, which required no pooling type
		must(t, s.Restart(t.Context(), "m"))
		unittest.Equal(t, c.kind+" "+c.flags, strings.Join(s.described("m").Launching.Env, " "), c.want)
		warns := strings.Contains(strings.Join(s.Fit("m").Warnings, " "), "last token")
		unittest.Equal(t, "it warns of the guess", warns, strings.Contains(c.want, "POOLING"))
	}
}

func TestWhereEnginesRun(t *testing.T) {
	s := servingWith(t, commandModel("m"))
	s.Machine.DefaultUser = &people.Account{User: work.User{Name: "engines", UID: 54321}}
	unittest.Equal(t, "UID", s.EngineHost("", nil).UID, 54321)
	unittest.Equal(t, "user", s.Models("", true)[0].RunsAs, "engines")
	s.Remote = true
	s = New(s.Options)
	unittest.Equal(t, "host of pods", s.EngineHost("", nil).Hostname, "")
	must(t, s.Put(t.Context(), apitype.ModelSpec{Name: "m", Command: []string{"only-in-the-pod"}}, nil))
}
