package serving

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/models/catalog"
	"github.com/gpupool/gpupool/internal/models/modelfile"
	"github.com/gpupool/gpupool/internal/models/modelfile/modelfiletest"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

const poolingAdvice = "--pooling last"

// decoderAsEmbedder returns a function that defines an embedder whose GGUF names no pooling type.
func decoderAsEmbedder(t *testing.T) func(name string, flags ...string) apitype.ModelSpec {
	dir := t.TempDir()
	file, program := modelfiletest.WriteGGUF(t, filepath.Join(dir, "m.gguf"), modelfiletest.Tiny()), filepath.Join(dir, "llama-server")
	must(t, os.WriteFile(program, []byte("#!/bin/sh\n"), 0o700))
	return func(name string, flags ...string) apitype.ModelSpec {
		return apitype.ModelSpec{Name: name, Kind: apitype.KindEmbedding, GPUs: "1", Command: append([]string{program, "-m", file}, flags...)}
	}
}

func TestNewEmbedderMustNameItsPooling(t *testing.T) {
	s, spec, ctx := New(host(t)), decoderAsEmbedder(t), t.Context()
	set := func(name, field string, to apitype.ModelSpec) error {
		return s.Update(ctx, name, apitype.ModelUpdate{Fields: []string{field}, Spec: to}, nil)
	}
	unittest.Contains(t, "a dry run", s.Check(ctx, spec("m"), nil), poolingAdvice)
	unittest.Contains(t, "add", s.Put(ctx, spec("m"), nil), poolingAdvice)
	unittest.Contains(t, "add in embedding mode", s.Put(ctx, spec("m", "--embeddings"), nil), poolingAdvice)
	unittest.Contains(t, "add with the flag", s.Put(ctx, spec("m", "--pooling", "mean"), nil), "")
	unittest.Contains(t, "remove the flag", set("m", "command", spec("m")), poolingAdvice)

	byVariable, chat := spec("variable"), spec("chat")
	byVariable.Env, chat.Kind = []string{"LLAMA_ARG_POOLING=last"}, ""
	unittest.Contains(t, "add with the variable", s.Put(ctx, byVariable, nil), "")
	unittest.Contains(t, "add for chat", s.Put(ctx, chat, nil), "")
	unittest.Contains(t, "make that an embedder", set("chat", "kind", spec("chat")), poolingAdvice)

	must(t, s.store.save(ctx, newStored(spec("old"), nil, nil))) // as an earlier release did
	unittest.Contains(t, "change a stored one", set("old", "stall_timeout", apitype.ModelSpec{}), "")
	unittest.Contains(t, "add it again", s.Put(ctx, spec("old"), nil), "")
	unittest.Contains(t, "its warning", s.Fit("old").Warnings, "last token")
}

func TestConfiguredEmbedderNeedsItsPoolingOnlyWhenNew(t *testing.T) {
	o, spec := host(t), decoderAsEmbedder(t)
	old := newStored(spec("old"), nil, nil)
	old.FromConfig = true
	must(t, New(o).store.save(t.Context(), old))
	o.ConfigModels = []apitype.ModelSpec{spec("old"), spec("new"), spec("named", "--pooling", "cls")}
	s := New(o)
	must(t, s.reloader.applyConfigured(t.Context()))
	for name, want := range map[string]string{"old": "", "new": poolingAdvice, "named": ""} {
		unittest.Contains(t, name, s.declared().Problems[name], want)
		unittest.Equal(t, name+" is served", catalog.Find(s.store.all(), name) != nil, want == "")
	}
}

func TestDownloadedEmbedderNeedsItsPoolingOnlyWhenNew(t *testing.T) {
	def := catalog.Model{}
	def.Source = "org/encoder-GGUF"
	p := &catalog.Prepared{For: def.Inputs(), Files: modelfile.Info{LacksPooling: true}}
	p.Spec = apitype.ModelSpec{Engine: "llama.cpp", Command: []string{"llama-server", "--embeddings"}}
	unittest.Contains(t, "a new one", checkDownloadedPooling(&def, p), poolingAdvice)
	def.Prepared = p
	unittest.Contains(t, "a stored one", checkDownloadedPooling(&def, p), "")
}
