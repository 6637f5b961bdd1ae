package task

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/cli/base"
	"github.com/gpupool/gpupool/internal/cli/format"
	"github.com/gpupool/gpupool/internal/core/work"
)

// run runs a task as if it were here: its output and its exit code come here, signals and input
// go there. ctx ends with the first Ctrl-C, which is the task's once there is one.
func (a *app) run(ctx context.Context, api *client.Client, spec apitype.TaskSpec, s *specFlags) error {
	alive, leave := context.WithCancel(context.WithoutCancel(ctx))
	defer leave()
	signals, stop := catch()
	defer stop()
	t, err := a.submit(alive, ctx, api, spec, s)
	if err != nil {
		return err
	}
	if t.State == "queued" {
		fmt.Fprintf(a.Err, "task %d is queued: %s\n", t.ID, format.LocalTimes(t.Reason.Message))
		a.doubt(api, spec)
		go a.warnBorrowedAtStart(alive, api, t.ID)
	} else if base.IsTerminal(a.Err) {
		fmt.Fprintf(a.Err, "task %d\n", t.ID)
	}
	r := &relay{a: a, api: api, id: t.ID, leave: leave, session: spec.Terminal != ""}
	go r.pass(alive, signals)
	left, err := a.follow(alive, api, t.ID, following{terminal: spec.Terminal != "", input: spec.Stdin || spec.Terminal != "", ports: spec.Class == string(work.Interactive) && apart(api, spec), unread: r.unread(alive)})
	switch {
	case left:
		fmt.Fprintf(a.Err, "task %d is still running; to reattach: gpupool attach %d\n", t.ID, t.ID)
		return nil
	case alive.Err() != nil:
		return r.left()
	case errors.Is(err, client.ErrInputGone): // it would wait for it for ever
		fmt.Fprintf(a.Err, "cancelling task %d: %s\n", t.ID, err)
		r.until(alive, r.cancel)
	case err != nil:
		fmt.Fprintf(a.Err, "gpupool: %s\n", base.Message(err))
	}
	t, err = a.ended(alive, api, t)
	switch {
	case alive.Err() != nil:
		return r.left()
	case err != nil:
		fmt.Fprintf(a.Err, "task %d was not cancelled; to reattach: gpupool attach %[1]d\n", t.ID)
		return err
	}
	if s.upload != "" {
		fmt.Fprintf(a.Err, "to download its files: gpupool task fetch %d\n", t.ID)
	}
	a.showFailedMember(alive, api, t)
	return a.exitWith(t, r.last())
}

// failedLines is how much of the output of a gang's failed member is shown.
const failedLines = 20

// failedMember returns the member of a gang whose exit made it fail. The engine begins the reason with it.
func failedMember(t apitype.Task) (member int, failed bool) {
	_, err := fmt.Sscanf(t.Reason.Message, "member %d ", &member)
	return member, err == nil && t.State == "failed"
}

// showFailedMember prints the last output of the member that made a gang fail. That of member 0 has
// been shown already.
func (a *app) showFailedMember(ctx context.Context, api *client.Client, t apitype.Task) {
	member, failed := failedMember(t)
	if !failed || member == 0 {
		return
	}
	const most = 8 << 10 // progress bars make very long lines
	var text []byte
	out, err := api.Logs(ctx, t.ID, client.LogQuery{Member: member, Tail: failedLines})
	if err == nil {
		defer out.Close()
		text, err = io.ReadAll(out)
	}
	switch {
	case err != nil:
		fmt.Fprintf(a.Err, "gpupool: cannot read the output of member %d: %s\n", member, base.Message(err))
	case len(text) > 0:
		fmt.Fprintf(a.Err, "last output of member %d (all of it: gpupool logs %d --member %d):\n%s\n",
			member, t.ID, member, strings.TrimSuffix(string(text[max(0, len(text)-most):]), "\n"))
	}
}

// warnBorrowed tells the user that a task that was just submitted may be preempted.
func (a *app) warnBorrowed(t apitype.Task) {
	if t.Borrowed != "" {
		fmt.Fprintf(a.Err, "task %d: %s; it then restarts from the beginning or from its own checkpoint\n", t.ID, format.LocalTimes(t.Borrowed))
	}
}

// warnBorrowedAtStart is warnBorrowed for a task that was queued first. It polls the brief list, which costs the server
// least and holds no connection.
func (a *app) warnBorrowedAtStart(ctx context.Context, api *client.Client, id uint64) {
	for queued := true; queued; {
		select {
		case <-ctx.Done():
			return
		case <-time.After(2 * time.Second):
		}
		tasks, err := client.All(api.Tasks(ctx, client.TaskQuery{IDs: []uint64{id}, States: []string{"queued"}, Brief: true}))
		queued = err != nil || len(tasks) > 0
	}
	if t, err := api.Task(ctx, id); err == nil {
		a.warnBorrowed(t)
	}
}

// ended waits for the end of a task, also while the server is away.
func (a *app) ended(ctx context.Context, api *client.Client, t apitype.Task) (apitype.Task, error) {
	for !t.Terminal() {
		now, err := base.RetryUnreachable(a.Err, t.ID, func() (apitype.Task, error) { return api.WaitTask(ctx, t.ID, 30*time.Second) })
		if err != nil {
			return t, err
		}
		t = now
	}
	return t, nil
}

