// Package hub downloads models from Hugging Face into the cache of huggingface_hub, which engines and other tools
// share. It honours that library's environment variables.
package hub

import (
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/internal/site/program"
)

// resolveDir resolves the first candidate whose variable is set. A candidate is VARIABLE or VARIABLE/SUBPATH.
func resolveDir(env []string, candidates ...string) string {
	for _, candidate := range candidates {
		variable, subpath, _ := strings.Cut(candidate, "/")
		dir := os.Expand(program.Getenv(env, variable), func(name string) string { return program.Getenv(env, name) })
		if rest, ok := strings.CutPrefix(dir, "~/"); ok {
			dir = filepath.Join(program.Getenv(env, "HOME"), rest)
		}
		if dir != "" {
			return filepath.Join(dir, subpath)
		}
	}
	return ""
}

// Cache returns the cache directory, chosen as in huggingface_hub's constants.py, or "" if env names none.
func Cache(env []string) string {
	return resolveDir(env, "HF_HUB_CACHE", "HUGGINGFACE_HUB_CACHE", "HF_HOME/hub", "XDG_CACHE_HOME/huggingface/hub",
		"HOME/.cache/huggingface/hub")
}

// RepoDir is the directory of a model in a cache.
func RepoDir(cache, id string) string {
	return filepath.Join(cache, "models--"+strings.ReplaceAll(id, "/", "--"))
}

// Inherited returns the variables that say where models are cached and how the hub is reached. Tokens are
// not among them, because a model's environment is stored in clear text.
func Inherited(env []string) []string {
	others := []string{"HUGGINGFACE_HUB_CACHE", "LLAMA_CACHE", "SSL_CERT_FILE", "SSL_CERT_DIR", "REQUESTS_CA_BUNDLE", "CURL_CA_BUNDLE"}
	return slices.DeleteFunc(slices.Clone(env), func(entry string) bool {
		name, value, _ := strings.Cut(entry, "=")
		isHubVariable := name == "HF_HOME" ||
			name == "HF_ENDPOINT" ||
			strings.HasPrefix(name, "HF_HUB_") ||
			strings.HasPrefix(name, "HF_XET_")
		relevant := isHubVariable || slices.Contains(others, name)
		return value == "" || !relevant || strings.HasSuffix(name, "_TOKEN")
	})
}
