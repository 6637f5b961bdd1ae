// Package retention decides how long the files of tasks stay on the server's machine. A task's log goes with its record,
// unless its working directory has output that nobody has fetched. Then both stay until somebody removes them. A disk that
// is short of space costs only the middle of logs; see logs.go.
//
// Each operation lists the directories of all attempts.
package retention

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/fsutil"
	"github.com/gpupool/gpupool/internal/site/runner"
	"github.com/gpupool/gpupool/internal/site/shim/protocol"
	"github.com/gpupool/gpupool/internal/site/tasklog"
)

// Task is the state that determines whether a task's files may be deleted.
type Task struct {
	protocol.Owner // zero if it is purged
	Ended          bool
	Purged         bool
}

// Files manages the directories of task attempts.
type Files struct {
	RunDir     string // holds their state and logs
	WorkDir    string // holds the working directories of tasks that ran as other users
	OutputDir  string // holds the recorded output of pods
	LookupTask func(work.TaskID) Task
	Tenants    func() map[string]work.Tenant
	Disk       func() tasklog.Disk // of RunDir

	RemoveOutput func(runner.ID) error // deletes an entry of OutputDir; optional
	Unfinished   func() []Resident     // lists the unfinished tasks that have a directory of their choice; optional

	prober     fsutil.Prober
	shortening sync.Mutex
	nextSweep  time.Time               // back-off after MakeRoomForTask found nothing to free; guarded by shortening
	lastFree   int64                   // at the last scan of the logs; guarded by shortening
	settled    map[runner.ID]storedLog // the logs that no longer change; guarded by shortening
	measuring  sync.Mutex              // held while Largest reads all directories
}

// Attempts are the members of one task's attempts that have left files, oldest first.
type Attempts []runner.ID

// ByTask lists the tasks that have files.
func (f *Files) ByTask() map[work.TaskID]Attempts {
	local, _ := runner.IDsIn(f.RunDir) // A site has only one of the two directories.
	remote, _ := runner.IDsIn(f.OutputDir)
	ids := slices.Concat(local, remote)
	slices.SortFunc(ids, func(a, b runner.ID) int {
		return cmp.Or(cmp.Compare(a.Epoch, b.Epoch), cmp.Compare(a.Member, b.Member))
	})
	tasks := map[work.TaskID]Attempts{}
	for _, id := range ids {
		tasks[id.TaskID()] = append(tasks[id.TaskID()], id)
	}
	return tasks
}

func (f *Files) dir(id runner.ID) protocol.Dir { return protocol.DirOf(f.RunDir, id) }

// has reports whether any of the attempts has a file.
func (f *Files) has(attempts Attempts, name string) bool {
	return slices.ContainsFunc(attempts, func(id runner.ID) bool { return f.dir(id).Has(name) })
}

// checkWorkDir fails if the file system of WorkDir does not respond.
func (f *Files) checkWorkDir() error {
	if f.prober.Hung(2*time.Second, f.WorkDir) != "" {
		return work.Unavailablef("the file system of %s (process.work_dir) does not respond", f.WorkDir)
	}
	return nil
}

// RemovePurged deletes the files of the tasks that the engine has purged, unless they have output that nobody has fetched,
// or another task needs their working directory.
func (f *Files) RemovePurged() (err error) {
	if err := f.checkWorkDir(); err != nil {
		return err
	}
	residents := sync.OnceValue(f.Residents)
	for task, attempts := range f.ByTask() { // map order is irrelevant: the iterations are independent
		// The runner deletes an attempt's spec file only after it has confirmed that all its processes are gone.
		switch {
		case !f.LookupTask(task).Purged || f.has(attempts, protocol.FileKept) || f.has(attempts, protocol.FileSpec):
		case f.isOutOfReach(attempts): // A later purge decides.
		case slices.ContainsFunc(attempts, f.hasUnfetched) || f.has(attempts, protocol.FileOwner) && residents()[task] != 0:
			err = errors.Join(err, os.WriteFile(f.dir(attempts[0]).Path(protocol.FileKept), nil, 0o600))
		default:
			err = errors.Join(err, f.remove(attempts, true /* withWorkDirs */))
		}
	}
	return err
}

// isOutOfReach reports whether a task has left files in WorkDir that are not there now, as while that is not mounted.
func (f *Files) isOutOfReach(attempts Attempts) bool {
	return f.has(attempts, protocol.FileWorkDirLeft) && !slices.ContainsFunc(attempts, func(id runner.ID) bool {
		_, err := os.Lstat(filepath.Join(f.WorkDir, id.String()))
		return !errors.Is(err, fs.ErrNotExist)
	})
}

// markerOf returns the marker of the file system on which a task left its files, or "".
func (f *Files) markerOf(attempts Attempts) string {
	for _, id := range slices.Backward(attempts) {
		if marker := f.dir(id).WorkDirMarker(); marker != "" {
			return marker
		}
	}
	return ""
}

// checkMounted fails if a task's working directory is missing together with the file system that it was on. Nothing would
// lead to it after a removal.
func (f *Files) checkMounted(attempts Attempts) error {
	if !f.isOutOfReach(attempts) {
		return nil
	}
	marker := filepath.Join(f.WorkDir, f.markerOf(attempts))
	if _, err := os.Lstat(marker); err == nil { // Somebody has deleted the directory by hand.
		return nil
	}
	return work.Conflictf("task %d was not removed, because its files are in %s (process.work_dir), which is not mounted: "+
		"try again once it is. If that file system is gone for good, an admin can say so with mkdir -p %s", attempts[0].Task, f.WorkDir, marker)
}

