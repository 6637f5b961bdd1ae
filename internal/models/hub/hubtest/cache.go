package hubtest

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"
)

// WriteFile creates a file and its directories.
func WriteFile(t testing.TB, path, text string) {
	t.Helper()
	if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, []byte(text), 0o600)); err != nil {
		t.Fatal(err)
	}
}

// WriteShared stores files as org/m, and returns their snapshot. It lays them out as huggingface_hub 2.9 does with files
// from Xet: the content is in CACHE/blobs, and the repository's blob links to it (publish_blob_to_shared_store in
// utils/_shared_blobs.py).
func WriteShared(t testing.TB, cache string, files Repo) (snapshot string) {
	t.Helper()
	repo := filepath.Join(cache, "models--org--m")
	snapshot = filepath.Join(repo, "snapshots", Commit)
	WriteFile(t, filepath.Join(repo, "refs", "main"), Commit)
	err := errors.Join(os.MkdirAll(snapshot, 0o700), os.MkdirAll(filepath.Join(repo, "blobs"), 0o700))
	for name, text := range files { // map order is irrelevant: the files are independent
		hash := fmt.Sprintf("%x", sha256.Sum256([]byte(text)))
		shared := filepath.Join("blobs", hash[:2], hash)
		WriteFile(t, filepath.Join(cache, shared), text)
		err = errors.Join(err,
			os.Symlink("../../"+shared, filepath.Join(repo, "blobs", hash)),
			os.Symlink("../../blobs/"+hash, filepath.Join(snapshot, name)))
	}
	if err != nil {
		t.Fatal(err)
	}
	return snapshot
}
