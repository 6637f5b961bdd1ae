package fsutil

import (
	"errors"
	"io"
	"os"
	"path/filepath"
	"testing"
)

func TestReplace(t *testing.T) {
	dir := t.TempDir()
	path := filepath.Join(dir, "state")
	check := func(want string, mode os.FileMode) {
		t.Helper()
		got, err := os.ReadFile(path)
		if err != nil || string(got) != want {
			t.Fatalf("read %q, %v; want %q", got, err, want)
		}
		if info, _ := os.Stat(path); info.Mode().Perm() != mode {
			t.Errorf("mode %v, want %v", info.Mode().Perm(), mode)
		}
		if entries, _ := os.ReadDir(dir); len(entries) != 1 {
			t.Errorf("a temporary file was left: %v", entries)
		}
	}
	if err := WriteFile(path, []byte("old"), 0o644); err != nil {
		t.Fatal(err)
	}
	check("old", 0o644)

	diskFull := errors.New("disk full")
	err := Replace(path, 0o600, func(w io.Writer) error {
		_, _ = io.WriteString(w, "half of the n")
		return diskFull
	})
	if !errors.Is(err, diskFull) {
		t.Fatalf("got %v, want the writer's error", err)
	}
	check("old", 0o644)

	if err := WriteFile(path, []byte("new"), 0o600); err != nil {
		t.Fatal(err)
	}
	check("new", 0o600)
}

func TestPublish(t *testing.T) {
	dir := t.TempDir()
	path := filepath.Join(dir, "token")
	if err := errors.Join(Publish(path, []byte("first"), os.Link), Publish(path, []byte("second"), os.Rename)); err != nil {
		t.Fatal(err)
	}
	if err := Publish(path, []byte("third"), os.Link); !errors.Is(err, os.ErrExist) {
		t.Errorf("got %v, want ErrExist", err)
	}
	entries, _ := os.ReadDir(dir)
	if got, _ := os.ReadFile(path); string(got) != "second" || len(entries) != 1 {
		t.Errorf("read %q; the directory has %v", got, entries)
	}
}
