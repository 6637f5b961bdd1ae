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

// Delete deletes what gpupool downloaded of an entry, and returns the bytes that this frees. isUsed is asked once no
// download can begin any more.
func (e Entry) Delete(isUsed func(Entry) (bool, error)) (freed int64, _ error) {
	repo, err := e.openOwnRepo()
	if err != nil {
		return 0, err
	}
	defer repo.Close()
	lock, err := lockRepo(repo, syscall.LOCK_EX|syscall.LOCK_NB)
	if errors.Is(err, syscall.EWOULDBLOCK) {
		return 0, errors.New("a download of this repository is running: try again when it has ended")
	} else if err != nil {
		return 0, err
	}
	defer lock.Close()

	all, err := scanRepo(repo, Location{Cache: e.Cache, Repo: e.Repo})
	i := slices.IndexFunc(all, func(x Entry) bool { return x.Location == e.Location })
	if err != nil || i < 0 {
		return 0, err
	}
	e, others := all[i], slices.Concat(all[:i], all[i+1:])
	if used, err := isUsed(e); used || err != nil {
		return 0, cmp.Or(err, errors.New("a model or a task has begun to use it"))
	}
	defer tidy(repo, e.Commit)
	for _, f := range e.files {
		if !f.own || isLockedByHuggingFace(e.Location, f.blob) {
			continue
		}
		isShared := slices.ContainsFunc(others, func(x Entry) bool { return x.hasBlob(f.blob) })
		bytes, err := f.delete(repo, isShared)
		if freed += bytes; err != nil {
			return freed, err
		}
	}
	return freed, nil
}

// delete removes a link, and its blob unless that is shared.
func (f cachedFile) delete(repo *os.Root, isShared bool) (freed int64, _ error) {
	hash := strings.TrimSuffix(f.blob, partialSuffix)
	if f.link != "" {
		if err := repo.Remove(filepath.Join("snapshots", f.link)); err != nil {
			return 0, err
		}
	}
	if isShared {
		r, _ := readReceipt(repo, hash) // It is f.own, so it has one.
		r.Links = slices.DeleteFunc(r.Links, func(link string) bool { return link == f.link })
		r.write(repo, hash)
		return 0, nil
	}
	err := repo.Remove(filepath.Join("blobs", f.blob))
	if errors.Is(err, fs.ErrNotExist) { // Two names had the same content.
		return 0, nil
	} else if err != nil {
		return 0, err
	}
	if isGone(repo, filepath.Join("blobs", hash)) {
		_ = repo.Remove(filepath.Join(receiptDir, hash)) // One that stays covers no later blob.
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

func isGone(repo *os.Root, name string) bool {
	_, err := repo.Lstat(name)
	return errors.Is(err, fs.ErrNotExist)
}

// tidy removes a commit's directories if they are empty, then what refers to that commit, and then a repository that holds
// nothing. hf cache ls calls a repository without snapshots inconsistent.
func tidy(repo *os.Root, commit string) {
	if commit != "" && removeEmpty(repo, filepath.Join("snapshots", commit)) {
		forgetCommit(repo, commit)
	}
	if removeEmpty(repo, "blobs") && removeEmpty(repo, "snapshots") {
		_ = errors.Join(repo.RemoveAll(treesDir), repo.RemoveAll(absentDir))
		removeEmpty(repo, ".")
		// A root cannot remove itself. Rmdir follows no final link, and removes only an empty directory.
		_ = syscall.Rmdir(repo.Name())
	}
}

// huggingface_hub notes in these directories which files a commit has and lacks, and asks the hub again without them
// (_tree_cache.py, and try_to_load_from_cache in file_download.py). Any engine may have written them.
const treesDir, absentDir = "trees", ".no_exist"

// forgetCommit removes the refs to a commit, and the notes on it. It ignores errors, because they take no space.
func forgetCommit(repo *os.Root, commit string) {
	_ = repo.Remove(filepath.Join(treesDir, commit+".json"))
	_ = repo.RemoveAll(filepath.Join(absentDir, commit))
	_ = fs.WalkDir(repo.FS(), "refs", func(path string, _ fs.DirEntry, _ error) error {
		if target, _ := repo.ReadFile(path); string(target) == commit {
			_ = repo.Remove(path)
		}
		return nil
	})
}

// removeEmpty removes the directories of a tree that hold no file, and reports whether the tree is gone.
func removeEmpty(repo *os.Root, top string) bool {
	if info, err := repo.Lstat(top); err != nil || !info.IsDir() {
		return isGone(repo, top)
	}
	var dirs []string
	_ = fs.WalkDir(repo.FS(), top, func(path string, d fs.DirEntry, err error) error {
		if err == nil && d.IsDir() {
			dirs = append(dirs, path)
		}
		return nil
	})
	for _, dir := range slices.Backward(dirs) {
		_ = repo.Remove(dir) // It fails for a directory with content, which is what keeps that.
	}
	return isGone(repo, top)
}
