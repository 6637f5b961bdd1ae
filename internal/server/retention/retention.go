// Package retention deletes the files that tasks leave on the server's machine. They live as long as the engine knows
// their task. Only under disk pressure do the logs of ended tasks go earlier.
//
// A sweep lists the directories of all attempts. It runs only after tasks were forgotten, or while the disk is nearly full.
package retention

import (
	"cmp"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/runner"
	"github.com/gpupool/gpupool/internal/site/shim/protocol"
	"github.com/gpupool/gpupool/internal/site/tasklog"
)

// MinFree is the disk space, in bytes, below which logs are deleted and new tasks rejected. Running tasks go on without
// it, because the journal has space of its own.
const MinFree = 64 << 20

const (
	headroom       = 8 << 20 // is freed beyond MinFree, so that the next task does not need another sweep
	minTenantBytes = 1 << 20 // a tenant's logs stay if they take less in all: deleting them would not help
)

// Task is the state that determines whether a task's files may be deleted.
type Task struct {
	Tenant    string
	Ended     bool
	Forgotten bool
}

// Files are the directories of tasks' attempts.
type Files struct {
	Run  string // holds their state and logs
	Work string // holds the working directories of tasks that ran as other users
	Task func(work.TaskID) Task
	Free func() int64 // returns the free bytes on the disk of Run

	mu        sync.Mutex
	nextSweep time.Time // back-off after a sweep that could not free enough
}

// RemoveForgotten deletes all files of the tasks that the engine has forgotten.
func (f *Files) RemoveForgotten() (err error) {
	ids, _ := runner.IDsIn(f.Run) // It is missing on Kubernetes.
	for _, id := range ids {
		// While an attempt has a spec, its runner has not confirmed that nothing of it runs.
		if dir := protocol.DirOf(f.Run, id); f.Task(work.TaskID(id.Task)).Forgotten && !dir.Has(protocol.FileSpec) {
			err = errors.Join(err, os.RemoveAll(filepath.Join(f.Work, id.String())), os.RemoveAll(string(dir)))
		}
	}
	return err
}

// tenantLogs are the logs of one tenant's ended tasks, the oldest first.
type tenantLogs struct {
	dirs  []string
	bytes int64
}

// FreeDiskSpace deletes the logs of ended tasks while the disk is nearly full. It always picks the oldest log of the
// tenant with the most log data.
func (f *Files) FreeDiskSpace() (err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	began := time.Now()
	if f.Free() >= MinFree || began.Before(f.nextSweep) {
		return nil
	}
	tenants := f.endedLogs()
	listing := time.Since(began)
	for f.Free() < MinFree+headroom {
		largest := &tenantLogs{}
		for _, t := range tenants { // order: any of the largest will do
			if t.bytes > largest.bytes && len(t.dirs) > 0 {
				largest = t
			}
		}
		if largest.bytes < minTenantBytes { // Other data fills the disk. Back off, so that sweeps use at most 2 % of a core.
			f.nextSweep = began.Add(50 * listing)
			break
		}
		largest.bytes -= tasklog.Size(largest.dirs[0])
		err = errors.Join(err, tasklog.Discard(largest.dirs[0]))
		largest.dirs = largest.dirs[1:]
	}
	return err
}

func (f *Files) endedLogs() map[string]*tenantLogs {
	ids, _ := runner.IDsIn(f.Run) // It is missing on Kubernetes.
	slices.SortStableFunc(ids, func(a, b runner.ID) int { return cmp.Compare(a.Task, b.Task) })
	tenants := map[string]*tenantLogs{}
	for _, id := range ids {
		if t := f.Task(work.TaskID(id.Task)); t.Ended {
			dir := filepath.Join(f.Run, id.String())
			logs := cmp.Or(tenants[t.Tenant], &tenantLogs{})
			logs.dirs = append(logs.dirs, dir)
			logs.bytes += tasklog.Size(dir)
			tenants[t.Tenant] = logs
		}
	}
	return tenants
}
