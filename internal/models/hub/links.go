package hub

import (
	"os"
	"path/filepath"
	"slices"

	"github.com/gpupool/gpupool/internal/lazyregexp"
)

// sharedBlob matches CACHE/blobs/XX/HASH, where huggingface_hub keeps the files that it fetched from Xet. The blob in the
// repository is then a link to that (its utils/_shared_blobs.py).
var sharedBlob = lazyregexp.New(`^(.*/blobs)/[0-9a-f]{2}/[0-9a-f]{64}$`)

// maxLinks is the kernel's limit for one path (MAXSYMLINKS).
const maxLinks = 40

// Follow returns a path and each one that its symbolic links lead through. It resolves no directory, so the paths are
// those that a container with the same mounts would open.
func Follow(path string) []string {
	chain := []string{filepath.Clean(path)}
	for range maxLinks {
		target, err := os.Readlink(path)
		if err != nil {
			break
		}
		if !filepath.IsAbs(target) {
			target = filepath.Join(filepath.Dir(path), target)
		}
		path = filepath.Clean(target)
		chain = append(chain, path)
	}
	return chain
}

// LinkedDirs lists the repositories and the stores of shared blobs that the files of a directory are in, or link to.
func LinkedDirs(dir string) (dirs []string) {
	entries, _ := os.ReadDir(dir) // What cannot be read leads nowhere.
	for _, entry := range entries {
		for _, path := range Follow(filepath.Join(dir, entry.Name())) {
			if _, err := os.Lstat(path); err != nil {
				break
			}
			if part := sharedBlob().FindStringSubmatch(path); part != nil {
				dirs = append(dirs, part[1])
			} else if at, inCache := Locate(path); inCache {
				dirs = append(dirs, RepoDir(at.Cache, at.Repo))
			}
		}
	}
	return slices.Compact(slices.Sorted(slices.Values(dirs)))
}
