package hub

import (
	"cmp"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/gpupool/gpupool/internal/fsutil"
)

// CheckDeletable fails if the entry is in another user's cache. Even root stays out of those: their owner may use the
// files with another server, and controls where their paths lead.
func (e Entry) CheckDeletable() error {
	info, err := os.Lstat(RepoDir(e.Cache, e.Repo))
	if err != nil {
		return err
	}
	if stat, ok := info.Sys().(*syscall.Stat_t); !ok || int(stat.Uid) != os.Geteuid() {
		return errors.New("it is in another user's cache: run this as that user")
	}
	return nil
}

// Delete deletes what gpupool downloaded of an entry, and returns the bytes that this frees. isUsed is asked once no
// download can begin any more.
func (e Entry) Delete(isUsed func(Entry) (bool, error)) (freed int64, _ error) {
	repo := RepoDir(e.Cache, e.Repo)
	if err := e.CheckDeletable(); err != nil {
		return 0, err
	}
	lock, err := lockRepo(repo, syscall.LOCK_EX|syscall.LOCK_NB)
	if errors.Is(err, syscall.EWOULDBLOCK) {
		return 0, errors.New("a download of this repository is running: try again when it has ended")
	} else if err != nil {
		return 0, err
	}
	defer lock.Close()

	all, err := scanRepo(Location{Cache: e.Cache, Repo: e.Repo})
	i := slices.IndexFunc(all, func(x Entry) bool { return x.Location == e.Location })
	if err != nil || i < 0 {
		return 0, err
	}
	e, others := all[i], slices.Concat(all[:i], all[i+1:])
	if used, err := isUsed(e); used || err != nil {
		return 0, cmp.Or(err, errors.New("a model has begun to use it"))
	}
	defer tidy(repo, e.Commit)
	for _, f := range e.files {
		if !f.own || isLockedByHuggingFace(e.Location, f.blob) {
			continue
		}
		isShared := slices.ContainsFunc(others, func(x Entry) bool {
			return slices.ContainsFunc(x.files, func(other cachedFile) bool { return other.blob == f.blob })
		})
		bytes, err := f.delete(repo, isShared)
		if freed += bytes; err != nil {
			return freed, err
		}
	}
	return freed, nil
}

// delete removes a link, and its blob unless that is shared.
func (f cachedFile) delete(repo string, isShared bool) (freed int64, _ error) {
	hash := strings.TrimSuffix(f.blob, partialSuffix)
	if f.link != "" {
		if err := os.Remove(filepath.Join(repo, "snapshots", f.link)); err != nil {
			return 0, err
		}
	}
	if isShared {
		r, _ := readReceipt(repo, hash) // It is f.own, so it has one.
		r.Links = slices.DeleteFunc(r.Links, func(link string) bool { return link == f.link })
		r.write(repo, hash)
		return 0, nil
	}
	err := os.Remove(filepath.Join(repo, "blobs", f.blob))
	if errors.Is(err, fs.ErrNotExist) { // Two names had the same content.
		return 0, nil
	} else if err != nil {
		return 0, err
	}
	if !exists(filepath.Join(repo, "blobs", hash)) {
		_ = os.Remove(filepath.Join(repo, receiptDir, hash)) // One that stays covers no later blob.
	}
	return f.bytes, nil
}

// isLockedByHuggingFace reports whether huggingface_hub is downloading a blob. It then holds a flock on
// .locks/REPO/BLOB.lock (_hf_hub_download_to_cache_dir in its file_download.py).
func isLockedByHuggingFace(at Location, blob string) bool {
	path := filepath.Join(RepoDir(filepath.Join(at.Cache, ".locks"), at.Repo), strings.TrimSuffix(blob, partialSuffix)+".lock")
	lock, err := fsutil.Lock(path, os.O_RDONLY, syscall.LOCK_EX|syscall.LOCK_NB)
	if err == nil {
		_ = lock.Close()
	}
	return errors.Is(err, syscall.EWOULDBLOCK)
}

// tidy removes a commit's directories if they are empty, then the refs to it, and then a repository that holds nothing.
// os.Remove fails for a directory with content, which is what keeps that.
func tidy(repo, commit string) {
	removeEmpty := func(root string) {
		var dirs []string
		_ = filepath.WalkDir(root, func(path string, d fs.DirEntry, err error) error {
			if err == nil && d.IsDir() {
				dirs = append(dirs, path)
			}
			return nil
		})
		for _, dir := range slices.Backward(dirs) {
			_ = os.Remove(dir)
		}
	}
	if snapshot := filepath.Join(repo, "snapshots", commit); commit != "" {
		removeEmpty(snapshot)
		refs, _ := os.ReadDir(filepath.Join(repo, "refs"))
		for _, ref := range refs {
			path := filepath.Join(repo, "refs", ref.Name())
			if target, _ := os.ReadFile(path); string(target) == commit && !exists(snapshot) {
				_ = os.Remove(path)
			}
		}
	}
	if blobs, err := os.ReadDir(filepath.Join(repo, "blobs")); err == nil && len(blobs) == 0 {
		removeEmpty(repo)
	}
}
