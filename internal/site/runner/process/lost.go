package process

import (
	"cmp"
	"fmt"
	"os"
	"syscall"
	"time"

	"github.com/gpupool/gpupool/internal/site/proc"
	"github.com/gpupool/gpupool/internal/site/runner"
	"github.com/gpupool/gpupool/internal/site/runner/cgroup"
	"github.com/gpupool/gpupool/internal/site/shim/protocol"
	"github.com/gpupool/gpupool/internal/site/tasklog"
)

// findLost looks for members that ended without a word while no server was there, as when somebody
// kills everything: that was no doing of theirs.
func (r *Runner) findLost() error {
	entries, err := os.ReadDir(r.root)
	if err != nil {
		return err
	}
	for _, e := range entries {
		id, is := runner.ParseID(e.Name())
		f := protocol.DirOf(r.root, id)
		if !is || !f.Has(protocol.FileSpec) || !f.Has(protocol.FileStarted) || f.Has(protocol.FileExit) {
			continue
		}
		lock, err := f.Lock()
		if err != nil {
			return err
		}
		if lock == nil && f.ShimPID() > 0 {
			continue
		}
		r.lostAtStartup[f] = !f.Has(protocol.FileExit) // it may have ended just now
		if lock != nil {                               // else a killed shim still has it, for a moment
			lock.Close() //nolint:errcheck // only held
		}
	}
	return nil
}

// recordLostExit writes the end of a member whose shim is gone without having done so. It
// is false while the shim lives.
func (r *Runner) recordLostExit(f protocol.Dir) (bool, error) {
	lock, err := f.Lock()
	if err != nil || lock == nil {
		return false, err
	}
	defer lock.Close()
	if f.Has(protocol.FileExit) {
		return true, nil
	}
	exit := runner.Exit{Code: 128 + int(syscall.SIGTERM), Signal: "SIGTERM", Ended: time.Now()} // ended before it began
	mine, err := f.Claim()
	if err != nil {
		return false, err
	}
	if !mine {
		var l protocol.Launch
		if _, err := f.Read(protocol.FileSpec, &l); err != nil {
			return false, err
		}
		exit = runner.Exit{Lost: "its shim was killed, and with it the program", Ended: time.Now()}
		anew := l.Boot != "" && r.o.Boot != "" && l.Boot != r.o.Boot
		if exit.Down = anew || r.lostAtStartup[f]; anew {
			exit.Lost, exit.Ended = "its machine was started anew", lastSeenAlive(f)
		}
		r.killOrphans(f, l, anew)
		if !anew && l.Cgroup != "" && !cgroup.Destroy(l.Cgroup) {
			return false, fmt.Errorf("killed processes have not yet left cgroup %s, and may hold their GPUs", l.Cgroup)
		}
	}
	return true, f.Write(protocol.FileExit, exit)
}

// lastSeenAlive is when a member is known to have lived: when it last wrote something, or began.
func lastSeenAlive(f protocol.Dir) time.Time {
	name := cmp.Or(tasklog.LastFile(string(f)), f.Path(protocol.FileStarted))
	if info, err := os.Stat(name); err == nil {
		return info.ModTime()
	}
	return time.Now()
}

// killOrphans ends what a killed shim left behind. When the machine went down that can only be a
// container that has ended, and ids of processes are strangers'.
func (r *Runner) killOrphans(f protocol.Dir, l protocol.Launch, down bool) {
	if l.Container != nil {
		r.killContainer(f, l.Container)
	}
	defer protocol.RemoveFence(l)
	defer os.RemoveAll(protocol.RuntimeDir(f, l)) //nolint:errcheck // What is left holds no GPU.
	if down {
		return
	}
	if l.Cgroup != "" {
		cgroup.Kill(l.Cgroup)
	}
	for range 100 { // what forks while it is looked for is found in the next round
		left := proc.WithEnv(protocol.DirVariable, string(f))
		if len(left) == 0 {
			break
		}
		for _, pid := range left {
			syscall.Kill(pid, syscall.SIGKILL) //nolint:errcheck // gone already, then
		}
		time.Sleep(time.Millisecond)
	}
	var st protocol.ProgramState
	if known, err := f.Read(protocol.FileState, &st); err == nil && known && st.Since != 0 && proc.StartTime(st.PID) == st.Since {
		syscall.Kill(-st.PID, syscall.SIGKILL) //nolint:errcheck // gone already, then
	}
}

// checkNoOrphans is an error while processes of a member run that nothing is kept of.
func checkNoOrphans(f protocol.Dir) error {
	left := proc.WithEnv(protocol.DirVariable, string(f))
	if len(left) == 0 {
		return nil
	}
	return fmt.Errorf("its processes %v run, but their state in %s is gone: restore it, or kill them", left, f)
}
