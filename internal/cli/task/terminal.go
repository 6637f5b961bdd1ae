package task

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"sync/atomic"
	"syscall"

	"github.com/spf13/cobra"
	"golang.org/x/term"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/cli/cmdenv"
	"github.com/gpupool/gpupool/internal/cli/format"
	"github.com/gpupool/gpupool/internal/site/program"
)

// StreamFlags are the flags of run and exec about input and a terminal.
type StreamFlags struct{ input, terminal bool }

// Register adds the flags to c.
func (s *StreamFlags) Register(c *cobra.Command) {
	c.Flags().BoolVarP(&s.input, "interactive", "i", false, "forward input from a terminal too (piped input always is)")
	c.Flags().BoolVarP(&s.terminal, "tty", "t", false, "allocate a terminal, as in -it bash")
}

// hasInput reports whether there is input to forward. /dev/null counts as none.
func (s *StreamFlags) hasInput(a *app) bool {
	in, ok := a.In.(*os.File)
	if !ok || cmdenv.IsTerminal(in) {
		return s.input && ok // A terminal is forwarded only with -i, and a reader that is not a file never.
	}
	stdin, err1 := in.Stat()
	null, err2 := os.Stat(os.DevNull)
	return err1 == nil && err2 == nil && !os.SameFile(stdin, null)
}

// wantsTerminal reports whether a command is an interactive shell without arguments, and the user has a terminal
// for it.
func wantsTerminal(a *app, command []string) bool {
	return len(command) == 1 && cmdenv.IsTerminal(a.In) && cmdenv.IsTerminal(a.Out) &&
		slices.Contains([]string{"bash", "sh", "zsh", "fish", "python", "python3", "ipython", "julia", "R"}, filepath.Base(command[0]))
}

// size returns the size of the user's terminal, or nil if the task gets none.
func (s *StreamFlags) size(a *app) (*apitype.Size, error) {
	if !s.terminal {
		return nil, nil
	}
	in := cmdenv.Terminal(a.In)
	if in == nil {
		return nil, cmdenv.Usagef("-t (--tty) gives the task a terminal, and standard input is none: omit it. For a time limit, use --max-runtime")
	}
	size := sizeOf(in)
	return &size, nil
}

// applyTo sets a task's terminal, input and output. stdinConsumed is true if the job file came from standard input.
func (s *StreamFlags) applyTo(a *app, spec *apitype.TaskSpec, detach, stdinConsumed bool) error {
	size, err := s.size(a)
	switch {
	case detach && s.terminal:
		spec.Terminal = "80x24" // until someone attaches
	case detach: // A background task is not connected to these streams.
	case err != nil:
		return err
	case size != nil:
		spec.Terminal = size.String()
	default: // in the foreground, without a terminal
		spec.Stdin = !stdinConsumed && s.hasInput(a)
		spec.Split = !sameFile(a.Out, a.Err) // Keep standard error as a separate stream.
		// These environment variables mark how the task was started.
		spec.Env = append(spec.Env, program.Foreground)
		if cmdenv.IsTerminal(a.In) && !spec.Stdin {
			spec.Env = append(spec.Env, program.TerminalNotForwarded)
		}
	}
	if s.terminal {
		spec.Env = append(terminalEnv(), spec.Env...)
	}
	return nil
}

// terminalEnv returns the variables that describe the user's terminal.
func terminalEnv() (env []string) {
	for _, name := range []string{"TERM", "COLORTERM"} {
		if v, ok := os.LookupEnv(name); ok {
			env = append(env, name+"="+v)
		}
	}
	return env
}

// sameFile reports whether two streams write to the same file. If standard output and error do, they are sent as one
// stream, which preserves the order of their lines.
func sameFile(a, b io.Writer) bool {
	x, ok1 := a.(*os.File)
	y, ok2 := b.(*os.File)
	if !ok1 || !ok2 {
		return false
	}
	i, err1 := x.Stat()
	j, err2 := y.Stat()
	return err1 == nil && err2 == nil && os.SameFile(i, j)
}

// stdoutMayBeData reports whether a program may read standard output, now or later, and expect nothing else in it. That is not
// so for a terminal or /dev/null, or if standard error goes to the same place anyway.
func (a *app) stdoutMayBeData() bool {
	if f, ok := a.Out.(*os.File); ok {
		if info, err := f.Stat(); err == nil && info.Mode()&os.ModeCharDevice != 0 {
			return false
		}
	}
	return !sameFile(a.Out, a.Err)
}

func sizeOf(f *os.File) apitype.Size {
	cols, rows, err := term.GetSize(int(f.Fd()))
	if err != nil || cols <= 0 || rows <= 0 {
		return apitype.Size{Cols: 80, Rows: 24}
	}
	return apitype.Size{Cols: uint16(min(cols, 1<<16-1)), Rows: uint16(min(rows, 1<<16-1))}
}

// forwardTerminal puts the user's terminal into raw mode, and forwards its keys and size to s. Ctrl-p Ctrl-q calls
// detach, or is forwarded like other keys if detach is nil.
// redraw makes a program that is reattached repaint its screen. The returned function restores the terminal.
func (a *app) forwardTerminal(s *client.Streams, redraw bool, detach func()) (restore func(), err error) {
	in := cmdenv.Terminal(a.In)
	savedState, err := term.MakeRaw(int(in.Fd()))
	if err != nil {
		return nil, err
	}
	changed := make(chan os.Signal, 1)
	sizes := make(chan apitype.Size, 1)
	done := make(chan struct{})
	if size := sizeOf(in); redraw && size.Rows > 1 {
		size.Rows-- // A change of size makes the program repaint.
		sizes <- size
	}
	signal.Notify(changed, syscall.SIGWINCH)
	changed <- syscall.SIGWINCH // Send the size once in any case.
	go func() {
		for {
			select {
			case <-done:
				return
			case <-changed:
			}
			select {
			case sizes <- sizeOf(in):
			case <-done:
				return
			}
		}
	}()
	s.In, s.Resized = &detachReader{from: in, detach: detach}, sizes
	return func() {
		signal.Stop(changed)
		close(done)
		term.Restore(int(in.Fd()), savedState) //nolint:errcheck // It was a terminal a moment ago.
	}, nil
}

