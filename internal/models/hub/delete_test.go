package hub_test

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/models/hub"
	"github.com/gpupool/gpupool/internal/models/hub/hubtest"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

// testCache is a cache that gpupool shares with another program. Its hub has two commits, which share some files.
type testCache struct {
	t       *testing.T
	dir     string
	env     []string
	commit  atomic.Int32
	foreign map[string]string // what the other program has stored, by path
}

func commitID(n int32) string { return fmt.Sprintf("%040d", n) }

func commitFiles(n int32) hubtest.Repo {
	return hubtest.Repo{
		"a.gguf": fmt.Sprint("a", n), "b-00001-of-00002.gguf": "b1", "b-00002-of-00002.gguf": fmt.Sprint("b2", n), "mmproj.gguf": "eyes",
		"config.json": "{}", "model.safetensors": fmt.Sprint("weights", n),
	}
}

// modelFiles lists the files of each model of a commit. The first is the one that its command names.
func modelFiles() [][]string {
	return [][]string{{"a.gguf", "mmproj.gguf"}, {"b-00001-of-00002.gguf", "b-00002-of-00002.gguf", "mmproj.gguf"}, {"", "config.json", "model.safetensors"}}
}

func newTestCache(t *testing.T) *testCache {
	c := &testCache{t: t, foreign: map[string]string{}}
	c.env = hubtest.Serve(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		r.URL.Path = strings.Replace(r.URL.Path, commitID(c.commit.Load()), hubtest.Commit, 1)
		commitFiles(c.commit.Load()).ServeHTTP(w, r)
	}))
	c.dir = hub.Cache(c.env)
	return c
}

// download returns the path for a model's command, and those of all its files.
func (c *testCache) download(commit int32, names []string) (paths []string) {
	c.commit.Store(commit)
	repo, err := hub.Find(c.t.Context(), hub.Source{ID: "org/m"}, c.env, io.Discard)
	unittest.Equal(c.t, "lookup", err, nil)
	repo.Commit = commitID(commit)
	dir, err := repo.Download(c.t.Context(), slices.DeleteFunc(repo.Files, func(f hub.File) bool { return !slices.Contains(names, f.Name) }), c.dir, io.Discard)
	unittest.Equal(c.t, "download", err, nil)
	for _, name := range names {
		paths = append(paths, filepath.Join(dir, name))
	}
	return paths
}

// downloadAsOther stores a file as huggingface_hub does: it reuses a blob, and a link, that are there.
func (c *testCache) downloadAsOther(commit int32, name string) {
	repo, text := hub.RepoDir(c.dir, "org/m"), commitFiles(commit)[name]
	blob, link := filepath.Join(repo, "blobs", fmt.Sprintf("%x", sha256.Sum256([]byte(text)))), filepath.Join(repo, "snapshots", commitID(commit), name)
	err := errors.Join(os.MkdirAll(filepath.Dir(blob), 0o700), os.MkdirAll(filepath.Dir(link), 0o700))
	if _, missing := os.Stat(blob); missing != nil {
		c.foreign[blob], err = text, errors.Join(err, os.WriteFile(blob, []byte(text), 0o600))
	}
	if os.Symlink(blob, link) == nil {
		c.foreign[link] = text
	}
	unittest.Equal(c.t, "the other program's download", err, nil)
}

func (c *testCache) prune(used []string) (err error) {
	for _, e := range hub.Scan(c.dir) {
		if e.HasOwnFiles() && !e.IsUsedBy(used, nil) {
			_, deleteErr := e.Delete(func(e hub.Entry) (bool, error) { return e.IsUsedBy(used, nil), nil })
			err = errors.Join(err, deleteErr)
		}
	}
	return err
}

// After any sequence of adds, removals and prunes, every model has its files, and so has the other program.
func TestPruneDeletesOnlyOwnUnusedFiles(t *testing.T) {
	for seed := range uint64(30) {
		c, rng := newTestCache(t), rand.New(rand.NewPCG(seed, 92))
		models := map[int][]string{}
		for range 20 {
			commit, names := rng.Int32N(2), modelFiles()[rng.IntN(3)]
			switch rng.IntN(5) {
			case 0, 1:
				models[rng.IntN(3)] = c.download(commit, names)
			case 2:
				delete(models, rng.IntN(3))
			case 3:
				if seed%2 == 0 {
					c.downloadAsOther(commit, names[len(names)-1])
				}
			case 4:
				var used []string
				for _, paths := range models {
					used = append(used, paths[0])
				}
				unittest.Equal(t, "prune", c.prune(used), nil)
			}
			for _, path := range slices.Concat(append(slices.Collect(maps.Values(models)), slices.Collect(maps.Keys(c.foreign)))...) {
				if _, err := os.Stat(path); err != nil {
					t.Fatalf("seed %d: %v", seed, err)
				}
			}
		}
		unittest.Equal(t, "last prune", c.prune(nil), nil)
		if left, _ := os.ReadDir(c.dir); len(c.foreign) == 0 && len(left) > 0 {
			t.Errorf("seed %d: %v is left", seed, hub.Scan(c.dir))
		}
	}
}

func TestPruneSparesARunningDownloadAndABlobThatWasReplaced(t *testing.T) {
	c := newTestCache(t)
	path := c.download(1, []string{"a.gguf"})[0]
	release := hub.Hold(c.dir, "org/m")
	unittest.Contains(t, "prune", c.prune(nil), "a download of this repository is running")
	release()
	unittest.Equal(t, "replacing it", os.Chtimes(path, time.Time{}, time.Unix(1, 0)), nil)
	unittest.Equal(t, "prune", c.prune(nil), nil)
	unittest.Equal(t, "entries", len(hub.Scan(c.dir)), 1)
}

func TestUnfinishedDownloadIsListedAndPruned(t *testing.T) {
	env := mockHub(t, int64(len(weights)), func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusNotFound) })
	c := &testCache{t: t, dir: hub.Cache(env)}
	repo, _ := hub.Find(t.Context(), hub.Source{ID: "org/m"}, env, io.Discard)
	_, err := repo.Download(t.Context(), repo.Files, c.dir, io.Discard)
	unittest.Equal(t, "it is interrupted", err != nil && hub.Scan(c.dir)[0].Unfinished, true)
	unittest.Equal(t, "prune", c.prune(nil), nil)
	unittest.Equal(t, "entries", hub.Scan(c.dir), nil)
}
