package process

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/proc"
	"github.com/gpupool/gpupool/internal/site/runner"
	"github.com/gpupool/gpupool/internal/site/shim/protocol"
)

// call sends a request to the shim (supervisor process) of a task's member, and returns once the shim has responded.
// If the shim rejects the request, its reason becomes the error.
func (r *Runner) call(ctx context.Context, id runner.ID, req protocol.Request) (*protocol.Conn, error) {
	dir := r.dir(id)
	socket, err := dir.Dial(ctx)
	for err != nil && ctx.Err() == nil { // The shim may be starting, so retry for as long as the member is alive.
		if st, known, statusErr := r.status(id); statusErr != nil || !known || st.State == runner.Exited {
			break
		}
		time.Sleep(pollInterval)
		socket, err = dir.Dial(ctx)
	}

	var conn *protocol.Conn
	if err == nil {
		stop := context.AfterFunc(ctx, func() { _ = socket.Close() })
		defer stop()
		conn, err = protocol.Call(socket, req)
		if err != nil || conn.Response.RefusalReason != "" {
			_ = socket.Close()
		}
	}
	switch {
	case ctx.Err() != nil:
		return nil, ctx.Err()
	case err != nil:
		r.opts.Log.Debug("a shim does not answer", "member", id.String(), "op", req.Op, "err", err)
		return nil, fmt.Errorf("member %s cannot be reached: %w", id, runner.ErrNotRunning)
	case conn.Response.RefusalReason != "" && conn.Response.Exit != nil: // The command of an exec request could not be run.
		return nil, &runner.NotExecutedError{Code: conn.Response.Exit.Code, Reason: conn.Response.RefusalReason}
	case conn.Response.RefusalReason != "":
		return nil, errors.New(conn.Response.RefusalReason)
	}
	return conn, nil
}

// subscription waits for a shim's notifications. Without a connection to the shim it polls.
type subscription struct {
	ctx  context.Context
	conn *net.UnixConn
	stop func() bool
	buf  [64]byte
}

// subscribe returns a subscription to a shim's exit (OpWait) or to new output (OpFollow).
func subscribe(ctx context.Context, dir protocol.Dir, op string) *subscription {
	n := &subscription{ctx: ctx}
	if c, err := dir.Dial(ctx); err == nil {
		n.conn = c
		n.stop = context.AfterFunc(ctx, func() { _ = c.Close() })
		if json.NewEncoder(c).Encode(protocol.Request{Op: op}) != nil {
			n.close()
		}
	}
	return n
}

// pollInterval is how often a member is checked while its shim has no socket, because the shim is starting or exiting.
const pollInterval = 20 * time.Millisecond

// wait returns after a notification or the shim's exit. Without a connection, it returns after pollInterval.
func (s *subscription) wait() error {
	if s.conn != nil {
		if _, err := s.conn.Read(s.buf[:]); err != nil {
			s.close()
		}
		return s.ctx.Err()
	}
	select {
	case <-time.After(pollInterval):
		return nil
	case <-s.ctx.Done():
		return s.ctx.Err()
	}
}

func (s *subscription) close() {
	if s.conn != nil {
		s.stop()
		_ = s.conn.Close()
		s.conn = nil
	}
}

// Input implements runner.TaskAccess.
func (r *Runner) Input(ctx context.Context, id runner.ID) (runner.Input, error) {
	conn, err := r.call(ctx, id, protocol.Request{Op: protocol.OpInput})
	if err != nil {
		return nil, err
	}
	return &input{Conn: conn, r: r, id: id}, nil
}

type input struct {
	*protocol.Conn
	r  *Runner
	id runner.ID
}

// BytesWritten implements runner.Input.
func (in *input) BytesWritten() (int64, bool) { return in.Response.BytesReceived, in.Response.Closed }

// End implements runner.Input.
func (in *input) End(ctx context.Context) error {
	if err := in.CloseWrite(); err != nil {
		return err
	}
	return in.r.callAndClose(ctx, in.id, protocol.Request{Op: protocol.OpCloseInput})
}

