package process

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"runtime"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/runner"
)

// Request is what a runner asks of a shim: one thing for each connection to the socket in the
// member's folder. Ends of pipes, terminals and connections come back as open files, so that
// bytes do not pass through the shim.
type Request struct {
	Op       string        `json:"do"`
	Signal   string        `json:"signal,omitempty"`
	Terminal work.Terminal `json:"terminal,omitzero"`
	Exec     runner.Exec   `json:"exec,omitzero"`
	Port     int           `json:"port,omitempty"`
	Text     string        `json:"text,omitempty"`
}

const (
	OpEnd        = "end"    // the connection ends when the shim does
	OpFollow     = "news"   // a byte comes whenever there is more output
	OpInput      = "input"  // what follows is input of the program
	OpCloseInput = "close"  // its input ends
	OpResize     = "resize" // its terminal
	OpSignal     = "signal"
	OpWarn       = "warn" // a line for its standard error
	OpExec       = "exec" // start another program beside it; how it ends comes as a second answer
	OpDial       = "dial" // a connection to a port that it listens on
)

// Response is what a shim says.
type Response struct {
	Refused string       `json:"refused,omitempty"`
	Taken   int64        `json:"taken,omitempty"`  // bytes of input so far
	Closed  bool         `json:"closed,omitempty"` // its input has ended
	Exit    *runner.Exit `json:"exit,omitempty"`
}

// SocketPath is the path of a socket in a folder. A path of a socket must be short, and a folder
// may lie deep: so it is named by an open file.
func (f Dir) SocketPath() (path string, done func(), err error) {
	path = f.Path(FileSocket)
	if runtime.GOOS != "linux" || len(path) < 100 {
		return path, func() {}, nil
	}
	d, err := os.Open(string(f))
	if err != nil {
		return "", nil, err
	}
	return fmt.Sprintf("/proc/self/fd/%d/%s", d.Fd(), FileSocket), func() { d.Close() }, nil //nolint:errcheck // only held open
}

func (f Dir) Dial(ctx context.Context) (*net.UnixConn, error) {
	path, done, err := f.SocketPath()
	if err != nil {
		return nil, err
	}
	defer done()
	c, err := new(net.Dialer).DialContext(ctx, "unix", path)
	if err != nil {
		return nil, err
	}
	return c.(*net.UnixConn), nil //nolint:forcetypeassert // of that network
}

// Conn is a connection to a shim that has answered.
type Conn struct {
	*net.UnixConn
	Response Response
	Files    []*os.File
	Rest     *json.Decoder // of further answers
}

// call asks a shim for something, and returns when it has answered.
func (r *Runner) call(ctx context.Context, id runner.ID, a Request) (*Conn, error) {
	var l *Conn
	f := DirOf(r.root, id)
	c, err := f.Dial(ctx)
	for err != nil && ctx.Err() == nil { // its shim may be on the way
		if st, known, e := r.status(id); e != nil || !known || st.State == runner.Exited {
			break
		}
		if f.hasFormat1Shim() {
			return nil, errFormat1Shim
		}
		time.Sleep(pollInterval)
		c, err = f.Dial(ctx)
	}
	if err == nil {
		stop := context.AfterFunc(ctx, func() { c.Close() }) //nolint:errcheck // then the read ends
		defer stop()
		if l, err = Call(c, a); err != nil || l.Response.Refused != "" {
			c.Close() //nolint:errcheck // of no use any more
		}
	}
	switch {
	case ctx.Err() != nil:
		return nil, ctx.Err()
	case err != nil:
		r.o.Log.Debug("a shim does not answer", "member", id.String(), "asked", a.Op, "err", err)
		return nil, fmt.Errorf("member %s cannot be reached: %w", id, runner.ErrNotRunning)
	case l.Response.Refused != "" && l.Response.Exit != nil:
		return nil, &runner.NotExecuted{Code: l.Response.Exit.Code, Why: l.Response.Refused}
	case l.Response.Refused != "":
		return nil, errors.New(l.Response.Refused)
	}
	return l, nil
}

func Call(c *net.UnixConn, a Request) (*Conn, error) {
	if err := json.NewEncoder(c).Encode(a); err != nil {
		return nil, err
	}
	first, rights := make([]byte, 1), make([]byte, unix.CmsgSpace(3*4)) // files come with the first byte
	n, got, _, _, err := c.ReadMsgUnix(first, rights)
	if err == nil && n == 0 {
		err = io.EOF
	}
	if err != nil {
		return nil, err
	}
	l := &Conn{UnixConn: c, Rest: json.NewDecoder(io.MultiReader(strings.NewReader(string(first)), c))}
	if l.Files, err = receivedFiles(rights[:got]); err == nil {
		err = l.Rest.Decode(&l.Response)
	}
	return l, err
}

// receivedFiles takes the files out of what came beside a message.
func receivedFiles(rights []byte) (out []*os.File, err error) {
	messages, err := unix.ParseSocketControlMessage(rights)
	if err != nil {
		return nil, err
	}
	for _, m := range messages {
		fds, err := unix.ParseUnixRights(&m)
		if err != nil {
			return nil, err
		}
		for _, fd := range fds {
			unix.CloseOnExec(fd)
			if err := unix.SetNonblock(fd, true); err != nil { // so that closing ends a read
				return nil, err
			}
			out = append(out, os.NewFile(uintptr(fd), "of a program"))
		}
	}
	return out, nil
}

