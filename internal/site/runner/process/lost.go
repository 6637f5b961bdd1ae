package process

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"github.com/gpupool/gpupool/internal/site/proc"
	"github.com/gpupool/gpupool/internal/site/runner"
	"github.com/gpupool/gpupool/internal/site/runner/cgroup"
	"github.com/gpupool/gpupool/internal/site/shim/protocol"
	"github.com/gpupool/gpupool/internal/site/tasklog"
)

// findLost records the task members whose shims (supervisor processes) were killed while no server ran. Whatever killed
// the server is assumed to have killed them too, so their exits count as a host failure and not as a task failure.
func (r *Runner) findLost() error {
	ids, err := runner.IDsIn(r.root)
	if err != nil {
		return err
	}
	for _, id := range ids {
		dir := r.dir(id)
		recordedAsRunning := dir.Has(protocol.FileSpec) && dir.Has(protocol.FileStarted) && !dir.Has(protocol.FileExit)
		if !recordedAsRunning {
			continue
		}
		lock, err := dir.Lock()
		if err != nil {
			return err
		}
		// A live shim holds the lock, and lock is then nil. A killed one still holds it for a moment, so check its pid
		// too.
		shimIsDead := lock != nil || dir.ShimPID() <= 0
		if shimIsDead {
			r.lostAtStartup[dir] = !dir.Has(protocol.FileExit) // It may have exited just now.
		}
		_ = lock.Close()
	}
	return nil
}

// recordLostExit writes the exit file of a member whose shim died without writing one, or replaces a damaged one. It
// returns false while the shim is alive.
func (r *Runner) recordLostExit(dir protocol.Dir) (bool, error) {
	lock, err := dir.Lock()
	if err != nil || lock == nil {
		return false, err
	}
	defer lock.Close()
	if info, err := os.Stat(dir.Path(protocol.FileExit)); err == nil {
		if !errors.Is(dir.Read(protocol.FileExit, new(runner.Exit)), protocol.ErrDamaged) {
			return true, nil
		}
		// It may have done all of its work, so it is not run again.
		const reason = "its exit status was damaged on the server's disk: its log may tell how it ended"
		return true, dir.Write(protocol.FileExit, runner.Exit{LostReason: reason, Ended: info.ModTime()})
	}
	exit := protocol.Terminated()
	exit.Ended = time.Now()
	// A shim claims its member before running it. If this claim succeeds, no shim has done so, and now none can.
	neverRan, err := dir.Claim()
	if err == nil && !neverRan {
		exit, err = r.cleanUpAfterShim(dir)
	}
	if err != nil {
		return false, err
	}
	return true, dir.Write(protocol.FileExit, exit)
}

// cleanUpAfterShim removes what a killed shim has left behind, and returns the member's exit.
func (r *Runner) cleanUpAfterShim(dir protocol.Dir) (runner.Exit, error) {
	exit := runner.Exit{
		LostReason:       "its shim was killed, and with it the program",
		Ended:            time.Now(),
		KilledExternally: r.lostAtStartup[dir],
	}
	if r.lostAtStartup[dir] {
		exit.Ended = lastSeenAlive(dir)
	}
	var l protocol.Launch
	if err := dir.Read(protocol.FileSpec, &l); err != nil && !errors.Is(err, fs.ErrNotExist) && !errors.Is(err, protocol.ErrDamaged) {
		return exit, err
	}
	defer l.CleanUp(dir)
	if l.Container != nil { // The runtime has died with the shim, so it cannot create the container later.
		if out, err := l.Container.Destroy(); err != nil {
			r.opts.Log.Warn("a container cannot be removed", "member", filepath.Base(string(dir)), "err", err, "output", out)
		}
	}
	rebooted := l.BootID != "" && r.opts.BootID != "" && l.BootID != r.opts.BootID
	if rebooted { // Its pids now belong to other processes.
		return runner.Exit{LostReason: "its machine was rebooted", Ended: lastSeenAlive(dir), KilledExternally: true}, nil
	}
	if l.Cgroup != "" {
		cgroup.Kill(l.Cgroup)
	}
	killOrphans(dir)
	if l.Cgroup != "" && !cgroup.Destroy(l.Cgroup) {
		return exit, fmt.Errorf("killed processes have not yet left cgroup %s, and may hold their GPUs", l.Cgroup)
	}
	return exit, nil
}

// lastSeenAlive returns when a member last showed a sign of life.
func lastSeenAlive(dir protocol.Dir) (last time.Time) {
	for _, path := range []string{tasklog.LastFile(string(dir)), dir.Path(protocol.FileStarted), dir.Path(protocol.FileLock)} {
		if info, err := os.Stat(path); err == nil && info.ModTime().After(last) {
			last = info.ModTime()
		}
	}
	return cmp.Or(last, time.Now())
}

// killOrphans kills a member's processes, which it finds by their environment and their process group.
func killOrphans(dir protocol.Dir) {
	for range 100 { // Repeat, because a process may fork during a scan.
		orphans := proc.WithEnv(protocol.DirVariable, string(dir))
		if len(orphans) == 0 {
			break
		}
		proc.Signal(syscall.SIGKILL, orphans...)
		time.Sleep(time.Millisecond)
	}
	// Kill the process group only if the start time proves that the pid has not been reused.
	var st protocol.ProgramState
	if dir.Read(protocol.FileState, &st) == nil && st.StartTicks != 0 && proc.StartTime(st.PID) == st.StartTicks {
		proc.Signal(syscall.SIGKILL, -st.PID)
	}
}

// checkNoOrphans is for a member whose state directory is missing. It returns an error if any of the member's processes
// still run.
func checkNoOrphans(dir protocol.Dir) error {
	if orphans := proc.WithEnv(protocol.DirVariable, string(dir)); len(orphans) > 0 {
		return fmt.Errorf("its processes %v run, but their state in %s is gone: restore it, or kill them", orphans, dir)
	}
	return nil
}
