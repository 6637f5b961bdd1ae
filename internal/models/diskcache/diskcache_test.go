package diskcache

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestOnlyAModelsOwnDirectoriesAreTouched(t *testing.T) {
	parent, uid := filepath.Join(t.TempDir(), "kv"), os.Geteuid()
	in := func(name string) string { return filepath.Join(parent, name) }
	names := func() (all []string) {
		entries, _ := os.ReadDir(parent)
		for _, e := range entries {
			all = append(all, e.Name())
		}
		return all
	}
	unittest.Contains(t, "Remove before any start", Remove(parent, "a-"), "")
	for _, dir := range []string{"a-1", "b-1", "a-2", "a-2"} {
		unittest.Contains(t, dir, Make(in(dir), dir[:2], uid), "")
		info, err := os.Stat(in(dir))
		unittest.Contains(t, dir, err, "")
		unittest.Equal(t, "its mode", info.Mode().Perm(), 0o700)
		unittest.Contains(t, "Chmod", os.Chmod(in(dir), 0o750), "")
		file, err := os.CreateTemp(in(dir), "")
		unittest.Contains(t, "CreateTemp", err, "")
		unittest.Contains(t, "Close", file.Close(), "")
	}
	saved, _ := os.ReadDir(in("a-2"))
	unittest.Equal(t, "files of two starts", len(saved), 2)
	unittest.Equal(t, "after a new launch", names(), []string{"a-2", "b-1"})
	unittest.Contains(t, "another user's", Make(in("a-2"), "a-", uid+1), "does not belong")
	unittest.Contains(t, "Symlink", os.Symlink(in("b-1"), in("a-3")), "")
	unittest.Contains(t, "a link", Make(in("a-3"), "a-", uid), "is a link")
	unittest.Contains(t, "Remove", Remove(parent, "a-"), "")
	unittest.Equal(t, "after a removal", names(), []string{"b-1"})
	saved, _ = os.ReadDir(in("b-1"))
	unittest.Equal(t, "the other model's files", len(saved), 1)
}
