package shim

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/gpupool/gpupool/internal/site/proc"
	"github.com/gpupool/gpupool/internal/site/runner"
	"github.com/gpupool/gpupool/internal/site/shim/protocol"
)

// launchContainer starts the program that runs the container.
func (s *shim) launchContainer(std *streams) (code int, err error) {
	c := s.launch.Container
	if c.Refused != "" {
		return exitNotExecutable, errors.New(c.Refused)
	}
	values, err := s.launch.Secrets.Env(s.launch.Spec.Tenant, s.launch.Spec.Secrets)
	if err != nil {
		return exitNotExecutable, err
	}
	os.Remove(c.PIDFile) //nolint:errcheck // none is there
	s.env = protocol.ProgramEnv(s.launch.Spec, []string{"HOME=" + c.Home}, append(values, deviceEnv(s.launch, s.launch.Spec.HasOwnNodes())...))
	spec := c.Devices
	spec.Devices = slices.Clone(spec.Devices)
	spec.Devices[0].Edits.Env = append(slices.Clone(spec.Devices[0].Edits.Env), s.env...) // the file is for root only, and goes with the container
	if err := spec.Write(c.CDI); err != nil {
		return exitNotExecutable, err
	}
	cmd := exec.Command(c.Run[0], c.Run[1:]...) //nolint:noctx // it is what the server said; it outlives it
	cmd.Env = append(os.Environ(), protocol.DirVariable+"="+string(s.dir))
	cmd.SysProcAttr = sysProcAttr(nil)
	std.attach(cmd)
	cmd.Dir = string(s.dir) // where conmon leaves word that the kernel killed for the memory limit: podman 4 does not look there
	if err := cmd.Start(); err != nil {
		return exitNotExecutable, fmt.Errorf("containers cannot be run: %w; install podman, or set podman.command", err)
	}
	s.pid = cmd.Process.Pid // reaped by watch, not by cmd
	return 0, nil
}

// containerInit is the pid of the container's init; 0 before there is one and after its end. It is
// believed only while it is below the shim: a number may be another's by now.
func (s *shim) containerInit() int {
	if pid := proc.ReadInt(s.launch.Container.PIDFile); pid > 0 && slices.Contains(proc.Below(os.Getpid()), pid) {
		return pid
	}
	return 0
}

// runtimeExitedEarly reports whether what ran the container ended before that did, or before it was made:
// podman run exits with 0 when it is told to end.
func (s *shim) runtimeExitedEarly(exit runner.Exit) bool {
	return s.containerInit() != 0 || exit.Code == 0 && proc.ReadInt(s.launch.Container.PIDFile) == 0
}

// signalContainer signals every process in the container but its init, which would pass
// it on to the first of them a second time. Its init is only killed, and with it the
// kernel kills all that is inside. It is false when the program has not begun yet and
// may do so any moment.
func (s *shim) signalContainer(sig syscall.Signal) bool {
	if proc.ReadInt(s.launch.Container.PIDFile) == 0 { // it is being made: no program runs yet
		if sig != syscall.SIGKILL {
			sig = syscall.SIGTERM
		}
		s.signalRuntime(sig)
		return true
	}
	init := s.containerInit()
	switch {
	case init == 0 && sig != syscall.SIGKILL && !s.reaped && syscall.Kill(proc.ReadInt(s.launch.Container.PIDFile), 0) == nil:
		return false // it is between the parents that it had and this one: nobody's child, for a moment
	case init == 0: // it has ended, and what ran it cleans up
		if sig == syscall.SIGKILL && !s.stop.Kill.IsZero() && time.Since(s.stop.Kill) > protocol.RemoveTimeout {
			s.signalRuntime(sig)
		}
		return true
	case sig == syscall.SIGKILL:
		syscall.Kill(init, sig) //nolint:errcheck // gone already, then
		return true
	}
	inside := proc.Below(init)
	if s.leaderOnly(sig) {
		inside = inside[:min(1, len(inside))] // the nearest come first
	}
	for _, pid := range inside {
		syscall.Kill(pid, sig) //nolint:errcheck // gone already, then
	}
	return len(inside) > 0
}

// signalRuntime signals what runs the container.
func (s *shim) signalRuntime(sig syscall.Signal) {
	if !s.reaped {
		syscall.Kill(s.pid, sig) //nolint:errcheck // gone already, then
	}
}

// finishContainer removes the container, and sets right how it ended: what ran it says so in
// a shell's way only.
func (s *shim) finishContainer(exit *runner.Exit, said string) {
	c := s.launch.Container
	switch made := proc.ReadInt(c.PIDFile) != 0; {
	case !made && !s.stop.Kill.IsZero() && exit.Signal == "": // what makes it ends in its own way when it is told to
		*exit = runner.Exit{Code: 128 + int(syscall.SIGTERM), Signal: "SIGTERM"}
	case !made && exit.Code == exitNotExecutable && strings.Contains(said, "workdir "):
		s.log.Printf("the working directory %s is not there in the image: give another --dir", s.launch.Spec.Dir)
	case made && exit.Signal != "":
		exit.Lost = "what ran its container was killed by " + exit.Signal
	case made:
		s.decodeExitCode(exit, said)
	}
	if exit.OOM = exit.OOM && exit.Code != 0 || s.dir.Has(protocol.FileOOM); !exit.OOM && exit.Code == 128+int(syscall.SIGKILL) {
		out, err := protocol.RunBounded(c.Killed)
		exit.OOM = err == nil && strings.TrimSpace(out) == "true"
	}
	if out, err := protocol.RunBounded(c.Remove); err != nil {
		fmt.Fprintf(os.Stderr, "the container cannot be removed: %s: %s\n", err, out)
	}
	os.Remove(c.CDI) //nolint:errcheck // Forget tries again
}

// decodeExitCode reads an exit code as a shell gives it.
func (s *shim) decodeExitCode(exit *runner.Exit, said string) {
	if n := exit.Code - 128; exit.Signal == "" && n > 0 && n < 32 {
		exit.Signal = unix.SignalName(syscall.Signal(n))
	}
	// catatonit, the init that podman puts into containers, exits with 1 when there is no
	// program to execute.
	if exit.Code == 1 && strings.Contains(said, "ERROR (catatonit:") {
		switch {
		case strings.Contains(said, "failed to exec pid1: No such file"):
			exit.Code = exitNotFound
			s.log.Printf("%s: not found in the image", s.launch.Spec.Command[0])
		case strings.Contains(said, "failed to exec pid1:"):
			exit.Code = exitNotExecutable
			s.log.Printf("%s: not executable in the image", s.launch.Spec.Command[0])
		}
	}
}
