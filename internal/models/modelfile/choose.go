package modelfile

import (
	"cmp"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/gpupool/gpupool/internal/lazyregexp"
)

// chooseWeights picks one set of weights from a directory that may hold the same model several times.
// It returns no files if there are neither safetensors nor PyTorch weights.
func chooseWeights(dir string, names []string) (format string, paths []string, err error) {
	format, paths = matchWeights(names)
	for i, name := range paths {
		paths[i] = filepath.Join(dir, name)
	}
	switch {
	case len(paths) == 0:
	case strings.HasSuffix(paths[0], ".json"):
		paths, err = indexedShards(paths[0])
	case shardName().MatchString(paths[0]):
		paths, err = numberedShards(paths[0])
	}
	return format, paths, err
}

// matchWeights returns the names of the preferred set of weights, or of its index.
func matchWeights(names []string) (format string, matches []string) {
	for _, set := range []struct{ format, pattern string }{
		{Safetensors, "model.safetensors.index.json"},
		{Safetensors, "model.safetensors"},
		{Safetensors, "model-*.safetensors"},
		{Safetensors, "consolidated*.safetensors"},
		{Safetensors, "*.safetensors"},
		{PyTorch, "pytorch_model.bin.index.json"},
		{PyTorch, "pytorch_model*.bin"},
		{PyTorch, "consolidated*.pt*"},
	} {
		for _, name := range names {
			if ok, _ := filepath.Match(set.pattern, name); ok && !strings.HasPrefix(name, "adapter_") && name[0] != '.' {
				matches = append(matches, name)
			}
		}
		if len(matches) > 0 {
			return set.format, matches
		}
	}
	return "", nil
}

// indexedShards lists the files that an index names.
func indexedShards(path string) ([]string, error) {
	index, err := readObject(path)
	if err != nil {
		return nil, err
	}
	paths, err := index.shards(path)
	return paths, cmp.Or(err, checkShards(paths))
}

// shards lists the files in an index that is at path.
func (o object) shards(path string) ([]string, error) {
	shards := map[string]bool{}
	for _, value := range o.child("weight_map") {
		name, _ := value.(string)
		if !filepath.IsLocal(name) {
			return nil, fmt.Errorf("%s: expected file names in weight_map, got %.60q", path, fmt.Sprint(value))
		}
		shards[filepath.Join(filepath.Dir(path), name)] = true
	}
	if len(shards) == 0 || len(shards) > maxShards {
		return nil, fmt.Errorf("%s: expected 1 to %d files in weight_map, got %d", path, maxShards, len(shards))
	}
	return slices.Sorted(maps.Keys(shards)), nil
}

// shardName matches NAME-00001-of-00004.EXT. It captures the name (1), the shard's number (2), the number of shards
// (3) and the extension (4).
var shardName = lazyregexp.New(`^(.*)-(\d{5,6})-of-(\d{5,6})(\.\w+)$`)

// numberedShards lists all files of the set that NAME-00001-of-00004.EXT belongs to, or path alone.
func numberedShards(path string) ([]string, error) {
	part := shardName().FindStringSubmatch(path)
	if part == nil {
		return []string{path}, nil
	}
	total, _ := strconv.Atoi(part[3]) // The pattern allows only digits.
	if total == 0 || total > maxShards {
		return nil, fmt.Errorf("%s: expected 1 to %d shards, got %d", path, maxShards, total)
	}
	paths := make([]string, total)
	for i := range paths {
		paths[i] = fmt.Sprintf("%s-%0*d-of-%s%s", part[1], len(part[2]), i+1, part[3], part[4])
	}
	return paths, checkShards(paths)
}

func checkShards(paths []string) error {
	for i, path := range paths {
		if !exists(path) {
			return missingError{path, fmt.Sprintf("missing shard %d of %d; finish the download", i+1, len(paths))}
		}
	}
	return nil
}
