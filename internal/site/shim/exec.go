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
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/gpupool/gpupool/internal/site/proc"
	"github.com/gpupool/gpupool/internal/site/runner"
	"github.com/gpupool/gpupool/internal/site/shim/protocol"
)

// hangUpGrace is the time between SIGHUP and SIGKILL of a program whose caller has left.
const hangUpGrace = 10 * time.Second

// execVariable marks the processes of a program that runs beside a member's own.
const execVariable = "GPUPOOL_EXEC"

// execProcess is a program that runs beside the member's own.
type execProcess struct {
	runner.Exec
	*streams
	mark string // in the environment of its processes

	env *os.File // its environment, for what runs it in a container; nil elsewhere

	pid   int // what runs it, where the member has a container
	ended chan runner.Exit
}

// exec runs another program where the member's runs, for as long as whoever asked for it
// stays. It ends with the member at the latest.
func (s *shim) exec(c *net.UnixConn, rest io.Reader, x runner.Exec) error {
	std, err := newStreams(true, true, x.Terminal, s.launch.User)
	if err != nil {
		return err
	}
	p, code := &execProcess{Exec: x, streams: std, mark: rand.Text(), ended: make(chan runner.Exit, 1)}, 0
	s.inLoop(func() {
		if code, err = s.startExec(p); err == nil {
			s.execs[p.pid] = p.ended
		}
	})
	p.closeProgramEnds()
	defer p.close()
	defer p.env.Close()
	if err != nil {
		protocol.Respond(c, protocol.Response{Refused: err.Error(), Exit: &runner.Exit{Code: code}})
		return nil
	}
	files := []*os.File{p.in}
	if !p.terminal {
		files = append(files, p.out, p.err)
	}
	protocol.Respond(c, protocol.Response{}, files...)
	p.close()
	gone := make(chan struct{})
	go func() {
		defer close(gone)
		io.Copy(io.Discard, rest) //nolint:errcheck // until it has left
	}()
	select {
	case exit := <-p.ended:
		protocol.Respond(c, protocol.Response{Exit: &exit})
	case <-gone:
		s.hangUp(p, syscall.SIGHUP)
		time.Sleep(hangUpGrace)
		s.hangUp(p, syscall.SIGKILL)
	}
	return nil
}

// hangUp signals a program beside, as a terminal does that is closed. What it left running on
// purpose (nohup) is not killed.
func (s *shim) hangUp(p *execProcess, sig syscall.Signal) {
	s.inLoop(func() {
		if s.execs[p.pid] != nil && s.launch.Container == nil { // else the number may be another's
			syscall.Kill(-p.pid, sig) //nolint:errcheck // gone already, then
		}
		theirs := proc.WithEnv(execVariable, p.mark)
		for _, pid := range theirs {
			st := proc.Stat(pid)
			first := len(st) > 1 && !slices.ContainsFunc(theirs, func(parent int) bool { return st[1] == strconv.Itoa(parent) })
			if sig != syscall.SIGKILL || first && s.launch.Container != nil {
				syscall.Kill(pid, sig) //nolint:errcheck // gone already, then
			}
		}
	})
}

// startExec starts a program as the member's own was: as the same user, in the same folder,
// with the same environment, in the same control group or container. On failure code is what
// a shell would exit with.
func (s *shim) startExec(p *execProcess) (code int, err error) {
	if st := proc.Stat(s.pid); s.reaped || len(st) > 0 && st[0] == "T" {
		return exitNotExecutable, errors.New("the task is parked or stopping: try again when it runs")
	}
	env := append(append(slices.Clip(s.env), p.Env...), execVariable+"="+p.mark)
	if s.launch.Container == nil {
		e, cmd := s.entry, &exec.Cmd{SysProcAttr: sysProcAttr(s.cgroup)}
		e.Command, e.Env, e.Typed = p.Command, protocol.DedupEnv(env), e.Typed && p.Typed
		p.attach(cmd)
		if code, err = e.launchViaEnter(cmd); err == nil {
			p.pid = cmd.Process.Pid // reaped by watch, not by cmd
		}
		return code, err
	}
	file, err := envFile(string(s.dir), env)
	if err != nil {
		return exitNotExecutable, err
	}
	cmd := execCommand(s.launch.Container, p, file)
	p.env, cmd.Dir = file, string(s.dir)
	p.attach(cmd)
	if err := cmd.Start(); err != nil {
		return exitNotExecutable, fmt.Errorf("%s cannot be executed: %w", p.Command[0], err)
	}
	p.pid = cmd.Process.Pid // as above
	return 0, nil
}

// envFile is an environment in a file without a name, which nobody else finds. A value of
// several lines cannot be said in it, and is left out.
func envFile(dir string, env []string) (*os.File, error) {
	f, err := os.CreateTemp(dir, ".env-*")
	if err != nil {
		return nil, err
	}
	os.Remove(f.Name()) //nolint:errcheck // it is only for root, and goes with the folder
	for _, kv := range env {
		if !strings.Contains(kv, "\n") && err == nil {
			_, err = fmt.Fprintln(f, kv)
		}
	}
	if err != nil {
		f.Close() //nolint:errcheck // of no use
		return nil, err
	}
	return f, nil
}

// execCommand is the command that runs another program in the container.
func execCommand(c *protocol.Container, p *execProcess, env *os.File) *exec.Cmd {
	args := append(slices.Clone(c.Exec), "--env-file", fmt.Sprintf("/proc/%d/fd/%d", os.Getpid(), env.Fd()))
	if p.terminal {
		args = append(args, "--tty")
	}
	args = append(append(args, c.Name), p.Command...)
	cmd := exec.Command(args[0], args[1:]...) //nolint:noctx // ended when whoever asked leaves
	cmd.SysProcAttr = sysProcAttr(nil)
	return cmd
}
