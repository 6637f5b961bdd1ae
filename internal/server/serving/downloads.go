package serving

import (
	"cmp"
	"context"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"unicode"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/fsutil"
	"github.com/gpupool/gpupool/internal/models/catalog"
	"github.com/gpupool/gpupool/internal/models/hub"
)

// withoutDownloads returns what a revision has captured, except for the files that can be downloaded again.
func (o *Options) withoutDownloads(def catalog.Definition) catalog.Captured {
	c, download := def.Captured, o.server.DownloadOf(def)
	c.Stamps = maps.Clone(c.Stamps)
	maps.DeleteFunc(c.Stamps, func(path, _ string) bool { return hub.SameSnapshot(path, download.Path) })
	return c
}

// FileUses lists what each revision of each model, and each unfinished task, may read of Hugging Face's caches. Files are
// deleted on its word, so it errs on the side of use, and fails rather than leave anything out.
func (s *Serving) FileUses(ctx context.Context) ([]apitype.ModelFileUse, error) {
	s.storeOutcomes()
	statuses, _ := s.endpoint.Statuses()
	stored, tasks := s.store.all(), s.Loop.UnfinishedTasks()
	search := &pathSearch{prober: &s.resolver.prober, known: map[string][]string{}}
	uses, responds := within(ctx, filesTimeout, func() []apitype.ModelFileUse {
		uses := []apitype.ModelFileUse{}
		for _, def := range stored {
			search.owner = "model " + def.Name
			h, status := def.Revisions(), statuses[def.Name]
			needed := []int{h.Latest().Number, h.Fallback().Latest().Number, def.Served().History.Latest().Number}
			hasOldEngines := status.Revision != nil || status.Unloading
			for _, r := range h {
				use := s.resolver.fileUse(r.Definition, search)
				use.Model, use.Revision, use.Needed = def.Name, r.Number, hasOldEngines || slices.Contains(needed, r.Number)
				if use.Paths != nil || use.Repos != nil {
					uses = append(uses, use)
				}
			}
		}
		return append(uses, s.taskFileUses(tasks, search)...)
	})
	if responds && !search.isHung {
		return uses, nil
	}
	at := cmp.Or(search.reading.Load(), &ownedPath{"a model or a task", "a path"})
	return nil, work.Unavailablef("cannot tell which downloads are in use: %s names %s, whose file system does not respond: "+
		"bring that back, or cancel or remove what names it", at.owner, at.path)
}

// pathSearch is one search for the paths that lead into caches.
type pathSearch struct {
	prober *fsutil.Prober
	known  map[string][]string // the results of cachePaths, because revisions and tasks share most of their words
	owner  string              // the model or task whose words are being searched
	isHung bool                // the path in reading does not respond, so no other is touched

	reading atomic.Pointer[ownedPath]
}

type ownedPath struct{ owner, path string }

// responds must be asked before a path is touched.
func (s *pathSearch) responds(path string) bool {
	if !s.isHung && filepath.IsAbs(path) {
		s.reading.Store(&ownedPath{s.owner, path})
		s.isHung = s.prober.Hung(hungAfter, path) != ""
	}
	return !s.isHung
}

// fileUse looks for paths and IDs in all that an engine is given, so that draft models, tokenizers and scripts count too.
func (rs *resolver) fileUse(def catalog.Definition, search *pathSearch) (use apitype.ModelFileUse) {
	spec := def.WithCommand()
	words := slices.Concat(spec.Command, spec.Env, []string{spec.Adapter, spec.Dir, spec.SourcePath})
	if def.LacksCommand() || def.Source != "" && def.Prepared.Expired && def.SourcePath == "" { // It is being downloaded.
		words = append(words, def.Source)
	}
	for _, t := range rs.keys.openTexts(def.Captured) {
		words = append(words, string(t.Content))
	}
	for _, word := range withFields(words) {
		isOwnName := word == def.Name && def.Source != "" // It is the value of --served-model-name.
		if from, onHub := hub.ParseSource(word, spec.Env); onHub && (!isOwnName || def.LacksCommand()) {
			use.Repos = append(use.Repos, from.ID)
		}
		use.Paths = append(use.Paths, search.pathsInWord(spec, word)...)
	}
	use.Paths, use.Repos = sortedSet(use.Paths), sortedSet(use.Repos)
	return use
}

func sortedSet(all []string) []string { return slices.Compact(slices.Sorted(slices.Values(all))) }

// withFields returns the words that a shell or JSON would find in texts. A text of one line is a word too, because a path
// may contain any character.
func withFields(texts []string) (words []string) {
	isSeparator := func(r rune) bool { return unicode.IsSpace(r) || strings.ContainsRune(`=,;'"`+"`(){}[]|&<>", r) }
	for _, text := range texts {
		if !strings.Contains(text, "\n") {
			words = append(words, text)
		}
		words = append(words, strings.FieldsFunc(text, isSeparator)...)
	}
	return words
}

// pathsInWord returns the paths in caches that a word of a command with spec's directory and volumes leads to.
func (s *pathSearch) pathsInWord(spec apitype.ModelSpec, word string) (paths []string) {
	for part := range strings.SplitSeq(word, ":") { // A volume has two paths.
		for _, path := range []string{part, hostPath(spec, part)} {
			if _, seen := s.known[path]; !seen {
				s.known[path] = s.cachePaths(path)
			}
			paths = append(paths, s.known[path]...)
		}
	}
	return paths
}

// cachePaths returns a path if it is in a cache, and otherwise the files in caches that it or its entries link to.
func (s *pathSearch) cachePaths(path string) (all []string) {
	if _, inCache := hub.Locate(path); inCache {
		return []string{filepath.Clean(path)}
	}
	if !filepath.IsAbs(path) || !s.responds(path) {
		return nil
	}
	links := []string{path}
	if stem, _, isSplit := strings.Cut(path, "-00001-of-"); isSplit {
		links, _ = filepath.Glob(stem + "-*-of-*") // A malformed pattern names no further file.
	} else if name := filepath.Base(path); name != "bin" && name != "sbin" { // Those are in PATH, and are large.
		entries, _ := os.ReadDir(path) // It is a file, or the engine could not read it either.
		for _, entry := range entries {
			isModelFile := slices.Contains([]string{".safetensors", ".gguf", ".bin", ".json"}, filepath.Ext(entry.Name()))
			if isModelFile && entry.Type() == os.ModeSymlink {
				links = append(links, filepath.Join(path, entry.Name()))
			}
		}
	}
	for _, link := range append(links, path) {
		// The last target may be a shared blob, which is in no repository.
		target, _ := filepath.EvalSymlinks(link)            // What does not exist is in no cache.
		dir, _ := filepath.EvalSymlinks(filepath.Dir(link)) // as above
		for _, target := range append(hub.Follow(filepath.Join(dir, filepath.Base(link))), target) {
			if _, inCache := hub.Locate(target); inCache {
				all = append(all, target)
			}
		}
	}
	return all
}
