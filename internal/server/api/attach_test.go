package api_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/runner"
)

// taking is a fake runner.Input.
type taking struct {
	r     *members
	id    runner.ID
	taken int64
}

func (r *members) Input(_ context.Context, id runner.ID) (runner.Input, error) {
	x := &taking{r: r, id: id}
	var err error
	r.change(id, func(m *member) {
		if x.taken = int64(len(m.in)); m.cut {
			err = runner.ErrInputCut
		}
	})
	return x, err
}

func (x *taking) Write(b []byte) (int, error) {
	x.r.change(x.id, func(m *member) { m.in = append(m.in, b...) })
	return len(b), nil
}

func (x *taking) Close() error                { return nil }
func (x *taking) BytesWritten() (int64, bool) { return x.taken, false }
func (x *taking) End(context.Context) error {
	x.r.change(x.id, func(m *member) { m.eof = true })
	return nil
}

func (r *members) Resize(_ context.Context, id runner.ID, s work.Terminal) error {
	r.print(id, fmt.Sprintf("%dx%d\n", s.Cols, s.Rows))
	return nil
}

func (r *members) Signal(_ context.Context, id runner.ID, name string) error {
	r.print(id, name+"\n")
	return nil
}

func (r *members) Exec(ctx context.Context, _ runner.ID, _ runner.Exec) (*runner.Session, error) {
	if r.beside == nil {
		return nil, &runner.NotExecutedError{Code: 127, Reason: "nothing runs here"}
	}
	return r.beside(ctx), nil
}

func (r *members) Dial(_ context.Context, id runner.ID, port int) (net.Conn, error) {
	if port != 8888 {
		return nil, errors.New("it does not listen there")
	}
	ours, theirs := net.Pipe()
	go func() {
		defer r.hungUp.Add(1)
		fmt.Fprintf(theirs, "%s", id)
		theirs.Close() //nolint:errcheck // Test cleanup.
	}()
	return ours, nil
}

// syncBuffer is a buffer that is safe for concurrent use.
type syncBuffer struct {
	mu sync.Mutex
	b  bytes.Buffer
}

func (x *syncBuffer) Write(b []byte) (int, error) {
	x.mu.Lock()
	defer x.mu.Unlock()
	return x.b.Write(b)
}

func (x *syncBuffer) String() string {
	x.mu.Lock()
	defer x.mu.Unlock()
	return x.b.String()
}

// wire dials connections that a test can break, dropping the data in flight.
type wire struct {
	mu   sync.Mutex
	made int
	last *lossy
}

type lossy struct {
	net.Conn
	loses atomic.Bool
	lost  atomic.Int64 // bytes
}

func (c *lossy) Write(b []byte) (int, error) {
	if c.loses.Load() {
		c.lost.Add(int64(len(b)))
		return len(b), nil
	}
	return c.Conn.Write(b)
}

func (x *wire) dial(ctx context.Context, network, addr string) (net.Conn, error) {
	c, err := new(net.Dialer).DialContext(ctx, network, addr)
	x.mu.Lock()
	defer x.mu.Unlock()
	x.made, x.last = x.made+1, &lossy{Conn: c}
	return x.last, err
}

func (x *wire) now() *lossy {
	x.mu.Lock()
	defer x.mu.Unlock()
	return x.last
}

// No byte of input or output is lost or duplicated when the connection breaks repeatedly.
func TestAttach(t *testing.T) {
	w := start(t, options{})
	x := w.running(w.alice, apitype.TaskSpec{Stdin: true})
	cable := &wire{}
	c, err := client.New(w.url, w.aliceToken, client.WithHTTPClient(&http.Client{Transport: &http.Transport{DialContext: cable.dial}}))
	ok(t, err)
	in, send := io.Pipe()
	var out syncBuffer
	ended := make(chan error, 1)
	go func() {
		ended <- c.Attach(t.Context(), x.ID, client.Attachment{Streams: client.Streams{In: in, Out: &out}, Input: true})
	}()
	id := runner.ID{Task: x.ID, Epoch: x.Epoch}
	read := func() (got string, eof bool) {
		w.runs.change(id, func(m *member) { got, eof = string(m.in), m.eof })
		return got, eof
	}
	want, sent := "started "+id.String()+"\n", ""
	for i := range 10 {
		both := func(loses bool) {
			line := fmt.Sprintf("line %d %t %s\n", i, loses, strings.Repeat("x", i*500))
			want, sent = want+line, sent+line
			w.print(x, line)
			_, err := io.WriteString(send, line)
			ok(t, err)
		}
		both(false)
		w.poll("all input and output is delivered", func() bool { got, _ := read(); return got == sent && out.String() == want })
		c := cable.now()
		c.loses.Store(true)
		both(true)
		w.poll("the connection drops data", func() bool { return c.lost.Load() > int64(i*500) })
		c.Close() //nolint:errcheck // it is cut
	}
	ok(t, send.Close())
	w.poll("the task reads EOF", func() bool { _, eof := read(); return eof })
	w.finish(x, 0, 0)
	if err := <-ended; err != nil {
		t.Error(err)
	}
	if got, _ := read(); got != sent {
		t.Errorf("the task read %q, want %q", got, sent)
	}
	if cable.made < 10 {
		t.Errorf("only %d connections were made: too few reconnects", cable.made)
	}
	if out.String() != want {
		t.Errorf("got output %q, want %q", out.String(), want)
	}
}

