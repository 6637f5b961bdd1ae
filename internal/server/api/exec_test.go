package api_test

import (
	"context"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/server/api"
	"github.com/gpupool/gpupool/internal/site/runner"
)

// pipes listens for connections without a network, for tests in virtual time.
type pipes struct {
	conns  chan net.Conn
	closed chan struct{}
	close  func()
}

func newPipes() *pipes {
	p := &pipes{conns: make(chan net.Conn), closed: make(chan struct{})}
	p.close = sync.OnceFunc(func() { close(p.closed) })
	return p
}

func (p *pipes) dial(context.Context, string, string) (net.Conn, error) {
	ours, theirs := net.Pipe()
	p.conns <- theirs
	return ours, nil
}

func (p *pipes) Accept() (net.Conn, error) {
	select {
	case c := <-p.conns:
		return c, nil
	case <-p.closed:
		return nil, net.ErrClosed
	}
}

func (p *pipes) Close() error {
	p.close()
	return nil
}

func (p *pipes) Addr() net.Addr { return &net.TCPAddr{} }

// inVirtualTime runs a test under synctest, with a running task and a client.
func inVirtualTime(t *testing.T, f func(t *testing.T, w *world, c *client.Client, task uint64)) {
	synctest.Test(t, func(t *testing.T) {
		w := build(t, options{change: func(c *api.Config) { c.Audit = nil }}) // its goroutine never ends
		_, err := w.host.Apply(t.Context(), engine.SetTenant{Tenant: work.Tenant{Name: "alice"}})
		ok(t, err)
		id, err := w.host.Apply(t.Context(), engine.Submit{Spec: work.Spec{Tenant: "alice", Pool: "main", Command: []string{"x"}, Request: work.Request{GPUs: 1}}})
		ok(t, err)
		time.Sleep(time.Minute) // it runs
		l := newPipes()
		srv := &http.Server{Handler: w.handler}
		go srv.Serve(l) //nolint:errcheck // it is closed
		defer srv.Close()
		transport := &http.Transport{DialContext: l.dial}
		c, err := client.New("http://x", w.adminToken, client.WithHTTPClient(&http.Client{Transport: transport}))
		ok(t, err)
		f(t, w, c, uint64(id))
	})
}

// beside returns a fake exec session that runs f until its context ends or it is closed.
func beside(f func(in io.Reader, out io.Writer) int) func(context.Context) *runner.Session {
	return func(ctx context.Context) *runner.Session {
		in, toIn := io.Pipe()
		out, fromOut := io.Pipe()
		exit := make(chan int, 1)
		go func() {
			exit <- f(in, fromOut)
			fromOut.Close() //nolint:errcheck // never fails
		}()
		hangUp := func() {
			in.CloseWithError(io.ErrClosedPipe)
			fromOut.CloseWithError(io.ErrClosedPipe)
		}
		context.AfterFunc(ctx, hangUp)
		return &runner.Session{In: toIn, Out: out, Close: hangUp, Wait: func() (runner.Exit, error) { return runner.Exit{Code: <-exit}, nil }}
	}
}

// late is a slow writer.
type late struct {
	syncBuffer
	pause time.Duration // before each write
}

func (l *late) Write(b []byte) (int, error) {
	time.Sleep(l.pause)
	return l.syncBuffer.Write(b)
}

// No data is lost if the command or the client reads slowly.
func TestExecSlow(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, w *world, c *client.Client, task uint64) {
		w.runs.beside = beside(func(in io.Reader, out io.Writer) int {
			time.Sleep(time.Minute) // a slow start
			io.Copy(out, in)        //nolint:errcheck // what is missing is found
			return 3
		})
		sent := strings.Repeat("0123456789abcdef", 6<<10)
		out := late{pause: time.Minute}
		exit, err := c.Exec(t.Context(), task, 0, apitype.Exec{Command: []string{"cat"}}, client.Streams{In: strings.NewReader(sent), Out: &out})
		if err != nil || exit.Code != 3 || out.String() != sent {
			t.Errorf("it ended with %+v, %v, and %d of %d bytes came back", exit, err, len(out.String()), len(sent))
		}
	})
}

// A command that never reads its input is still terminated when the client disconnects.
func TestExecClientDisconnects(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, w *world, c *client.Client, task uint64) {
		ended := make(chan struct{})
		w.runs.beside = beside(func(_ io.Reader, out io.Writer) int {
			defer close(ended)
			for {
				time.Sleep(time.Second)
				if _, err := out.Write(nil); err != nil {
					return 129
				}
			}
		})
		ctx, leave := context.WithTimeout(t.Context(), 2*time.Minute)
		defer leave()
		_, err := c.Exec(ctx, task, 0, apitype.Exec{Command: []string{"sleep"}}, client.Streams{In: strings.NewReader(strings.Repeat("x", 1<<20))})
		if ctx.Err() == nil {
			t.Errorf("it ended before its caller left: %v", err)
		}
		<-ended
	})
}
