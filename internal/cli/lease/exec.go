package lease

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/cli/cmdenv"
	"github.com/gpupool/gpupool/internal/cli/format"
	"github.com/gpupool/gpupool/internal/site/program"
)

// runUnderLease runs a command for as long as its lease holds, and then releases the lease. A preempted lease expires
// after grace.
func (a *app) runUnderLease(ctx context.Context, api *client.Client, l apitype.Lease, ttl, grace time.Duration, args []string) error {
	ttl = min(ttl, grace) // A renewal guarantees only the shorter of the two.
	detached := context.WithoutCancel(ctx)
	defer func() {
		releaseCtx, cancel := context.WithTimeout(detached, max(ttl/4, time.Second))
		defer cancel()
		if err := api.ReleaseLease(releaseCtx, l.ID, l.Epoch); err != nil {
			a.PrintErrf("gpupool: lease %d: %s\n", l.ID, cmdenv.Message(err))
		}
	}()

	renew := func(ctx context.Context) error { return renewOnce(ctx, api, l) }
	// Renew once before the command starts, so that the TTL counts from a known local time.
	renewalSentAt := time.Now()
	renewCtx, cancel := context.WithTimeout(detached, ttl/4)
	defer cancel()
	if err := renew(renewCtx); err != nil {
		return err
	}

	// Start the command on the lease's GPUs, in the watchdog's process group.
	devices := program.DeviceEnv(l.Devices, deviceNumbers(renewCtx, api, l))
	pgid, err := startWatchdog()
	if err != nil {
		return err
	}
	cmd := exec.Command(args[0], args[1:]...) //nolint:noctx // It is the user's own command, and supervise ends it.
	cmd.Env = append(append(os.Environ(), devices...), fmt.Sprintf("GPUPOOL_TASK=%d", l.ID), fmt.Sprintf("GPUPOOL_EPOCH=%d", l.Epoch))
	cmd.Stdin = a.In
	cmd.Stdout = a.Out
	cmd.Stderr = a.Err
	cmd.WaitDelay = time.Second
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pgid: pgid} // Its children can then be killed with it.
	if in := cmdenv.Terminal(a.In); in != nil {
		restoreTerminal := shareTerminal(cmd, int(in.Fd()))
		defer restoreTerminal()
	}
	signalGroup := func(s syscall.Signal) { syscall.Kill(-pgid, s) } //nolint:errcheck // An error means that the group is gone.
	defer signalGroup(syscall.SIGKILL)                               // Processes that the command left behind hold the GPUs too.
	if err := cmd.Start(); err != nil {
		return err
	}

	// Keep the lease renewed until the command ends, and then pass on its exit code.
	ended := make(chan error, 1)
	go func() { ended <- cmd.Wait() }()
	err = supervise(ctx, ttl, grace, renewalSentAt, renew, ended, signalGroup)
	switch {
	case err == nil:
		return nil
	case errors.Is(err, errLost):
		return fmt.Errorf("lease %d %w", l.ID, err)
	case errors.Is(err, errPreempted): // The command ended in time, so its own exit code counts.
		a.PrintErrf("gpupool: lease %d was %s\n", l.ID, err)
	}
	code := cmd.ProcessState.ExitCode()
	if status, ok := cmd.ProcessState.Sys().(syscall.WaitStatus); ok && status.Signaled() {
		code = 128 + int(status.Signal()) // as in a shell
	}
	return cmdenv.Exit(code)
}

// shareTerminal gives cmd the terminal if this process has it, and returns a function that takes it back.
func shareTerminal(cmd *exec.Cmd, fd int) (restore func()) {
	switch foreground, err := unix.IoctlGetInt(fd, unix.TIOCGPGRP); {
	case err != nil: // It is another session's terminal, and can be read like a file.
	case foreground != unix.Getpgrp(): // Reading from the background would stop the command, which would keep its GPUs.
		cmd.Stdin = nil
	default:
		cmd.SysProcAttr.Foreground, cmd.SysProcAttr.Ctty = true, fd
		signal.Ignore(syscall.SIGTSTP) // Ctrl-Z would stop the command while it holds the GPUs and the terminal.
		return func() {
			signal.Ignore(syscall.SIGTTOU)                          // Otherwise taking the terminal back stops this process.
			unix.IoctlSetPointerInt(fd, unix.TIOCSPGRP, foreground) //nolint:errcheck // An error means that the terminal hung up.
		}
	}
	return func() {}
}

// startWatchdog creates a process group that is killed when this process dies, since the lease is then no longer
// renewed. The group's leader is a shell that blocks on a pipe from this process, and kills its own group when the pipe
// closes.
func startWatchdog() (group int, err error) {
	sh := exec.Command("sh", "-c", `trap "" HUP INT QUIT TERM TSTP; read over; kill -KILL 0`) //nolint:noctx // it outlives this process
	sh.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	if _, err = sh.StdinPipe(); err == nil { // Nothing is written to the pipe, which closes when this process ends.
		err = sh.Start()
	}
	if err != nil {
		return 0, fmt.Errorf("cannot start the watchdog that stops the command when the lease ends: %w", err)
	}
	go sh.Wait() //nolint:errcheck // it is killed with the group
	return sh.Process.Pid, nil
}

