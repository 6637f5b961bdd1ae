package shim

import (
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/gpupool/gpupool/internal/site/proc"
	"github.com/gpupool/gpupool/internal/site/runner"
	"github.com/gpupool/gpupool/internal/site/shim/protocol"
)

// hangUpGrace is the time between SIGHUP and SIGKILL for a command whose caller has disconnected.
const hangUpGrace = 10 * time.Second

// execVariable is an environment variable that is set to a random value for each command, so that all of the command's
// processes can be found.
const execVariable = "GPUPOOL_EXEC"

// execProcess is a command that runs inside a task member (one rank of a task), as with gpupool exec.
type execProcess struct {
	runner.Exec
	*streams
	marker  string   // the value of execVariable
	envFile *os.File // the container runtime's --env-file; nil outside a container
	pid     int      // of the command or, for a container, of the runtime's exec command
}

// exec serves a request to run a command inside the task member that this shim supervises. The command runs until it
// exits, the caller disconnects, or the member ends. The caller gets two responses on c: first the descriptors of the
// command's streams, and then its exit status. rest is the remaining input of c, which only reveals a disconnection.
func (s *shim) exec(c *net.UnixConn, rest io.Reader, x runner.Exec) error {
	std, err := newStreams(true /* stdin */, true /* split */, x.Terminal, s.launch.User)
	if err != nil {
		return err
	}
	p := &execProcess{Exec: x, streams: std, marker: rand.Text()}
	exited := make(chan runner.Exit, 1)
	s.inLoop(func() {
		p.pid, err = s.startExec(p)
		if err == nil {
			s.execs[p.pid] = exited
		}
	})
	p.closeProgramEnds()
	defer p.close()
	defer p.envFile.Close()
	if err != nil {
		protocol.Respond(c, protocol.Response{RefusalReason: err.Error(), Exit: &runner.Exit{Code: exitCodeOf(err)}})
		return nil
	}
	files := []*os.File{p.in}
	if !p.terminal {
		files = append(files, p.out, p.err)
	}
	protocol.Respond(c, protocol.Response{}, files...)
	p.close() // The caller now has its own copies.
	select {
	case exit := <-exited:
		// A caller that disconnects closes the streams too, so this exit can be the first sign of it. In a container it
		// is the runtime's exit, and a signal that kills the runtime leaves the command running.
		runtimeKilled := s.inContainer() && exit.Signal != ""
		if delivered := protocol.Respond(c, protocol.Response{Exit: &exit}); delivered && !runtimeKilled {
			return nil
		}
	case <-disconnected(rest):
	}
	s.inLoop(func() { s.hangUp(p) })
	time.Sleep(hangUpGrace)
	s.inLoop(func() { s.killExec(p) })
	return nil
}

// hangUp sends SIGHUP to all processes of a command: to its process group, and to those that carry its marker.
func (s *shim) hangUp(p *execProcess) {
	if s.execs[p.pid] != nil && !s.inContainer() { // Once it is reaped, its pid may be reused.
		proc.Signal(syscall.SIGHUP, -p.pid)
	}
	proc.Signal(syscall.SIGHUP, proc.WithEnv(execVariable, p.marker)...)
}

// killExec kills a command that has outlasted SIGHUP, and outside a container its process group. Its other processes
// are spared, because it may have left them running on purpose, as with nohup.
func (s *shim) killExec(p *execProcess) {
	if !s.inContainer() {
		if s.execs[p.pid] != nil {
			proc.Signal(syscall.SIGKILL, -p.pid)
		}
		return
	}
	// The command is the topmost of its processes that the container's init has not adopted. Its death makes its
	// children topmost, so read the parents first and the orphans after them, and signal last.
	marked := proc.WithEnv(execVariable, p.marker)
	topmost := slices.DeleteFunc(slices.Clone(marked), func(pid int) bool {
		parent, _ := proc.Parent(pid)
		return slices.Contains(marked, parent)
	})
	adopted := proc.ScanDescendants(s.containerInit())
	proc.Signal(syscall.SIGKILL, slices.DeleteFunc(topmost, func(pid int) bool { return slices.Contains(adopted, pid) })...)
}

// startExec starts a command with the user, directory, environment and cgroup or container of the member's
// program. The loop in wait reaps it.
func (s *shim) startExec(p *execProcess) (pid int, err error) {
	suspended := proc.State(s.childPID) == "T" // The state T means stopped by a signal.
	if s.childReaped || suspended {
		return 0, errors.New("the task is parked or stopping: try again when it runs")
	}
	env := slices.Concat(s.env, p.Env, []string{execVariable + "=" + p.marker})
	c := s.launch.Container
	if c == nil {
		e := s.execSpec
		e.Command = p.Command
		e.Env = protocol.DedupEnv(env)
		// The command may use sudo only if both the submitter and this caller are the local Unix user.
		e.SubmittedLocally = e.SubmittedLocally && p.LocalUser
		return e.launchViaEnter(p.attach(&exec.Cmd{SysProcAttr: sysProcAttr(s.cgroup)}))
	}
	if err := p.writeEnvFile(string(s.dir), env); err != nil {
		return 0, err
	}
	flags := []string{"--env-file", fmt.Sprintf("/proc/%d/fd/%d", os.Getpid(), p.envFile.Fd())}
	if p.terminal {
		flags = append(flags, "--tty")
	}
	cmd := s.runtimeCommand(slices.Concat(c.Exec, flags, []string{c.Name}, p.Command), p.streams)
	if err := cmd.Start(); err != nil {
		return 0, fmt.Errorf("%s cannot be executed: %w", p.Command[0], err)
	}
	return cmd.Process.Pid, nil
}

// writeEnvFile writes an environment to an unlinked file, which no other user can find. The format has
// no way to express a value with a newline, so those are left out.
func (p *execProcess) writeEnvFile(dir string, env []string) (err error) {
	if p.envFile, err = os.CreateTemp(dir, ".env-*"); err != nil {
		return err
	}
	_ = os.Remove(p.envFile.Name()) // If it stays, only the server's user can read it.
	env = slices.DeleteFunc(env, func(kv string) bool { return strings.Contains(kv, "\n") })
	_, err = fmt.Fprintln(p.envFile, strings.Join(env, "\n"))
	return err
}
