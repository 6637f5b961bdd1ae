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
	nextSweep time.Time  // back-off after a sweep that could not free enough
	heaviest  tenantLogs // the tenant that has had the most log data during this shortage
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

// tenantLogs are the logs of one tenant's tasks.
type tenantLogs struct {
	tenant     string
	bytes      int64    // of all its tasks
	ended      []string // the directories of those that have ended, the oldest first
	endedBytes int64
}

func (t *tenantLogs) compare(o *tenantLogs) int { return cmp.Compare(t.bytes, o.bytes) }

func (t *tenantLogs) hasNothingToFree() bool {
	return t.endedBytes < minTenantBytes || len(t.ended) == 0
}

// FreeDiskSpace deletes the logs of ended tasks while the disk is nearly full. It always picks the oldest log of the
// tenant with the most log data, running tasks included. If all of those logs would not end the shortage, only the tenant
// that has had the most during it loses any.
func (f *Files) FreeDiskSpace() (err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	began := time.Now()
	if f.FreeBytes() >= MinFree {
		f.heaviest = tenantLogs{}
		return nil
	}
	if began.Before(f.nextSweep) {
		return nil
	}
	tenants := f.logs()
	listDuration := time.Since(began)
	attainable := f.FreeBytes()
	for _, t := range tenants {
		if t.bytes > f.heaviest.bytes {
			f.heaviest = *t
		}
		if !t.hasNothingToFree() {
			attainable += t.endedBytes
		}
	}
	if attainable < MinFree {
		tenants = slices.DeleteFunc(tenants, func(t *tenantLogs) bool { return t.tenant != f.heaviest.tenant })
	}

	for f.FreeBytes() < MinFree+headroom {
		tenants = slices.DeleteFunc(tenants, (*tenantLogs).hasNothingToFree)
		if len(tenants) == 0 { // Other data fills the disk. Back off, so that sweeps use at most 2 % of a core.
			f.nextSweep = began.Add(50 * listDuration)
			break
		}
		largest := slices.MaxFunc(tenants, (*tenantLogs).compare)
		size := tasklog.Size(largest.ended[0])
		largest.bytes -= size
		largest.endedBytes -= size
		err = errors.Join(err, tasklog.Discard(largest.ended[0]))
		largest.ended = largest.ended[1:]
	}
	return err
}

func (f *Files) logs() (all []*tenantLogs) {
	ids, _ := runner.IDsIn(f.RunDir) // It is missing on Kubernetes.
	slices.SortStableFunc(ids, func(a, b runner.ID) int { return cmp.Compare(a.Task, b.Task) })
	byTenant := map[string]*tenantLogs{}
	for _, id := range ids {
		t, dir := f.LookupTask(id.TaskID()), filepath.Join(f.RunDir, id.String())
		logs := byTenant[t.Tenant]
		if logs == nil {
			logs = &tenantLogs{tenant: t.Tenant}
			byTenant[t.Tenant] = logs
			all = append(all, logs)
		}
		size := tasklog.Size(dir)
		logs.bytes += size
		if t.Ended {
			logs.ended = append(logs.ended, dir)
			logs.endedBytes += size
		}
	}
	return all
}
