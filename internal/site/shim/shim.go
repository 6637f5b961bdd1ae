// Package shim is the process between the server and a task's program (gpupool __shim DIR). It
// outlives the server, captures the program's output, reaps all its descendants and records how it
// ended. There is one shim for each member, and site/shim/protocol is all that it shares with the server.
//
// The shim runs as the server's user, which is root on a shared machine. So does "shutdown", which
// systemd calls. The other subcommands start as that user, and then become the task's user for good:
//
//	enter         sets up the program and executes it (enter.go)
//	home          does the same in a pod that shares the user's home directory (home.go)
//	pack, unpack  read and write the task's working directory (transfer.go)
//
// On Linux the shim finds every descendant. On macOS it ends only the program's process group.
package shim

import (
	"errors"
	"fmt"
	"os"
	"os/signal"
	"runtime"
	"strconv"
	"syscall"
	"time"

	"github.com/gpupool/gpupool/internal/site/proc"
	"github.com/gpupool/gpupool/internal/site/runner"
	"github.com/gpupool/gpupool/internal/site/runner/cgroup"
	"github.com/gpupool/gpupool/internal/site/shim/protocol"
	"github.com/gpupool/gpupool/internal/site/tasklog"
)

// Exit codes of a shell for a program that cannot be executed.
const (
	exitNotExecutable = 126
	exitNotFound      = 127
)

// Main is the shim: it runs the member whose folder is the one argument, stays
// above it until nothing of it is left, and returns the exit code of the shim itself.
func Main(args []string) int {
	// The program is told to die with the thread that started it, so that thread
	// must live as long as the shim.
	runtime.LockOSThread()
	if len(args) == 1 && args[0] == enterCommand {
		return enterMain()
	}
	if len(args) > 0 && args[0] == HomeCommand {
		return homeMain(args[1:])
	}
	if len(args) == 2 && (args[0] == protocol.PackCommand || args[0] == protocol.UnpackCommand) {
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
	s := &shim{dir: protocol.Dir(args[0]), ready: os.NewFile(3, "ready"), descendants: proc.Descendants}
	if err := s.run(); err != nil {
		fmt.Fprintf(os.Stderr, "%s shim: %s\n", time.Now().UTC().Format(time.RFC3339), err)
		return 1
	}
	return 0
}

type shim struct {
	dir        protocol.Dir
	ready      *os.File // nil once told
	launch     protocol.Launch
	log        *tasklog.Writer      // what the program says
	stdin      *inputSink           // where it is told something; nil: nowhere
	calls      chan func()          // for the loop that watches the member
	pid        int                  // of the program, and its process group
	stop       protocol.StopRequest // to end; its Kill is zero while nobody asked
	lastSignal syscall.Signal       // that it got last; 0 = none

	env    []string // of the program
	entry  entry    // how it began, unless that was in a container
	cgroup *cgroup.Group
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
		s.ready.WriteString(protocol.Ready) //nolint:errcheck // whoever started us may be gone
		s.ready.Close()                     //nolint:errcheck // as above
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
	known, err := s.dir.Read(protocol.FileSpec, &s.launch)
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
	s.log = tasklog.NewWriter(string(s.dir), int64(s.launch.LogMaxMiB)<<20, s.launch.LogFiles)
	s.calls, s.execs = make(chan func()), map[int]chan<- runner.Exit{}
	exit := s.runMember(signals)
	exit.Ended = time.Now()
	err = s.dir.Write(protocol.FileExit, exit)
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
	cg, err := createCgroup(s.launch)
	if err != nil {
		s.log.Printf("limits are not enforced: %s", err)
	}
	s.cgroup = cg
	defer protocol.RemoveFence(s.launch)
	defer os.RemoveAll(protocol.RuntimeDir(s.dir, s.launch)) //nolint:errcheck // What is left holds no GPU.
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
	if err := s.dir.WriteVolatile(protocol.FileState, protocol.ProgramState{PID: s.pid, Since: proc.StartTime(s.pid), Started: time.Now(), Container: s.launch.Container != nil}); err != nil {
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
	var req protocol.StopRequest
	if known, err := s.dir.Read(protocol.FileStop, &req); err != nil || !known {
		return false
	}
	s.stop = req
	return true
}
