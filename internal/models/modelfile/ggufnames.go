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
	// helperGGUF matches projectors, draft models and importance matrices, as llama.cpp's common/download.cpp names them.
	helperGGUF = lazyregexp.New(`(?i)mmproj|(^|/)(mtp|eagle3|dflash|dspark)-|(^|[/.])imatrix(_\w+)?\.gguf|^mtp/`)

	// specialGGUF matches the versions of a quantisation that are taken only if there is no plain one.
	specialGGUF = lazyregexp.New(`(?i)\b(UD|MTP|draft)\b`)

	// quantSuffix matches a name from its quantisation on.
	quantSuffix = lazyregexp.New(`(?i)(^|[-._])(UD-|i1-)?([IT]?Q\d|B?FP?(16|32)|(MX|NV)FP4|gguf$).*`)

	quantDir    = lazyregexp.New(`/(UD-)?([IT]?Q\d\w+|BF16)$`)
	snapshotDir = lazyregexp.New(`^.*/models--[^/]+/snapshots/[^/]+`)
)

// shardSet is equal for all files of a split model.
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

// hasWord returns a test for a word in a file's name. F16 is no word of BF16, nor Q4_K one of Q4_K_M.
func hasWord(word string) func(string) bool {
	return regexp.MustCompile(`(?i)(^|[-._/ ])` + regexp.QuoteMeta(strings.ToValidUTF8(word, "?")) + `($|[-./ ])`).MatchString
}

// listGGUF names the GGUF files in a directory and, if it is deep, in its subdirectories.
func listGGUF(dir string, deep bool) []string {
	own, _ := fs.Glob(os.DirFS(dir), "*.gguf") // The patterns are valid.
	if !deep {
		return own
	}
	below, _ := fs.Glob(os.DirFS(dir), "*/*.gguf")
	return append(own, below...)
}

// ggufModels returns the first file of each model among sorted names.
func ggufModels(names []string) []string {
	names = filter(names, func(name string) bool { return filepath.Ext(name) == ".gguf" && !helperGGUF().MatchString(name) })
	return slices.CompactFunc(names, func(a, b string) bool { return shardSet(a) == shardSet(b) })
}

// chooseGGUF picks one of the GGUF models at a place. variant is its file or its quantisation, by default Q4_K_M as
// in llama.cpp.
func chooseGGUF(place string, names []string, variant string) (string, error) {
	if slices.Contains(names, variant) {
		return variant, nil
	}
	models, wanted := ggufModels(names), cmp.Or(variant, "Q4_K_M")
	matches := prefer(prefer(models, hasWord(wanted)), func(name string) bool { return !specialGGUF().MatchString(name) })
	switch {
	case len(models) == 0 && variant != "":
		return "", missingError{place, "it has no GGUF files: leave out :" + variant + ", or name a repository that has some, often OWNER/NAME-GGUF"}
	case len(models) == 0:
		return "", missingError{place, "expected weights (*.safetensors, pytorch_model*.bin or *.gguf), got none; check the path"}
	case len(matches) == 1 && hasWord(wanted)(matches[0]), len(models) == 1 && variant == "":
		return matches[0], nil
	}
	return "", missingError{place, fmt.Sprintf("expected one GGUF model in %s, got %s; name one, as in gpupool models add %s",
		wanted, strings.Join(matches, ", "), place+pick(filepath.IsAbs(place), "/", ":")+matches[0])}
}

// chooseProjector returns the vision or audio encoder of a model, or "". Where unrelated models lie together, its name
// must contain the model's. That is never so in one repository.
func chooseProjector(names []string, model string, oneRepo bool) string {
	related := hasWord(quantSuffix().ReplaceAllString(filepath.Base(model), ""))
	alone := oneRepo || len(filter(ggufModels(names), related)) == len(ggufModels(names))
	names = filter(names, func(name string) bool {
		dir, file := filepath.Split(name)
		return strings.Contains(strings.ToLower(file), "mmproj") && filepath.Ext(file) == ".gguf" && (oneRepo || strings.HasSuffix(filepath.Dir(model)+"/", dir)) && (alone || related(file))
	})
	return cmp.Or(prefer(prefer(names, related), hasWord("F16"))...)
}

// addProjector looks for the model's projector beside it, or anywhere in its snapshot of the hub. It also looks above a
// directory that is named after a quantisation.
func (info *Info) addProjector() {
	snapshot := snapshotDir().FindString(info.Path)
	dir := cmp.Or(snapshot, quantDir().ReplaceAllString(filepath.Dir(info.Path), ""))
	path := filepath.Join(dir, chooseProjector(listGGUF(dir, snapshot != "" || dir != filepath.Dir(info.Path)), info.Path, snapshot != ""))
	if stat, err := os.Stat(path); err == nil && !stat.IsDir() {
		info.Projector = path
		info.WeightsMiB += toMiB(stat.Size())
	}
}
