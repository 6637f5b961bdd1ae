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
	"github.com/gpupool/gpupool/internal/cli/base"
	"github.com/gpupool/gpupool/internal/cli/format"
	"github.com/gpupool/gpupool/internal/site/program"
)

// execWith runs a command as long as its lease holds, and gives the lease back. When it is asked
// back it is taken after grace.
func (a *app) execWith(ctx context.Context, api *client.Client, l apitype.Lease, ttl, grace time.Duration, args []string) error {
	ttl = min(ttl, grace) // for so long it surely holds after a renewal
	alive := context.WithoutCancel(ctx)
	defer func() {
		bound, cancel := context.WithTimeout(alive, max(ttl/4, time.Second))
		defer cancel()
		if err := api.ReleaseLease(bound, l.ID, l.Epoch); err != nil {
			fmt.Fprintf(a.Err, "gpupool: lease %d: %s\n", l.ID, base.Message(err))
		}
	}()
	renew := func(ctx context.Context) error { return renewed(ctx, api, l) }
	sent := time.Now()
	first, cancel := context.WithTimeout(alive, ttl/4)
	defer cancel()
	if err := renew(first); err != nil {
		return err
	}
	devices := program.DeviceEnv(l.Devices, deviceNumbers(first, api, l))
	pgid, err := guard()
	if err != nil {
		return err
	}
	cmd := exec.Command(args[0], args[1:]...) //nolint:noctx,gosec // the user's own; attend ends it
	cmd.Env = append(append(os.Environ(), devices...), fmt.Sprintf("GPUPOOL_TASK=%d", l.ID), fmt.Sprintf("GPUPOOL_EPOCH=%d", l.Epoch))
	cmd.Stdin, cmd.Stdout, cmd.Stderr, cmd.WaitDelay = a.In, a.Out, a.Err, time.Second
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pgid: pgid} // all that it starts can be ended with it
	if in := base.Terminal(a.In); in != nil {
		fd := int(in.Fd())
		switch front, err := unix.IoctlGetInt(fd, unix.TIOCGPGRP); {
		case err != nil: // of another session: it is read as a file is
		case front != unix.Getpgrp(): // who reads it from the background is stopped, and would keep its GPUs
			cmd.Stdin = nil
		default:
			// Keys go to it. One that Ctrl-Z stops would keep its GPUs, and this terminal.
			cmd.SysProcAttr.Foreground, cmd.SysProcAttr.Ctty = true, fd
			signal.Ignore(syscall.SIGTSTP)
			defer func() {
				signal.Ignore(syscall.SIGTTOU)                     // else it stops who takes it back
				unix.IoctlSetPointerInt(fd, unix.TIOCSPGRP, front) //nolint:errcheck // it hung up, then
			}()
		}
	}
	group := func(s syscall.Signal) { syscall.Kill(-pgid, s) } //nolint:errcheck // gone already, then
	defer group(syscall.SIGKILL)                               // what it left behind holds the GPUs too
	if err := cmd.Start(); err != nil {
		return err
	}
	ended := make(chan error, 1)
	go func() { ended <- cmd.Wait() }()
	err = attend(ctx, ttl, grace, sent, renew, ended, group)
	switch {
	case err == nil:
		return nil
	case errors.Is(err, errLost):
		return fmt.Errorf("lease %d %w", l.ID, err)
	case errors.Is(err, errAsked): // and its program ended in time, in its own way
		fmt.Fprintf(a.Err, "gpupool: lease %d was %s\n", l.ID, err)
	}
	code := cmd.ProcessState.ExitCode()
	if by, is := cmd.ProcessState.Sys().(syscall.WaitStatus); is && by.Signaled() {
		code = 128 + int(by.Signal()) // as a shell says it
	}
	return base.Exit(code)
}

// guard makes a process group that is killed when this process is, as nobody renews the lease then.
func guard() (group int, err error) {
	sh := exec.Command("sh", "-c", `trap "" HUP INT QUIT TERM TSTP; read over; kill -KILL 0`) //nolint:noctx // it outlives this process
	sh.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	if _, err = sh.StdinPipe(); err == nil { // which nobody writes to, and which ends with this process
		err = sh.Start()
	}
	if err != nil {
		return 0, fmt.Errorf("cannot start the watchdog that stops the command when the lease ends: %w", err)
	}
	go sh.Wait() //nolint:errcheck // it is killed with the group
	return sh.Process.Pid, nil
}

