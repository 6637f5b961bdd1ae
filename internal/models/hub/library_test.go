package hub_test

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/models/hub"
	"github.com/gpupool/gpupool/internal/models/hub/hubtest"
	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

func smallRepo() hubtest.Repo { return hubtest.Repo{"config.json": "{}", "model.safetensors": weights} }

const smallRepoBytes = int64(len("{}") + len(weights))

// libraryCache is a cache that gpupool shares with the real huggingface_hub. Its hub says that the weights are stored in
// Xet, by the headers that parse_xet_file_data_from_response reads (utils/_xet.py).
type libraryCache struct {
	*testCache
	python string
}

func newLibraryCache(t *testing.T, variables ...string) libraryCache {
	t.Helper()
	hosttest.Long(t)
	t.Parallel()
	python := hosttest.SDKPython(t) // LiteLLM needs huggingface_hub.
	env := hubtest.Serve(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if strings.HasSuffix(r.URL.Path, ".safetensors") {
			w.Header().Set("X-Xet-Hash", fmt.Sprintf("%x", sha256.Sum256([]byte("xet"))))
			w.Header().Set("X-Xet-Refresh-Route", "http://"+r.Host+"/unused")
		}
		smallRepo().ServeHTTP(w, r)
	}))
	env = append(env, "HF_HUB_DISABLE_TELEMETRY=1")
	return libraryCache{&testCache{t: t, dir: hub.Cache(env), env: append(env, variables...)}, python}
}

func (c libraryCache) library(action string) string {
	c.t.Helper()
	var log strings.Builder
	cmd := exec.CommandContext(c.t.Context(), c.python, "testdata/library.py", action)
	cmd.Env, cmd.Stderr = c.env, &log
	out, err := cmd.Output()
	if err != nil {
		c.t.Fatalf("%s: %v\n%s", action, err, &log)
	}
	return strings.TrimSpace(string(out))
}

// expectUsedInPlace requires that the library's download is counted, is not fetched again, and is not pruned.
func (c *testCache) expectUsedInPlace() (dir string) {
	c.t.Helper()
	repo, err := hub.Find(c.t.Context(), hub.Source{ID: "org/m"}, c.env, io.Discard)
	unittest.Equal(c.t, "lookup", err, nil)
	unittest.Equal(c.t, "missing bytes", repo.MissingBytes(repo.Files, c.dir), 0)
	var fetched strings.Builder
	dir, err = repo.Download(c.t.Context(), repo.Files, c.dir, &fetched)
	unittest.Equal(c.t, "download", errors.Join(err, c.prune(nil)), nil)
	unittest.Equal(c.t, "fetched again", fetched.String(), "")
	unittest.Equal(c.t, "files", hubtest.Directory(c.t, dir), smallRepo())
	all := hub.Scan(c.dir)
	if len(all) != 1 || all[0].Unfinished || all[0].Bytes != smallRepoBytes || all[0].HasOwnFiles() {
		c.t.Errorf("got %+v, want one entry of %d bytes that are not gpupool's", all, smallRepoBytes)
	}
	return dir
}

func TestLibrarysDefaultLayout(t *testing.T) {
	c := newLibraryCache(t)
	c.library("download")
	dir := c.expectUsedInPlace()
	unittest.Equal(t, "the library's own count", c.library("scan"), fmt.Sprint(smallRepoBytes))
	unittest.Equal(t, "directories", hub.LinkedDirs(dir), []string{filepath.Join(c.dir, "blobs"), hub.RepoDir(c.dir, "org/m")})
}

func TestLibraryWithoutSymlinks(t *testing.T) {
	c := newLibraryCache(t, "HF_HUB_DISABLE_SYMLINKS=1")
	c.library("download")
	c.expectUsedInPlace()
}

func TestLibraryFindsNoInconsistencyAfterPruning(t *testing.T) {
	c := newLibraryCache(t)
	_, err := download(t, "org/m", c.env)
	unittest.Equal(t, "download", err, nil)
	c.library("download") // An engine does this, and it leaves a listing in trees.
	unittest.Equal(t, "before", c.library("scan"), fmt.Sprint(smallRepoBytes))
	unittest.Equal(t, "prune", c.prune(nil), nil)
	unittest.Equal(t, "after", c.library("scan"), "0")
}

// The short tests below need no Python. They use the layouts that the tests above get from the library.

func newSmallCache(t *testing.T) (c *testCache, snapshot string) {
	env := hubtest.Serve(t, smallRepo())
	c = &testCache{t: t, dir: hub.Cache(env), env: env}
	return c, filepath.Join(hub.RepoDir(c.dir, "org/m"), "snapshots", hubtest.Commit)
}

func TestForeignLayoutsAreUsedInPlace(t *testing.T) {
	c, _ := newSmallCache(t)
	hubtest.WriteShared(t, c.dir, smallRepo())
	c.expectUsedInPlace()

	c, snapshot := newSmallCache(t)
	for name, text := range smallRepo() {
		hubtest.WriteFile(t, filepath.Join(snapshot, name), text)
	}
	c.expectUsedInPlace()
}

func TestPruneRemovesTheLibrarysNotesOnACommit(t *testing.T) {
	c := newTestCache(t)
	repo, kept := hub.RepoDir(c.dir, "org/m"), c.download(0, []string{"a.gguf"})
	c.download(1, []string{"a.gguf"})
	notes := func(commit int32) []string {
		return []string{"trees/" + commitID(commit) + ".json", ".no_exist/" + commitID(commit) + "/vocab.json", fmt.Sprint("refs/refs/pr/", commit)}
	}
	for commit := range int32(2) {
		for _, name := range notes(commit) {
			hubtest.WriteFile(t, filepath.Join(repo, name), commitID(commit))
		}
	}
	unittest.Equal(t, "prune", c.prune(kept), nil)
	for commit := range int32(2) {
		for _, name := range notes(commit) {
			_, err := os.Stat(filepath.Join(repo, name))
			unittest.Equal(t, name+" is kept", err == nil, commit == 0)
		}
	}
	unittest.Equal(t, "last prune", c.prune(nil), nil)
	left, _ := os.ReadDir(c.dir)
	unittest.Equal(t, "repositories", len(left), 0)
}
