package modelfile

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/gpupool/gpupool/internal/input"
	"github.com/gpupool/gpupool/internal/lazyregexp"
	"github.com/gpupool/gpupool/internal/site/program"
)

// Ollama keeps an OCI manifest for each name, at manifests/HOST/NAMESPACE/MODEL/TAG, and its layers in blobs.

var (
	ollamaName = lazyregexp.New(`^(?:(?:(\w[\w.-]*)/)?(\w[\w.-]*)/)?(\w[\w.-]*)(?::(\w[\w.-]*))?$`)
	blobDigest = lazyregexp.New(`^sha256[:-][0-9a-f]+$`)
)

// OllamaStores lists where Ollama may keep its models: as configured, for this user, and as a service or a snap.
func OllamaStores(env []string) []string {
	if dir := program.Getenv(env, "OLLAMA_MODELS"); dir != "" {
		return []string{dir}
	}
	return []string{
		filepath.Join(program.Getenv(env, "HOME"), ".ollama", "models"), "/usr/share/ollama/.ollama/models",
		"/var/lib/ollama/.ollama/models", "/var/lib/ollama", "/var/snap/ollama/common/models",
	}
}

// OllamaModel has the paths of a model's GGUF files. Only Weights is always set.
type OllamaModel struct{ Weights, Projector, Adapter string }

// FindOllama looks up a name such as qwen3:8b. The result is zero if no store has it.
func FindOllama(name string, stores []string) (_ OllamaModel, denied error) {
	parts := ollamaName().FindStringSubmatch(name)
	if parts == nil {
		return OllamaModel{}, nil
	}
	for _, store := range stores {
		store, _ = filepath.Abs(store) // On an error, nothing is found.
		path := filepath.Join(store, "manifests", cmp.Or(parts[1], "registry.ollama.ai"), cmp.Or(parts[2], "library"), parts[3], cmp.Or(parts[4], "latest"))
		if _, err := os.Stat(path); err == nil {
			return readOllamaManifest(store, path)
		} else if errors.Is(err, fs.ErrPermission) {
			denied = fmt.Errorf("cannot look for %s in Ollama's store: join the group ollama (%w)", name, err)
		}
	}
	return OllamaModel{}, denied
}

func readOllamaManifest(store, path string) (OllamaModel, error) {
	var manifest struct {
		Layers []struct{ MediaType, Digest string }
	}
	b, err := input.ReadFile(path)
	if err := cmp.Or(err, json.Unmarshal([]byte(strings.TrimPrefix(string(b), "\ufeff")), &manifest)); err != nil {
		return OllamaModel{}, fmt.Errorf("%s: expected a manifest of Ollama: pull the model again (%w)", path, err)
	}
	blobs := map[string]string{}
	for _, layer := range manifest.Layers {
		if blobDigest().MatchString(layer.Digest) {
			blobs[strings.TrimPrefix(layer.MediaType, "application/vnd.ollama.image.")] = filepath.Join(store, "blobs", strings.ReplaceAll(layer.Digest, ":", "-"))
		}
	}
	if blobs["model"] == "" {
		return OllamaModel{}, fmt.Errorf("%s: expected a layer with GGUF weights, got none, as for a cloud model: use a GGUF from Hugging Face", path)
	}
	return OllamaModel{blobs["model"], blobs["projector"], blobs["adapter"]}, nil
}
