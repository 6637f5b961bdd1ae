// Package retention deletes the files that tasks leave on the server's machine. A task's files are kept until the
// engine purges its record. Only under disk pressure are the logs of ended tasks deleted earlier.
//
// A sweep lists the directories of all attempts. It runs only after tasks were purged, or while the disk is nearly
// full.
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

// MinFree is the free disk space, in bytes, below which logs are deleted and new tasks rejected. Running tasks
// continue, because the journal's space is preallocated.
const MinFree = 64 << 20

const (
	headroom       = 8 << 20 // is freed beyond MinFree, so that the next task does not need another sweep
	minTenantBytes = 1 << 20 // a tenant with less log data keeps it, since deleting it would not help
)

// Task is the state that determines whether a task's files may be deleted.
type Task struct {
	Tenant string
	Ended  bool
	Purged bool
}

// Files manages the directories of task attempts.
type Files struct {
	RunDir     string // holds their state and logs
	WorkDir    string // holds the working directories of tasks that ran as other users
	LookupTask func(work.TaskID) Task
	FreeBytes  func() int64 // of the disk that holds RunDir

	mu        sync.Mutex
	nextSweep time.Time // back-off after a sweep that could not free enough
}

// RemovePurged deletes all files of the tasks that the engine has purged.
func (f *Files) RemovePurged() (err error) {
	ids, _ := runner.IDsIn(f.RunDir) // It is missing on Kubernetes.
	for _, id := range ids {
		// The runner deletes an attempt's spec file only after it has confirmed that all its processes are gone.
		if dir := protocol.DirOf(f.RunDir, id); f.LookupTask(id.TaskID()).Purged && !dir.Has(protocol.FileSpec) {
			err = errors.Join(err, os.RemoveAll(filepath.Join(f.WorkDir, id.String())), os.RemoveAll(string(dir)))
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
	if f.FreeBytes() >= MinFree || began.Before(f.nextSweep) {
		return nil
	}
	tenants := f.endedLogs()
	listDuration := time.Since(began)
	for f.FreeBytes() < MinFree+headroom {
		largest := &tenantLogs{}
		for _, t := range tenants { // map order is irrelevant: any of the largest will do
			if t.bytes > largest.bytes && len(t.dirs) > 0 {
				largest = t
			}
		}
		if largest.bytes < minTenantBytes { // Other data fills the disk. Back off, so that sweeps use at most 2 % of a core.
			f.nextSweep = began.Add(50 * listDuration)
			break
		}
		largest.bytes -= tasklog.Size(largest.dirs[0])
		err = errors.Join(err, tasklog.Discard(largest.dirs[0]))
		largest.dirs = largest.dirs[1:]
	}
	return err
}

func (f *Files) endedLogs() map[string]*tenantLogs {
	ids, _ := runner.IDsIn(f.RunDir) // It is missing on Kubernetes.
	slices.SortStableFunc(ids, func(a, b runner.ID) int { return cmp.Compare(a.Task, b.Task) })
	tenants := map[string]*tenantLogs{}
	for _, id := range ids {
		if t := f.LookupTask(id.TaskID()); t.Ended {
			dir := filepath.Join(f.RunDir, id.String())
			logs := cmp.Or(tenants[t.Tenant], &tenantLogs{})
			logs.dirs = append(logs.dirs, dir)
			logs.bytes += tasklog.Size(dir)
			tenants[t.Tenant] = logs
		}
	}
	return tenants
}