// hasUnfetched reports whether a member has written a file that nobody has fetched. A directory that cannot be read may
// have one.
func (f *Files) hasUnfetched(id runner.ID) bool {
	output, err := protocol.OutputOf(f.RunDir, f.WorkDir, id)
	if err != nil {
		return !errors.Is(err, fs.ErrNotExist)
	}
	fetched, _ := os.Stat(filepath.Join(f.RunDir, attemptOf(output.Dir), protocol.FileFetched))
	errFound := errors.New("found")
	return filepath.WalkDir(output.Dir, func(path string, entry fs.DirEntry, err error) error {
		if err != nil || !entry.Type().IsRegular() && entry.Type() != fs.ModeSymlink { // Nothing else can be fetched.
			return err
		}
		info, err := entry.Info()
		if err == nil && output.IsOutput(path, info) && (fetched == nil || protocol.ChangedAfter(path, fetched.ModTime())) {
			return errFound
		}
		return err
	}) != nil
}

// attemptOf returns the name of the attempt that has a working directory.
func attemptOf(workDir string) string {
	if filepath.Base(workDir) == protocol.DirWork {
		workDir = filepath.Dir(workDir)
	}
	return filepath.Base(workDir)
}

// MarkFetched records that a client has stored all output of a member that has ended.
func (f *Files) MarkFetched(id runner.ID) error {
	output, err := protocol.OutputOf(f.RunDir, f.WorkDir, id)
	if err != nil {
		return err
	}
	return os.WriteFile(filepath.Join(f.RunDir, attemptOf(output.Dir), protocol.FileFetched), nil, 0o600)
}

// OwnerOf returns whose files a purged task has left. The owner is zero if that is not known.
func (f *Files) OwnerOf(attempts Attempts) (owner protocol.Owner, isKept bool) {
	for _, id := range attempts {
		if f.dir(id).Read(protocol.FileOwner, &owner) == nil {
			return owner, true
		}
	}
	return protocol.Owner{}, f.has(attempts, protocol.FileKept)
}

// RecordOwners names the owners of the working directories that lack one, while their tasks still have records, and notes
// those that ended tasks have left in WorkDir. Either is missing before data format 14, or just before a power loss.
func (f *Files) RecordOwners() (err error) {
	var inWorkDir []runner.ID // Nothing else tells of those in a restored backup of 0.13.0.
	if f.checkWorkDir() == nil {
		inWorkDir, _ = runner.IDsIn(f.WorkDir) // It is missing until a task has run as another user.
	}
	hasWorkDir := map[work.TaskID]bool{}
	for _, id := range inWorkDir {
		hasWorkDir[id.TaskID()] = true
	}
	for task, attempts := range f.ByTask() { // map order is irrelevant: the iterations are independent
		if !hasWorkDir[task] && !f.has(attempts, protocol.FileWorkDirCreated) && !f.has(attempts, protocol.DirWork) {
			continue
		}
		t := f.LookupTask(task)
		if hasWorkDir[task] && (t.Ended || t.Purged) && !f.has(attempts, protocol.FileSpec) && f.markerOf(attempts) == "" {
			err = errors.Join(err, f.dir(attempts[0]).NoteWorkDirLeft(f.WorkDir))
		}
		if owner, _ := f.OwnerOf(attempts); owner.Tenant == "" && t.Tenant != "" {
			err = errors.Join(err, f.dir(attempts[0]).WriteVolatile(protocol.FileOwner, t.Owner))
		}
	}
	return err
}

// Remove deletes all files of a task that has ended. It waits, until ctx ends, for the runner to be done with them.
func (f *Files) Remove(ctx context.Context, attempts Attempts) error {
	for f.has(attempts, protocol.FileSpec) {
		select {
		case <-ctx.Done():
			return work.Conflictf("the processes of task %d are not yet known to be gone: try again later", attempts[0].Task)
		case <-time.After(10 * time.Millisecond):
		}
	}
	hung := f.checkWorkDir()
	if hung != nil && f.has(attempts, protocol.FileOwner) {
		return hung
	}
	if hung == nil {
		if err := f.checkMounted(attempts); err != nil {
			return err
		}
	}
	if err := f.remove(attempts, hung == nil); err != nil {
		return work.Conflictf("cannot remove the files of task %d: %s", attempts[0].Task, err)
	}
	return nil
}

// remove deletes the state directories last, since nothing else leads to the working directories.
func (f *Files) remove(attempts Attempts, withWorkDirs bool) (err error) {
	if withWorkDirs {
		for _, dir := range f.workDirs(attempts) {
			err = errors.Join(err, removeTree(dir))
		}
	}
	if err != nil {
		return err
	}
	for _, id := range slices.Backward(attempts) {
		err = errors.Join(err, removeTree(string(f.dir(id))))
		if f.RemoveOutput != nil {
			err = errors.Join(err, f.RemoveOutput(id))
		}
	}
	return err
}

// removeTree is os.RemoveAll for a tree in which a task of the server's own user may have left read-only directories.
func removeTree(dir string) error {
	err := os.RemoveAll(dir)
	if !errors.Is(err, fs.ErrPermission) || os.Geteuid() == 0 {
		return err
	}
	_ = filepath.WalkDir(dir, func(path string, entry fs.DirEntry, err error) error {
		if err == nil && entry.IsDir() {
			_ = os.Chmod(path, 0o700) //nolint:gosec // It is a directory. The second removal reports what is left.
		}
		return nil
	})
	return os.RemoveAll(dir)
}

// workDirs lists the attempts' directories in WorkDir, and what an interrupted creation or move of those leaves.
func (f *Files) workDirs(attempts Attempts) (dirs []string) {
	for _, id := range attempts {
		dir := filepath.Join(f.WorkDir, id.String())
		dirs = append(dirs, dir, dir+".new", dir+".moved")
	}
	return dirs
}