// The client can distinguish the end of a task from a broken connection.
func TestAttachEnds(t *testing.T) {
	w := start(t, options{})
	for range 100 {
		x := w.running(w.alice, apitype.TaskSpec{Stdin: true})
		in, send := io.Pipe()
		var out syncBuffer
		ended := make(chan error, 1)
		go func() {
			ended <- w.alice.Attach(t.Context(), x.ID, client.Attachment{Streams: client.Streams{In: in, Out: &out}, Input: true,
				Away: func(err error) { t.Errorf("task %d: unexpected disconnect: %v", x.ID, err) }})
		}()
		w.poll("the client is attached", func() bool { return out.String() != "" })
		w.finish(x, 0, 0)
		ok(t, <-ended)
		send.Close() //nolint:errcheck // nobody reads it
	}
}

// A restarted program receives its input from the start. It does not hang on input that is no longer buffered.
func TestInputReplayedAfterRestart(t *testing.T) {
	w := start(t, options{})
	for _, c := range [][2]string{{"work", ""}, {"work", "data"}, {"silent", "data"}, {"work", strings.Repeat("much data", 200_000)}} {
		command, data := c[0], c[1]
		x := w.running(w.alice, apitype.TaskSpec{Command: []string{command}, Stdin: true})
		has := func(epoch uint32) func() bool {
			return func() (came bool) {
				w.runs.change(runner.ID{Task: x.ID, Epoch: epoch}, func(m *member) { came = string(m.in) == data && m.eof })
				return came
			}
		}
		ended, again := make(chan error, 1), 0
		go func() {
			ended <- w.alice.Attach(t.Context(), x.ID, client.Attachment{Streams: client.Streams{In: strings.NewReader(data)}, Input: true,
				Away: func(err error) { t.Errorf("%s: unexpected disconnect: %v", command, err) }, Again: func() { again++ }})
		}()
		w.poll("the task receives the input", has(x.Epoch))
		_, err := w.alice.Act(t.Context(), x.ID, "preempt")
		ok(t, err)
		if len(data) > 1<<20 {
			if err := <-ended; !errors.Is(err, client.ErrInputGone) {
				t.Errorf("Attach returned %v, want ErrInputGone", err)
			}
			continue
		}
		w.poll("the next attempt receives the input", has(x.Epoch+1))
		w.runs.end(runner.ID{Task: x.ID, Epoch: x.Epoch + 1}, runner.Exit{})
		if ok(t, <-ended); again != 1 {
			t.Errorf("%s: the restart was reported %d times, want once", command, again)
		}
	}
}

// A client learns whether standard error was mixed into the standard output that it got.
func TestMergedOutput(t *testing.T) {
	w := start(t, options{})
	for _, want := range []bool{false, true} {
		x := w.running(w.alice, apitype.TaskSpec{Split: true})
		id, ended := runner.ID{Task: x.ID, Epoch: x.Epoch}, make(chan error, 1)
		var out syncBuffer
		got := false
		go func() {
			ended <- w.alice.Attach(t.Context(), x.ID, client.Attachment{Streams: client.Streams{Out: &out}, Merged: func() { got = true }})
		}()
		w.runs.print(id, "a\n")
		w.poll("the client has the output", func() bool { return strings.HasSuffix(out.String(), "a\n") })
		w.runs.change(id, func(m *member) { m.merged = want })
		w.finish(x, 0, 0)
		if err := <-ended; err != nil || got != want {
			t.Errorf("Attach returned %v and reported merged output: %t, want %t", err, got, want)
		}
	}
}

// A client learns that a program has taken a broken connection for the end of its input, unless it can have missed none.
func TestInputCut(t *testing.T) {
	w := start(t, options{})
	for name, c := range map[string]struct {
		size      int
		staysOpen bool
		want      error
	}{
		"more may come":      {10, true, client.ErrInputCut},
		"more than its pipe": {100_000, false, client.ErrInputCut},
		"all in its pipe":    {60_000, false, nil},
		"an unused pipe":     {0, true, nil},
	} {
		x := w.running(w.alice, apitype.TaskSpec{Stdin: true})
		id, ended := runner.ID{Task: x.ID, Epoch: x.Epoch}, make(chan error, 1)
		rest, send := io.Pipe()
		if !c.staysOpen {
			ok(t, send.Close())
		}
		in := io.MultiReader(strings.NewReader(strings.Repeat("x", c.size)), rest)
		go func() {
			ended <- w.alice.Attach(t.Context(), x.ID, client.Attachment{Streams: client.Streams{In: in}, Input: true})
		}()
		w.poll("the task receives the input", func() (came bool) {
			w.runs.change(id, func(m *member) { m.cut = len(m.in) == c.size && m.eof != c.staysOpen; came = m.cut })
			return came
		})
		w.finish(x, 0, 0)
		if err := <-ended; !errors.Is(err, c.want) {
			t.Errorf("%s: Attach returned %v, want %v", name, err, c.want)
		}
		ok(t, send.Close())
	}
}

