package process

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/runner"
	"github.com/gpupool/gpupool/internal/site/shim/protocol"
)

// call asks a shim for something, and returns when it has answered.
func (r *Runner) call(ctx context.Context, id runner.ID, a protocol.Request) (*protocol.Conn, error) {
	var l *protocol.Conn
	f := protocol.DirOf(r.root, id)
	c, err := f.Dial(ctx)
	for err != nil && ctx.Err() == nil { // its shim may be on the way
		if st, known, e := r.status(id); e != nil || !known || st.State == runner.Exited {
			break
		}
		if hasFormat1Shim(f) {
			return nil, errFormat1Shim
		}
		time.Sleep(pollInterval)
		c, err = f.Dial(ctx)
	}
	if err == nil {
		stop := context.AfterFunc(ctx, func() { c.Close() }) //nolint:errcheck // then the read ends
		defer stop()
		if l, err = protocol.Call(c, a); err != nil || l.Response.Refused != "" {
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

// subscription tells when a shim has something new.
type subscription struct {
	ctx  context.Context //nolint:containedctx // of who listens
	conn *net.UnixConn   // nil: it cannot be asked, and is looked at instead
	stop func() bool
	buf  [64]byte
}

// subscribe asks a shim to tell what is new.
func (r *Runner) subscribe(ctx context.Context, f protocol.Dir, what string) *subscription {
	n := &subscription{ctx: ctx}
	if c, err := f.Dial(ctx); err == nil {
		n.conn, n.stop = c, context.AfterFunc(ctx, func() { c.Close() }) //nolint:errcheck // then the read ends
		if json.NewEncoder(c).Encode(protocol.Request{Op: what}) != nil {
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
	l, err := r.call(ctx, id, protocol.Request{Op: protocol.OpInput})
	if err != nil {
		return nil, err
	}
	return &input{Conn: l, r: r, id: id}, nil
}

type input struct {
	*protocol.Conn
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
	l, err := in.r.call(ctx, in.id, protocol.Request{Op: protocol.OpCloseInput})
	if err == nil {
		l.Close() //nolint:errcheck // it has answered
	}
	return err
}

// Resize implements runner.Reacher.
func (r *Runner) Resize(ctx context.Context, id runner.ID, s work.Terminal) error {
	return r.callAndClose(ctx, id, protocol.Request{Op: protocol.OpResize, Terminal: s})
}

// Signal implements runner.Reacher.
func (r *Runner) Signal(ctx context.Context, id runner.ID, name string) error {
	if _, err := protocol.ParseSignal(name); err != nil {
		return err
	}
	return r.callAndClose(ctx, id, protocol.Request{Op: protocol.OpSignal, Signal: name})
}

func (r *Runner) callAndClose(ctx context.Context, id runner.ID, a protocol.Request) error {
	l, err := r.call(ctx, id, a)
	if err == nil {
		l.Close() //nolint:errcheck // it has answered
	}
	return err
}

// Dial implements runner.Reacher.
func (r *Runner) Dial(ctx context.Context, id runner.ID, port int) (net.Conn, error) {
	l, err := r.call(ctx, id, protocol.Request{Op: protocol.OpDial, Port: port})
	if err != nil {
		return nil, err
	}
	defer l.Close()
	defer l.Files[0].Close()
	return net.FileConn(l.Files[0])
}

// Exec implements runner.Reacher.
func (r *Runner) Exec(ctx context.Context, id runner.ID, x runner.Exec) (*runner.Session, error) {
	l, err := r.call(ctx, id, protocol.Request{Op: protocol.OpExec, Exec: x})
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
		s.Resize = func(size work.Terminal) error { return protocol.Resize(l.Files[0], size) }
	}
	s.Wait = func() (runner.Exit, error) {
		var a protocol.Response
		if err := l.Rest.Decode(&a); err != nil || a.Exit == nil {
			return runner.Exit{}, fmt.Errorf("how it ended is not known: the task has ended with it, or its connection: %w", errors.Join(err, io.ErrUnexpectedEOF))
		}
		return *a.Exit, nil
	}
	return s, nil
}

// Warn implements runner.Supervisor.
func (r *Runner) Warn(ctx context.Context, id runner.ID, text string) error {
	l, err := r.call(ctx, id, protocol.Request{Op: protocol.OpWarn, Text: text})
	if err != nil {
		return err
	}
	return l.Close()
}

// A shim outlives an upgrade of the server, so the runner also meets shims of data format 1 and
// their directories. They have no socket. They write all output to the file log, and rename that to
// log-TIMESTAMP when it is full.

var errFormat1Shim = errors.New("it was started by an earlier release, which cannot exec, attach input, forward ports or pass on signals. " +
	"It keeps running, and logs and cancel work; gpupool task requeue restarts it under this release")

// hasFormat1Shim reports whether the program runs under a shim that will never listen. Later shims
// open their socket before they write the state file, and their spec names the boot.
func hasFormat1Shim(f protocol.Dir) bool {
	var l protocol.Launch
	known, err := f.Read(protocol.FileSpec, &l)
	return err == nil && known && l.Boot == "" && f.Has(protocol.FileState) && !f.Has(protocol.FileSocket)
}
