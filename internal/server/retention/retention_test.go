package retention

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/runner"
	"github.com/gpupool/gpupool/internal/site/shim/protocol"
	"github.com/gpupool/gpupool/internal/site/tasklog"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

// store has the files of tasks, which are numbered from 1.
type store struct {
	*Files
	t     *testing.T
	tasks []Task
}

func newStore(t *testing.T, tasks ...Task) *store {
	s := &store{t: t, tasks: tasks}
	s.Files = &Files{RunDir: t.TempDir(), WorkDir: t.TempDir(), LookupTask: func(id work.TaskID) Task { return s.tasks[id-1] }}
	s.Tenants = func() map[string]work.Tenant { return nil }
	return s
}

// write creates a sparse file whose mtime is age ago.
func (s *store) write(root, name string, size int64, age time.Duration) {
	s.t.Helper()
	path, at := filepath.Join(root, name), time.Now().Add(-age)
	err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, nil, 0o600), os.Truncate(path, size), os.Chtimes(path, at, at))
	if err != nil {
		s.t.Fatal(err)
	}
}

// holders returns a digit for each attempt that has a file.
func holders(root, file string) (tasks string) {
	paths, _ := fs.Glob(os.DirFS(root), "*/"+file)
	for _, path := range paths {
		tasks += path[:1]
	}
	return tasks
}

func TestUnfetchedOutputOutlivesItsRecord(t *testing.T) {
	purged := Task{Ended: true, Purged: true}
	s := newStore(t, Task{}, Task{Ended: true}, purged, purged, purged, purged, purged, purged, purged)
	for i := range s.tasks {
		s.write(s.RunDir, fmt.Sprintf("%d.1.0/log-0", i+1), 1, 0)
		s.write(s.RunDir, fmt.Sprintf("%d.1.0/started", i+1), 0, time.Hour)
		s.write(s.WorkDir, fmt.Sprintf("%d.1.0/uploaded", i+1), 1, 2*time.Hour)
	}
	s.write(s.WorkDir, "3.1.0.new/uploaded", 1, 0)   // 3 wrote nothing.
	s.write(s.RunDir, "4.1.0/spec.json", 1, 0)       // 4 may still have processes.
	s.write(s.WorkDir, "5.1.0/out/model.pt", 1, 0)   // 5 has output.
	s.write(s.WorkDir, "6.1.0/model.pt", 1, 0)       // That of 6 is fetched below.
	s.write(s.RunDir, "7.1.1/work/model.pt", 1, 0)   // Another member of 7 has some, as the server's user.
	s.write(s.RunDir, "8.1.0/fetched", 0, time.Hour) // 8 has a file that is newer than its fetch.
	s.write(s.WorkDir, "8.1.0/model.pt", 1, 0)
	s.write(s.WorkDir, "9.1.0/model.pt", 1, 0) // The last attempt of 9 never began.
	s.write(s.RunDir, "9.2.0/started", 0, -time.Hour)
	if err := errors.Join(s.MarkFetched(runner.ID{Task: 6, Epoch: 1}), s.RemovePurged()); err != nil {
		t.Fatal(err)
	}
	unittest.Equal(t, "logs", holders(s.RunDir, "log-0"), "1245789")
	unittest.Equal(t, "working directories", holders(s.WorkDir, "uploaded"), "1245789")

	// What has outlived its record goes only on request, even after a fetch.
	if err := errors.Join(s.MarkFetched(runner.ID{Task: 5, Epoch: 1}), s.RemovePurged(), s.Remove(t.Context(), s.ByTask()[9])); err != nil {
		t.Fatal(err)
	}
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	unittest.Contains(t, "removing a task that may have processes", s.Remove(ended, s.ByTask()[4]), "not yet known to be gone")
	unittest.Equal(t, "attempts", holders(s.RunDir, "started"), "124578")
}

