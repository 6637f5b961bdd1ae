// Package process runs the members of tasks as local processes, each under a shim (site/shim) that
// outlives the server. This is the server's side, and runs as the server's user: it launches shims,
// talks to them as site/shim/protocol defines, and cleans up after one that was killed.
//
// A member is started at most once and is never orphaned, whichever process is killed at whatever
// moment. It costs one idle shim, and each Wait one connection to that. List reads the directory
// of every member.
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
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/secrets"
	"github.com/gpupool/gpupool/internal/site/people"
	"github.com/gpupool/gpupool/internal/site/proc"
	"github.com/gpupool/gpupool/internal/site/runner"
	"github.com/gpupool/gpupool/internal/site/runner/cgroup"
	"github.com/gpupool/gpupool/internal/site/shim/protocol"
)

// Options of a Runner. Zero values mean the defaults.
type Options struct {
	ShimCommand []string // runs Main with the arguments that follow it; required
	Log         *slog.Logger
	LogMaxMiB   int                      // size at which a log is rotated; default 16
	LogFiles    int                      // rotated logs kept beside the current one; default 3
	KeepLogs    int                      // forgotten members whose output is kept, the newest; default 10,000
	Checkpoint  []string                 // command that moves the GPU memory of a process to main memory and back; see Suspend. Empty: none
	Secrets     secrets.Store            // where the values lie that programs name
	Dirs        []string                 // working directories that processes may have, and what is below them; empty: any
	Users       map[string]people.Person // whom the processes of each tenant run as; takes root
	DefaultUser *people.Person           // those of all other tenants; nil: the server's own user
	Work        string                   // where those who run as another user get their working directories; default /var/lib/gpupool-work
	Boot        string                   // names the time since the machine was started; default what its kernel says. For tests
	Cgroup      string                   // control group (v2) to make members' groups in; default /sys/fs/cgroup/gpupool where that is possible
	Fence       *Fence                   // nil: processes can open every GPU
	UUIDs       bool                     // CUDA_VISIBLE_DEVICES always has UUIDs, never numbers
	Grace       time.Duration            // at shutdown, of members that name none; default 10 s
	NoSuspend   string                   // why no member can be suspended; "" = they can
}

// Runner implements runner.Runner and runner.LogReader over a folder.
type Runner struct {
	root          string
	o             Options
	lostAtStartup map[protocol.Dir]bool // members whose shim was gone when this began: whatever ended the server ended them, too

	forgets atomic.Int64
	gangs   sync.Mutex // held while a gang's port is chosen
	cores   sync.Mutex // held while a member's cores are chosen
}

// pruneEvery is how many members are forgotten between two looks for old logs.
const pruneEvery = 256

// New makes a runner over a folder, which is made if need be. Members that were
// started over the same folder before are known.
func New(root string, o Options) (*Runner, error) {
	if len(o.ShimCommand) == 0 {
		return nil, errors.New("the process runner needs the command of its shim")
	}
	if o.Log == nil {
		o.Log = slog.New(slog.DiscardHandler)
	}
	if o.LogMaxMiB == 0 {
		o.LogMaxMiB = 16
	}
	if o.LogFiles == 0 {
		o.LogFiles = 3
	}
	if o.Boot == "" {
		o.Boot = proc.BootID()
	}
	if o.Work == "" {
		o.Work = defaultWork
	}
	if o.KeepLogs == 0 {
		o.KeepLogs = 10_000
	}
	if err := os.MkdirAll(root, 0o700); err != nil {
		return nil, fmt.Errorf("cannot create the task state directory: %w", err)
	}
	if o.Cgroup == "" {
		var why string
		if o.Cgroup, why = cgroup.DefaultParent(); why != "" {
			o.Log.Warn("CPU and memory limits are counted but not enforced", "why", why)
		}
	}
	if o.Fence != nil {
		var err error
		if o.Fence, err = probeFence(*o.Fence, o.Cgroup); err != nil {
			o.Log.Warn("tasks are not fenced: one that ignores CUDA_VISIBLE_DEVICES can use other tasks' GPUs, and is only warned", "why", err)
		}
	}
	r := &Runner{root: root, o: o, lostAtStartup: map[protocol.Dir]bool{}}
	r.prune()
	err := r.findLost()
	return r, err
}

// Start implements runner.Runner.
func (r *Runner) Start(ctx context.Context, s runner.Spec) error {
	return r.start(ctx, s, nil)
}

