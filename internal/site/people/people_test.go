package people_test

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/internal/site/people"
)

func TestParse(t *testing.T) {
	for text, want := range map[string]string{"12:34": "12:34", "root": "0:0"} {
		if u, err := people.Parse(text); err != nil || u.String() != want {
			t.Errorf("%s: got %s, %v", text, u, err)
		}
	}
	for _, text := range []string{"", "12", "a:b", "12:", "-1:2", "4294967296:1", "no-such-user"} {
		if u, err := people.Parse(text); err == nil {
			t.Errorf("%q was read as %s", text, u)
		}
	}
}

// A file below an inaccessible directory is unreadable, whatever its own mode.
func TestCanRead(t *testing.T) {
	hosttest.RequireRoot(t, "become another user")
	dir := t.TempDir()
	for _, d := range []string{dir, filepath.Dir(dir)} {
		if err := os.Chmod(d, 0o755); err != nil {
			t.Fatal(err)
		}
	}
	inner := filepath.Join(dir, "closed", "open")
	if err := errors.Join(os.MkdirAll(inner, 0o755), os.Chmod(filepath.Dir(inner), 0o710), os.Chown(filepath.Dir(inner), 0, 4001)); err != nil {
		t.Fatal(err)
	}
	for _, x := range []struct {
		user work.User
		can  bool
	}{{work.User{UID: 3001, GID: 3001}, false}, {work.User{UID: 3001, GID: 3001, Groups: []uint32{5, 4001}}, true}, {work.User{UID: 3001, GID: 4001}, true}} {
		if can := people.CanRead(x.user, inner); can != x.can {
			t.Errorf("%+v can read it: %v", x.user, can)
		}
	}
	if _, err := os.ReadDir(inner); err != nil {
		t.Errorf("root has lost access: %v", err)
	}
}
