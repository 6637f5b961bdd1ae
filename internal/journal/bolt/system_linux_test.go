package bolt_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"
	"testing"

	"github.com/gpupool/gpupool/internal/journal"
	"github.com/gpupool/gpupool/internal/journal/bolt"
	"github.com/gpupool/gpupool/internal/site/hosttest"
)

// TestUnwritable opens a journal as a user who may not write it.
func TestUnwritable(t *testing.T) {
	dir := t.TempDir()
	path := filepath.Join(dir, "journal.db")
	_ = mustOpen(t, path).Close()
	if err := errors.Join(os.Chmod(path, 0o444), os.Chmod(dir, 0o555), os.Chmod(filepath.Dir(dir), 0o755)); err != nil {
		t.Fatal(err)
	}
	defer os.Chmod(dir, 0o755) //nolint:errcheck // so that it can be removed
	for _, p := range []string{path, filepath.Join(dir, "new.db")} {
		if err := asNobody(t, func() error {
			_, err := bolt.Open(p, bolt.Options{})
			return err
		}); journal.CodeOf(err) != journal.ErrReadOnly || !strings.Contains(err.Error(), "not writable here") {
			t.Fatalf("%s: got %v, want %s", p, err, journal.ErrReadOnly)
		}
	}
	if err := asNobody(t, func() error {
		j, err := bolt.Open(path, bolt.Options{ReadOnly: true})
		if err == nil {
			err = j.Close()
		}
		return err
	}); err != nil {
		t.Fatal(err)
	}
}

// asNobody runs f without root's file permissions.
func asNobody(t *testing.T, f func() error) error {
	t.Helper()
	if os.Getuid() != 0 {
		return f()
	}
	done := make(chan error)
	go func() {
		runtime.LockOSThread() // never unlocked: the thread ends with the goroutine
		if err := syscall.Setfsuid(65534); err != nil {
			done <- err
			return
		}
		done <- f()
	}()
	return <-done
}

// fullEnv makes the test binary the process that fills a disk.
const fullEnv = "GPUPOOL_TEST_FULL"

// A full disk gives ErrFull and loses no acknowledged record.
func TestFull(t *testing.T) { onSmallDisk(t, createBuckets) }

// With preallocation, the journal keeps working after another process fills the disk.
func TestRoom(t *testing.T) { onSmallDisk(t, fillWithOtherFile) }

func onSmallDisk(t *testing.T, f func(*testing.T, string)) {
	if dir := os.Getenv(fullEnv); dir != "" {
		f(t, dir)
		return
	}
	cmd := exec.Command(os.Args[0], "-test.run=^"+t.Name()+"$", "-test.v")
	cmd.Env = append(os.Environ(), fullEnv+"="+t.TempDir())
	cmd.SysProcAttr = &syscall.SysProcAttr{
		Cloneflags:  syscall.CLONE_NEWUSER | syscall.CLONE_NEWNS,
		UidMappings: []syscall.SysProcIDMap{{HostID: os.Getuid(), Size: 1}},
		GidMappings: []syscall.SysProcIDMap{{HostID: os.Getgid(), Size: 1}},
	}
	out, err := cmd.CombinedOutput()
	if errors.Is(err, syscall.EPERM) || errors.Is(err, syscall.ENOSPC) || strings.Contains(string(out), "no mounts here") {
		hosttest.Skip(t, "a small disk to fill, which takes a user namespace")
	}
	if err != nil || !strings.Contains(string(out), "filled") {
		t.Fatalf("%v\n%s", err, out)
	}
}

func createBuckets(t *testing.T, dir string) {
	if err := syscall.Mount("tmpfs", dir, "tmpfs", 0, "size=512k"); err != nil {
		t.Skip("cannot mount a tmpfs:", err)
	}
	path := filepath.Join(dir, "journal.db")
	j := mustOpen(t, path)
	rec, acked := make([]byte, 1000), uint64(0)
	for {
		last, err := j.Append(context.Background(), [][]byte{rec, rec, rec})
		if err != nil {
			if journal.CodeOf(err) != journal.ErrFull {
				t.Fatalf("got %v, want %s", err, journal.ErrFull)
			}
			break
		}
		acked = last
	}
	if _, err := j.Append(context.Background(), [][]byte{rec}); journal.CodeOf(err) != journal.ErrFull {
		t.Fatalf("once more: got %v, want %s", err, journal.ErrFull)
	}
	if err := j.Close(); err != nil {
		t.Fatal(err)
	}
	j = mustOpen(t, path)
	if n := count(t, j); n != int(acked) || n < 100 {
		t.Fatalf("%d records are stored, %d were acknowledged", n, acked)
	}
	if err := j.Close(); err != nil {
		t.Fatal(err)
	}
	fmt.Println("filled")
}

func fillWithOtherFile(t *testing.T, dir string) {
	if err := syscall.Mount("tmpfs", dir, "tmpfs", 0, "size=4m"); err != nil {
		t.Skip("cannot mount a tmpfs:", err)
	}
	path := filepath.Join(dir, "journal.db")
	j, err := bolt.Open(path, bolt.Options{Preallocate: 1 << 20})
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(dir, "data"), make([]byte, 8<<20), 0o600); !errors.Is(err, syscall.ENOSPC) {
		t.Fatalf("the disk is not full: %v", err)
	}
	rec := make([]byte, 1000)
	for range 500 {
		last, err := j.Append(context.Background(), [][]byte{rec})
		if err != nil {
			t.Fatalf("after %d records: %v", last, err)
		}
		if last%100 == 0 { // Compaction frees pages for the following records.
			if err := j.Snapshot(context.Background(), last, make([]byte, 50_000)); err != nil {
				t.Fatalf("the snapshot at record %d: %v", last, err)
			}
		}
	}
	if err := j.Close(); err != nil {
		t.Fatal(err)
	}
	if n := count(t, mustOpen(t, path)); n != 0 {
		t.Fatalf("%d records remain after the snapshot", n)
	}
	fmt.Println("filled")
}

func TestOpenPreallocates(t *testing.T) {
	const headroom = 1 << 20
	f, err := os.Create(filepath.Join(t.TempDir(), "probe"))
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	if err := syscall.Fallocate(int(f.Fd()), 0, 0, headroom); err != nil {
		t.Skip("this file system cannot preallocate:", err)
	}
	path := f.Name() + ".db"
	j, err := bolt.Open(path, bolt.Options{Preallocate: headroom})
	if err != nil {
		t.Fatal(err)
	}
	defer j.Close()
	if info, err := os.Stat(path); err != nil || info.Size() < headroom {
		t.Errorf("got %+v, %v; want at least %d bytes", info, err, headroom)
	}
}
