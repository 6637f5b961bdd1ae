package task

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/cli/cmdenv"
	"github.com/gpupool/gpupool/internal/cli/format"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/slurm/commands"
)

// runAttached submits a task and makes it behave like a local command: it streams output, forwards signals and input,
// and passes on the exit code. The first Ctrl-C cancels ctx, but after submission that signal must go to the task, so
// streaming uses a separate context.
func (a *app) runAttached(ctx context.Context, api *client.Client, spec apitype.TaskSpec, s *specFlags) error {
	streamCtx, stopWaiting := context.WithCancel(context.WithoutCancel(ctx))
	defer stopWaiting()
	signals, stop := catchSignals()
	defer stop()
	t, err := a.submit(streamCtx, ctx, api, spec, s) // Ctrl-C ends the waits between retries, but not a request.
	if err != nil {
		return err
	}
	if t.State == "queued" {
		a.PrintErrf("task %d is queued: %s\n", t.ID, format.Reason(t.Reason))
		a.warnMissingProgram(api, spec)
		go a.warnBorrowedAtStart(streamCtx, api, t.ID)
	} else if cmdenv.IsTerminal(a.Err) {
		a.PrintErrf("task %d\n", t.ID)
	}

	r := &signalRelay{
		a:           a,
		api:         api,
		id:          t.ID,
		stopWaiting: stopWaiting,
		hasTerminal: spec.Terminal != "",
		isSalloc:    commands.IsAllocation(spec),
	}
	go r.forwardSignals(streamCtx, signals)
	detached, streamErr := a.follow(streamCtx, api, t.ID, followOptions{
		foreground: true,
		terminal:   spec.Terminal != "",
		input:      spec.Stdin || spec.Terminal != "",
		ports:      spec.Class == string(work.Interactive) && needsPortForwarding(api, spec),
		brokenPipe: r.onBrokenPipe(streamCtx),
	})
	switch {
	case detached:
		a.PrintErrf("task %d is still running; to reattach: gpupool attach %d\n", t.ID, t.ID)
		return nil
	case streamCtx.Err() != nil:
		return r.exitEarly()
	case errors.Is(streamErr, client.ErrInputGone): // The task would wait for its input for ever.
		a.PrintErrf("cancelling task %d: %s\n", t.ID, streamErr)
		r.retryUnreachable(streamCtx, r.cancel)
	case streamErr != nil:
		a.PrintErrf("gpupool: %s\n", cmdenv.Message(streamErr))
	}

	t, err = a.awaitEnd(streamCtx, api, t)
	switch {
	case streamCtx.Err() != nil:
		return r.exitEarly()
	case err != nil:
		a.PrintErrf("task %d was not cancelled; to reattach: gpupool attach %[1]d\n", t.ID)
		return err
	}
	if s.upload != "" {
		a.PrintErrf("to download its files: gpupool task fetch %d\n", t.ID)
	}
	a.showFailedMember(streamCtx, api, t)
	switch {
	case streamErr == nil || t.State != "succeeded":
		return a.exitWith(t, syscall.Signal(r.forwarded.Load()))
	case errors.Is(streamErr, client.ErrInputCut):
		return fmt.Errorf("task %d exited with 0, but may have missed input: check its result, or run it again", t.ID)
	case errors.Is(streamErr, errMerged):
		return corruptOutput(t.ID)
	}
	return fmt.Errorf("task %d succeeded, but its output is incomplete here: see gpupool logs %[1]d", t.ID)
}

// failedMemberLogLines is the number of log lines shown for the failed member of a gang.
const failedMemberLogLines = 20

// failedMember returns the index of the gang member that made a task fail. failed is false if the task is no gang,
// or ended for another reason, such as its time limit.
func failedMember(t apitype.Task) (member int, failed bool) {
	if t.Gang < 2 || t.Exit == nil || wasStopped(t) {
		return 0, false
	}
	return t.Exit.FailedMember, true
}

// wasStopped reports whether a failed task was ended by gpupool, and not by its own exit.
func wasStopped(t apitype.Task) bool {
	code := work.Code(t.Reason.Code)
	return code != work.ExitCode && code != work.ExitSignal && code != work.ExitLost
}

