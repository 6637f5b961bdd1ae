// Package process runs the members of tasks as local processes. Each runs under a shim (site/shim), a supervisor
// process that outlives the server. This package is the server's side, and runs as the server's user: it launches
// shims, talks to them as site/shim/protocol defines, and cleans up after a shim that was killed.
//
// Each member has a state directory, whose files record its progress:
//
//   - FileSpec: the server has written what to run.
//   - FileStarted: the member is claimed. Only one process can create this file, and a shim must do so to run the member.
//   - FileState: the program has been launched.
//   - FileStop: the server has asked the shim to stop it.
//   - FileExit: the member has ended.
//
// A member is started at most once and is never orphaned, whichever process is killed at whatever moment. Each member
// costs one idle shim process, and each Wait call one connection to that shim. List reads the directory of every
// member.
package process

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/secrets"
	"github.com/gpupool/gpupool/internal/site/proc"
	"github.com/gpupool/gpupool/internal/site/runner"
	"github.com/gpupool/gpupool/internal/site/runner/cgroup"
	"github.com/gpupool/gpupool/internal/site/shim/protocol"
	"github.com/gpupool/gpupool/internal/site/tasklog"
)

// Options of a Runner. Zero values mean the defaults.
type Options struct {
	ShimCommand       []string // calls shim.Main with the arguments that are appended to it; required
	Log               *slog.Logger
	LogMaxMiB         int           // size of a log's segments; default tasklog.SegmentMiB
	LogFiles          int           // segments that are always kept at a log's end; default tasklog.EndSegments
	CheckpointCommand []string      // command that moves GPU memory to host memory and back; see Suspend
	Secrets           secrets.Store // holds the tasks' secrets, shells and uploads
	Dirs              []string      // allowed roots of working directories; empty = any
	WorkDirRoot       string        // holds the working directories of other users; default /var/lib/gpupool-work
	BootID            string        // replaces proc.BootID, for tests
	Cgroup            string        // the parent of the members' cgroups (v2); default cgroup.DefaultParent
	Fence             *Fence        // GPU isolation by device cgroup; nil = processes can open every GPU
	UseDeviceUUIDs    bool          // CUDA_VISIBLE_DEVICES always has UUIDs, never numbers
	Grace             time.Duration // grace period at host shutdown, unless the task sets one; default 10 s
	NoSuspendReason   string        // why suspending is unavailable; empty if it is available
}

// Runner implements runner.Runner and all of its optional interfaces. Its state is in a directory.
type Runner struct {
	root          string
	opts          Options
	lostAtStartup map[protocol.Dir]bool // members whose shims were killed while no server ran

	gangPortMu sync.Mutex // held while a gang's port is chosen
	coresMu    sync.Mutex // held while a member's cores are chosen

	ports sync.Map // *proc.Port by memberPort; see findPort
}

// New returns a runner for a directory, which it creates if necessary. It takes over the members that an
// earlier runner started there.
func New(root string, o Options) (*Runner, error) {
	if len(o.ShimCommand) == 0 {
		return nil, errors.New("the process runner needs the command of its shim")
	}
	o.Log = cmp.Or(o.Log, slog.New(slog.DiscardHandler))
	o.LogMaxMiB = cmp.Or(o.LogMaxMiB, tasklog.SegmentMiB)
	o.LogFiles = cmp.Or(o.LogFiles, tasklog.EndSegments)
	o.BootID = cmp.Or(o.BootID, proc.BootID())
	o.WorkDirRoot = cmp.Or(o.WorkDirRoot, defaultWorkDirRoot)
	if err := os.MkdirAll(root, 0o700); err != nil {
		return nil, fmt.Errorf("cannot create the task state directory: %w", err)
	}
	if o.Cgroup == "" {
		var reason string
		o.Cgroup, reason = cgroup.DefaultParent()
		if reason != "" {
			o.Log.Warn("CPU and memory limits are counted but not enforced", "why", reason)
		}
	}
	if o.Fence != nil {
		var err error
		if o.Fence, err = probeFence(*o.Fence, o.Cgroup); err != nil {
			o.Log.Warn("tasks are not fenced: one that ignores CUDA_VISIBLE_DEVICES can use other tasks' GPUs, and is only warned", "why", err)
		}
	}
	r := &Runner{root: root, opts: o, lostAtStartup: map[protocol.Dir]bool{}}
	err := r.findLost()
	return r, err
}

// Start implements runner.Runner.
func (r *Runner) Start(ctx context.Context, s runner.Spec) error {
	return r.start(ctx, s, nil)
}

// StartIn is Start for a member that runs in a container.
func (r *Runner) StartIn(ctx context.Context, s runner.Spec, c protocol.Container) error {
	return r.start(ctx, s, &c)
}

// PIDFile returns the file to which a container's runtime must write the pid of its init.
func (r *Runner) PIDFile(id runner.ID) string { return r.dir(id).Path(protocol.FileInit) }

