package worker

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/fsutil"
	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/models/modelfile"
	"github.com/gpupool/gpupool/internal/models/prepare"
	"github.com/gpupool/gpupool/internal/models/worker/protocol"
	"github.com/gpupool/gpupool/internal/site/people"
	"github.com/gpupool/gpupool/internal/site/proc"
	"github.com/gpupool/gpupool/internal/site/program"
)

const (
	probeTimeout = 20 * time.Second // for one request to an engine that is starting
	killAfter    = 5 * time.Second  // between SIGINT and SIGKILL
)

// process is a started engine with all its child processes. Any goroutine may use it.
type process struct {
	kind            engine.Kind
	command         engine.Command
	healthPath      string
	texts           []engine.Text
	hasDiskCache    bool
	port            int
	portReservation io.Closer // keeps other workers off the port
	client          *engine.Client
	cmd             *exec.Cmd
	output          *output
	hungPath        func() string                 // returns a path of its own that does not respond, or ""
	exited          chan struct{}                 // closed once its first process has exited
	dir             string                        // working directory
	scratch         string                        // temporary directory, which only its user can enter
	named           atomic.Bool                   // NVML has shown GPU memory under one of its PIDs
	inconclusive    atomic.Bool                   // its last check timed out or was cancelled, and is still due
	probed          atomic.Bool                   // its start got as far as the probe
	probeTokens     atomic.Int64                  // prompt tokens of the worker's own requests
	user            *work.User                    // nil is the worker's own
	knownPIDs       atomic.Pointer[[]int]         // its processes when it was last measured
	pastPIDs        sync.Map                      // the set of its processes that have held GPU memory, or lived until its stop
	listener        atomic.Pointer[proc.Listener] // the socket on which the engine was last found listening

	// These are for an external engine, which runs outside the command's processes, as in a container (external.go).
	stopCommand  []string
	container    *engine.Container
	label        string       // of the container; "" if it could not be given one
	containerPID atomic.Int64 // of the container's first process; 0 until it is found
	relay        atomic.Pointer[net.TCPListener]
}

// launch starts an engine on a port of its own, unless ctx ends first. It runs beside the worker's loop, and takes over the
// port's reservation.
func (w *worker) launch(ctx context.Context, e protocol.Engine, setup engine.Setup, port int, reservation io.Closer) (_ *process, err error) {
	defer func() {
		if err != nil {
			reservation.Close() //nolint:errcheck // Nothing was written, and it may be closed already.
		}
	}()
	p, err := w.newProcess(e, port, reservation)
	if err != nil {
		return nil, err
	}
	setup.DiskCacheName = engine.DiskCacheName(e.APIKey, fmt.Sprint(e.Launch, " ", p.uid()))
	err = people.As(p.user, func() error { return p.writeFiles(setup) })
	if err = cmp.Or(err, ctx.Err()); err == nil {
		started := make(chan error)
		go people.As(nil, func() error { p.run(ctx, started); return nil }) //nolint:errcheck // Without a user, it cannot fail.
		err = <-started
	}
	if err != nil {
		p.cleanUp()
		return nil, err
	}
	return p, nil
}

