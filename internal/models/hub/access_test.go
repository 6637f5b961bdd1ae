package hub_test

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"testing"

	"github.com/gpupool/gpupool/internal/models/hub"
	"github.com/gpupool/gpupool/internal/models/hub/hubtest"
	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

const otherUID = 4242

// listing describes everything below a directory, so that any write changes it.
func listing(t *testing.T, dir string) (all []string) {
	t.Helper()
	unittest.Equal(t, "listing", filepath.Walk(dir, func(path string, info fs.FileInfo, err error) error {
		if err == nil {
			all = append(all, fmt.Sprint(path, info.Size(), info.ModTime()))
		}
		return err
	}), nil)
	return all
}

func TestRootDownloadsIntoNoOtherUsersCache(t *testing.T) {
	hosttest.RequireRoot(t, "give a directory to another user")
	for _, place := range []struct{ variable, owned string }{
		{"HF_HOME=%s/hf", "hf/hub/models--org--m"},
		{"HF_HOME=%s/hf", "hf/hub"},
		{"HF_HOME=%s/hf", "hf"},
		{"HF_HOME=%s/ann/.cache/huggingface", "ann"},
		{"HF_HUB_CACHE=%s/weights", "weights"},
	} {
		dir := t.TempDir()
		owned := filepath.Join(dir, place.owned)
		unittest.Equal(t, "setup", errors.Join(os.MkdirAll(owned, 0o700), os.Chown(owned, otherUID, -1)), nil)
		env, before := append(hubtest.Serve(t, smallRepo()), fmt.Sprintf(place.variable, dir)), listing(t, dir)
		hub.Hold(hub.Cache(env), "org/m")()
		_, err := download(t, "org/m", env)
		unittest.Contains(t, place.owned, err, owned+" belongs to user 4242")
		unittest.Equal(t, place.owned, listing(t, dir), before)
	}
}

// A rented container's volume may belong to anyone.
func TestRootMayCreateACacheWhereEveryoneMay(t *testing.T) {
	hosttest.RequireRoot(t, "give a directory to another user")
	volume := t.TempDir()
	unittest.Equal(t, "setup", errors.Join(os.Chmod(volume, 0o777), os.Chown(volume, otherUID, -1)), nil)
	_, err := download(t, "org/m", append(hubtest.Serve(t, smallRepo()), "HF_HOME="+volume+"/huggingface"))
	unittest.Equal(t, "download", err, nil)
}

func TestRootOnlyReadsAnotherUsersCache(t *testing.T) {
	hosttest.RequireRoot(t, "give a directory to another user")
	for _, owned := range []string{"models--org--m", ".", ".."} {
		c, snapshot := newSmallCache(t)
		_, err := download(t, "org/m", c.env)
		err = errors.Join(err, os.RemoveAll(filepath.Join(hub.RepoDir(c.dir, "org/m"), "refs")), os.Chown(filepath.Join(c.dir, owned), otherUID, -1))
		unittest.Equal(t, "setup", err, nil)
		before := listing(t, c.dir)
		dir, err := download(t, "org/m", c.env)
		unittest.Equal(t, "download", err, nil)
		unittest.Equal(t, "directory", dir, snapshot)
		unittest.Contains(t, "prune", c.prune(nil), "another user's cache")
		unittest.Equal(t, owned, listing(t, c.dir), before)
	}
}

func TestLinksLeadNoWriteOutOfARepository(t *testing.T) {
	for _, name := range []string{"blobs", "snapshots", "refs", ".gpupool"} {
		c, _ := newSmallCache(t)
		_, err := download(t, "org/m", c.env)
		inside, outside := filepath.Join(hub.RepoDir(c.dir, "org/m"), name), filepath.Join(t.TempDir(), name)
		entries := hub.Scan(c.dir)
		unittest.Equal(t, "setup", errors.Join(err, os.Rename(inside, outside), os.Symlink(outside, inside)), nil)
		before := listing(t, outside)
		_, _ = entries[0].Delete(func(hub.Entry) (bool, error) { return false, nil }) // It may refuse.
		unittest.Equal(t, name, listing(t, outside), before)
	}
}

func TestReceiptIsNotWrittenThroughALink(t *testing.T) {
	c, _ := newSmallCache(t)
	repo, outside := hub.RepoDir(c.dir, "org/m"), t.TempDir()
	unittest.Equal(t, "setup", errors.Join(os.MkdirAll(repo, 0o700), os.Symlink(outside, filepath.Join(repo, ".gpupool"))), nil)
	before := listing(t, outside)
	_, err := download(t, "org/m", c.env)
	unittest.Equal(t, "download", err, nil)
	unittest.Equal(t, "outside", listing(t, outside), before)
}
