package task

import (
	"bytes"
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
	"github.com/gpupool/gpupool/internal/cli/base"
	"github.com/gpupool/gpupool/internal/site/program"
)

// StreamFlags are the flags of run and exec about input and a terminal.
type StreamFlags struct{ input, terminal bool }

func (s *StreamFlags) Register(c *cobra.Command) {
	c.Flags().BoolVarP(&s.input, "interactive", "i", false, "forward input from a terminal too (piped input always is)")
	c.Flags().BoolVarP(&s.terminal, "tty", "t", false, "allocate a terminal, as in -it bash")
}

// hasInput reports whether there is input to pass on. Nobody reads what nobody writes: /dev/null is
// none.
func (s *StreamFlags) hasInput(a *app) bool {
	in, is := a.In.(*os.File)
	if !is || base.IsTerminal(in) {
		return s.input && is
	}
	here, err1 := in.Stat()
	null, err2 := os.Stat(os.DevNull)
	return err1 == nil && err2 == nil && !os.SameFile(here, null)
}

// wantsTerminal reports whether a command does nothing without a terminal, and one is here: a shell that is
// given nothing to do.
func wantsTerminal(a *app, command []string) bool {
	return len(command) == 1 && base.IsTerminal(a.In) && base.IsTerminal(a.Out) &&
		slices.Contains([]string{"bash", "sh", "zsh", "fish", "python", "python3", "ipython", "julia", "R"}, filepath.Base(command[0]))
}

// size is that of the user's terminal, where the program is to have one.
func (s *StreamFlags) size(a *app) (*apitype.Size, error) {
	if !s.terminal {
		return nil, nil //nolint:nilnil // none is asked for
	}
	in := base.Terminal(a.In)
	if in == nil {
		return nil, base.Usagef("-t (--tty) gives the task a terminal, and standard input is none: omit it. For a time limit, use --max-runtime")
	}
	size := sizeOf(in)
	return &size, nil
}

// read says in a task what its streams are.
func (s *StreamFlags) read(a *app, spec *apitype.TaskSpec, detach, taken bool) error {
	size, err := s.size(a)
	switch {
	case detach && s.terminal:
		spec.Terminal = "80x24" // until someone attaches
	case detach:
	case err != nil:
		return err
	case size != nil:
		spec.Terminal = size.String()
	default:
		spec.Stdin = !taken && s.hasInput(a)
		spec.Split = !sameFile(a.Out, a.Err)
		if base.IsTerminal(a.In) && !spec.Stdin {
			spec.Env = append(spec.Env, program.TerminalNotForwarded)
		}
	}
	if s.terminal {
		spec.Env = append(terminalEnv(), spec.Env...)
	}
	return nil
}

// terminalEnv is what a program must know of a terminal to use its colours.
func terminalEnv() (env []string) {
	for _, name := range []string{"TERM", "COLORTERM"} {
		if v, is := os.LookupEnv(name); is {
			env = append(env, name+"="+v)
		}
	}
	return env
}

// sameFile reports whether what is written to one goes where the other's goes: then the order of
// both is worth more than telling them apart.
func sameFile(a, b io.Writer) bool {
	x, is1 := a.(*os.File)
	y, is2 := b.(*os.File)
	if !is1 || !is2 {
		return false
	}
	i, err1 := x.Stat()
	j, err2 := y.Stat()
	return err1 == nil && err2 == nil && os.SameFile(i, j)
}

func sizeOf(f *os.File) apitype.Size {
	cols, rows, err := term.GetSize(int(f.Fd()))
	if err != nil || cols <= 0 || rows <= 0 {
		return apitype.Size{Cols: 80, Rows: 24}
	}
	return apitype.Size{Cols: uint16(min(cols, 1<<16-1)), Rows: uint16(min(rows, 1<<16-1))}
}