func (r *Runner) dir(id runner.ID) protocol.Dir { return protocol.DirOf(r.root, id) }

// start starts a member as a process, or in a container unless c is nil.
func (r *Runner) start(ctx context.Context, s runner.Spec, c *protocol.Container) error {
	dir := r.dir(s.ID)
	if dir.Has(protocol.FileStarted) {
		return nil
	}
	confinement, err := r.Confine(s)
	if err != nil {
		return err
	}
	s.Grace = cmp.Or(s.Grace, r.opts.Grace)
	if err := r.setRendezvous(&s); err != nil {
		return err
	}
	if s.ID.Member > 0 { // Only the first member of a gang gets the user's input.
		s.Stdin = false
		s.Terminal = work.Terminal{}
	}
	l := protocol.Launch{
		Spec:           s,
		Confinement:    confinement,
		Container:      c,
		LogMaxMiB:      r.opts.LogMaxMiB,
		LogFiles:       r.opts.LogFiles,
		Secrets:        r.opts.Secrets,
		AllowedDirs:    r.opts.Dirs,
		BootID:         r.opts.BootID,
		UseDeviceUUIDs: r.opts.UseDeviceUUIDs,
	}
	if c == nil {
		if err := r.setUser(&l); err != nil {
			return err
		}
		if err := r.handOverWorkDir(ctx, s.ID, l.User); err != nil {
			return err
		}
		r.planFence(&l)
	}
	// Preallocate these files, so that the member can be stopped and its exit recorded even on a full disk.
	err = dir.Reserve(protocol.FileStop, protocol.FileExit)
	if err == nil {
		err = dir.Write(protocol.FileSpec, l)
	}
	if err == nil {
		err = r.launchShim(ctx, dir)
	}
	if err == nil || ctx.Err() != nil {
		return err
	}
	// An error from Start must guarantee that the member never runs, so claim the member to keep any shim from starting
	// it. If a shim has already claimed it, the start has succeeded after all.
	if claimed, claimErr := dir.Claim(); !claimed && claimErr == nil {
		return nil
	}
	_ = os.Remove(dir.Path(protocol.FileSpec)) // This hides the member from List. The claim file stays.
	return fmt.Errorf("member %s could not be started: %w", s.ID, err)
}