// subscription tells when a shim has something new.
type subscription struct {
	ctx  context.Context //nolint:containedctx // of who listens
	conn *net.UnixConn   // nil: it cannot be asked, and is looked at instead
	stop func() bool
	buf  [64]byte
}

// subscribe asks a shim to tell what is new.
func (r *Runner) subscribe(ctx context.Context, f Dir, what string) *subscription {
	n := &subscription{ctx: ctx}
	if c, err := f.Dial(ctx); err == nil {
		n.conn, n.stop = c, context.AfterFunc(ctx, func() { c.Close() }) //nolint:errcheck // then the read ends
		if json.NewEncoder(c).Encode(Request{Op: what}) != nil {
			n.close()
		}
	}
	return n
}

// pollInterval is the time between two looks at a member whose shim cannot be asked: it has just
// begun, or ended.
const pollInterval = 20 * time.Millisecond

// wait returns when something may be new, or the shim has ended.
func (n *subscription) wait() error {
	if n.conn != nil {
		if _, err := n.conn.Read(n.buf[:]); err != nil {
			n.close()
		}
		return n.ctx.Err()
	}
	select {
	case <-time.After(pollInterval):
		return nil
	case <-n.ctx.Done():
		return n.ctx.Err()
	}
}

func (n *subscription) close() {
	if n.conn != nil {
		n.stop()
		n.conn.Close() //nolint:errcheck // only read from
		n.conn = nil
	}
}

// Input implements runner.Reacher.
func (r *Runner) Input(ctx context.Context, id runner.ID) (runner.Input, error) {
	l, err := r.call(ctx, id, Request{Op: OpInput})
	if err != nil {
		return nil, err
	}
	return &input{Conn: l, r: r, id: id}, nil
}

type input struct {
	*Conn
	r  *Runner
	id runner.ID
}

// Taken implements runner.Input.
func (in *input) Taken() (int64, bool) { return in.Response.Taken, in.Response.Closed }

// End implements runner.Input.
func (in *input) End(ctx context.Context) error {
	if err := in.CloseWrite(); err != nil {
		return err
	}
	l, err := in.r.call(ctx, in.id, Request{Op: OpCloseInput})
	if err == nil {
		l.Close() //nolint:errcheck // it has answered
	}
	return err
}

// Resize implements runner.Reacher.
func (r *Runner) Resize(ctx context.Context, id runner.ID, s work.Terminal) error {
	return r.callAndClose(ctx, id, Request{Op: OpResize, Terminal: s})
}

// Signal implements runner.Reacher.
func (r *Runner) Signal(ctx context.Context, id runner.ID, name string) error {
	if _, err := ParseSignal(name); err != nil {
		return err
	}
	return r.callAndClose(ctx, id, Request{Op: OpSignal, Signal: name})
}

func (r *Runner) callAndClose(ctx context.Context, id runner.ID, a Request) error {
	l, err := r.call(ctx, id, a)
	if err == nil {
		l.Close() //nolint:errcheck // it has answered
	}
	return err
}

// Dial implements runner.Reacher.
func (r *Runner) Dial(ctx context.Context, id runner.ID, port int) (net.Conn, error) {
	l, err := r.call(ctx, id, Request{Op: OpDial, Port: port})
	if err != nil {
		return nil, err
	}
	defer l.Close()
	defer l.Files[0].Close()
	return net.FileConn(l.Files[0])
}

// Exec implements runner.Reacher.
func (r *Runner) Exec(ctx context.Context, id runner.ID, x runner.Exec) (*runner.Session, error) {
	l, err := r.call(ctx, id, Request{Op: OpExec, Exec: x})
	if err != nil {
		return nil, err
	}
	s := &runner.Session{In: l.Files[0], Out: l.Files[0], Close: func() {
		l.Close() //nolint:errcheck // a program that runs is hung up on
		for _, f := range l.Files {
			f.Close() //nolint:errcheck // as above
		}
	}}
	if x.Terminal == (work.Terminal{}) {
		s.Out, s.Err = l.Files[1], l.Files[2]
	} else {
		s.Resize = func(size work.Terminal) error { return Resize(l.Files[0], size) }
	}
	s.Wait = func() (runner.Exit, error) {
		var a Response
		if err := l.Rest.Decode(&a); err != nil || a.Exit == nil {
			return runner.Exit{}, fmt.Errorf("how it ended is not known: the task has ended with it, or its connection: %w", errors.Join(err, io.ErrUnexpectedEOF))
		}
		return *a.Exit, nil
	}
	return s, nil
}

// Resize tells a terminal its size, and the programs on it.
func Resize(tty *os.File, s work.Terminal) error {
	c, err := tty.SyscallConn()
	if err != nil {
		return err
	}
	var failed error
	err = c.Control(func(fd uintptr) {
		failed = unix.IoctlSetWinsize(int(fd), unix.TIOCSWINSZ, &unix.Winsize{Col: s.Cols, Row: s.Rows})
	})
	return errors.Join(err, failed)
}

// Warn implements runner.Supervisor.
func (r *Runner) Warn(ctx context.Context, id runner.ID, text string) error {
	l, err := r.call(ctx, id, Request{Op: OpWarn, Text: text})
	if err != nil {
		return err
	}
	return l.Close()
}