// errLost means that the command was killed because its lease could not be renewed.
var errLost = errors.New("is lost, and its command was stopped")

// errEnded is the server's answer that the lease has ended. Users see that as a revoked lease.
var errEnded = errors.New("revoked")

// errPreempted is the server's answer that the lease is being preempted.
var errPreempted = errors.New("preempted")

// renewOnce sends one renewal. If the server refuses it, the error is errEnded for a lease that has ended, and
// errPreempted for a preemptible lease that is still valid. After any other error, keepLease retries until the lease
// has nearly expired.
func renewOnce(ctx context.Context, api *client.Client, l apitype.Lease) error {
	// The API renews leases in batches. Each is identified by its ID and its epoch, a fencing token. A result has a
	// Reason only if the renewal was refused.
	results, err := api.RenewLeases(ctx, []apitype.Held{{ID: l.ID, Epoch: l.Epoch}})
	if err != nil || results[0].Reason == nil {
		return err
	}
	reason := errors.New(format.Reason(*results[0].Reason))
	switch {
	case results[0].Expires == nil:
		return fmt.Errorf("%w: %w", errEnded, reason)
	case l.GivesBack: // The lease is preemptible.
		return fmt.Errorf("%w: %w", errPreempted, reason)
	}
	return reason
}

// supervise renews a lease until its command has ended. If renewal fails, the command gets SIGTERM and then SIGKILL
// before the server may reassign the GPUs.
// The server measures the TTL from when it received the last renewal. The client measures it from when it sent that
// renewal, and leaves an eighth of the TTL as a margin for clock drift.
// A preempted lease stays valid for grace after its last renewal: the command gets SIGTERM at once, and SIGKILL shortly
// before that period ends.
//
// For example, with a TTL of 60 s the lease is renewed every 10 s. If the server stops answering, the command gets
// SIGTERM 45 s after the last successful renewal was sent, and SIGKILL after 52.5 s.
func supervise(ctx context.Context, ttl, grace time.Duration, renewalSentAt time.Time, renew func(context.Context) error, ended <-chan error, sendSignal func(syscall.Signal)) error {
	detached, stop := context.WithCancel(context.WithoutCancel(ctx))
	defer stop()
	lost := make(chan leaseLoss, 1)
	go func() { lost <- keepLease(detached, ttl, grace, renewalSentAt, renew) }()
	interrupted := ctx.Done()
	var killTimer <-chan time.Time
	var leaseErr error
	for {
		select {
		case err := <-ended:
			return cmp.Or(leaseErr, err)
		case l := <-lost:
			leaseErr = l.reason
			if !errors.Is(leaseErr, errPreempted) {
				leaseErr = fmt.Errorf("%w: %s", errLost, cmdenv.Message(l.reason))
			}
			sendSignal(syscall.SIGTERM)
			killTimer = time.After(time.Until(l.deadline))
		case <-interrupted:
			interrupted = nil // A closed channel would be selected again and again.
			sendSignal(syscall.SIGTERM)
			if killTimer == nil {
				killTimer = time.After(10 * time.Second)
			}
		case <-killTimer:
			if errors.Is(leaseErr, errPreempted) { // The command did not exit in time.
				leaseErr = fmt.Errorf("%w: %w", errLost, leaseErr)
			}
			sendSignal(syscall.SIGKILL)
		}
	}
}

// leaseLoss holds the reason why a lease ends, and the time by which its command must have exited.
type leaseLoss struct {
	reason   error
	deadline time.Time
}

// keepLease renews a lease until ctx ends. It gives up when only a quarter of the TTL is left, or at once if the
// lease has ended or is being preempted.
func keepLease(ctx context.Context, ttl, grace time.Duration, renewalSentAt time.Time, renew func(context.Context) error) leaseLoss {
	tick := time.NewTicker(ttl / 6)
	defer tick.Stop()
	lastErr := context.DeadlineExceeded
	for {
		giveUpAt := renewalSentAt.Add(ttl * 3 / 4)
		select {
		case <-ctx.Done():
			return leaseLoss{reason: ctx.Err()}
		case <-time.After(time.Until(giveUpAt)):
			return leaseLoss{lastErr, time.Now().Add(ttl / 8)}
		case <-tick.C:
		}
		began := time.Now()
		attempt, cancel := context.WithTimeout(ctx, min(ttl/4, giveUpAt.Sub(began)))
		err := renew(attempt)
		cancel()
		switch {
		case err == nil:
			renewalSentAt = began
		case errors.Is(err, errEnded):
			return leaseLoss{err, time.Now().Add(ttl / 8)}
		case errors.Is(err, errPreempted):
			return leaseLoss{err, renewalSentAt.Add(grace * 7 / 8)}
		case errors.Is(err, context.DeadlineExceeded):
			lastErr = errors.New("the server does not answer")
		default:
			lastErr = err
		}
	}
}
