package hub

import (
	"cmp"
	"errors"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/internal/lazyregexp"
)

var (
	cachePath = lazyregexp.New(`^(.*)/models--([^/]+)(?:/snapshots/([^/]+)(?:/(.*))?|/blobs/([^/]+)|/.*)?$`)
	shard     = lazyregexp.New(`-\d+-of-\d+\.gguf$`)
)

// Location is a place in a cache. The fields after Repo may be empty.
type Location struct {
	Cache, Repo  string // Repo is OWNER/NAME.
	Commit, Name string
	Blob         string
}

// Locate splits a path in a cache.
func Locate(path string) (_ Location, inCache bool) {
	part := cachePath().FindStringSubmatch(filepath.Clean(path))
	if part == nil {
		return Location{}, false
	}
	return Location{part[1], strings.Replace(part[2], "--", "/", 1), part[3], part[4], part[5]}, true
}

// SameSnapshot reports whether two paths are in one commit of one repository.
func SameSnapshot(a, b string) bool {
	x, _ := Locate(a)
	y, _ := Locate(b)
	x.Name = y.Name
	return x.Commit != "" && x == y
}

// variantOf returns the GGUF model that a file of a snapshot is a part of, or "". Projectors serve all of them.
func variantOf(name string) string {
	if filepath.Ext(name) != ".gguf" || strings.Contains(strings.ToLower(name), "mmproj") {
		return ""
	}
	return shard().ReplaceAllString(name, ".gguf")
}

// Entry is a unit of a cache that is kept or deleted as a whole: a GGUF model, the other files of a commit, or what
// interrupted downloads have left of a repository.
type Entry struct {
	Location   // without a blob; Name is that of a GGUF model
	Unfinished bool
	Bytes      int64
	OwnBytes   int64 // of the blobs that gpupool downloaded, and that no other program has linked to

	files []cachedFile
}

// cachedFile is a blob, with one of its links or without any.
type cachedFile struct {
	link  string // COMMIT/NAME
	blob  string // its name in blobs
	bytes int64
	own   bool
}

// IsUsedBy reports whether a model or a task with these paths and IDs may read the entry. Caches are not compared, because a container
// sees them at other paths.
func (e Entry) IsUsedBy(paths, repos []string) bool {
	isRepo := func(id string) bool { return strings.EqualFold(id, e.Repo) }
	return slices.ContainsFunc(repos, isRepo) || slices.ContainsFunc(paths, func(path string) bool {
		at, _ := Locate(path)
		switch {
		case !isRepo(at.Repo):
			return false
		case strings.ContainsAny(at.Commit+at.Name+at.Blob, "*?$"): // A shell will expand it.
			return true
		case at.Blob != "":
			return e.hasBlob(at.Blob)
		case at.Commit == "":
			return true
		}
		variant := variantOf(at.Name)
		return at.Commit == e.Commit && (e.Name == "" || variant == "" && !strings.HasSuffix(at.Name, ".gguf") || variant == e.Name)
	})
}

// Scan lists the entries of a cache. It leaves out what it cannot read.
func Scan(cache string) (all []Entry) {
	dirs, _ := os.ReadDir(cache)
	for _, dir := range dirs {
		at, isRepo := Locate(filepath.Join(cache, dir.Name()))
		if !isRepo {
			continue
		}
		if repo, err := os.OpenRoot(RepoDir(at.Cache, at.Repo)); err == nil {
			entries, _ := scanRepo(repo, at)
			all = append(all, entries...)
			_ = repo.Close() // It was only read.
		}
	}
	return all
}

// scanRepo returns an error if it could not see every link.
func scanRepo(repo *os.Root, at Location) (all []Entry, err error) {
	names, err := snapshotFiles(repo)
	add := func(f cachedFile) {
		commit, name, _ := strings.Cut(f.link, "/")
		at := Location{Cache: at.Cache, Repo: at.Repo, Commit: commit, Name: variantOf(name)}
		i := slices.IndexFunc(all, func(e Entry) bool { return e.Location == at })
		if i < 0 {
			i, all = len(all), append(all, Entry{Location: at, Unfinished: commit == ""})
		}
		all[i].add(f)
	}
	blobs, _ := fs.ReadDir(repo.FS(), "blobs")
	for _, blob := range blobs {
		info, statErr := blob.Info()
		if statErr != nil || !info.Mode().IsRegular() {
			continue
		}
		f := cachedFile{blob: blob.Name(), bytes: info.Size()}
		f.own = err == nil && isOwn(repo, info, names[f.blob])
		if names[f.blob] == nil {
			add(f)
		}
		for _, f.link = range names[f.blob] {
			add(f)
		}
		delete(names, f.blob)
	}
	// The content of the remaining files is among the cache's shared blobs, or in the snapshot itself. gpupool puts none there.
	for _, blob := range slices.Sorted(maps.Keys(names)) {
		for _, name := range names[blob] {
			if info, err := os.Stat(filepath.Join(repo.Name(), "snapshots", name)); err == nil && info.Mode().IsRegular() {
				add(cachedFile{link: name, blob: blob, bytes: info.Size()})
			}
		}
	}
	slices.SortFunc(all, func(a, b Entry) int { return cmp.Or(cmp.Compare(a.Commit, b.Commit), cmp.Compare(a.Name, b.Name)) })
	return all, err
}

// snapshotFiles lists the files of all snapshots as COMMIT/NAME, by the blob that they link to. A file that is no link,
// as with HF_HUB_DISABLE_SYMLINKS, is listed under its own name.
func snapshotFiles(repo *os.Root) (map[string][]string, error) {
	names := map[string][]string{}
	err := fs.WalkDir(repo.FS(), "snapshots", func(path string, d fs.DirEntry, err error) error {
		if errors.Is(err, fs.ErrNotExist) {
			return nil
		} else if err != nil || d.IsDir() {
			return err
		}
		name := strings.TrimPrefix(path, "snapshots/")
		if target, notLink := repo.Readlink(path); notLink == nil {
			names[filepath.Base(target)] = append(names[filepath.Base(target)], name)
		} else if strings.Contains(name, "/") { // A file outside a commit is a stray, such as .DS_Store.
			names[name] = []string{name}
		}
		return nil
	})
	return names, err
}

// add counts a blob once, however many names it has.
func (e *Entry) add(f cachedFile) {
	if !e.hasBlob(f.blob) {
		e.Bytes += f.bytes
		if f.own {
			e.OwnBytes += f.bytes
		}
	}
	e.files = append(e.files, f)
}

func (e Entry) hasBlob(name string) bool {
	return slices.ContainsFunc(e.files, func(f cachedFile) bool { return f.blob == name })
}

// isOwn reports whether gpupool downloaded a blob, and made all links to it.
func isOwn(repo *os.Root, blob fs.FileInfo, links []string) bool {
	hash, isPartial := strings.CutSuffix(blob.Name(), partialSuffix)
	r, ok := readReceipt(repo, hash)
	isForeign := func(link string) bool { return !slices.Contains(r.Links, link) }
	return ok && (isPartial || r.covers(blob)) && !slices.ContainsFunc(links, isForeign)
}

// HasOwnFiles reports whether Delete would find anything to delete.
func (e Entry) HasOwnFiles() bool {
	return slices.ContainsFunc(e.files, func(f cachedFile) bool { return f.own })
}
