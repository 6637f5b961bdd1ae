package modelfile

import (
	"cmp"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/internal/lazyregexp"
)

var (
	// helperGGUF matches projectors, draft models and importance matrices, as llama.cpp's common/download.cpp names
	// them.
	helperGGUF = lazyregexp.New(`(?i)mmproj|(^|/)(mtp|eagle3|dflash|dspark)-|(^|[/.])imatrix(_\w+)?\.gguf|^mtp/`)

	// specialGGUF matches special variants of a quantisation, which are chosen only if there is no plain variant.
	specialGGUF = lazyregexp.New(`(?i)\b(UD|MTP|draft)\b`)

	// quantSuffix matches the quantisation in a file name and everything after it.
	quantSuffix = lazyregexp.New(`(?i)(^|[-._])(UD-|i1-)?([IT]?Q\d|B?FP?(16|32)|(MX|NV)FP4|gguf$).*`)

	quantDir    = lazyregexp.New(`/(UD-)?([IT]?Q\d\w+|BF16)$`)
	snapshotDir = lazyregexp.New(`^.*/models--[^/]+/snapshots/[^/]+`)
)

// shardSet strips the shard numbers from a name, so that all files of a split model give the same result.
func shardSet(name string) string { return shardName().ReplaceAllString(name, "$1$4") }

func filter(names []string, keep func(string) bool) []string {
	return slices.DeleteFunc(slices.Clone(names), func(name string) bool { return !keep(name) })
}

// prefer is filter, unless that would leave nothing.
func prefer(names []string, keep func(string) bool) []string {
	if kept := filter(names, keep); len(kept) > 0 {
		return kept
	}
	return names
}

// hasWord returns a predicate for file names that contain word as a whole word. F16 does not match BF16, and Q4_K does
// not match Q4_K_M.
func hasWord(word string) func(string) bool {
	return regexp.MustCompile(`(?i)(^|[-._/ ])` + regexp.QuoteMeta(strings.ToValidUTF8(word, "?")) + `($|[-./ ])`).MatchString
}

// listGGUF lists the GGUF files in a directory and, if withSubdirs is set, in its immediate subdirectories.
func listGGUF(dir string, withSubdirs bool) []string {
	topLevel, _ := fs.Glob(os.DirFS(dir), "*.gguf") // The patterns are valid.
	if !withSubdirs {
		return topLevel
	}
	nested, _ := fs.Glob(os.DirFS(dir), "*/*.gguf")
	return append(topLevel, nested...)
}

// ggufModels returns the first file of each model among sorted names.
func ggufModels(names []string) []string {
	names = filter(names, func(name string) bool { return filepath.Ext(name) == ".gguf" && !helperGGUF().MatchString(name) })
	return slices.CompactFunc(names, func(a, b string) bool { return shardSet(a) == shardSet(b) })
}

// chooseGGUF picks one GGUF model among the files of location, a directory or a repository. variant is a file name or a
// quantisation, by default Q4_K_M as in llama.cpp.
//
// For example, among m-Q4_K_M.gguf, m-UD-Q4_K_M.gguf, m-Q8_0.gguf and mmproj-F16.gguf it picks the first by default.
func chooseGGUF(location string, names []string, variant string) (string, error) {
	if slices.Contains(names, variant) {
		return variant, nil
	}
	models, wanted := ggufModels(names), cmp.Or(variant, "Q4_K_M")
	matches := prefer(models, hasWord(wanted))
	matches = prefer(matches, func(name string) bool { return !specialGGUF().MatchString(name) })
	switch {
	case len(models) == 0 && variant != "":
		return "", missingError{
			location,
			"it has no GGUF files: leave out :" + variant + ", or name a repository that has some, often OWNER/NAME-GGUF",
		}
	case len(models) == 0:
		return "", missingError{location, "expected weights (*.safetensors, pytorch_model*.bin or *.gguf), got none; check the path"}
	case len(matches) == 1 && hasWord(wanted)(matches[0]), // One model has the wanted quantisation.
		len(models) == 1 && variant == "": // The only model will do, whatever its quantisation.
		return matches[0], nil
	}
	return "", missingError{location, fmt.Sprintf("expected one GGUF model in %s, got %s; name one, as in gpupool models add %s",
		wanted, strings.Join(matches, ", "), location+pick(filepath.IsAbs(location), "/", ":")+matches[0])}
}

// chooseProjector returns the file of a model's vision or audio encoder, or "". If names includes unrelated models, the
// projector's name must contain the model's. oneRepo says that the files come from one hub repository, where all are
// assumed to be related.
func chooseProjector(names []string, model string, oneRepo bool) string {
	modelName := quantSuffix().ReplaceAllString(filepath.Base(model), "") // gemma-3-4b for gemma-3-4b-Q4_K_M.gguf
	related := hasWord(modelName)
	allRelated := oneRepo || len(filter(ggufModels(names), related)) == len(ggufModels(names))
	projectors := filter(names, func(name string) bool {
		dir, file := filepath.Split(name)
		isProjector := strings.Contains(strings.ToLower(file), "mmproj") && filepath.Ext(file) == ".gguf"
		// Outside a repository, it must be at the top level (dir is "") or in the model's own subdirectory.
		isNearby := oneRepo || strings.HasSuffix(filepath.Dir(model)+"/", dir)
		return isProjector && isNearby && (allRelated || related(file))
	})
	if len(projectors) == 0 {
		return ""
	}
	projectors = prefer(projectors, related)
	projectors = prefer(projectors, hasWord("F16"))
	return projectors[0]
}

// addProjector looks for the model's projector in the same directory, or anywhere in its hub snapshot. If the directory
// is named after a quantisation, its parent is searched too.
func (info *Info) addProjector() {
	snapshot := snapshotDir().FindString(info.Path)
	dir := cmp.Or(snapshot, quantDir().ReplaceAllString(filepath.Dir(info.Path), ""))
	oneRepo := snapshot != ""
	withSubdirs := oneRepo || dir != filepath.Dir(info.Path)
	path := filepath.Join(dir, chooseProjector(listGGUF(dir, withSubdirs), info.Path, oneRepo))
	if stat, err := os.Stat(path); err == nil && !stat.IsDir() { // Without a projector, path is dir itself.
		info.Projector = path
		info.WeightsMiB += toMiB(stat.Size())
	}
}
