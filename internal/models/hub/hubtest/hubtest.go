// Package hubtest is a mock of Hugging Face's hub. It answers as huggingface_hub expects in HfApi.model_info,
// list_repo_tree and get_hf_file_metadata. Each request costs a hash of the files.
package hubtest

import (
	"cmp"
	"crypto/sha1" //nolint:gosec // Git names objects by it.
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"
)

// Commit is the mock's only commit. Every revision resolves to it.
const Commit = "0123456789012345678901234567890123456789"

// Repo serves the content of files, by their names, under any ID.
type Repo map[string]string

// ServeHTTP implements http.Handler.
func (files Repo) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	var tree []map[string]any
	for name, text := range files { // map order is irrelevant: the hub promises none
		hash := fmt.Sprintf("%x", sha1.Sum(fmt.Appendf(nil, "blob %d\x00%s", len(text), text))) //nolint:gosec // as above
		entry := map[string]any{"type": "file", "path": name, "rfilename": name, "size": len(text), "oid": hash}
		if !strings.HasSuffix(name, ".json") {
			hash = fmt.Sprintf("%x", sha256.Sum256([]byte(text)))
			entry["lfs"] = map[string]any{"oid": hash, "sha256": hash, "size": len(text), "pointerSize": 130}
		}
		tree = append(tree, entry)
		if strings.HasSuffix(r.URL.Path, "/resolve/"+Commit+"/"+name) {
			w.Header().Set("X-Repo-Commit", Commit)
			w.Header().Set("ETag", strconv.Quote(hash))
			http.ServeContent(w, r, "", time.Time{}, strings.NewReader(text))
			return
		}
	}
	var body any = tree
	if !strings.Contains(r.URL.Path, "/tree/") {
		body = map[string]any{"id": "org/m", "sha": Commit, "siblings": tree}
	}
	_ = json.NewEncoder(w).Encode(body) // The client may have left.
}

// Serve runs a hub until the test ends, and returns the variables that lead to it and to an empty cache.
func Serve(t testing.TB, h http.Handler) []string {
	t.Helper()
	server := httptest.NewServer(h)
	t.Cleanup(server.Close)
	return []string{"HF_ENDPOINT=" + server.URL, "HF_HOME=" + t.TempDir()}
}

// Directory returns a Repo with the files that are directly in a directory.
func Directory(t testing.TB, dir string) Repo {
	t.Helper()
	files := Repo{}
	entries, err := os.ReadDir(dir)
	for _, entry := range entries {
		text, readErr := os.ReadFile(filepath.Join(dir, entry.Name()))
		files[entry.Name()] = string(text)
		err = cmp.Or(err, readErr)
	}
	if err != nil {
		t.Fatal(err)
	}
	return files
}