func TestDirectoryInUseOutlivesItsRecord(t *testing.T) {
	purged := Task{Ended: true, Purged: true}
	s := newStore(t, purged, purged, purged)
	for task := range uint64(3) {
		id := runner.ID{Task: task + 1, Epoch: 1}
		s.write(s.RunDir, id.String()+"/started", 0, time.Hour)
		s.write(s.WorkDir, id.String()+"/uploaded", 1, 2*time.Hour)
		if err := s.dir(id).Write(protocol.FileOwner, protocol.Owner{Tenant: "ann"}); err != nil {
			t.Fatal(err)
		}
	}
	s.Unfinished = func() []Resident {
		return []Resident{{4, "ann", s.WorkDir + "/1.1.0/src"}, {5, "bob", s.WorkDir + "/2.1.0"}, {6, "ann", "/home/ann/3.1.0"}}
	}
	if err := s.RemovePurged(); err != nil {
		t.Fatal(err)
	}
	unittest.Equal(t, "working directories", holders(s.WorkDir, "uploaded"), "1")
}

func TestPurgeWaitsForAWorkDirThatIsNotMounted(t *testing.T) {
	ann := Task{Owner: protocol.Owner{Tenant: "ann"}, Ended: true}
	s := newStore(t, ann, ann, ann, ann)
	for task := range 4 {
		for _, name := range []string{"log-0", "started", "made"} {
			s.write(s.RunDir, fmt.Sprintf("%d.1.0/%s", task+1, name), 0, -time.Minute)
		}
	}
	s.write(s.WorkDir, "1.1.0/model.pt", 1, -time.Hour)
	s.write(s.WorkDir, "2.1.0/uploaded", 1, time.Hour)
	s.write(s.RunDir, "4.1.0/work/uploaded", 1, time.Hour) // 3 has left no directory, and 4 ran as the server's user.
	if err := s.RecordOwners(); err != nil {
		t.Fatal(err)
	}
	s.tasks = slices.Repeat([]Task{{Ended: true, Purged: true}}, 4)

	mounted := s.WorkDir
	s.WorkDir = t.TempDir()
	s.write(s.WorkDir, "5.1.0/file", 1, 0) // A later task has written to the bare mount point.
	unittest.Equal(t, "the purge", s.RemovePurged(), nil)
	unittest.Equal(t, "logs meanwhile", holders(s.RunDir, "log-0"), "12")

	s.WorkDir = mounted
	unittest.Equal(t, "the next purge", s.RemovePurged(), nil)
	unittest.Equal(t, "logs afterwards", holders(s.RunDir, "log-0"), "1")
	unittest.Equal(t, "uploads afterwards", holders(s.WorkDir, "uploaded"), "")
	owner, _ := s.OwnerOf(s.ByTask()[1])
	unittest.Equal(t, "the owner of the result", owner, ann.Owner)
}

func TestRemovalWaitsForAWorkDirThatIsNotMounted(t *testing.T) {
	s := newStore(t, slices.Repeat([]Task{{Owner: protocol.Owner{Tenant: "ann"}, Ended: true}}, 5)...)
	end := func(task int) {
		s.write(s.RunDir, fmt.Sprintf("%d.1.0/made", task), 0, 0)
		s.write(s.WorkDir, fmt.Sprintf("%d.1.0/model.pt", task), 1, 0)
		unittest.Equal(t, "recording it", s.RecordOwners(), nil)
	}
	remove := func(task work.TaskID) error { return s.Remove(t.Context(), s.ByTask()[task]) }
	end(1)
	end(2)
	end(3)
	s.write(s.RunDir, "4.1.0/log-0", 1, 0) // It ran in a directory of its own.

	mounted := s.WorkDir
	s.WorkDir = t.TempDir()
	end(5) // It has written to the bare mount point.
	err := remove(1)
	if err == nil || !strings.Contains(err.Error(), "not mounted") || s.ByTask()[1] == nil {
		t.Fatalf("got %v, want a refusal that keeps the task", err)
	}
	unittest.Equal(t, "removing tasks without files there", errors.Join(remove(4), remove(5)), nil)
	_, marker, _ := strings.Cut(err.Error(), "mkdir -p ")
	unittest.Equal(t, "removing one after the admin's step", errors.Join(os.MkdirAll(marker, 0o700), remove(3)), nil)

	s.WorkDir = mounted
	unittest.Equal(t, "removing one that was deleted by hand", errors.Join(os.RemoveAll(mounted+"/2.1.0"), remove(2)), nil)
	unittest.Equal(t, "removing the first", remove(1), nil)
	unittest.Equal(t, "results", holders(mounted, "model.pt"), "3")
}

