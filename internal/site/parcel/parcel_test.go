package parcel_test

import (
	"archive/tar"
	"bytes"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/site/parcel"
)

func write(t *testing.T, dir, name, text string, at time.Time) {
	t.Helper()
	path := filepath.Join(dir, name)
	if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o755), os.WriteFile(path, []byte(text), 0o600), os.Chtimes(path, at, at)); err != nil {
		t.Fatal(err)
	}
}

func read(t *testing.T, dir, name string) string {
	t.Helper()
	b, err := os.ReadFile(filepath.Join(dir, name))
	if err != nil {
		t.Error(err)
	}
	return string(b)
}

// Files keep their names, modes and times, and only new files are listed afterwards.
func TestRoundTrip(t *testing.T) {
	here, there, then := t.TempDir(), t.TempDir(), time.Now().Add(-time.Hour)
	names := []string{"train.py", "in a folder/näme\xff.txt", "link"}
	write(t, here, names[0], "print()", then)
	write(t, here, names[1], "data", time.Now().Add(time.Hour)) // by a clock that is ahead
	if err := errors.Join(os.Chmod(filepath.Join(here, names[0]), 0o755), os.Symlink("train.py", filepath.Join(here, "link"))); err != nil {
		t.Fatal(err)
	}
	var b bytes.Buffer
	if err := parcel.Pack(&b, here, names); err != nil {
		t.Fatal(err)
	}
	began := time.Now()
	if n, size, err := (parcel.UnpackOptions{MaxModTime: then}).Unpack(&b, there); n != 3 || size != 11 || err != nil {
		t.Fatalf("%d files of %d bytes: %v", n, size, err)
	}
	if info, err := os.Stat(filepath.Join(there, "link")); err != nil || info.Mode().Perm() != 0o755 || read(t, there, names[1]) != "data" {
		t.Errorf("what arrived: %v, %v", info, err)
	}
	write(t, there, filepath.Join("out", "model.txt"), "weights", began.Add(time.Second))
	wrote, err := parcel.ListFiles(there, func(_ string, is fs.FileInfo) bool { return is.ModTime().After(began) })
	if err != nil || !slices.Equal(slices.DeleteFunc(wrote, func(s string) bool { return s == "link" }), []string{filepath.Join("out", "model.txt")}) {
		t.Errorf("modified files: %q, %v", wrote, err)
	}
}

func TestKeepsChosenFiles(t *testing.T) {
	from, to, now := t.TempDir(), t.TempDir(), time.Now()
	write(t, from, "a", "theirs", now)
	write(t, from, "b", "theirs", now)
	write(t, to, "a", "mine", now.Add(time.Minute))
	write(t, to, "b", "mine", now.Add(-time.Minute))
	var b bytes.Buffer
	if err := parcel.Pack(&b, from, []string{"a", "b", "gone"}); err != nil {
		t.Fatal(err)
	}
	if _, _, err := (parcel.UnpackOptions{Keep: func(h *tar.Header, _ io.Reader) bool { return h.Name == "a" }}).Unpack(&b, to); err != nil {
		t.Fatal(err)
	}
	if a, b := read(t, to, "a"), read(t, to, "b"); a != "mine" || b != "theirs" {
		t.Errorf("a is %q, b is %q", a, b)
	}
}

// An archive cannot write outside its directory, by path or through a link.
func TestPathTraversal(t *testing.T) {
	parent := t.TempDir()
	for _, files := range [][]tar.Header{
		{{Name: "../x", Typeflag: tar.TypeReg}},
		{{Name: "/x", Typeflag: tar.TypeReg}},
		{{Name: "up", Linkname: "..", Typeflag: tar.TypeSymlink}, {Name: "up/x", Typeflag: tar.TypeReg}},
	} {
		var b bytes.Buffer
		w := tar.NewWriter(&b)
		for _, h := range files {
			if err := w.WriteHeader(&h); err != nil {
				t.Fatal(err)
			}
		}
		dir, err := os.MkdirTemp(parent, "") //nolint:usetesting // below the directory that is looked at
		if err != nil {
			t.Fatal(err)
		}
		if _, _, err := (parcel.UnpackOptions{}).Unpack(&b, dir); err == nil {
			t.Errorf("%+v was unpacked", files)
		}
		if _, err := os.Lstat(filepath.Join(parent, "x")); err == nil {
			t.Errorf("%+v wrote outside", files)
		}
	}
}

func TestEmptyDirectory(t *testing.T) {
	from, to := t.TempDir(), t.TempDir()
	var archive bytes.Buffer
	if err := errors.Join(os.Mkdir(from+"/empty", 0o700), parcel.Pack(&archive, from, []string{"empty"})); err != nil {
		t.Fatal(err)
	}
	if files, _, err := (parcel.UnpackOptions{}).Unpack(&archive, to); files != 0 || err != nil {
		t.Fatalf("got %d files, %v", files, err)
	}
	if _, err := os.ReadDir(to + "/empty"); err != nil {
		t.Error(err)
	}
	for _, dir := range []string{to, to + "/missing"} {
		if names, err := parcel.ListFiles(dir, func(string, fs.FileInfo) bool { return true }); names != nil || err != nil {
			t.Errorf("%s: got %q, %v; want no files", dir, names, err)
		}
	}
}
