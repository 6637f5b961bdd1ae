package modelfile

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/internal/lazyregexp"
	"github.com/gpupool/gpupool/internal/models/hub"
)

// hubID matches NAME and OWNER/NAME, with llama.cpp's optional :QUANTIZATION.
var hubID = lazyregexp.New(`^\w[\w.-]*(/\w[\w.-]*)?(:[\w.-]+)?$`)

func isHubID(source string) bool {
	return hubID().MatchString(source) && !slices.Contains([]string{".gguf", ".safetensors", ".bin"}, filepath.Ext(source))
}

// readFromHub reads a model from the cache of huggingface_hub. A file appears there only when it is complete.
func readFromHub(source, revision string, env []string) (Info, error) {
	dir, err := hubSnapshot(source, revision, env)
	if err != nil {
		return Info{}, err
	}
	_, quantization, _ := strings.Cut(source, ":")
	info, err := readDirectory(dir, quantization)
	if missing, ok := errors.AsType[missingError](err); ok {
		return Info{}, fmt.Errorf("%s: %w (looked in %s)", source, ErrNotLocal, missing.path)
	}
	return info, err
}

// Cached returns the path of a model or an adapter that is complete in a cache, or "".
func Cached(s hub.Source, cache string) string {
	dir, _ := hubSnapshot(s.ID, s.Revision, []string{"HF_HUB_CACHE=" + cache}) // On an error dir is "", and the reads below find nothing.
	if _, err := ReadAdapter(dir, Info{}); err == nil {
		return dir
	}
	info, _ := readDirectory(dir, s.Variant)
	return info.Path
}

// hubSnapshot returns a model's directory in snapshots/, which refs/REVISION names.
func hubSnapshot(source, revision string, env []string) (string, error) {
	id, _, _ := strings.Cut(source, ":")
	revision = cmp.Or(revision, "main")
	if !filepath.IsLocal(revision) {
		return "", fmt.Errorf("%s: expected a branch, tag or commit as revision, got %q", source, revision)
	}
	cache := hub.Cache(env)
	if cache == "" {
		return "", fmt.Errorf("%s: %w", source, ErrNotLocal)
	}
	repo := hub.RepoDir(cache, id)
	ref := filepath.Join(repo, "refs", revision)
	commit, err := readSmallFile(ref)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return "", err
	}
	snapshot := cmp.Or(strings.TrimSpace(string(commit)), revision) // Without a ref, take the revision as a commit.
	if !filepath.IsLocal(snapshot) {
		return "", fmt.Errorf("%s: expected a commit, got %.60q; download the model again", ref, snapshot)
	}
	return filepath.Join(repo, "snapshots", snapshot), nil
}

// IsIncomplete reports whether the model at a path has lost files, as when a cache was cleaned. It reads no content.
func IsIncomplete(path string) bool {
	isGone := func(path string) bool {
		_, err := os.Stat(path)
		return errors.Is(err, fs.ErrNotExist)
	}
	names, err := listNames(path)
	if err != nil { // It is a file, or is gone.
		_, err := numberedShards(path)
		return isGone(path) || errors.Is(err, fs.ErrNotExist)
	}
	_, weights, err := chooseWeights(path, names)
	hasLostBlob := slices.ContainsFunc(names, func(name string) bool { return isGone(filepath.Join(path, name)) })
	return hasLostBlob || errors.Is(err, fs.ErrNotExist) || err == nil && len(weights) == 0
}
