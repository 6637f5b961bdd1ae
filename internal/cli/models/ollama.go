package models

import (
	"cmp"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/internal/models/modelfile"
)

// expandOllamaName replaces the source in [NAME] SOURCE [-- FLAGS] with its files, if Ollama's store has a model of that
// name. The name stays the model's default, because clients use it. dash is the number of arguments before the flags.
func expandOllamaName(args []string, dash int) ([]string, int, error) {
	word := args[dash-1]
	if _, err := os.Stat(word); err == nil {
		return args, dash, nil
	}
	m, err := modelfile.FindOllama(word, modelfile.OllamaStores(os.Environ()))
	if errors.Is(err, fs.ErrPermission) && (strings.Contains(word, "/") || !strings.Contains(word, ":")) {
		err = nil // It may be a Hugging Face ID or a program.
	}
	if m.Weights == "" {
		return args, dash, err
	}
	if m.Weights, err = m.LinkShards(shardLinksDir()); err != nil {
		return args, dash, err
	}
	expanded := []string{args[0], m.Weights}
	if m.Projector != "" {
		expanded = append(expanded, "--mmproj", m.Projector)
	}
	if m.Adapter != "" {
		expanded = append(expanded, "--lora", m.Adapter)
	}
	_, err = modelfile.Read(m.Weights, "", nil)
	return slices.Concat(expanded, args[dash:]), 2, err
}

// shardLinksDir holds the links to Ollama's split models. Root's engines may run as a user who cannot read root's home.
func shardLinksDir() string {
	if os.Getenv("XDG_DATA_HOME") == "" && os.Geteuid() == 0 {
		return filepath.Join(filepath.Dir(sharedCache), "ollama")
	}
	return filepath.Join(cmp.Or(os.Getenv("XDG_DATA_HOME"), filepath.Join(os.Getenv("HOME"), ".local", "share")), "gpupool-ollama")
}
