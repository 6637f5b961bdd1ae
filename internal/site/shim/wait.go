package shim

import (
	"cmp"
	"errors"
	"os"
	"runtime"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/proc"
	"github.com/gpupool/gpupool/internal/site/runner"
	"github.com/gpupool/gpupool/internal/site/shim/protocol"
)

// The shim is the process that supervises one member of a task, which is one replica of a gang. The member consists of
// its program (s.childPID) and all descendants. To stop it, the shim sends the stop signal, waits for the grace period,
// and then repeats SIGKILL until no process is left.

// childExit is the wait status of a child of the shim.
type childExit struct {
	pid    int
	status unix.WaitStatus
}

// reapChildren reaps the shim's children, and closes the channel when none is left.
func reapChildren() <-chan childExit {
	exits := make(chan childExit)
	go func() {
		defer close(exits)
		for {
			var ws unix.WaitStatus
			pid, err := unix.Wait4(-1, &ws, 0, nil)
			switch {
			case errors.Is(err, unix.EINTR):
			case err != nil: // No child is left.
				return
			case ws.Exited() || ws.Signaled():
				exits <- childExit{pid, ws}
			}
		}
	}()
	return exits
}

// wait is the shim's main loop. It stops the member on request, and returns the program's exit once no
// process of the member is left.
func (s *shim) wait(signals <-chan os.Signal, exits <-chan childExit) (exit runner.Exit) {
	cutShort := false
	var memoryCheck <-chan time.Time
	// A member that exceeds its share of host memory gets a higher OOM score. Skip that check if the score is not
	// managed (0) or is already at the maximum.
	if s.launch.OOMScoreAdj != 0 && s.launch.OOMScoreAdj != protocol.MaxOOMScoreAdj {
		memoryCheck = time.Tick(memoryCheckInterval)
	}
	if s.readStopRequest() { // The server may have written it before it knew the shim's pid.
		s.sendStopSignal()
	}
	for {
		select {
		case child, more := <-exits:
			if !more {
				exit.CutShort = cutShort
				return exit
			}
			if child.pid == s.childPID && !s.childReaped {
				exit = s.programExited(child.status)
			} else if exited := s.execs[child.pid]; exited != nil { // A command of gpupool exec has ended.
				delete(s.execs, child.pid)
				exited <- exitOf(child.status)
			}
		case f := <-s.calls: // Other goroutines send functions to run on this one.
			f()
		case sig := <-signals:
			s.handleSignal(sig)
		case <-memoryCheck:
			s.updateOOMScore()
		case <-s.signalTimer: // The stop signal could not be delivered yet, so try again.
			s.sendStopSignal()
		case <-s.handlerTimer:
			s.pollHandlers()
		case <-s.killTimer:
			cutShort = cutShort || s.lastSignal != 0 && !time.Now().Before(s.stop.KillAt)
			s.kill()
			s.killTimer = time.After(50 * time.Millisecond)
		}
	}
}

// programExited returns the program's exit, and kills the processes that it has left behind. During a stop they
// keep their grace period, unless it was up to the program to stop them. Only Linux lets the shim wait for them.
func (s *shim) programExited(status unix.WaitStatus) runner.Exit {
	s.childReaped = true
	exit := exitOf(status)
	// If the container runtime exited before the program did, its exit code is not the program's.
	if s.inContainer() && s.runtimeExitedEarly(exit) {
		exit = protocol.Terminated()
	}
	if s.lastSignal != 0 && !s.launch.Spec.SignalLeaderOnly && !s.inContainer() && runtime.GOOS == "linux" {
		return exit
	}
	// Repeat the kill on a timer to catch processes forked in the meantime. Rescanning after each child's exit would
	// take quadratic time.
	s.kill()
	s.killTimer = time.After(10 * time.Millisecond)
	return exit
}

