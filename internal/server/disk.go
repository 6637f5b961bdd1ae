package server

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync/atomic"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/secrets"
	"github.com/gpupool/gpupool/internal/server/access"
	"github.com/gpupool/gpupool/internal/server/datadir"
	"github.com/gpupool/gpupool/internal/server/loop"
	"github.com/gpupool/gpupool/internal/server/retention"
	"github.com/gpupool/gpupool/internal/site/shim/protocol"
	"github.com/gpupool/gpupool/internal/site/tasklog"
)

const (
	diskPressureRetryAfter = 30 * time.Second // the Retry-After of a submission that is rejected for disk pressure
	diskUseTimeout         = 3 * time.Second  // for finding out who takes the space
	sweepInterval          = 3 * time.Second
)

// diskPressureCheck returns an admission check that fails while the disk is nearly full.
func diskPressureCheck(dataDir string, uploads secrets.Store, files *retention.Files, log *slog.Logger) func(isAdmin bool) error {
	var full atomic.Bool
	return func(isAdmin bool) error {
		lack := lackOf(files.Disk())
		if lack != "" { // Try to reclaim space first.
			uploads.PruneUploads(nil)   //nolint:errcheck // The next request retries.
			_ = files.MakeRoomForTask() // sweepFiles logs the same errors.
			lack = lackOf(files.Disk())
		}
		if low := lack != ""; full.Swap(low) != low {
			log.Warn("disk pressure on the data directory changed: new tasks are rejected while the disk is nearly full",
				"free", work.FormatMiB(files.Disk().Free>>20), "nearly_full", low, "folder", dataDir)
		}
		if lack == "" {
			return nil
		}
		users := ""
		if isAdmin {
			users = describeDiskUse(files)
		}
		err := work.Errorf(work.CodeQueueFull, "the disk of the server's data directory is nearly full (%s): "+
			"new tasks are rejected until space is freed, and running ones continue. %s"+
			"gpupool task remove ID deletes an ended task with its files, and without an ID lists them; "+
			"an admin can check the disk with df %s", lack, users, dataDir)
		err.Retry = diskPressureRetryAfter
		return err
	}
}

// lackOf says what a disk has too little of for a new task, or returns "".
func lackOf(d tasklog.Disk) string {
	switch {
	case d.Free < retention.MinFree:
		return work.FormatMiB(d.Free>>20) + " free"
	case d.FreeInodes < retention.MinFreeInodes:
		return fmt.Sprintf("%d inodes free", d.FreeInodes)
	}
	return ""
}

// describeDiskUse returns a sentence that names the tenants whose tasks take the most space, or "".
func describeDiskUse(files *retention.Files) string {
	ctx, cancel := context.WithTimeout(context.Background(), diskUseTimeout)
	defer cancel()
	var largest []string
	for _, use := range files.Largest(ctx) {
		if len(largest) < 3 && use.Bytes >= 1<<20 {
			largest = append(largest, cmp.Or(use.Tenant, "an unknown tenant")+" "+work.FormatMiB(use.Bytes>>20))
		}
	}
	if largest == nil {
		return ""
	}
	return "Tasks' logs and working directories take: " + strings.Join(largest, ", ") + ". "
}

// taskFiles returns the manager of the files that a loop's tasks have on this machine.
func (s *Server) taskFiles(l *loop.Loop) *retention.Files {
	c := s.opts.Config
	return &retention.Files{
		RunDir:       c.DataPath("run"),
		WorkDir:      s.site.WorkDirs,
		OutputDir:    c.DataPath(datadir.Output),
		RemoveOutput: s.site.RemoveOutput,
		Disk:         func() tasklog.Disk { return tasklog.DiskOf(c.Server.Data) },
		Tenants:      func() map[string]work.Tenant { return l.Auth().Tenants },
		Unfinished:   func() []retention.Resident { return residentsOf(l, access.Secrets(c)) },
		LookupTask: func(id work.TaskID) retention.Task {
			t := l.Status(id)
			task := retention.Task{Ended: t.HasEnded(), Purged: t.Purged}
			if t.Spec != nil {
				task.Owner = protocol.Owner{Tenant: t.Spec.Tenant, User: t.Spec.User, Name: t.Spec.Name}
			}
			return task
		},
	}
}

// residentsOf lists the unfinished tasks that name their directory, or have that of their submitter's shell.
func residentsOf(l *loop.Loop, shells secrets.Store) (residents []retention.Resident) {
	dirs := map[string]string{} // by shell, which the tasks of an array share
	for _, t := range l.UnfinishedTasks() {
		key := t.Spec.Tenant + "/" + t.Spec.ShellEnvName
		if _, isRead := dirs[key]; !isRead && t.Spec.Dir == "" {
			shell, _ := shells.Shell(t.Spec.Tenant, t.Spec.ShellEnvName) // Without it, the task cannot start.
			dirs[key] = shell.Dir
		}
		if dir := cmp.Or(t.Spec.Dir, dirs[key]); dir != "" {
			residents = append(residents, retention.Resident{ID: t.ID, Tenant: t.Spec.Tenant, Dir: dir})
		}
	}
	return residents
}

// purgeWatcher is a flag that is set when the engine purges the records of ended tasks. sweepFiles then
// deletes their files.
type purgeWatcher struct{ atomic.Bool }

// Commit implements loop.Watcher.
func (w *purgeWatcher) Commit(c loop.Commit) {
	for _, ev := range c.Events {
		if _, ok := ev.Fact.(engine.TasksPurged); ok {
			w.Store(true)
		}
	}
}

// Published implements loop.Watcher.
func (*purgeWatcher) Published(*loop.View) {}

// sweepFiles deletes the files of purged tasks, and shortens logs while the disk is short of space, until ctx ends. The two
// run apart, so that a process.work_dir that hangs cannot let the logs fill the disk.
func (s *Server) sweepFiles(ctx context.Context, l *loop.Loop) {
	files := s.taskFiles(l)
	repeat := func(failure string, sweep func() (next time.Duration, err error)) {
		for {
			next, err := sweep()
			if err != nil {
				s.opts.Log.Warn(failure, "err", err)
				next = max(next, sweepInterval)
			}
			select {
			case <-ctx.Done():
				return
			case <-time.After(next):
			}
		}
	}
	go repeat("cannot shorten the logs of tasks", func() (time.Duration, error) {
		return files.ShortenLogs(func(tenants []string) { s.holdForDisk(ctx, l, tenants) })
	})
	s.purged.Store(true) // The previous server may have stopped before its sweep.
	repeat("cannot delete the files of ended tasks", func() (time.Duration, error) {
		if !s.purged.Swap(false) {
			return sweepInterval, nil
		}
		err := files.RemovePurged()
		if apiErr, ok := errors.AsType[*work.Error](err); ok && apiErr.Code == work.CodeUnavailable { // It waits for a mount.
			time.AfterFunc(time.Minute, func() { s.purged.Store(true) })
		}
		return sweepInterval, err
	})
}

// holdForDisk makes the queued tasks of these tenants wait, and releases those of all others.
func (s *Server) holdForDisk(ctx context.Context, l *loop.Loop, tenants []string) {
	switch _, err := l.Apply(ctx, engine.HoldForDisk{Tenants: tenants}); {
	case err != nil: // This server no longer leads.
	case len(tenants) == 0:
		s.opts.Log.Info("logs no longer fill the disk of the data directory, so no tenant is held")
	default:
		s.opts.Log.Warn("logs are filling the disk of the data directory: the queued tasks of the tenant with most wait, "+
			"and its running logs may lose their middle, until gpupool task remove has freed space", "tenants", tenants)
	}
}
