package engine

import (
	"path/filepath"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/internal/models/hub"
)

// Weights lists the weight files that an engine's command refers to. An argument may name a file, a directory, or a
// model in Hugging Face's cache.
func Weights(command, env []string) (files []string) {
	for _, arg := range command[min(1, len(command)):] {
		if option, value, has := strings.Cut(arg, "="); has && strings.HasPrefix(option, "-") {
			arg = value
		}
		cached := filepath.Join(hub.RepoDir(hub.Cache(env), arg), "snapshots", "*", "*")
		for _, pattern := range []string{arg, filepath.Join(arg, "*"), cached} {
			found, _ := filepath.Glob(pattern) // a malformed pattern names no file
			for _, name := range found {
				if ext := filepath.Ext(name); slices.Contains([]string{".gguf", ".safetensors", ".bin", ".pt"}, ext) &&
					!slices.Contains(files, name) {
					files = append(files, name)
				}
			}
		}
	}
	return files
}
