package retention

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
)

// stored gives each task a log of 10 MiB and a checkpoint.
func stored(t *testing.T, tasks ...Task) *Files {
	f := &Files{RunDir: t.TempDir(), WorkDir: t.TempDir(), LookupTask: func(id work.TaskID) Task { return tasks[id-1] }}
	for i := range tasks {
		log, checkpoint := fmt.Sprintf("%s/%d.1.0/log-0", f.RunDir, i+1), fmt.Sprintf("%s/%d.1.0/checkpoint", f.WorkDir, i+1)
		if err := errors.Join(os.MkdirAll(filepath.Dir(log), 0o700), os.WriteFile(log, nil, 0o600), os.Truncate(log, 10<<20), os.MkdirAll(checkpoint, 0o700)); err != nil {
			t.Fatal(err)
		}
	}
	return f
}

// holders returns a digit for each task that has a file.
func holders(root, file string) (tasks string) {
	paths, _ := fs.Glob(os.DirFS(root), "*/"+file)
	for _, path := range paths {
		tasks += path[:1]
	}
	return tasks
}

func TestRemoveForgotten(t *testing.T) {
	f := stored(t, Task{}, Task{Ended: true}, Task{Purged: true}, Task{Purged: true})
	if err := errors.Join(os.WriteFile(f.RunDir+"/4.1.0/spec.json", nil, 0o600), f.RemovePurged()); err != nil {
		t.Fatal(err)
	}
	if logs, dirs := holders(f.RunDir, "log-0"), holders(f.WorkDir, "checkpoint"); logs != "124" || dirs != "124" {
		t.Errorf("tasks %s have logs and %s checkpoints; want all but 3", logs, dirs)
	}
}

func TestRelieve(t *testing.T) {
	small, large := Task{Tenant: "small", Ended: true}, Task{Tenant: "large", Ended: true}
	for shortMiB, want := range map[int]string{0: "12345", 1: "1245", 11: "125", 32: "2", 64: "12"} {
		f := stored(t, small, Task{Tenant: "large"}, large, large, large)
		f.FreeBytes = func() int64 { return MinFree + int64(50-10*len(holders(f.RunDir, "log-0"))-shortMiB)<<20 }
		if err := f.FreeDiskSpace(); err != nil || holders(f.RunDir, "log-0") != want || holders(f.WorkDir, "checkpoint") != "12345" {
			t.Errorf("%d MiB short: tasks %s have logs, %v; want %s, and all checkpoints", shortMiB, holders(f.RunDir, "log-0"), err, want)
		}
	}
}

func TestSmallerTenantLosesOutputOnlyToEndTheShortage(t *testing.T) {
	for _, c := range []struct {
		annEnded bool
		shortMiB int
		want     string
	}{{false, 1, "23"}, {false, 5, "23"}, {false, 40, "123"}, {true, 40, "1"}} {
		ann := Task{Tenant: "ann", Ended: c.annEnded}
		f := stored(t, Task{Tenant: "bob", Ended: true}, ann, ann)
		f.FreeBytes = func() int64 { return MinFree + int64(30-10*len(holders(f.RunDir, "log-0"))-c.shortMiB)<<20 }
		for range 2 {
			f.nextSweep = time.Time{}
			if err := f.FreeDiskSpace(); err != nil || holders(f.RunDir, "log-0") != c.want {
				t.Errorf("%+v: tasks %s have logs, %v", c, holders(f.RunDir, "log-0"), err)
			}
		}
	}
}