// newProcess checks an engine's definition, and resolves its user, directory and environment. It starts nothing.
func (w *worker) newProcess(e protocol.Engine, port int, reservation io.Closer) (*process, error) {
	kind, err := engine.Find(e.Kind)
	switch {
	case err != nil:
		return nil, err
	case len(e.Command) == 0:
		return nil, errors.New("the model has no command")
	case e.APIKey == "":
		return nil, errors.New("the model has no API key, so every user of the host could reach its engine")
	}

	user, env, err := resolveUser(e)
	if err != nil {
		return nil, err
	}
	if len(e.Secrets) > 0 {
		secrets, err := protocol.Open(w.key, e.SealedSecrets)
		if err != nil {
			return nil, fmt.Errorf("one of its secrets %s is not set: gpupool secrets set NAME --tenant models", e.Secrets)
		}
		env = append(env, secrets...)
	}

	dir := filepath.Join(fsutil.OrMemory(scratchDir(user), 16<<20), "gpupool-engine-"+rand.Text())
	p := &process{
		kind:            kind,
		texts:           e.Texts,
		healthPath:      cmp.Or(e.HealthPath, kind.HealthPath),
		port:            port,
		portReservation: reservation,
		exited:          make(chan struct{}),
		client:          &engine.Client{BaseURL: "http://127.0.0.1:" + strconv.Itoa(port), Key: e.APIKey},
		dir:             e.Dir,
		scratch:         dir,
		user:            user,
		stopCommand:     e.StopCommand,
		hungPath:        func() string { return w.hungPath(e) },
		container:       engine.FindContainer(e.Command),
	}
	if user != nil { // That user cannot enter the worker's directory.
		p.dir = cmp.Or(e.Dir, dir)
	}
	env = slices.Concat(env, expand(e.Env, "PORT", strconv.Itoa(port)), deviceEnv(e.Placement), []string{"PORT=" + strconv.Itoa(port)})
	if d := e.Download; d.Path != "" && modelfile.IsIncomplete(d.Path) { // See withFetch.
		env = append(env, prepare.JobVariable+"="+d.Job)
	}
	p.command = engine.Command{Args: e.Command, Env: env, Dir: filepath.Join(dir, "files")}
	p.output = &output{log: w.o.Log, model: e.ReplicaName}
	return p, nil
}

// scratchDir returns the directory for an engine's temporary files. It prefers the task's scratch directory, which the
// shim (the task's supervisor) removes even if the worker is killed. In a container that directory is not visible, but
// the container's own temporary directory is removed with it.
func scratchDir(user *work.User) string {
	if user != nil { // Other users may have no access to the scratch directory or $TMPDIR.
		return "/tmp"
	}
	dir := os.Getenv(program.ScratchVariable)
	if _, err := os.Stat(dir); err != nil { //nolint:gosec // The shim sets the variable.
		return os.TempDir()
	}
	return dir
}

// writeFiles completes the engine's command, and writes the files that it is given. It runs as the engine's user.
func (p *process) writeFiles(setup engine.Setup) error {
	if c := p.container; c != nil && c.Image != "" {
		p.label = "gpupool.engine=" + rand.Text()
		setup.Label = p.label
		if p.kind.IsKnown() && c.Name() != "" && strings.Contains(fmt.Sprint(p.stopCommand), c.Name()) {
			p.stopCommand = nil // This container does not get that name, so one that has it is somebody else's.
		}
	}
	if err := p.prepare(setup); err != nil {
		return err
	}
	p.output.optional = p.command.Optional
	if len(p.command.Files) > 0 || p.user != nil || p.hasDiskCache {
		// A container may have any user. It mounts the inner directory, which the outer one hides from the host's users.
		if err := cmp.Or(os.Mkdir(p.scratch, 0o700), os.Mkdir(p.command.Dir, 0o700), os.Chmod(p.command.Dir, 0o755)); err != nil { //nolint:gosec // See above.
			return err
		}
	}
	for name, text := range p.command.Files { // map order is irrelevant: the iterations are independent
		path := filepath.Join(p.command.Dir, name)
		if err := cmp.Or(os.WriteFile(path, []byte(text), 0o600), os.Chmod(path, 0o644)); err != nil { //nolint:gosec // See above.
			return err
		}
	}
	return makeDiskCache(p.command, p.dir, setup.Key, p.uid())
}

// run starts the engine, and sends the outcome to started. It then waits for the engine's exit, because the engine is
// killed when this thread ends.
func (p *process) run(ctx context.Context, started chan<- error) {
	var err error
	p.cmd, err = p.spawn(ctx, expand(withFetch(p.command), "PORT", strconv.Itoa(p.port)), p.output, p.output)
	if started <- err; err != nil {
		return
	}
	p.cmd.Wait()                                 //nolint:errcheck // exitError reads the outcome from ProcessState
	for proc.Alive(int(p.containerPID.Load())) { // A preemption, or a restart of the daemon, may end only the client.
		time.Sleep(100 * time.Millisecond)
	}
	p.output.flush()
	close(p.exited)
}

