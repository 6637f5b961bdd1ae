package process

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/driver"
	"github.com/gpupool/gpupool/internal/site/proc"
	"github.com/gpupool/gpupool/internal/site/runner"
)

// Ready is what the shim says on descriptor 3 once Start may return: the member
// runs, or has ended, or another shim has it.
const Ready = "ok"

// Exit codes of a shell for a program that cannot be executed.
const (
	exitNotExecutable = 126
	exitNotFound      = 127
)

// ShimMain is the shim: it runs the member whose folder is the one argument, stays
// above it until nothing of it is left, and returns the exit code of the shim itself.
func ShimMain(args []string) int {
	// The program is told to die with the thread that started it, so that thread
	// must live as long as the shim.
	runtime.LockOSThread()
	if len(args) == 1 && args[0] == enterCommand {
		return enterMain()
	}
	if len(args) > 0 && args[0] == HomeWord {
		return homeMain(args[1:])
	}
	if len(args) == 2 && (args[0] == PackCommand || args[0] == UnpackCommand) {
		return transferMain(args[0], args[1])
	}
	if len(args) == 2 && args[0] == shutdownCommand {
		return shutdownMain(args[1])
	}
	if len(args) != 1 {
		fmt.Fprintln(os.Stderr, "this command is gpupool's own: it is run for each task, by gpupool serve")
		return 2
	}
	closeOnExec() // what came from the server open is not for the program
	s := &shim{dir: Dir(args[0]), ready: os.NewFile(3, "ready"), descendants: proc.Descendants}
	if err := s.run(); err != nil {
		fmt.Fprintf(os.Stderr, "%s shim: %s\n", time.Now().UTC().Format(time.RFC3339), err)
		return 1
	}
	return 0
}

type shim struct {
	dir        Dir
	ready      *os.File // nil once told
	launch     Launch
	log        *Writer        // what the program says
	stdin      *inputSink     // where it is told something; nil: nowhere
	calls      chan func()    // for the loop that watches the member
	pid        int            // of the program, and its process group
	stop       StopRequest    // to end; its Kill is zero while nobody asked
	lastSignal syscall.Signal // that it got last; 0 = none

	env    []string // of the program
	entry  Entry    // how it began, unless that was in a container
	cgroup *Group
	execs  map[int]chan<- runner.Exit // programs that run beside it, by their pids

	descendants func(root int) []int // proc.Descendants; a test counts the calls

	overEntitlement bool // it uses more host memory than it is entitled to
	mpsTerminated   bool // its MPS clients were terminated for SIGKILL

	reaped       bool // pid is no more
	shuttingDown bool // it was told to end from outside gpupool, as when the machine goes down
}

// notifyReady lets Start return.
func (s *shim) notifyReady() {
	if s.ready != nil {
		s.ready.WriteString(Ready) //nolint:errcheck // whoever started us may be gone
		s.ready.Close()            //nolint:errcheck // as above
		s.ready = nil
	}
}

func (s *shim) run() error {
	signals := make(chan os.Signal, 8)
	// Heard and dropped, not ignored: what is ignored here would be ignored by the
	// program too, and some of these may be what tells it to save its work.
	signal.Notify(make(chan os.Signal, 1), syscall.SIGHUP, syscall.SIGINT, syscall.SIGPIPE, syscall.SIGUSR2)
	signal.Notify(signals, syscall.SIGUSR1, syscall.SIGTERM)
	lock, err := s.dir.Lock()
	if err != nil {
		return err
	}
	if lock == nil { // another shim has the member
		s.notifyReady()
		return nil
	}
	defer runtime.KeepAlive(lock)
	if err := lock.Truncate(0); err != nil {
		return err
	}
	if _, err := lock.WriteString(strconv.Itoa(os.Getpid())); err != nil {
		return err
	}
	known, err := s.dir.Read(FileSpec, &s.launch)
	if err != nil || !known {
		return errors.Join(err, errors.New("there is no spec"))
	}
	mine, err := s.dir.Claim()
	if err != nil {
		return err
	}
	if !mine { // it ran before
		s.notifyReady()
		return nil
	}
	s.log = &Writer{dir: s.dir, size: int64(s.launch.LogMaxMiB) << 20, keep: s.launch.LogFiles}
	s.calls, s.execs = make(chan func()), map[int]chan<- runner.Exit{}
	exit := s.runMember(signals)
	exit.Ended = time.Now()
	err = s.dir.Write(FileExit, exit)
	s.notifyReady()
	return err
}