// handleSignal stops the member if the server asks for that. A SIGTERM without such a request means that the
// machine shuts down, which is handled as a preemption.
func (s *shim) handleSignal(sig os.Signal) {
	switch spec := s.launch.Spec; {
	case s.readStopRequest(): // This stores the request in s.stop.
		s.sendStopSignal()
	case sig == syscall.SIGTERM && !s.shuttingDown:
		s.shuttingDown = true
		s.stop = protocol.StopRequest{KillAt: time.Now().Add(cmp.Or(spec.Grace, defaultGrace)), Signal: spec.Signal}
		s.sendStopSignal()
	}
}

// sendStopSignal carries out s.stop: it sends the signal once, and arranges SIGKILL after the grace period.
func (s *shim) sendStopSignal() {
	s.killTimer = time.After(time.Until(s.stop.KillAt))
	sig, err := protocol.ParseSignal(s.stop.Signal)
	if err != nil { // A newer server knows more signals.
		sig = syscall.SIGTERM
	}
	if sig == s.lastSignal { // The server has repeated its request, as after a restart.
		return
	}
	s.firstStage = firstStage{}
	if s.signalHandlers(sig) || s.signalRest(sig) {
		s.lastSignal = sig
	} else {
		s.signalTimer = time.After(10 * time.Millisecond)
	}
}

// signalRest sends the stop signal to all its recipients at once. Its result is that of signalAll.
func (s *shim) signalRest(sig syscall.Signal) bool {
	s.terminateMPSClients(sig, s.stopRecipients)
	if !s.signalAll(sig) {
		return false
	}
	s.signalAll(syscall.SIGCONT) // A suspended member gets to use its grace period.
	return true
}

// kill sends SIGKILL to all processes of the member.
func (s *shim) kill() {
	s.terminateMPSClients(syscall.SIGKILL, s.stopRecipients)
	if !s.inContainer() { // A container's cgroup also holds conmon, which must live to report the exit.
		s.cgroup.Kill()
	}
	s.signalAll(syscall.SIGKILL)
}

// signalAll signals the program's process group and every descendant outside it, or only the leader.
// It reports false if the program cannot be found in its container yet; the caller should then try again.
func (s *shim) signalAll(sig syscall.Signal) bool {
	if s.inContainer() {
		return s.signalContainer(sig)
	}
	if s.leaderOnly(sig) {
		proc.Signal(sig, s.childPID)
		return true
	}
	proc.Signal(sig, -s.childPID)
	if !hasChildren() { // The common case: skip the scan of /proc.
		return true
	}
	find := proc.ScanDescendants
	if sig == syscall.SIGKILL { // SIGKILL is repeated, so a cheaper search that can miss a process suffices.
		find = s.descendants
	}
	for _, pid := range find(os.Getpid()) {
		if group, err := syscall.Getpgid(pid); err == nil && group != s.childPID {
			proc.Signal(sig, pid)
		}
	}
	return true
}

// leaderOnly reports whether a signal goes only to the program's first process, which then stops the others.
func (s *shim) leaderOnly(sig syscall.Signal) bool {
	return s.launch.Spec.SignalLeaderOnly && sig != syscall.SIGKILL && sig != syscall.SIGCONT
}

// childrenUsage returns the CPU time and peak memory of the reaped children.
func childrenUsage() *work.Usage {
	var ru syscall.Rusage
	if syscall.Getrusage(syscall.RUSAGE_CHILDREN, &ru) != nil {
		return nil
	}
	if runtime.GOOS == "darwin" { // macOS reports bytes instead of KiB.
		ru.Maxrss >>= 10
	}
	return &work.Usage{UserCPU: time.Duration(ru.Utime.Nano()), SystemCPU: time.Duration(ru.Stime.Nano()), MaxRSSKiB: ru.Maxrss}
}

func exitOf(ws unix.WaitStatus) runner.Exit {
	if ws.Signaled() {
		return runner.Exit{Code: 128 + int(ws.Signal()), Signal: unix.SignalName(ws.Signal())}
	}
	return runner.Exit{Code: ws.ExitStatus()}
}