// The keys that detach, as in Docker.
const (
	ctrlP = 'P' - '@'
	ctrlQ = 'Q' - '@'
)

// detachReader reads keys until Ctrl-p Ctrl-q. Ctrl-p is forwarded at once, because programs use it; only the
// Ctrl-q after it is withheld.
type detachReader struct {
	from       io.Reader
	detach     func()
	afterCtrlP bool // ctrl-p was the last key
}

func (r *detachReader) Read(b []byte) (int, error) {
	n, err := r.from.Read(b)
	for i, key := range b[:n] {
		if r.detach != nil && r.afterCtrlP && key == ctrlQ {
			r.detach()
			return i, io.EOF
		}
		r.afterCtrlP = key == ctrlP
	}
	return n, err
}

// crlfWriter writes lines to a terminal in raw mode, which needs carriage returns.
type crlfWriter struct{ to io.Writer }

func (w crlfWriter) Write(b []byte) (int, error) {
	_, err := w.to.Write(bytes.ReplaceAll(b, []byte("\n"), []byte("\r\n")))
	return len(b), err
}

// followOptions selects the streams that connect the user to a task.
type followOptions struct {
	input       bool
	terminal    bool  // forward the user's terminal
	ports       bool  // forward the local ports that the task prints
	replayBytes int64 // replay only this many bytes of earlier output; 0 means all

	foreground bool             // this process submitted the task and runs it in the foreground
	logs       *client.LogQuery // for logs -f, which prints both streams to standard output

	brokenPipe func() // called when the output's reader has gone, as after | head; if nil, SIGPIPE ends this process
}

// watchedWriter reports writes that fail.
type watchedWriter struct {
	io.Writer
	onError func(error)
}

func (w watchedWriter) Write(b []byte) (int, error) {
	n, err := w.Writer.Write(b)
	if err != nil {
		w.onError(err)
	}
	return n, err
}

// errMerged means that all output was delivered, but that standard output is no exact copy of the task's.
var errMerged = errors.New("the connection to the task's pod broke, so standard output may have standard error mixed in, and LF for CRLF")

// corruptOutput is the result of a task that succeeded, after errMerged.
func corruptOutput(id uint64) error {
	return fmt.Errorf("task %d exited with 0, but its standard output here may be corrupt: check it, or run it again. "+
		"Where that output is only a log, 2>&1 avoids this error", id)
}

// follow connects the user to a task until it has ended, or the user detaches. It fails if any output was not
// delivered, or with errMerged.
func (a *app) follow(ctx context.Context, api *client.Client, id uint64, f followOptions) (detached bool, err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var outputErr error
	attachment := client.Attachment{Input: f.input, Last: f.replayBytes, Foreground: f.foreground}

	// Lost is called when the output has a gap.
	attachment.Lost = func() {
		outputErr = fmt.Errorf("output of task %d was lost: the server had no room for it, or a kubelet rotated it away; "+
			"--output-file writes to a file directly", id)
	}
	attachment.Out = watchedWriter{a.Out, func(err error) {
		if f.brokenPipe != nil && errors.Is(err, syscall.EPIPE) {
			f.brokenPipe()
			return
		}
		outputErr = fmt.Errorf("output of task %d was lost: %w; see gpupool logs %[1]d", id, err)
	}}
	attachment.Err = a.Err
	if f.logs != nil {
		attachment.Member, attachment.Tail = f.logs.Member, f.logs.Tail
		attachment.Err = attachment.Out
	} else if a.stdoutMayBeData() {
		attachment.Merged = func() { outputErr = cmp.Or(outputErr, errMerged) }
	}

	// Connect the user's input and terminal.
	notices := a.Err // for gpupool's own messages
	if f.input {
		attachment.In = a.In
	}
	var userDetached atomic.Bool
	if f.terminal {
		redraw := f.replayBytes > 0 // A partial replay may not restore the whole screen.
		restore, err := a.forwardTerminal(&attachment.Streams, redraw, func() {
			userDetached.Store(true)
			cancel()
		})
		if err != nil {
			return false, err
		}
		defer restore()
		notices = crlfWriter{a.Err}
	}

	// Away is called when the connection breaks or is restored, and Again when the task's program restarts.
	attachment.Away = cmdenv.ReportOutage(notices, id)
	attachment.Again = func() {
		fmt.Fprintf(notices, "task %d was interrupted and is restarting: see gpupool show %d\n", id, id)
		if t, err := api.Task(ctx, id); err == nil && t.RestartReason != nil {
			fmt.Fprintf(notices, "gpupool: task %d: %s\n", id, format.Printable(t.RestartReason.Message))
		}
	}
	if f.ports {
		attachment.Out = &autoForwarder{notices: notices, ctx: ctx, api: api, id: id, to: attachment.Out, seen: map[string]bool{}}
	}

	if f.logs == nil {
		defer watchNotices(ctx, api, id, notices, f.terminal)()
	}

	err = api.Attach(ctx, id, attachment)
	return userDetached.Load(), cmp.Or(err, outputErr)
}
