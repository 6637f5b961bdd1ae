package modelfile

import (
	"cmp"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/site/unittest"
)

const ollamaManifest = `{"layers":[{"mediaType":"application/vnd.ollama.image.model","digest":"sha256:ab"},
	{"mediaType":"application/vnd.ollama.image.template","digest":"sha256:cd"}]}`

const ollamaList = `{"manifests":[{"digest":"sha256:01","runner":"mlx"},{"digest":"sha256:02","runner":"ggml"},{"digest":"sha256:03","runner":"llamacpp"}]}`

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
		if got, err := FindOllama(name, []string{t.TempDir(), store}); err != nil || !reflect.DeepEqual(got, OllamaModel{Weights: store + "/blobs/sha256-ab"}) {
			t.Errorf("%s: got %v, %v", name, got, err)
		}
	}
}

func FuzzOllamaManifest(f *testing.F) {
	for _, seed := range []string{ollamaManifest, ollamaList, "", "null", strings.ReplaceAll(ollamaManifest, ":ab", ":/../../x")} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, manifest string) {
		store := ollamaStore(t, "registry.ollama.ai/library/m/latest", manifest)
		if got, err := FindOllama("m", []string{store}); err == nil && filepath.Dir(got.Weights) != store+"/blobs" {
			t.Errorf("got %v, want a blob or an error", got)
		}
	})
}

func TestCurrentOllamaStoreWithASplitModel(t *testing.T) {
	store := ollamaStore(t, "registry.ollama.ai/library/m/latest", ollamaManifest) // the copy for downgrades
	for name, text := range map[string]string{
		"manifests-v2/ollama.com/library/m/latest": ollamaList,
		"blobs/sha256-02":                          ollamaManifest,
		"blobs/sha256-03":                          strings.NewReplacer(":ab", ":ef", "template", "model").Replace(ollamaManifest),
	} {
		path := filepath.Join(store, name)
		unittest.Equal(t, name, cmp.Or(os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, []byte(text), 0o600)), nil)
	}
	m, err := FindOllama("m", []string{store})
	unittest.Equal(t, "lookup", err, nil)
	first, err := m.LinkShards(t.TempDir())
	unittest.Equal(t, "links", err, nil)
	one, _ := os.Readlink(first)
	two, _ := os.Readlink(strings.Replace(first, "00001-of-00002", "00002-of-00002", 1))
	unittest.Equal(t, "parts", []string{one, two}, []string{store + "/blobs/sha256-ef", store + "/blobs/sha256-cd"})
}