// exitWith passes on how a task ended. Of a signal that came from here nothing need be said.
func (a *app) exitWith(t apitype.Task, passed syscall.Signal) error {
	switch {
	case t.State == "succeeded":
		return nil
	case t.State == "cancelled":
		if passed == 0 {
			fmt.Fprintf(a.Err, "task %d: %s\n", t.ID, format.LocalTimes(t.Reason.Message))
			passed = syscall.SIGINT
		}
		return base.Exit(128 + int(passed))
	case t.Exit != nil && t.Exit.Lost == "" && t.Exit.Code != 0:
		_, inGang := failedMember(t)
		if (inGang || t.Exit.OOM || t.Exit.Signal != "") && t.Exit.Code != 128+int(passed) {
			fmt.Fprintf(a.Err, "task %d: %s\n", t.ID, format.LocalTimes(t.Reason.Message))
		}
		return base.Exit(t.Exit.Code)
	}
	return fmt.Errorf("task %d %s: %s", t.ID, t.State, format.LocalTimes(t.Reason.Message))
}

// catch takes the signals that are for a task. What is ignored, as SIGHUP is after nohup, stays so.
func catch() (signals chan os.Signal, stop func()) {
	signals = make(chan os.Signal, 16)
	for _, name := range work.Signals() {
		if sig := unix.SignalNum("SIG" + name); !signal.Ignored(sig) {
			signal.Notify(signals, sig)
		}
	}
	return signals, func() { signal.Stop(signals) }
}

// One signal often comes twice: timeout and make send it to a program and to its group.
const sameSignal = 300 * time.Millisecond

// relay passes signals on to a task.
type relay struct {
	a       *app
	api     *client.Client
	id      uint64
	leave   func()
	session bool // it outlives the terminal that it was begun on

	passed atomic.Int32 // the last signal that asks it to end
}

// pass passes on what comes. A program may go on after Ctrl-C, as it may in a shell: three in quick
// succession cancel the task, and one more leaves it.
func (r *relay) pass(ctx context.Context, signals <-chan os.Signal) {
	var last os.Signal
	var at time.Time
	for presses := (interrupts{}); ; {
		select {
		case <-ctx.Done():
			return
		case sig := <-signals:
			if sig == last && time.Since(at) < sameSignal {
				continue
			}
			last, at = sig, time.Now()
			if sig == syscall.SIGINT {
				presses.add(at)
			}
			switch n, _ := sig.(syscall.Signal); {
			case presses.count > cancelAfter || r.session && sig == syscall.SIGHUP:
				r.leave()
			case presses.count == cancelAfter:
				r.passed.Store(int32(n))
				fmt.Fprintf(r.a.Err, "cancelling task %d; press Ctrl-C again to exit without waiting\n", r.id)
				go r.until(ctx, r.cancel)
			default:
				ends := n != syscall.SIGUSR1 && n != syscall.SIGUSR2
				if ends {
					r.passed.Store(int32(n))
				}
				go r.until(ctx, func(ctx context.Context) error {
					err := r.api.Signal(ctx, r.id, strings.TrimPrefix(unix.SignalName(n), "SIG"))
					if isConflict(err) && ends { // it does not run: nobody is there to end
						return r.cancel(ctx)
					}
					return err
				})
			}
		}
	}
}

// unread ends the task as SIGPIPE ends a program here, once.
func (r *relay) unread(ctx context.Context) func() {
	signal.Notify(make(chan os.Signal, 1), syscall.SIGPIPE) // else it would end this program, and the task would go on
	return sync.OnceFunc(func() {
		r.passed.Store(int32(syscall.SIGPIPE))
		go r.until(ctx, r.cancel)
	})
}

func (r *relay) cancel(ctx context.Context) error {
	_, err := r.api.Cancel(ctx, r.id)
	if isConflict(err) { // it has ended
		return nil
	}
	return err
}

func isConflict(err error) bool {
	e, is := errors.AsType[*client.Error](err)
	return is && e.Code == work.CodeConflict
}

// until does something once the server is there: what a user wants to end must not go on because
// that was away.
func (r *relay) until(ctx context.Context, do func(context.Context) error) {
	for {
		err := do(ctx)
		if err == nil || ctx.Err() != nil {
			return
		}
		if !base.IsUnreachable(err) {
			fmt.Fprintf(r.a.Err, "gpupool: %s\n", base.Message(err))
			return
		}
		time.Sleep(sameSignal)
	}
}

func (r *relay) last() syscall.Signal { return syscall.Signal(r.passed.Load()) }

// left is how run ends when its user has not waited for the task to end.
func (r *relay) left() error {
	fmt.Fprintf(r.a.Err, "task %d may still be running: see gpupool show %d\n", r.id, r.id)
	return base.Exit(128 + int(syscall.SIGINT))
}

// quickSuccession is the longest pause between two interrupts that count as one series. A Jupyter kernel or a debugger is
// interrupted many times in its life, and must not be cancelled for that.
const quickSuccession = 1500 * time.Millisecond

// cancelAfter is how many interrupts in quick succession cancel a task.
const cancelAfter = 3

// interrupts counts the Ctrl-Cs of the current series.
type interrupts struct {
	count int
	last  time.Time
}

// add counts one more. A series that has cancelled the task goes on, so that one more interrupt exits at any time.
func (i *interrupts) add(now time.Time) {
	if i.count < cancelAfter && now.Sub(i.last) >= quickSuccession {
		i.count = 0
	}
	i.count, i.last = i.count+1, now
}