// launchShim starts a shim, and waits until it reports on a pipe that it is ready.
func (r *Runner) launchShim(ctx context.Context, dir protocol.Dir) error {
	log, err := os.OpenFile(dir.Path(protocol.FileShimLog), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	defer log.Close()
	ready, shimEnd, err := os.Pipe()
	if err != nil {
		return err
	}
	defer ready.Close()
	cmd := exec.Command(r.opts.ShimCommand[0], append(slices.Clip(r.opts.ShimCommand[1:]), string(dir))...) //nolint:noctx // The shim outlives the server.
	cmd.Stdout, cmd.Stderr = log, log
	cmd.ExtraFiles = []*os.File{shimEnd} // descriptor 3
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	err = cmd.Start()
	_ = shimEnd.Close()
	if err != nil {
		return err
	}
	go cmd.Wait() //nolint:errcheck // It only reaps the shim, whose result is in the directory.
	stop := context.AfterFunc(ctx, func() { _ = ready.SetReadDeadline(time.Now()) })
	defer stop()
	b, err := io.ReadAll(ready)
	switch {
	case ctx.Err() != nil:
		return ctx.Err()
	case strings.HasPrefix(string(b), protocol.Ready):
		return nil
	case err != nil:
		return err
	}
	stderr, _ := os.ReadFile(log.Name())
	return fmt.Errorf("its shim failed: %s", strings.TrimSpace(string(stderr[max(0, len(stderr)-2000):])))
}

// Stop implements runner.Runner.
func (r *Runner) Stop(_ context.Context, id runner.ID, grace time.Duration, signal string) error {
	if _, err := protocol.ParseSignal(signal); err != nil {
		return fmt.Errorf("member %s could not be stopped: %w", id, err)
	}
	dir := r.dir(id)
	switch {
	case !dir.Has(protocol.FileSpec):
		return checkNoOrphans(dir) // The member is unknown, which is an error only if it still has processes.
	case dir.Has(protocol.FileExit):
		return nil
	}
	want := protocol.StopRequest{KillAt: time.Now().Add(grace), Signal: signal}
	var before protocol.StopRequest
	if dir.Read(protocol.FileStop, &before) == nil && before.KillAt.Before(want.KillAt) {
		want.KillAt = before.KillAt // A repeated Stop never extends the grace period.
	}
	if err := dir.Write(protocol.FileStop, want); err != nil {
		return fmt.Errorf("member %s could not be stopped: %w", id, err)
	}
	if exited, err := r.recordLostExit(dir); err != nil || exited {
		return err
	}
	// recordLostExit found the shim alive. SIGUSR1 makes it read the stop request. A shim that has not written its pid
	// yet needs no signal, because it checks for a request after writing the pid.
	if pid := dir.ShimPID(); pid > 0 {
		if err := syscall.Kill(pid, syscall.SIGUSR1); err != nil && !errors.Is(err, syscall.ESRCH) {
			return fmt.Errorf("the shim of member %s could not be signalled: %w", id, err)
		}
	}
	return nil
}

// Status returns a member's state. A container is starting until its program runs, because its image may
// have to be pulled first. An unknown member has exited.
func (r *Runner) Status(id runner.ID) (runner.Status, error) {
	st, known, err := r.status(id)
	if !known {
		st.State = runner.Exited
	}
	dir := r.dir(id)
	st.Supervisor = r
	st.PollsFile = dir.Path(protocol.FilePolls)
	if st.State == runner.Running {
		st.RootPID = rootPID(dir)
	}
	return st, err
}

// status returns a member's state, and false if it is unknown. It records the exit if the shim was killed.
func (r *Runner) status(id runner.ID) (st runner.Status, known bool, err error) {
	dir := r.dir(id)
	st = runner.Status{ID: id, State: runner.Starting}
	var p protocol.ProgramState
	if dir.Read(protocol.FileState, &p) == nil {
		st.State = runner.Running
		st.PID = p.PID
		if p.Container {
			var running bool
			st.PID, running = protocol.ContainerPID(dir.Path(protocol.FileInit))
			if !running {
				st.State = runner.Starting
			}
		}
	}
	// Two passes: if recordLostExit writes the exit file, the second pass reads it.
	for range 2 {
		var x runner.Exit
		switch err := dir.Read(protocol.FileExit, &x); {
		case err == nil:
			st.State = runner.Exited
			st.Exit = &x
			st.PID = 0
			return st, true, nil
		case !errors.Is(err, fs.ErrNotExist) && !errors.Is(err, protocol.ErrDamaged):
			return st, true, err
		case !dir.Has(protocol.FileSpec):
			return st, false, nil
		case !dir.Has(protocol.FileStarted):
			return st, true, nil // Its shim is starting, or Start will be called again.
		}
		if exited, err := r.recordLostExit(dir); err != nil || !exited {
			return st, true, err
		}
	}
	return st, true, fmt.Errorf("member %s ended without an exit status", id)
}

// Wait implements runner.Runner.
func (r *Runner) Wait(ctx context.Context, id runner.ID) (runner.Status, error) {
	dir := r.dir(id)
	for {
		st, known, err := r.status(id)
		switch {
		case err != nil:
			return st, err
		case !known:
			if err := checkNoOrphans(dir); err != nil {
				return st, err
			}
			return runner.Status{
				ID:    id,
				State: runner.Exited,
				Exit:  &runner.Exit{LostReason: "the runner does not know it", Ended: time.Now()},
			}, nil
		case st.State == runner.Exited:
			return st, nil
		}
		end := subscribe(ctx, dir, protocol.OpWait)
		err = end.wait()
		end.close()
		if err != nil {
			return runner.Status{ID: id}, err
		}
	}
}

// List implements runner.Runner.
func (r *Runner) List(ctx context.Context) (out []runner.Status, err error) {
	ids, err := runner.IDsIn(r.root)
	if err != nil {
		return nil, fmt.Errorf("members cannot be listed: %w", err)
	}
	for _, id := range ids {
		if err := ctx.Err(); err != nil {
			return nil, err
		}
		st, known, err := r.status(id)
		if err != nil {
			r.opts.Log.Warn("cannot read a member's status", "member", id.String(), "err", err)
		}
		if known {
			out = append(out, st)
		}
	}
	return out, nil
}

// Forget implements runner.Runner.
func (r *Runner) Forget(_ context.Context, id runner.ID) error {
	dir := r.dir(id)
	st, known, err := r.status(id)
	switch {
	case err != nil:
		return err
	case !known:
		return nil
	case st.State != runner.Exited:
		return fmt.Errorf("member %s is still %s: stop it first", id, st.State)
	}
	var l protocol.Launch
	if dir.Read(protocol.FileSpec, &l) == nil && l.Container != nil {
		l.Container.RemoveFiles() // Usually the shim has removed them.
	}
	if err := dir.Clear(); err != nil {
		return fmt.Errorf("member %s cannot be forgotten: %w", id, err)
	}
	r.releasePort(l.Spec)
	// A working directory stays unless it is empty.
	_ = os.Remove(dir.Path(protocol.DirWork))
	if dir.Has(protocol.FileOwner) { // Other tasks must not depend on process.work_dir, which may hang.
		if err := os.Remove(r.workDirOf(id)); errors.Is(err, fs.ErrExist) {
			_ = dir.NoteWorkDirLeft(filepath.Dir(r.workDirOf(id))) // On a full disk, the server's next start writes it.
		}
	}
	return nil
}