// lend gives the user's terminal to a program elsewhere: each key goes there, and its size. Whoever
// types ctrl-p ctrl-q lets go of it. A program that has a terminal again draws anew. The function that
// is returned takes it back.
func (a *app) lend(s *client.Streams, again bool, letGo func()) (back func(), err error) {
	in := base.Terminal(a.In)
	was, err := term.MakeRaw(int(in.Fd()))
	if err != nil {
		return nil, err
	}
	changed, sizes, ctx := make(chan os.Signal, 1), make(chan apitype.Size, 1), make(chan struct{})
	if size := sizeOf(in); again && size.Rows > 1 {
		size.Rows-- // another size makes it draw
		sizes <- size
	}
	signal.Notify(changed, syscall.SIGWINCH)
	changed <- syscall.SIGWINCH // it is told once in any case
	go func() {
		for {
			select {
			case <-ctx:
				return
			case <-changed:
			}
			select {
			case sizes <- sizeOf(in):
			case <-ctx:
				return
			}
		}
	}()
	s.In, s.Resized = &keys{from: in, letGo: letGo}, sizes
	return func() {
		signal.Stop(changed)
		close(ctx)
		term.Restore(int(in.Fd()), was) //nolint:errcheck // it was one before
	}, nil
}

// Keys that let go of a program, as docker has them.
const (
	ctrlP = 'P' - '@'
	ctrlQ = 'Q' - '@'
)

// keys are what is typed. Ctrl-p goes on at once, as programs use it: only the ctrl-q that follows
// is kept back.
type keys struct {
	from  io.Reader
	letGo func()
	first bool // ctrl-p was the last key
}

func (k *keys) Read(b []byte) (int, error) {
	n, err := k.from.Read(b)
	for i, key := range b[:n] {
		if k.first && key == ctrlQ {
			k.letGo()
			return i, io.EOF
		}
		k.first = key == ctrlP
	}
	return n, err
}

// raw writes lines to a terminal that was lent: it does not go back to the first column by itself.
type raw struct{ to io.Writer }

func (r raw) Write(b []byte) (int, error) {
	_, err := r.to.Write(bytes.ReplaceAll(b, []byte("\n"), []byte("\r\n")))
	return len(b), err
}

// following says what comes from here to a task.
type following struct {
	input    bool
	terminal bool  // the user's is lent to it
	ports    bool  // addresses of this machine that it prints are made to work
	last     int64 // only the last bytes of what it said before; 0 = all

	unread func() // called when nobody reads its output any more, as after | head; nil: that ends this program
}

// pipe tells when nobody reads any more.
type pipe struct {
	io.Writer
	unread func()
}

func (p pipe) Write(b []byte) (int, error) {
	n, err := p.Writer.Write(b)
	if errors.Is(err, syscall.EPIPE) {
		p.unread()
	}
	return n, err
}

// follow connects the user to a task until that has ended, or they let go of it.
func (a *app) follow(ctx context.Context, api *client.Client, id uint64, f following) (left bool, err error) {
	ctx, end := context.WithCancel(ctx)
	defer end()
	x := client.Attachment{Streams: client.Streams{Out: a.Out, Err: a.Err}, Input: f.input, Last: f.last}
	if f.unread != nil {
		x.Out = pipe{a.Out, f.unread}
	}
	said := a.Err // what gpupool says
	if f.input {
		x.In = a.In
	}
	var letGo atomic.Bool
	if f.terminal {
		back, err := a.lend(&x.Streams, f.last > 0, func() {
			letGo.Store(true)
			end()
		})
		if err != nil {
			return false, err
		}
		defer back()
		said = raw{a.Err}
	}
	x.Away = base.ReportOutage(said, id)
	x.Again = func() { fmt.Fprintf(said, "task %d was interrupted and is restarting: see gpupool show %d\n", id, id) }
	if f.ports {
		x.Out = &addresses{said: said, ctx: ctx, api: api, id: id, to: x.Out}
	}
	err = api.Attach(ctx, id, x)
	return letGo.Load(), err
}
