package hub

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"syscall"
)

// The cache is shared with other programs, so gpupool keeps a receipt for each blob that it downloads, in
// REPO/.gpupool/BLOB. It deletes nothing without one. huggingface_hub ignores that directory.

const receiptDir = ".gpupool"

// receipt says that gpupool downloaded a blob. The JSON keys are persisted.
type receipt struct {
	// ModTime is the finished blob's, or 0. It differs if another program has downloaded the blob since.
	ModTime int64    `json:"mod_time,omitempty"`
	Links   []string `json:"links,omitempty"` // that gpupool made to it, as COMMIT/NAME
}

func readReceipt(repo *os.Root, blob string) (r receipt, ok bool) {
	b, err := repo.ReadFile(filepath.Join(receiptDir, blob))
	return r, err == nil && json.Unmarshal(b, &r) == nil
}

// write ignores errors: a blob without a receipt is merely never deleted.
func (r receipt) write(repo *os.Root, blob string) {
	b, _ := json.Marshal(r)                                       // It holds nothing that could fail.
	_ = repo.WriteFile(filepath.Join(receiptDir, blob), b, 0o644) // Whoever may read the cache may list it.
}

func (r receipt) covers(blob fs.FileInfo) bool { return r.ModTime == blob.ModTime().UnixNano() }

func exists(path string) bool {
	_, err := os.Lstat(path)
	return err == nil
}

// fetchAndLink downloads a file into a snapshot, and notes what of that was gpupool's doing. mu guards the receipts.
func (r *Repo) fetchAndLink(ctx context.Context, f File, repo *os.Root, mu *sync.Mutex, progress io.Writer) error {
	blob, name := filepath.Join(repo.Name(), "blobs", f.blob()), r.Commit+"/"+f.Name
	mu.Lock()
	_, hasReceipt := readReceipt(repo, f.blob())
	isOurs := !exists(blob) && (hasReceipt || !exists(blob+partialSuffix))
	if isOurs && !hasReceipt {
		receipt{}.write(repo, f.blob())
	}
	mu.Unlock()
	if err := r.fetch(ctx, f, blob, progress); err != nil {
		return err
	}

	mu.Lock()
	defer mu.Unlock()
	path := filepath.Join(repo.Name(), "snapshots", name)
	info, err := os.Stat(blob)
	if x, ok := readReceipt(repo, f.blob()); ok && err == nil && (isOurs || x.covers(info)) {
		x.ModTime = info.ModTime().UnixNano()
		if !exists(path) && !slices.Contains(x.Links, name) {
			x.Links = append(x.Links, name)
		}
		x.write(repo, f.blob())
	}
	return link(blob, path)
}

// Hold keeps Delete away from a repository until it is released. Where locks do not work, Delete does nothing either.
func Hold(cache, id string) (release func()) {
	dir := RepoDir(cache, id)
	for {
		if CheckWritable(cache, id) == nil {
			_ = os.MkdirAll(filepath.Join(dir, receiptDir), 0o755) //nolint:gosec // Engines of other users read it. The lock reports an error.
		}
		repo, err := os.OpenRoot(dir)
		if err != nil {
			return func() {}
		}
		lock, err := lockRepo(repo, syscall.LOCK_SH)
		_ = repo.Close() // The lock outlives it.
		if err == nil {
			return func() { _ = lock.Close() }
		}
		if !errors.Is(err, errReplaced) {
			return func() {}
		}
	}
}

var errReplaced = errors.New("the repository was deleted meanwhile")

// lockRepo locks the directory of receipts, which needs no right to write.
func lockRepo(repo *os.Root, how int) (*os.File, error) {
	lock, err := repo.Open(receiptDir)
	if err != nil {
		return nil, err
	}
	if err := syscall.Flock(int(lock.Fd()), how); err != nil {
		return nil, errors.Join(&fs.PathError{Op: "lock", Path: lock.Name(), Err: err}, lock.Close())
	}
	locked, _ := lock.Stat() // SameFile is false for nil.
	if now, _ := repo.Stat(receiptDir); !os.SameFile(locked, now) {
		return nil, errors.Join(errReplaced, lock.Close())
	}
	return lock, nil
}