// A viewer can only read, and no caller can enter another tenant's task.
func TestAttachPermissions(t *testing.T) {
	w := start(t, options{})
	x := w.running(w.alice, apitype.TaskSpec{Terminal: "80x24"})
	viewer, readOnly := w.client(w.role("viewer", "alice", false)), w.client(w.role("tenant", "alice", true))
	for name, c := range map[string]*client.Client{"a viewer": viewer, "a read-only token": readOnly, "another tenant": w.bob} {
		code := work.CodeForbidden
		if name == "another tenant" {
			code = work.CodeNotFound
		}
		_, err := c.Exec(t.Context(), x.ID, 0, apitype.Exec{Command: []string{"x"}}, client.Streams{})
		refused(t, err, code)
		refused(t, c.Forward(t.Context(), x.ID, 0, 8888, nil), code)
		refused(t, c.Signal(t.Context(), x.ID, "INT"), code)
		refused(t, c.Attach(t.Context(), x.ID, client.Attachment{Input: true}), code)
	}
	refused(t, w.bob.Attach(t.Context(), x.ID, client.Attachment{}), work.CodeNotFound)
	ok(t, w.alice.Signal(t.Context(), x.ID, "INT"))
	w.finish(x, 0, 0)
	var out syncBuffer
	ok(t, viewer.Attach(t.Context(), x.ID, client.Attachment{Streams: client.Streams{Out: &out}}))
	if !strings.HasSuffix(out.String(), "INT\n") {
		t.Errorf("a viewer reads %q", out.String())
	}
	if got := w.call(w.aliceToken, "GET", fmt.Sprintf("/v1/tasks/%d/attach", x.ID), ""); got.status != 409 || !strings.Contains(got.body, "WebSocket") {
		t.Errorf("without an upgrade: %d %s", got.status, got.body)
	}
}

// The engine counts a terminal as attached until its last client leaves.
func TestTerminalAttachedUntilLastClientLeaves(t *testing.T) {
	w := start(t, options{})
	x := w.running(w.alice, apitype.TaskSpec{Terminal: "80x24"})
	left := func() (left bool) {
		w.host.Inspect(func(e *engine.Engine) { left = e.Task(work.TaskID(x.ID)).DetachedAt != 0 })
		return left
	}
	if !left() {
		t.Error("the task counts as attached before any client connected")
	}
	sits := func() (leave func()) {
		ctx, leave := context.WithCancel(t.Context())
		var out syncBuffer
		go w.alice.Attach(ctx, x.ID, client.Attachment{Streams: client.Streams{Out: &out}, Input: true}) //nolint:errcheck // The test cancels it.
		w.poll("the client is attached", func() bool { return out.String() != "" })
		return leave
	}
	first, second := sits(), sits()
	w.poll("the task counts as attached", func() bool { return !left() })
	first()
	second()
	w.poll("all clients have detached", left)
}

// Data reaches the task's port, and a closed port gives an error.
func TestForward(t *testing.T) {
	w := start(t, options{})
	x := w.running(w.alice, apitype.TaskSpec{})
	ours, theirs := net.Pipe()
	done := make(chan error, 1)
	go func() { done <- w.alice.Forward(t.Context(), x.ID, 0, 8888, theirs) }()
	b := make([]byte, len("1.1.0"))
	_, err := io.ReadFull(ours, b)
	ok(t, err)
	if want := fmt.Sprintf("%d.1.0", x.ID); string(b) != want {
		t.Errorf("got %q, want %q", b, want)
	}
	ok(t, ours.Close())
	ok(t, <-done)
	if says := refused(t, w.alice.Forward(t.Context(), x.ID, 0, 1, nil), work.CodeConflict); !strings.Contains(says, "does not listen") {
		t.Errorf("it says %q", says)
	}
}

// A failed WebSocket upgrade does not leak the connection to the task.
func TestForwardRefused(t *testing.T) {
	w := start(t, options{})
	x := w.running(w.alice, apitype.TaskSpec{})
	a := w.call(w.aliceToken, "GET", fmt.Sprintf("/v1/tasks/%d/forward?port=8888", x.ID), "", "Upgrade", "websocket")
	if a.status < 400 {
		t.Errorf("got status %d, want an error", a.status)
	}
	w.poll("its connection to the task is closed", func() bool { return w.runs.hungUp.Load() == 1 })
}
