package tasklog

import (
	"bytes"
	"errors"
	"fmt"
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
	r, err := a.Record(runner.ID{Task: task}, fmt.Sprint("tenant", task/1000))
	if err != nil {
		t.Fatal(err)
	}
	return r
}

// volume is a disk that holds an archive and other files.
type volume struct {
	dir    string
	others int64 // bytes
}

const volumeSize = 4 * testArchiveLimit

func (v *volume) archived() (bytes int64) {
	files, _ := filepath.Glob(filepath.Join(v.dir, "*", "*"))
	for _, name := range files {
		if info, err := os.Stat(name); err == nil {
			bytes += info.Size()
		}
	}
	return bytes
}

func (v *volume) disk() Disk {
	return Disk{Size: volumeSize, Free: volumeSize - v.others - v.archived()}
}

func openArchive(t *testing.T, dir string, disk func() Disk) *Archive {
	t.Helper()
	a, err := OpenArchive(dir, disk)
	if err != nil {
		t.Fatal(err)
	}
	return a
}

// archiveIn opens an archive on a crowded volume, where it has only its share.
func archiveIn(t *testing.T, dir string) *Archive {
	t.Helper()
	return openArchive(t, dir, func() Disk { return Disk{Size: volumeSize} })
}

func writeKiB(r *Recording, size int) {
	for range size / 4 {
		_, _ = r.Stream(false).Write(bytes.Repeat([]byte("x"), 4096))
	}
}

func TestArchiveDeletesNothingWhileItsVolumeHasRoom(t *testing.T) {
	v := &volume{dir: t.TempDir()}
	a := openArchive(t, v.dir, v.disk)
	sizes := []int{40, 40, 1200, 400} // One is larger than the archive's whole share.
	for task, size := range sizes {
		r := recordIn(t, a, uint64(task))
		writeKiB(r, size)
		r.Close(true)
	}
	if got := v.archived() >> 10; got != 1680 {
		t.Errorf("%d of 1680 KiB are left", got)
	}
}

func TestArchiveLeavesRoomForTheJournalAndABackup(t *testing.T) {
	v := &volume{dir: t.TempDir()}
	a := openArchive(t, v.dir, v.disk)
	check := func(when string) {
		t.Helper()
		const unmeasured = 8 << 10 // the current segment
		if d := v.disk(); d.Free-v.archived() < d.Reserve()-unmeasured {
			t.Fatalf("%s, a copy of %d bytes would leave less than the reserve of %d free bytes", when, v.archived(), d.Free)
		}
	}
	short := recordIn(t, a, 1)
	writeKiB(short, 40)
	short.Close(true)
	r := recordIn(t, a, 2)
	for range 8 {
		writeKiB(r, 256)
		check("while a pod writes")
	}
	r.Close(true)

	v.others = volumeSize / 4
	a.Trim()
	check("after the request log has grown")

	v.others = volumeSize / 2 // The audit log is full too.
	a.Trim()
	if got := v.archived(); got > testArchiveLimit || got < testArchiveLimit*9/10 {
		t.Errorf("on a crowded volume, the archive has %d bytes; want its share of %d", got, testArchiveLimit)
	}
	if found, _ := a.Has(runner.ID{Task: 1}); !found {
		t.Error("a short log was deleted for a long one")
	}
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
		writeKiB(r, 320) // a third of the limit
		if task < 6 {
			r.Close(true)
		} else {
			t.Cleanup(func() { r.Close(true) })
		}
	}
	total := (&volume{dir: dir}).archived()
	if total > testArchiveLimit || total < testArchiveLimit/2 {
		t.Errorf("the archive has %d bytes; its limit is %d", total, testArchiveLimit)
	}
	for _, task := range []uint64{0, 6} { // One has finished, and one runs.
		l, err := a.Logs(t.Context(), runner.ID{Task: task}, runner.LogOptions{})
		if err != nil {
			t.Fatal(err)
		}
		_, err = l.Read(make([]byte, 1))
		if at, _ := l.LastReadPosition(); at != 0 || err != nil || l.(runner.GapCounter).Missing() == 0 {
			t.Errorf("the output of task %d starts at %d, %v; want its beginning, and a gap after that", task, at, err)
		}
	}
}

func TestArchiveTakesFromTheLargestTenant(t *testing.T) {
	dir := t.TempDir()
	record := func(a *Archive, task uint64) {
		r := recordIn(t, a, task)
		_, _ = r.Stream(false).Write(bytes.Repeat([]byte("x"), 4000))
		r.Close(true)
	}
	record(archiveIn(t, dir), 1)
	a := archiveIn(t, dir) // after a restart
	for task := range uint64(200) {
		record(a, 1000+task)
	}
	for task, want := range map[uint64]error{1: nil, 1000: fs.ErrNotExist, 1199: nil} {
		if _, err := a.Logs(t.Context(), runner.ID{Task: task}, runner.LogOptions{}); !errors.Is(err, want) {
			t.Errorf("the output of task %d: %v, want %v", task, err, want)
		}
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
