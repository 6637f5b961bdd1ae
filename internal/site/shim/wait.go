package shim

import (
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

// childExit is the end of a child of the shim.
type childExit struct {
	pid    int
	status unix.WaitStatus
}

// reapChildren reaps the shim's children, and closes the channel when none is left.
func reapChildren() <-chan childExit {
	deaths := make(chan childExit)
	go func() {
		defer close(deaths)
		for {
			var ws unix.WaitStatus
			pid, err := unix.Wait4(-1, &ws, 0, nil)
			switch {
			case errors.Is(err, unix.EINTR):
			case err != nil: // no child is left
				return
			case ws.Exited() || ws.Signaled():
				deaths <- childExit{pid, ws}
			}
		}
	}()
	return deaths
}

// wait returns when nothing is left of the member, and ends it when asked to.
func (s *shim) wait(signals <-chan os.Signal, deaths <-chan childExit) (exit runner.Exit) {
	timer := time.NewTimer(time.Hour)
	timer.Stop()
	again := time.NewTimer(time.Hour)
	again.Stop()
	var memoryCheck <-chan time.Time
	if s.launch.OOMScoreAdj != 0 && s.launch.OOMScoreAdj != protocol.MaxOOMScoreAdj {
		memoryCheck = time.Tick(memoryCheckInterval)
	}
	stop := func() {
		timer.Reset(time.Until(s.stop.Kill))
		by, err := protocol.ParseSignal(s.stop.Signal)
		if err != nil { // of a newer gpupool
			by = syscall.SIGTERM
		}
		if by == s.lastSignal { // asked again, as after a restart of the server
			return
		}
		s.terminateMPSClients(by, s.stopRecipients)
		if !s.signalAll(by) {
			again.Reset(10 * time.Millisecond)
			return
		}
		s.lastSignal = by
		s.signalAll(syscall.SIGCONT) // one that is suspended gets to use its grace
	}
	if s.readStopRequest() { // before the pid was known to whoever asked
		stop()
	}
	for {
		select {
		case d, more := <-deaths:
			if !more {
				return exit
			}
			if d.pid == s.pid && !s.reaped {
				exit, s.reaped = exitOf(d.status), true
				if s.launch.Container != nil && s.runtimeExitedEarly(exit) {
					exit = exitOf(unix.WaitStatus(syscall.SIGTERM))
				}
				// What the program left is killed now, and what forked meanwhile by the timer. To look
				// again for each child that ends would cost the square of their number.
				s.kill()
				timer.Reset(10 * time.Millisecond)
			} else if told := s.execs[d.pid]; told != nil {
				delete(s.execs, d.pid)
				told <- exitOf(d.status)
			}
		case f := <-s.calls:
			f()
		case sig := <-signals:
			switch {
			case s.readStopRequest():
				stop()
			case sig == syscall.SIGTERM && !s.shuttingDown: // from outside the server, as when the machine goes down
				s.stop, s.shuttingDown = shutdownRequest(s.launch.Spec), true
				stop()
			}
		case <-memoryCheck:
			s.rankForOOM()
		case <-again.C:
			stop()
		case <-timer.C:
			s.kill()
			timer.Reset(50 * time.Millisecond)
		}
	}
}

// kill kills all that is left of the member.
func (s *shim) kill() {
	s.terminateMPSClients(syscall.SIGKILL, s.stopRecipients)
	if s.launch.Container == nil { // A container's cgroup also holds conmon, which must live to report the exit.
		s.cgroup.Kill()
	}
	s.signalAll(syscall.SIGKILL)
}

// signalAll signals the program's group and every descendant outside it, or the first process
// alone where that is to see to the others. It is false when there will be someone to signal soon.
func (s *shim) signalAll(sig syscall.Signal) bool {
	if s.launch.Container != nil {
		return s.signalContainer(sig)
	}
	if s.leaderOnly(sig) {
		syscall.Kill(s.pid, sig) //nolint:errcheck // gone already, then
		return true
	}
	syscall.Kill(-s.pid, sig) //nolint:errcheck // the group may be empty
	if !hasChildren() {       // the usual end of a task, which need not read all of /proc
		return true
	}
	find := proc.Below
	if sig == syscall.SIGKILL { // It is repeated until nothing is left, so the cheaper search may miss one.
		find = s.descendants
	}
	for _, pid := range find(os.Getpid()) {
		if group, err := syscall.Getpgid(pid); err == nil && group != s.pid {
			syscall.Kill(pid, sig) //nolint:errcheck // gone already, then
		}
	}
	return true
}

// leaderOnly reports whether a signal is for the first process alone.
func (s *shim) leaderOnly(sig syscall.Signal) bool {
	return s.launch.Spec.Leader && sig != syscall.SIGKILL && sig != syscall.SIGCONT
}

// childrenUsage returns what the children that were reaped have used.
func childrenUsage() *work.Usage {
	var ru syscall.Rusage
	if syscall.Getrusage(syscall.RUSAGE_CHILDREN, &ru) != nil {
		return nil
	}
	if runtime.GOOS == "darwin" { // It counts bytes.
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
