package tasklog

import (
	"bytes"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"testing"

	"github.com/gpupool/gpupool/internal/site/runner"
)

const testArchiveLimit = 1 << 20

func recordIn(t *testing.T, a *Archive, task uint64) *Recording {
	t.Helper()
	r, err := a.Record(runner.ID{Task: task})
	if err != nil {
		t.Fatal(err)
	}
	return r
}

func archiveIn(t *testing.T, dir string) *Archive {
	t.Helper()
	a, err := OpenArchive(dir, testArchiveLimit)
	if err != nil {
		t.Fatal(err)
	}
	return a
}

func TestArchiveContinues(t *testing.T) {
	dir, id := t.TempDir(), runner.ID{Task: 1}
	r := recordIn(t, archiveIn(t, dir), 1)
	_, _ = io.WriteString(r.Stream(false), "one\r\n")
	r.Close(false)

	a := archiveIn(t, dir)
	if exists, complete := a.Has(id); !exists || complete {
		t.Fatalf("after a restart: exists %t, complete %t", exists, complete)
	}
	r = recordIn(t, a, 1)
	l, err := a.Logs(t.Context(), id, runner.LogOptions{Follow: true, From: 2})
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	go func() {
		_, _ = io.WriteString(r.Stream(true), "two")
		r.Close(true)
	}()
	text, err := io.ReadAll(l)
	if at, stderr := l.LastReadPosition(); string(text) != "e\r\ntwo" || err != nil || at != 5 || !stderr {
		t.Errorf("read %q, %v; the last bytes are at %d, stderr %t", text, err, at, stderr)
	}
	if _, complete := a.Has(id); !complete {
		t.Error("the recording is not complete")
	}
}

func TestArchiveIsBounded(t *testing.T) {
	dir := t.TempDir()
	a := archiveIn(t, dir)
	for task := range uint64(12) {
		r := recordIn(t, a, task)
		for range 80 { // a third of the limit
			_, _ = r.Stream(false).Write(bytes.Repeat([]byte("x"), 4096))
		}
		if task < 6 {
			r.Close(true)
		} else {
			t.Cleanup(func() { r.Close(true) })
		}
	}
	files, _ := filepath.Glob(filepath.Join(dir, "*", "*"))
	var total int64
	for _, name := range files {
		if info, err := os.Stat(name); err == nil {
			total += info.Size()
		}
	}
	if total > testArchiveLimit || total < testArchiveLimit/2 {
		t.Errorf("the archive has %d bytes; its limit is %d", total, testArchiveLimit)
	}
	if _, err := a.Logs(t.Context(), runner.ID{Task: 0}, runner.LogOptions{}); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("the oldest finished member: %v", err)
	}
	l, err := a.Logs(t.Context(), runner.ID{Task: 6}, runner.LogOptions{})
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	_, err = l.Read(make([]byte, 1))
	if at, _ := l.LastReadPosition(); at == 0 || err != nil {
		t.Errorf("a running member's output starts at %d, %v; want a gap before it", at, err)
	}
}

func TestGapOfUnknownSizeOutlivesRestart(t *testing.T) {
	dir := t.TempDir()
	r := recordIn(t, archiveIn(t, dir), 1)
	_, _ = io.WriteString(r.Stream(false), "one")
	r.MarkGap()
	r.Close(true)
	l, err := archiveIn(t, dir).Logs(t.Context(), runner.ID{Task: 1}, runner.LogOptions{})
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	text, err := io.ReadAll(l)
	if at, _ := l.LastReadPosition(); string(text) != "one" || err != nil || at != 4 {
		t.Errorf("read %q, %v, and ended at %d; want a gap before offset 4", text, err, at)
	}
}