// Go's module cache has such directories. Only a server that is not root is held up by them.
func TestRemovalOfReadOnlyDirectories(t *testing.T) {
	s := newStore(t, Task{Ended: true})
	s.write(s.RunDir, "1.1.0/work/mod/locked/file", 1, 0)
	mod := s.RunDir + "/1.1.0/work/mod"
	if err := errors.Join(os.Chmod(mod+"/locked", 0), os.Chmod(mod, 0o555), s.Remove(t.Context(), s.ByTask()[1])); err != nil {
		t.Fatal(err)
	}
	unittest.Equal(t, "tasks with files", len(s.ByTask()), 0)
}

func TestOwnersAreRecordedBeforeTheirTasksArePurged(t *testing.T) {
	ann := Task{Owner: protocol.Owner{Tenant: "ann", Name: "train"}, Ended: true}
	s := newStore(t, ann, ann, ann)
	s.write(s.RunDir, "1.1.0/made", 0, 0)
	s.write(s.RunDir, "2.1.0/made", 0, 0)
	s.write(s.RunDir, "2.1.0/owner.json", 0, 0) // A power loss has emptied it.
	s.write(s.RunDir, "3.1.0/log-0", 0, 0)      // It ran in a directory of its own.
	if err := s.RecordOwners(); err != nil {
		t.Fatal(err)
	}
	for task, want := range map[work.TaskID]protocol.Owner{1: ann.Owner, 2: ann.Owner, 3: {}} {
		owner, _ := s.OwnerOf(s.ByTask()[task])
		unittest.Equal(t, fmt.Sprint("the owner of ", task), owner, want)
	}
}

// A backup of 0.13.0 has only the file "started" of an attempt, with its time rounded to a second.
func TestOutputOutlivesItsRecordAfterAnOldBackup(t *testing.T) {
	ann := protocol.Owner{Tenant: "ann"}
	s := newStore(t, Task{Owner: ann, Ended: true})
	s.write(s.WorkDir, "1.1.0/model.pt", 1, 0)
	s.write(s.RunDir, "1.1.0/started", 0, time.Hour)
	started, _ := os.Stat(s.RunDir + "/1.1.0/started")
	at := started.ModTime().Add(-400 * time.Millisecond)
	err := errors.Join(os.Chtimes(s.WorkDir+"/1.1.0/model.pt", at, at), s.RecordOwners())
	s.tasks[0] = Task{Ended: true, Purged: true}
	if err := errors.Join(err, s.RemovePurged()); err != nil {
		t.Fatal(err)
	}
	owner, _ := s.OwnerOf(s.ByTask()[1])
	unittest.Equal(t, "its owner", owner, ann)
	unittest.Equal(t, "results", holders(s.WorkDir, "model.pt"), "1")
}

func TestShortageTakesOnlyTheMiddleOfLongLogs(t *testing.T) {
	const segment = tasklog.SegmentMiB << 20
	lengths := []int{4, 20, 6, 8} // in segments
	for short, want := range map[int][]int{0: {4, 20, 6, 8}, 3: {4, 20, 6, 5}, 5: {4, 20, 5, 4}, 8: {4, 18, 4, 4}, 50: {4, 4, 4, 4}} {
		s := newStore(t, Task{Ended: true}, Task{Ended: true}, Task{}, Task{})
		for task, n := range lengths {
			for i := range n {
				s.write(s.RunDir, fmt.Sprintf("%d.1.0/log-%d", task+1, i*segment), segment, 0)
			}
		}
		s.Disk = func() tasklog.Disk {
			return tasklog.Disk{Size: 1 << 40, Free: 10<<30 + int64(38-short-len(holders(s.RunDir, "log-*")))*segment}
		}
		if _, err := s.ShortenLogs(nil); err != nil {
			t.Fatal(err)
		}
		for task, n := range want {
			left, _ := filepath.Glob(fmt.Sprintf("%s/%d.1.0/log-*", s.RunDir, task+1))
			unittest.Equal(t, fmt.Sprintf("%d segments short: those of task %d", short, task+1), len(left), n)
		}
		unittest.Equal(t, "logs that have their beginning", holders(s.RunDir, "log-0"), "1234")
	}
}