// Resize implements runner.TaskAccess.
func (r *Runner) Resize(ctx context.Context, id runner.ID, s work.Terminal) error {
	return r.callAndClose(ctx, id, protocol.Request{Op: protocol.OpResize, Terminal: s})
}

// Signal implements runner.TaskAccess.
func (r *Runner) Signal(ctx context.Context, id runner.ID, name string) error {
	if _, err := protocol.ParseSignal(name); err != nil {
		return err
	}
	return r.callAndClose(ctx, id, protocol.Request{Op: protocol.OpSignal, Signal: name})
}

func (r *Runner) callAndClose(ctx context.Context, id runner.ID, req protocol.Request) error {
	conn, err := r.call(ctx, id, req)
	if err == nil {
		_ = conn.Close()
	}
	return err
}

type memberPort struct {
	id   runner.ID
	port int
}

// findPort returns a member's listening socket, or nil. It searches once for each socket, because most requests to a
// model open a new connection.
func (r *Runner) findPort(id runner.ID, port int) *proc.Port {
	if p, known := r.ports.Load(memberPort{id, port}); known && p.(*proc.Port).Held() {
		return p.(*proc.Port)
	}
	for key, p := range r.ports.Range {
		if !p.(*proc.Port).Held() {
			r.ports.Delete(key)
		}
	}
	dir := r.dir(id)
	shim := dir.ShimPID()
	if shim <= 0 || port == runner.ChannelPort {
		return nil
	}
	pids := proc.Descendants(shim)
	if containerInit := proc.ReadInt(dir.Path(protocol.FileInit)); slices.Contains(pids, containerInit) {
		pids = proc.Descendants(containerInit)
	}
	p, err := proc.FindPort(pids, port)
	if err == nil {
		r.ports.Store(memberPort{id, port}, p)
	}
	return p
}

// Dial implements runner.TaskAccess. If a direct connection fails, the shim searches thoroughly or explains why.
func (r *Runner) Dial(ctx context.Context, id runner.ID, port int) (net.Conn, error) {
	if p := r.findPort(id, port); p != nil {
		if conn, err := p.Dial(ctx); err == nil {
			return conn, nil
		}
	}
	conn, err := r.call(ctx, id, protocol.Request{Op: protocol.OpDial, Port: port})
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	// The shim has passed the connected socket, and FileConn duplicates it.
	defer conn.Files[0].Close()
	return net.FileConn(conn.Files[0])
}

// Exec implements runner.TaskAccess.
func (r *Runner) Exec(ctx context.Context, id runner.ID, x runner.Exec) (*runner.Session, error) {
	conn, err := r.call(ctx, id, protocol.Request{Op: protocol.OpExec, Exec: x})
	if err != nil {
		return nil, err
	}
	// The shim passes either one file, the terminal, or three: standard input, output and error.
	s := &runner.Session{
		In:  conn.Files[0],
		Out: conn.Files[0],
		Close: func() {
			// The shim sends SIGHUP if the command still runs, or if it cannot deliver the exit. A child of the server
			// keeps the socket open between fork and exec, so shut it down first.
			_ = conn.CloseRead()
			_ = conn.Close()
			for _, f := range conn.Files {
				_ = f.Close()
			}
		},
	}
	if x.Terminal == (work.Terminal{}) { // No terminal was requested.
		s.Out, s.Err = conn.Files[1], conn.Files[2]
	} else {
		s.Resize = func(size work.Terminal) error { return protocol.Resize(conn.Files[0], size) }
	}
	// A second response on the same connection carries the exit status.
	s.Wait = func() (runner.Exit, error) {
		var response protocol.Response
		if err := conn.Decoder.Decode(&response); err != nil || response.Exit == nil {
			return runner.Exit{}, fmt.Errorf("the command's exit status is unknown, because the task ended or the connection broke: %w",
				errors.Join(err, io.ErrUnexpectedEOF))
		}
		return *response.Exit, nil
	}
	return s, nil
}

// Warn implements runner.Supervisor.
func (r *Runner) Warn(ctx context.Context, id runner.ID, text string) error {
	return r.callAndClose(ctx, id, protocol.Request{Op: protocol.OpWarn, Text: text})
}
