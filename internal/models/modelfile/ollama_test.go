package modelfile

import (
	"cmp"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

const ollamaManifest = `{"layers":[{"mediaType":"application/vnd.ollama.image.model","digest":"sha256:ab"},
	{"mediaType":"application/vnd.ollama.image.template","digest":"sha256:cd"}]}`

func ollamaStore(t *testing.T, name, manifest string) string {
	store := t.TempDir()
	path := filepath.Join(store, "manifests", name)
	if err := cmp.Or(os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, []byte(manifest), 0o600)); err != nil {
		t.Fatal(err)
	}
	return store
}

func TestFindOllama(t *testing.T) {
	for name, path := range map[string]string{
		"qwen3:8b": "registry.ollama.ai/library/qwen3/8b", "llama3.2": "registry.ollama.ai/library/llama3.2/latest",
		"ann/m:q4": "registry.ollama.ai/ann/m/q4", "hf.co/ann/M-GGUF:Q8_0": "hf.co/ann/M-GGUF/Q8_0",
	} {
		store := ollamaStore(t, path, ollamaManifest)
		if got, err := FindOllama(name, []string{t.TempDir(), store}); err != nil || got != (OllamaModel{Weights: store + "/blobs/sha256-ab"}) {
			t.Errorf("%s: got %v, %v", name, got, err)
		}
	}
}

func FuzzOllamaManifest(f *testing.F) {
	for _, seed := range []string{ollamaManifest, "", "null", strings.ReplaceAll(ollamaManifest, ":ab", ":/../../x")} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, manifest string) {
		store := ollamaStore(t, "registry.ollama.ai/library/m/latest", manifest)
		if got, err := FindOllama("m", []string{store}); err == nil && filepath.Dir(got.Weights) != store+"/blobs" {
			t.Errorf("got %v, want a blob or an error", got)
		}
	})
}
