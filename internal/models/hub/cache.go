package hub

import (
	"cmp"
	"errors"
	"io/fs"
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

// IsUsedBy reports whether a model with these paths and IDs may read the entry. Caches are not compared, because a container
// sees them at other paths.
func (e Entry) IsUsedBy(paths, repos []string) bool {
	isRepo := func(id string) bool { return strings.EqualFold(id, e.Repo) }
	return slices.ContainsFunc(repos, isRepo) || slices.ContainsFunc(paths, func(path string) bool {
		at, _ := Locate(path)
		switch {
		case !isRepo(at.Repo):
			return false
		case at.Blob != "":
			return slices.ContainsFunc(e.files, func(f cachedFile) bool { return f.blob == at.Blob })
		case at.Commit == "":
			return true
		}
		variant := variantOf(at.Name)
		return at.Commit == e.Commit && (e.Name == "" || variant == "" && !strings.HasSuffix(at.Name, ".gguf") || variant == e.Name)
	})
}

// Scan lists the entries of a cache. It leaves out what it cannot read.
func Scan(cache string) (all []Entry) {
	repos, _ := os.ReadDir(cache)
	for _, repo := range repos {
		if at, ok := Locate(filepath.Join(cache, repo.Name())); ok {
			entries, _ := scanRepo(at)
			all = append(all, entries...)
		}
	}
	return all
}

// scanRepo returns an error if it could not see every link.
func scanRepo(at Location) (all []Entry, err error) {
	repo := RepoDir(at.Cache, at.Repo)
	links := map[string][]string{} // by blob
	snapshots := filepath.Join(repo, "snapshots")
	err = filepath.WalkDir(snapshots, func(path string, _ fs.DirEntry, err error) error {
		if target, notLink := os.Readlink(path); notLink == nil {
			links[filepath.Base(target)] = append(links[filepath.Base(target)], strings.TrimPrefix(path, snapshots+"/"))
		}
		if errors.Is(err, fs.ErrNotExist) {
			return nil
		}
		return err
	})
	add := func(at Location, f cachedFile) {
		i := slices.IndexFunc(all, func(e Entry) bool { return e.Location == at })
		if i < 0 {
			i, all = len(all), append(all, Entry{Location: at, Unfinished: at.Commit == ""})
		}
		if e := &all[i]; !slices.ContainsFunc(e.files, func(x cachedFile) bool { return x.blob == f.blob }) {
			if e.Bytes += f.bytes; f.own {
				e.OwnBytes += f.bytes
			}
		}
		all[i].files = append(all[i].files, f)
	}
	blobs, _ := os.ReadDir(filepath.Join(repo, "blobs"))
	for _, blob := range blobs {
		info, statErr := blob.Info()
		if statErr != nil || !info.Mode().IsRegular() {
			continue
		}
		f := cachedFile{blob: blob.Name(), bytes: info.Size()}
		f.own = err == nil && isOwn(repo, info, links[f.blob])
		if links[f.blob] == nil {
			add(at, f)
		}
		for _, f.link = range links[f.blob] {
			commit, name, _ := strings.Cut(f.link, "/")
			add(Location{Cache: at.Cache, Repo: at.Repo, Commit: commit, Name: variantOf(name)}, f)
		}
	}
	slices.SortFunc(all, func(a, b Entry) int { return cmp.Or(cmp.Compare(a.Commit, b.Commit), cmp.Compare(a.Name, b.Name)) })
	return all, err
}

// isOwn reports whether gpupool downloaded a blob, and made all links to it.
func isOwn(repo string, blob fs.FileInfo, links []string) bool {
	hash, isPartial := strings.CutSuffix(blob.Name(), partialSuffix)
	r, ok := readReceipt(repo, hash)
	isForeign := func(link string) bool { return !slices.Contains(r.Links, link) }
	return ok && (isPartial || r.covers(blob)) && !slices.ContainsFunc(links, isForeign)
}

// HasOwnFiles reports whether Delete would find anything to delete.
func (e Entry) HasOwnFiles() bool {
	return slices.ContainsFunc(e.files, func(f cachedFile) bool { return f.own })
}
