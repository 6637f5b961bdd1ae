package serving

import (
	"cmp"
	"context"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/catalog"
	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/models/inspect"
)

// stampTimeout bounds the wait for a file system that hangs.
const stampTimeout = 2 * time.Second

// within returns the result of a function that reads files, or false if that takes too long.
func within[T any](ctx context.Context, timeout time.Duration, read func() T) (result T, ok bool) {
	done := make(chan T, 1)
	go func() { done <- read() }()
	select {
	case result = <-done:
		return result, true
	case <-ctx.Done():
	case <-time.After(timeout):
	}
	return result, false
}

func stampPaths(paths []string) catalog.Stamps {
	all := catalog.Stamps{}
	for _, path := range paths {
		if stamp := stampAt(path); stamp != "" {
			all[path] = stamp
		}
	}
	return all
}

// ownPaths finds a model's own files in its command, so that draft models and unknown engines count too. A directory
// counts only if it is one model, and not for being mounted.
func ownPaths(spec apitype.ModelSpec) []string {
	kind, _ := engine.Find(cmp.Or(spec.Engine, engine.Detect(spec.Command))) // resolve reports an unknown one.
	args, _ := kind.Unwrap(spec.Command, spec.Env)
	words := strings.FieldsFunc(strings.Join(args, " "), func(r rune) bool { return strings.ContainsRune(" \n=:,;'\"", r) })
	if kind.IsKnown() {
		words = append(words, kind.Options(spec.Command, spec.Env).Source)
	}
	paths := []string{cmp.Or(spec.SourcePath, spec.Source), spec.Adapter}
	for _, word := range slices.Concat(words, args) {
		path := hostPath(spec, word)
		has := func(name string) bool {
			_, err := os.Stat(filepath.Join(path, name))
			return err == nil
		}
		if filepath.IsAbs(path) && (engine.IsInputFile(path) || has("config.json") || has("params.json") || has("adapter_config.json")) {
			paths = append(paths, path)
		}
	}
	for _, t := range engine.ConfigFiles(spec.Command, spec.Dir) {
		paths = append(paths, hostPath(spec, t.Path))
	}
	return paths
}

// hostPath is where the server finds the file that a word of a command may name.
func hostPath(spec apitype.ModelSpec, word string) string {
	if word != "" && !filepath.IsAbs(word) {
		word = filepath.Join(spec.Dir, word)
	}
	for _, text := range spec.Volumes {
		v, _ := work.ParseVolume(text) // CheckForm reports a bad one.
		if rest, err := filepath.Rel(v.Target, word); err == nil && filepath.IsLocal(rest) {
			return filepath.Join(v.Source, rest)
		}
	}
	return word
}

// stampAt describes a file with its further parts, or the weights in a directory with the configuration beside them.
// Other files, such as logs and a trainer's state, change without changing the model.
func stampAt(path string) string {
	info, err := os.Stat(path)
	if err != nil || !filepath.IsAbs(path) {
		return ""
	}
	dir, prefix, suffixes := path, "", strings.Fields(".safetensors .jinja config.json params.json tokenizer.json")
	if !info.IsDir() {
		stem, rest, isSplit := strings.Cut(filepath.Base(path), "-00001-of-")
		if !isSplit {
			return stampFile(path)
		}
		dir, prefix, suffixes = filepath.Dir(path), stem+"-0", []string{rest}
	}
	entries, _ := os.ReadDir(dir) // What cannot be listed is not known to have changed.
	if info.IsDir() && !slices.ContainsFunc(entries, func(e os.DirEntry) bool { return strings.HasSuffix(e.Name(), ".safetensors") }) {
		suffixes = append(suffixes, ".gguf", ".bin", ".pt", ".pth", ".onnx")
	}
	var parts []string
	for _, e := range entries {
		if strings.HasPrefix(e.Name(), prefix) && slices.ContainsFunc(suffixes, func(suffix string) bool { return strings.HasSuffix(e.Name(), suffix) }) {
			parts = append(parts, e.Name(), stampFile(filepath.Join(dir, e.Name())))
		}
	}
	if parts == nil {
		return ""
	}
	return catalog.Digest(parts)
}

// stampFile goes by the content of a small file, which configuration management may write again unchanged.
func stampFile(path string) string {
	info, err := os.Stat(path)
	if err != nil || !info.Mode().IsRegular() {
		return ""
	}
	if info.Size() > 0 && info.Size() <= inspect.MaxTextBytes {
		if content, err := os.ReadFile(path); err == nil {
			return catalog.Digest(string(content))
		}
	}
	return catalog.Digest(info.Size(), info.ModTime().UnixNano())
}