// showFailedMember prints the last output of the member that made a gang fail. It skips member 0, whose output has
// already been streamed.
func (a *app) showFailedMember(ctx context.Context, api *client.Client, t apitype.Task) {
	member, failed := failedMember(t)
	if !failed || member == 0 {
		return
	}
	const maxBytes = 8 << 10 // progress bars make very long lines
	var text []byte
	out, err := api.Logs(ctx, t.ID, client.LogQuery{Member: member, Tail: failedMemberLogLines})
	if err == nil {
		defer out.Close()
		text, err = io.ReadAll(out)
	}
	switch {
	case err != nil:
		a.PrintErrf("gpupool: cannot read the output of member %d: %s\n", member, cmdenv.Message(err))
	case len(text) > 0:
		a.PrintErrf("last output of member %d (all of it: gpupool logs %d --member %d):\n%s\n",
			member, t.ID, member, strings.TrimSuffix(string(text[max(0, len(text)-maxBytes):]), "\n"))
	}
}

// awaitEnd waits until a task has ended, also across an outage of the server.
func (a *app) awaitEnd(ctx context.Context, api *client.Client, t apitype.Task) (apitype.Task, error) {
	for !t.Terminal() {
		latest, err := cmdenv.RetryUnreachable(a.Err, t.ID, func() (apitype.Task, error) { return api.WaitTask(ctx, t.ID, 30*time.Second) })
		if err != nil {
			return t, err
		}
		t = latest
	}
	return t, nil
}

// exitWith passes on a task's exit status. It prints no reason for a signal that this process forwarded.
// forwarded is that signal, or 0 if there was none.
func (a *app) exitWith(t apitype.Task, forwarded syscall.Signal) error {
	switch {
	case t.State == "succeeded":
		return nil
	case t.State == "cancelled":
		if forwarded == 0 || work.Code(t.Reason.Code) != work.Cancelled { // The program may have survived that signal.
			a.PrintErrf("task %d: %s\n", t.ID, format.Reason(t.Reason))
		}
		return cmdenv.Exit(128 + int(cmp.Or(forwarded, syscall.SIGINT)))
	case t.Exit != nil && t.Exit.Lost == "" && t.Exit.Code != 0: // It failed with a known exit code; a lost process has none.
		_, inGang := failedMember(t)
		needsExplanation := inGang || t.Exit.OOM || t.Exit.Signal != ""
		endedByOurSignal := t.Exit.Code == 128+int(forwarded)
		if wasStopped(t) || needsExplanation && !endedByOurSignal {
			a.PrintErrf("task %d: %s\n", t.ID, format.Reason(t.Reason))
		}
		return cmdenv.Exit(t.Exit.Code)
	}
	return fmt.Errorf("task %d %s: %s", t.ID, t.State, format.Reason(t.Reason))
}

// catchSignals subscribes to the signals that are forwarded. Ignored ones, such as SIGHUP under nohup, stay ignored.
func catchSignals() (signals chan os.Signal, stop func()) {
	signals = make(chan os.Signal, 16)
	for _, name := range work.Signals() {
		if sig := unix.SignalNum("SIG" + name); !signal.Ignored(sig) {
			signal.Notify(signals, sig)
		}
	}
	return signals, func() { signal.Stop(signals) }
}

// duplicateWindow is the interval in which a repeated signal counts once. timeout(1) and make(1) send a signal both to
// a program and to its process group.
const duplicateWindow = 300 * time.Millisecond

// signalRelay passes signals on to a task.
type signalRelay struct {
	a           *app
	api         *client.Client
	id          uint64
	stopWaiting func()
	hasTerminal bool // SIGHUP detaches from a task that runs, and withdraws one that waits.
	isSalloc    bool // SIGHUP cancels the job, as in Slurm.

	forwarded atomic.Int32 // the last terminating signal that was forwarded
	withdrawn atomic.Bool  // hangUp has cancelled the task
}

// forwardSignals forwards signals until ctx ends. A program may survive Ctrl-C, as in a shell: three in quick
// succession cancel the task, and one more exits without waiting.
func (r *signalRelay) forwardSignals(ctx context.Context, signals <-chan os.Signal) {
	var last os.Signal
	var lastAt time.Time
	var presses interrupts
	for {
		select {
		case <-ctx.Done():
			return
		case sig := <-signals:
			if sig == last && time.Since(lastAt) < duplicateWindow {
				continue
			}
			last, lastAt = sig, time.Now()
			if sig == syscall.SIGINT {
				presses.add(lastAt)
			}
			number, _ := sig.(syscall.Signal)
			switch {
			case r.isSalloc && sig == syscall.SIGHUP:
				r.forwarded.Store(int32(number))
				go r.retryUnreachable(ctx, r.cancel)
			case r.hasTerminal && sig == syscall.SIGHUP:
				go r.hangUp(ctx)
			case presses.count > interruptsToCancel:
				r.stopWaiting()
			case presses.count == interruptsToCancel:
				r.forwarded.Store(int32(number))
				r.a.PrintErrf("cancelling task %d; press Ctrl-C again to exit without waiting\n", r.id)
				go r.retryUnreachable(ctx, r.cancel)
			default:
				terminating := number != syscall.SIGUSR1 && number != syscall.SIGUSR2
				if terminating {
					r.forwarded.Store(int32(number))
				}
				go r.retryUnreachable(ctx, func(ctx context.Context) error {
					err := r.api.Signal(ctx, r.id, strings.TrimPrefix(unix.SignalName(number), "SIG"))
					if isConflict(err) && terminating { // The task is not running, so cancel it instead.
						return r.cancel(ctx)
					}
					return err
				})
			}
		}
	}
}