// expand fills in a variable, written as $NAME or ${NAME}.
func expand(words []string, name, value string) (expanded []string) {
	replacer := strings.NewReplacer("${"+name+"}", value, "$"+name, value)
	for _, word := range words {
		expanded = append(expanded, replacer.Replace(word))
	}
	return expanded
}

func (p *process) pids() []int { return proc.Group(p.cmd.Process.Pid) }

func (p *process) rememberPIDs(pids ...int) {
	for _, pid := range pids {
		p.pastPIDs.Store(pid, true)
	}
}

// quickPIDs is a cheaper pids that starts from knownPIDs instead of scanning all processes on the host. It misses only
// a process that was orphaned since the engine was last measured.
func (p *process) quickPIDs() (all []int) {
	known := p.knownPIDs.Load()
	if known == nil {
		return p.pids()
	}
	for _, pid := range *known {
		if stat := proc.Stat(pid); stat != nil && stat.PGRP == p.cmd.Process.Pid && !slices.Contains(all, pid) {
			all = append(append(all, pid), proc.Descendants(pid)...)
		}
	}
	return slices.DeleteFunc(all, func(pid int) bool { return !proc.Alive(pid) })
}

// exitError describes an exit that the worker did not cause. Call it after exited is closed.
func (p *process) exitError() error {
	err := fmt.Errorf("the engine exited (%s); %s", p.cmd.ProcessState, p.output.summary())
	if code := p.cmd.ProcessState.ExitCode(); code == 126 || code == 127 { // A shell could not run or find the program.
		return permanentError{err}
	}
	return err
}

// stop ends all the engine's processes, and returns once they have exited. If graceful is set and they
// are not frozen by SIGSTOP, they get SIGINT first. Otherwise they are killed at once.
func (p *process) stop(graceful bool) {
	group := p.cmd.Process.Pid
	if p.isExternal() {
		syscall.Kill(-group, syscall.SIGCONT) //nolint:errcheck // A frozen client could hold its container's lock.
		p.runStopCommand()
		p.stopContainer()
		proc.Signal(syscall.SIGKILL, p.containerPIDs()...) // The daemon may be down.
		p.containerPID.Store(0)
		graceful = true // The container CLI may forward the signal.
	}
	if state := proc.State(group); graceful && state != "" && state != "T" { // State T means stopped by a signal.
		syscall.Kill(-group, syscall.SIGINT) //nolint:errcheck // already gone
		select {
		case <-p.exited:
		case <-time.After(killAfter):
		}
	}
	p.kill()
	p.stopContainer() // Again: the container CLI may still have been creating it.
	p.cleanUp()
}

// kill waits until SIGKILL has ended the engine's processes, unless one of its paths hangs. The kernel may then keep them
// until the mount is back, but they never run again, and the caller still waits for their GPU memory.
func (p *process) kill() {
	probeAt := time.Now().Add(killAfter)
	isStuck := func() bool {
		if time.Now().Before(probeAt) {
			return false
		}
		probeAt = time.Now().Add(killAfter)
		return p.hungPath() != ""
	}
	for pids := p.pids(); len(pids) > 0; pids = p.pids() {
		if proc.Signal(syscall.SIGKILL, pids...); isStuck() {
			return
		}
		time.Sleep(time.Millisecond)
	}
	syscall.Kill(-p.cmd.Process.Pid, syscall.SIGKILL) //nolint:errcheck // for systems that do not list processes
	for !isStuck() {
		select {
		case <-p.exited:
			return
		case <-time.After(killAfter):
		}
	}
}

// cleanUp does not wait long for the disk, because another model may be waiting for the end of this engine.
func (p *process) cleanUp() {
	p.portReservation.Close()                                           //nolint:errcheck // nothing was written
	_, _ = fsutil.Try(new(fsutil.Guard), launchPatience, func() error { // It is a temporary directory.
		return people.As(p.user, func() error { return os.RemoveAll(p.scratch) })
	})
}