// runMember runs the program and returns how it ended, when nothing of it is left.
func (s *shim) runMember(signals <-chan os.Signal) runner.Exit {
	defer s.log.Close()
	if s.readStopRequest() {
		return runner.Exit{Code: 128 + int(syscall.SIGTERM), Signal: "SIGTERM"}
	}
	becomeSubreaper()
	cg, err := Create(s.launch)
	if err != nil {
		s.log.Printf("limits are not enforced: %s", err)
	}
	s.cgroup = cg
	defer RemoveFence(s.launch)
	defer os.RemoveAll(RuntimeDir(s.dir, s.launch)) //nolint:errcheck // What is left holds no GPU.
	start := s.launchProcess
	if s.launch.Container != nil {
		start = s.launchContainer
	}
	std, err := newStreams(s.launch.Spec.Stdin, s.launch.Spec.Split, s.launch.Spec.Terminal, s.launch.User)
	code := exitNotExecutable
	if err == nil {
		if std.in != nil {
			s.stdin = &inputSink{to: std.in, terminal: std.terminal}
		}
		if err := s.listen(); err != nil {
			fmt.Fprintln(os.Stderr, "socket:", err) // it runs all the same; nobody can be connected to it
		}
		defer s.hintOnRead(std)()
		code, err = start(std)
		std.closeProgramEnds()
	}
	if err != nil {
		std.close()
		cg.Destroy()
		return s.cannot(code, err)
	}
	said := s.captureOutput(std)
	if err := s.dir.WriteVolatile(FileState, ProgramState{PID: s.pid, Since: proc.StartTime(s.pid), Started: time.Now(), Container: s.launch.Container != nil}); err != nil {
		fmt.Fprintln(os.Stderr, "state:", err) // it runs all the same; only its pid cannot be shown
	}
	s.notifyReady()
	exit := s.wait(signals, reapChildren())
	if s.launch.Container == nil {
		exit.Used = childrenUsage()
	}
	if exit.Code != 0 && s.stop.Kill.IsZero() {
		s.shuttingDown = receivesSIGTERM(signals)
	}
	end := said()
	std.close()
	exit.OOM = cg.OOMKilled()
	if s.launch.Container != nil {
		s.finishContainer(&exit, end)
	}
	if exit.OOM && s.launch.Spec.MemoryMiB == 0 {
		s.log.Printf("the host ran out of memory, and the kernel killed this task: reserve what it needs with --memory")
	}
	cg.Destroy()
	exit.Down = s.shuttingDown
	return exit
}

// receivesSIGTERM reports whether the shim is told to end, too, just after its program was: then
// everything on the machine is.
func receivesSIGTERM(signals <-chan os.Signal) bool {
	select {
	case sig := <-signals:
		return sig == syscall.SIGTERM
	case <-time.After(100 * time.Millisecond):
		return false
	}
}

// cannot says in the member's log why its program was not executed.
func (s *shim) cannot(code int, err error) runner.Exit {
	s.log.Printf("%s", err)
	return runner.Exit{Code: code}
}

// readStopRequest reads whether the member shall end, and remembers how and until when.
func (s *shim) readStopRequest() bool {
	var req StopRequest
	if known, err := s.dir.Read(FileStop, &req); err != nil || !known {
		return false
	}
	s.stop = req
	return true
}

// ParseSignal is the signal of a name without SIG; "" is TERM.
func ParseSignal(name string) (syscall.Signal, error) {
	if name == "" {
		return syscall.SIGTERM, nil
	}
	if !slices.Contains(work.Signals(), name) {
		return 0, fmt.Errorf("signal %q is not known: use one of %s", name, strings.Join(work.Signals(), ", "))
	}
	return unix.SignalNum("SIG" + name), nil
}

// launchProcess starts the program; on failure code is what a shell would exit with.
func (s *shim) launchProcess(std *streams) (code int, err error) {
	spec := s.launch.Spec
	// Only here, so that what is secret is nowhere but in the program's environment.
	shell, err := s.launch.Secrets.Shell(spec.Tenant, spec.Shell)
	if err != nil {
		return exitNotExecutable, err
	}
	values, err := s.launch.Secrets.Env(spec.Tenant, spec.Secrets)
	if err != nil {
		return exitNotExecutable, err
	}
	dir := cmp.Or(spec.Dir, shell.Dir)
	e := Entry{Command: spec.Command, Dir: dir, Dirs: s.launch.Dirs, User: s.launch.User, Umask: shell.Umask, Limits: shell.Limits, Typed: shell.Limits != nil}
	if dir == "" {
		e.Dirs = nil
		if e.Dir, err = s.prepareWorkDir(shell.Upload); err != nil {
			return exitNotExecutable, err
		}
	}
	e.Fence = s.setUpFence()
	e.NoSysAdmin = e.Fence != nil && slices.ContainsFunc(spec.GPUs, func(g driver.Device) bool { return g.MIG })
	e.Cores, e.OOMScoreAdj = s.launch.Cores, s.launch.OOMScoreAdj
	inherited, err := s.withRuntimeDir(InheritedEnv(shell, s.launch.User, e.Dir))
	if err != nil {
		return exitNotExecutable, err
	}
	e.Env = environment(string(s.dir), spec, inherited, values, deviceEnv(s.launch, e.Fence != nil))
	s.env, s.entry = e.Env, e
	e.Batch = BatchSetupOf(spec)
	cmd := &exec.Cmd{SysProcAttr: sysProcAttr(s.cgroup)}
	std.attach(cmd)
	if !e.launchDirectly(cmd) {
		if code, err := e.launchViaEnter(cmd); err != nil {
			return code, err
		}
	}
	s.pid = cmd.Process.Pid // reaped by watch, not by cmd
	return 0, nil
}