// hangUpPatience is how long a command whose terminal has closed waits for a server that restarts.
const hangUpPatience = 10 * time.Minute

// hangUp stops waiting for a task whose terminal has closed. A running one stays, so that its user can reattach. A queued
// one is withdrawn: it would start a shell that nobody sees, and hold its GPUs.
func (r *signalRelay) hangUp(ctx context.Context) {
	defer r.stopWaiting()
	ctx, cancel := context.WithTimeout(ctx, hangUpPatience)
	defer cancel()
	r.retryUnreachable(ctx, func(ctx context.Context) error {
		t, err := r.api.Task(ctx, r.id)
		if err != nil || !awaitsProgram(t) {
			return err
		}
		r.forwarded.Store(int32(syscall.SIGHUP))
		err = r.cancel(ctx)
		r.withdrawn.Store(err == nil)
		return err
	})
}

// awaitsProgram reports whether no program of a task runs yet. One can be quicker than the report of its start.
func awaitsProgram(t apitype.Task) bool {
	mayRun := func(m apitype.Member) bool { return m.Phase != "carving" && m.Phase != "ready" }
	return t.State == string(work.Queued) || t.State == string(work.Starting) && !slices.ContainsFunc(t.Members, mayRun)
}

// onBrokenPipe returns a function that cancels the task once, as SIGPIPE would end a local command.
func (r *signalRelay) onBrokenPipe(ctx context.Context) func() {
	signal.Notify(make(chan os.Signal, 1), syscall.SIGPIPE) // Otherwise SIGPIPE would end this process, and leave the task running.
	return sync.OnceFunc(func() {
		r.forwarded.Store(int32(syscall.SIGPIPE))
		go r.retryUnreachable(ctx, r.cancel)
	})
}

func (r *signalRelay) cancel(ctx context.Context) error {
	_, err := r.api.Cancel(ctx, r.id)
	if isConflict(err) { // the task has already ended
		return nil
	}
	return err
}

func isConflict(err error) bool {
	return cmdenv.APIError(err).Code == work.CodeConflict
}

// retryUnreachable repeats a request until the server answers, so that an outage does not lose a signal or a
// cancellation.
func (r *signalRelay) retryUnreachable(ctx context.Context, do func(context.Context) error) {
	for {
		err := do(ctx)
		if err == nil || ctx.Err() != nil {
			return
		}
		if !cmdenv.IsUnreachable(err) {
			r.a.PrintErrf("gpupool: %s\n", cmdenv.Message(err))
			return
		}
		time.Sleep(duplicateWindow) // Any short pause would do.
	}
}

// exitEarly is the result of run if the user did not wait for the task to end.
func (r *signalRelay) exitEarly() error {
	if r.withdrawn.Load() {
		r.a.PrintErrf("task %d was withdrawn, because its terminal closed before it started\n", r.id)
		return cmdenv.Exit(128 + int(syscall.SIGHUP))
	}
	r.a.PrintErrf("task %d may still be running: see gpupool show %d\n", r.id, r.id)
	return cmdenv.Exit(128 + int(syscall.SIGINT))
}

// maxInterruptGap is the longest pause between two interrupts that count as one series. A Jupyter kernel or a debugger
// is interrupted many times in its life, and must not be cancelled for that.
const maxInterruptGap = 1500 * time.Millisecond

// interruptsToCancel is how many interrupts in quick succession cancel a task.
const interruptsToCancel = 3

// interrupts counts the Ctrl-Cs of the current series.
type interrupts struct {
	count int
	last  time.Time
}

// add counts an interrupt. After a pause the count restarts, unless the task has already been cancelled: then the next
// interrupt always exits.
func (i *interrupts) add(now time.Time) {
	if i.count < interruptsToCancel && now.Sub(i.last) >= maxInterruptGap {
		i.count = 0
	}
	i.count++
	i.last = now
}