// errLost is why a program had to end before its time.
var errLost = errors.New("is lost, and what used it was ended")

// errTaken is the answer that nothing is held any more.
var errTaken = errors.New("taken back")

// errAsked is the answer that the lease is to be given back.
var errAsked = errors.New("asked back")

// renewed renews a lease. One that cannot be renewed and still holds is used until it is nearly
// over, unless it was to be given back when it is asked for.
func renewed(ctx context.Context, api *client.Client, l apitype.Lease) error {
	terms, err := api.RenewLeases(ctx, []apitype.Held{{ID: l.ID, Epoch: l.Epoch}})
	if err != nil || terms[0].Reason == nil {
		return err
	}
	why := errors.New(format.LocalTimes(terms[0].Reason.Message))
	switch {
	case terms[0].Expires == nil:
		return fmt.Errorf("%w: %w", errTaken, why)
	case l.GivesBack:
		return fmt.Errorf("%w: %w", errAsked, why)
	}
	return why
}

// attend keeps a lease until the program that uses it has ended. Where it cannot, the program
// is told to end, and is killed, before the server may give the GPUs to another. The server
// counts from when it heard of the last renewal; here it is counted from when that was sent,
// and an eighth is left, as the clocks may differ. One that is asked back is taken no sooner than
// grace after the last renewal: the program is told at once, and has that time.
func attend(ctx context.Context, ttl, grace time.Duration, sent time.Time, renew func(context.Context) error, ended <-chan error, tell func(syscall.Signal)) error {
	alive, stop := context.WithCancel(context.WithoutCancel(ctx))
	defer stop()
	lost := make(chan loss, 1)
	go func() { lost <- keepLease(alive, ttl, grace, sent, renew) }()
	asked := ctx.Done()
	var force <-chan time.Time
	var why error
	for {
		select {
		case err := <-ended:
			return cmp.Or(why, err)
		case l := <-lost:
			if why = l.why; !errors.Is(why, errAsked) {
				why = fmt.Errorf("%w: %s", errLost, base.Message(l.why))
			}
			tell(syscall.SIGTERM)
			force = time.After(time.Until(l.end))
		case <-asked:
			asked = nil
			tell(syscall.SIGTERM)
			if force == nil {
				force = time.After(10 * time.Second)
			}
		case <-force:
			if errors.Is(why, errAsked) {
				why = fmt.Errorf("%w: %w", errLost, why)
			}
			tell(syscall.SIGKILL)
		}
	}
}

// loss is why a lease cannot be kept, and by when nothing may use it any more.
type loss struct {
	why error
	end time.Time
}

// keepLease renews a lease until ctx ends. It returns why that does not work any more when a
// quarter of the lease is left, or at once when it was taken or asked back.
func keepLease(ctx context.Context, ttl, grace time.Duration, sent time.Time, renew func(context.Context) error) loss {
	tick := time.NewTicker(ttl / 6)
	defer tick.Stop()
	why := context.DeadlineExceeded
	for {
		end := sent.Add(ttl * 3 / 4)
		select {
		case <-ctx.Done():
			return loss{why: ctx.Err()}
		case <-time.After(time.Until(end)):
			return loss{why, time.Now().Add(ttl / 8)}
		case <-tick.C:
		}
		began := time.Now()
		one, cancel := context.WithTimeout(ctx, min(ttl/4, end.Sub(began)))
		err := renew(one)
		cancel()
		switch {
		case err == nil:
			sent = began
		case errors.Is(err, errTaken):
			return loss{err, time.Now().Add(ttl / 8)}
		case errors.Is(err, errAsked):
			return loss{err, sent.Add(grace * 7 / 8)}
		case errors.Is(err, context.DeadlineExceeded):
			why = errors.New("the server does not answer")
		default:
			why = err
		}
	}
}