// start starts a member, as a process or in a container.
func (r *Runner) start(ctx context.Context, s runner.Spec, c *protocol.Container) error {
	f := protocol.DirOf(r.root, s.ID)
	if f.Has(protocol.FileStarted) {
		return nil
	}
	confinement, err := r.Confine(s)
	if err != nil {
		return err
	}
	s.Grace = cmp.Or(s.Grace, r.o.Grace)
	if err := r.joinGang(&s); err != nil {
		return err
	}
	if s.ID.Member > 0 { // whoever sits before a gang speaks to the first
		s.Stdin, s.Terminal = false, work.Terminal{}
	}
	l := protocol.Launch{Spec: s, Confinement: confinement, LogMaxMiB: r.o.LogMaxMiB, LogFiles: r.o.LogFiles, Container: c, Secrets: r.o.Secrets, Dirs: r.o.Dirs, Boot: r.o.Boot, UUIDs: r.o.UUIDs}
	if c == nil {
		if err := r.setUser(&l); err != nil {
			return err
		}
		r.planFence(&l)
	}
	err = f.Reserve(protocol.FileStop, protocol.FileExit)
	if err == nil {
		err = f.Write(protocol.FileSpec, l)
	}
	if err == nil {
		err = r.launchShim(ctx, f)
	}
	if err == nil || ctx.Err() != nil {
		return err
	}
	// Only who claims may say that it never runs.
	if mine, claimErr := f.Claim(); !mine && claimErr == nil {
		return nil
	}
	os.Remove(f.Path(protocol.FileSpec)) //nolint:errcheck // without it the member is not listed; the claim stands
	return fmt.Errorf("member %s could not be started: %w", s.ID, err)
}

// launchShim starts the shim and returns when it has taken over.
func (r *Runner) launchShim(ctx context.Context, f protocol.Dir) error {
	ready, tell, err := os.Pipe()
	if err != nil {
		return err
	}
	defer ready.Close()
	out, err := os.OpenFile(f.Path(protocol.FileShimLog), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		tell.Close() //nolint:errcheck // never used
		return err
	}
	cmd := exec.Command(r.o.ShimCommand[0], append(r.o.ShimCommand[1:len(r.o.ShimCommand):len(r.o.ShimCommand)], string(f))...) //nolint:noctx // the shim outlives whoever starts it
	cmd.Stdout, cmd.Stderr = out, out
	cmd.ExtraFiles = []*os.File{tell} // descriptor 3
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	err = cmd.Start()
	tell.Close() //nolint:errcheck // the shim has its own
	out.Close()  //nolint:errcheck // the shim has its own
	if err != nil {
		return err
	}
	go cmd.Wait()                                                                //nolint:errcheck // reaps the shim; what it did stands in the folder
	stop := context.AfterFunc(ctx, func() { ready.SetReadDeadline(time.Now()) }) //nolint:errcheck // then the read waits for the shim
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
	said, _ := os.ReadFile(f.Path(protocol.FileShimLog))
	return fmt.Errorf("its shim failed: %s", strings.TrimSpace(string(said[max(0, len(said)-2000):])))
}

// Stop implements runner.Runner.
func (r *Runner) Stop(_ context.Context, id runner.ID, grace time.Duration, signal string) error {
	if _, err := protocol.ParseSignal(signal); err != nil {
		return fmt.Errorf("member %s could not be stopped: %w", id, err)
	}
	f := protocol.DirOf(r.root, id)
	switch {
	case !f.Has(protocol.FileSpec):
		return checkNoOrphans(f)
	case f.Has(protocol.FileExit):
		return nil
	}
	want := protocol.StopRequest{Kill: time.Now().Add(grace), Signal: signal}
	var before protocol.StopRequest
	if known, err := f.Read(protocol.FileStop, &before); err == nil && known && before.Kill.Before(want.Kill) {
		want.Kill = before.Kill
	}
	if err := f.Write(protocol.FileStop, want); err != nil {
		return fmt.Errorf("member %s could not be stopped: %w", id, err)
	}
	if settled, err := r.recordLostExit(f); err != nil || settled {
		return err
	}
	// The shim holds the lock. If it has not said its pid yet it looks at stop.json
	// after it has.
	if pid := f.ShimPID(); pid > 0 {
		if err := syscall.Kill(pid, syscall.SIGUSR1); err != nil && !errors.Is(err, syscall.ESRCH) {
			return fmt.Errorf("the shim of member %s could not be signalled: %w", id, err)
		}
	}
	return nil
}

// Status says where a member stands. A container is starting until its program runs: an image
// may have to be fetched first. One that is not known has ended.
func (r *Runner) Status(id runner.ID) (runner.Status, error) {
	st, known, err := r.status(id)
	if !known {
		st.State = runner.Exited
	}
	f := protocol.DirOf(r.root, id)
	st.Supervisor, st.PollsFile = r, f.Path(protocol.FilePolls)
	if st.State == runner.Running {
		st.Root = rootPID(f)
	}
	return st, err
}

