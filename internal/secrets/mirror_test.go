package secrets

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"testing"
	"time"
)

// mapMirror follows the contract of journal.Files. An empty value is a tombstone.
type mapMirror map[string]string

func (m mapMirror) PutFile(_ context.Context, name string, b []byte, _ time.Duration) error {
	m[name] = string(b)
	return nil
}

func (m mapMirror) RemoveFile(_ context.Context, name string, tombstone bool) error {
	delete(m, name)
	if tombstone {
		m[name] = ""
	}
	return nil
}

func (m mapMirror) File(_ context.Context, name string) ([]byte, error) {
	if m[name] == "" {
		return nil, fs.ErrNotExist
	}
	return []byte(m[name]), nil
}

func (m mapMirror) ListFiles(context.Context) (map[string]bool, error) {
	listed := map[string]bool{}
	for name, value := range m {
		listed[name] = value != ""
	}
	return listed, nil
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// newStore returns a store with the given files.
func newStore(t *testing.T, files map[string]string) Store {
	t.Helper()
	s := Store{Dir: filepath.Join(t.TempDir(), "secrets")}
	for name, content := range files {
		file := filepath.Join(s.Dir, name)
		must(t, os.MkdirAll(filepath.Dir(file), 0o700))
		must(t, os.WriteFile(file, []byte(content), 0o600))
	}
	return s
}

func TestPull(t *testing.T) {
	s := newStore(t, map[string]string{"a/STALE": "old", "a/REMOVED": "old", "a/LOCAL": "local", "a/.shell-1": "local"})
	s.Mirror = mapMirror{
		"secrets/a/STALE": "new", "secrets/a/REMOVED": "", "secrets/a/ABSENT": "", "secrets/b/NEW": "new",
		"secrets/a/.shell-1": "not fetched again", "sessions/1": "foreign", "secrets/../outside": "invalid",
	}
	must(t, s.Pull(t.Context()))
	for name, want := range map[string]string{
		"a/STALE": "new", "a/REMOVED": "", "a/LOCAL": "local", "a/.shell-1": "local", "b/NEW": "new", "sessions/1": "", "../outside": "",
	} {
		if got, _ := os.ReadFile(filepath.Join(s.Dir, name)); string(got) != want {
			t.Errorf("%s: got %q, want %q", name, got, want)
		}
	}
}

func TestPush(t *testing.T) {
	s := newStore(t, map[string]string{
		"a/STALE": "old", "a/REMOVED": "old", "a/LOCAL": "local", "a/.shell-1": "{}", "a/.new-1": "temporary",
		".uploads/small.a": "tar", ".uploads/large.a": "",
	})
	must(t, os.Truncate(filepath.Join(s.Dir, ".uploads", "large.a"), maxMirroredUpload+1))
	mirror := mapMirror{"secrets/a/STALE": "new", "secrets/a/REMOVED": ""}
	s.Mirror = mirror
	must(t, s.Push(t.Context()))
	want := mapMirror{
		"secrets/a/STALE": "new", "secrets/a/REMOVED": "", "secrets/a/LOCAL": "local",
		"secrets/a/.shell-1": "{}", "secrets/.uploads/small.a": "tar",
	}
	if !maps.Equal(mirror, want) {
		t.Errorf("got %.20q, want %q", mirror, want)
	}
}

func TestMirroredUploadsAreBounded(t *testing.T) {
	s, mirror := newStore(t, map[string]string{".uploads/small": "tar"}), mapMirror{}
	s.Mirror = mirror
	for i := range maxMirroredUploads / maxMirroredUpload {
		must(t, s.WriteUpload(fmt.Sprint(i), 0, nil))
		must(t, os.Truncate(filepath.Join(s.Dir, uploadsDir, fmt.Sprint(i)), maxMirroredUpload))
	}
	if _, err := s.SaveShell("a", "1", Shell{Upload: "small"}); err != nil || len(mirror) != 1 {
		t.Errorf("got %q, %v; want only the shell", mirror, err)
	}
}

func TestDeletionsAreMirrored(t *testing.T) {
	s, mirror := newStore(t, map[string]string{".uploads/1.a": "tar"}), mapMirror{}
	s.Mirror = mirror
	name, err := s.SaveShell("a", "1", Shell{Upload: "1.a"})
	must(t, errors.Join(err, s.Set("a", "KEY", "x"), s.Set("b", "KEY", "x")))
	if len(mirror) != 4 {
		t.Fatalf("got %q, want four files", mirror)
	}
	must(t, errors.Join(s.DeleteShell("a", name), s.Remove("a", "KEY"), s.RemoveAll("b")))
	if want := (mapMirror{"secrets/a/KEY": "", "secrets/b/KEY": ""}); !maps.Equal(mirror, want) {
		t.Errorf("got %q, want %q", mirror, want)
	}
}