// status says where a member stands; ok is false for one that is not known.
func (r *Runner) status(id runner.ID) (st runner.Status, ok bool, err error) {
	f := protocol.DirOf(r.root, id)
	st = runner.Status{ID: id, State: runner.Starting}
	var p protocol.ProgramState
	if known, err := f.Read(protocol.FileState, &p); err == nil && known {
		st.State, st.PID, st.Started = runner.Running, p.PID, p.Started
		if p.Container {
			if st.PID, st.Started, known = protocol.ContainerPID(f.Path(protocol.FileInit)); !known { // its image may have to be fetched first
				st.State = runner.Starting
			}
		}
	}
	for range 2 {
		var x runner.Exit
		if known, err := f.Read(protocol.FileExit, &x); err != nil {
			return st, true, err
		} else if known {
			st.State, st.Exit, st.PID = runner.Exited, &x, 0
			return st, true, nil
		}
		if !f.Has(protocol.FileSpec) {
			return st, false, nil
		}
		if !f.Has(protocol.FileStarted) {
			return st, true, nil // its shim is on the way, or Start comes again
		}
		if settled, err := r.recordLostExit(f); err != nil || !settled {
			return st, true, err
		}
	}
	return st, true, fmt.Errorf("member %s ended without an exit status", id)
}

// Wait implements runner.Runner.
func (r *Runner) Wait(ctx context.Context, id runner.ID) (runner.Status, error) {
	f := protocol.DirOf(r.root, id)
	for {
		st, known, err := r.status(id)
		switch {
		case err != nil:
			return st, err
		case !known:
			if err := checkNoOrphans(f); err != nil {
				return st, err
			}
			return runner.Status{ID: id, State: runner.Exited, Exit: &runner.Exit{Lost: "the runner does not know it", Ended: time.Now()}}, nil
		case st.State == runner.Exited:
			return st, nil
		}
		end := r.subscribe(ctx, f, protocol.OpEnd)
		err = end.wait()
		end.close()
		if err != nil {
			return runner.Status{ID: id}, err
		}
	}
}

// List implements runner.Runner.
func (r *Runner) List(ctx context.Context) ([]runner.Status, error) {
	entries, err := os.ReadDir(r.root)
	if err != nil {
		return nil, fmt.Errorf("members cannot be listed: %w", err)
	}
	var out []runner.Status
	for _, e := range entries {
		if err := ctx.Err(); err != nil {
			return nil, err
		}
		id, ok := runner.ParseID(e.Name())
		if !ok {
			continue
		}
		st, known, err := r.status(id)
		if err != nil {
			r.o.Log.Warn("cannot look at a member", "member", id.String(), "err", err)
		}
		if known {
			out = append(out, st)
		}
	}
	return out, nil
}

// Forget implements runner.Runner. The claim and the logs stay, so that the member
// never runs again and its output can still be read.
func (r *Runner) Forget(_ context.Context, id runner.ID) error {
	f := protocol.DirOf(r.root, id)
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
	if had, err := f.Read(protocol.FileSpec, &l); err == nil && had && l.Container != nil {
		os.Remove(l.Container.CDI) //nolint:errcheck // the shim removed it, if it could
	}
	for _, name := range []string{protocol.FileSpec, protocol.FileState, protocol.FileStop, "." + protocol.FileStop, protocol.FileLock, protocol.FileExit, "." + protocol.FileExit, protocol.FileInit, protocol.FileOOM, protocol.FileMovable, protocol.FilePolls, protocol.FileSocket} { // the spec first: without it nothing is known
		if err := os.Remove(f.Path(name)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("member %s cannot be forgotten: %w", id, err)
		}
	}
	if info, err := os.Stat(f.Path(protocol.FileShimLog)); err == nil && info.Size() == 0 {
		os.Remove(f.Path(protocol.FileShimLog)) //nolint:errcheck // empty
	}
	for _, dir := range []string{f.Path(protocol.DirWork), r.workDirOf(id)} {
		os.Remove(dir) //nolint:errcheck // stays when there is something in it
	}
	if r.forgets.Add(1)%pruneEvery == 0 {
		r.prune()
	}
	return nil
}

// prune removes what is kept of the members that were forgotten longest ago, with the files that
// they left in a folder of their own. Their claims go too: an epoch is never used
// again, so nobody will ask to start them.
func (r *Runner) prune() {
	entries, err := os.ReadDir(r.root)
	if err != nil {
		return // whoever starts or lists next will be told
	}
	type kept struct {
		runner.ID
		since time.Time // Forget changes the folder last
	}
	var old []kept
	for _, e := range entries {
		id, ok := runner.ParseID(e.Name())
		if !ok || protocol.DirOf(r.root, id).Has(protocol.FileSpec) || !protocol.DirOf(r.root, id).Has(protocol.FileStarted) {
			continue
		}
		if info, err := e.Info(); err == nil {
			old = append(old, kept{id, info.ModTime()})
		}
	}
	slices.SortFunc(old, func(a, b kept) int {
		return cmp.Or(a.since.Compare(b.since), cmp.Compare(a.Task, b.Task), cmp.Compare(a.Epoch, b.Epoch), cmp.Compare(a.Member, b.Member))
	})
	for _, x := range old[:max(0, len(old)-r.o.KeepLogs)] {
		id := x.ID
		if err := errors.Join(os.RemoveAll(string(protocol.DirOf(r.root, id))), os.RemoveAll(r.workDirOf(id))); err != nil {
			r.o.Log.Warn("old output cannot be removed", "member", id.String(), "err", err)
		}
	}
}
