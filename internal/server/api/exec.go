package api

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"io"
	"sync"
	"time"

	"github.com/danielgtaylor/huma/v2"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/server/loop/query"
	"github.com/gpupool/gpupool/internal/site/runner"
)

const (
	connectTimeout = 10 * time.Second // for connecting to a program
	drainTimeout   = 2 * time.Second  // after it exits, for output that its children hold open
)

type execQuery struct {
	IDPath
	UpgradeHeader
	Member int `query:"member" minimum:"0" doc:"Index of the gang member"`
}

func (s *streamAPI) execTask(ctx context.Context, in *execQuery) (*huma.StreamResponse, error) {
	id, err := s.runningMember(ctx, in.ID, in.Member)
	if err := cmp.Or(err, in.requireWebSocket()); err != nil {
		return nil, err
	}
	by := callerFrom(ctx)
	return s.upgrade(func(c socket) error {
		x, err := c.readExec()
		x.LocalUser = by.isLocalShell()
		if err == nil {
			err = s.awaitAwake(c.ctx, id, "gpupool exec")
		}
		var p *runner.Session
		if err == nil {
			ctx, end := context.WithCancel(c.ctx) // The command may use this context for its whole run, so it has no deadline.
			defer end()
			timeout := time.AfterFunc(connectTimeout, end)
			p, err = s.cfg.Reach.Exec(ctx, id, x)
			timeout.Stop()
		}
		if failure, is := errors.AsType[*runner.NotExecuted](err); is {
			return c.sendControl(apitype.Note{Why: failure.Why, Exit: &apitype.Exit{Code: failure.Code}})
		}
		if err != nil {
			return c.sendControl(apitype.Note{Why: runnerError(in.ID, err).Error()})
		}
		defer p.Close()
		return c.relay(p)
	}), nil
}

// runningMember is runningProgram for one member.
func (s *streamAPI) runningMember(ctx context.Context, task uint64, member int) (runner.ID, error) {
	id, members, err := s.runningProgram(ctx, task, true)
	id.Member = member
	return id, cmp.Or(err, checkMember(task, member, members))
}

// readExec reads and validates the first message, which holds the command.
func (c socket) readExec() (x runner.Exec, err error) {
	bound, done := context.WithTimeout(c.ctx, bodyTimeout)
	defer done()
	b, err := c.Read(bound)
	if err != nil {
		return x, err
	}
	var in apitype.Exec
	if err := json.Unmarshal(b, &in); err != nil {
		return x, work.Errorf(work.CodeInvalid, "invalid exec request: expected JSON such as {\"command\":[\"nvidia-smi\"]}")
	}
	if err := work.ValidCommand(in.Command, in.Env); err != nil {
		return x, err
	}
	x.Command, x.Env = in.Command, in.Env
	if in.Size != nil {
		x.Terminal = work.Terminal(*in.Size)
	}
	return x, nil
}

// relay copies input and output between a command and the client, and then sends the exit status.
func (c socket) relay(p *runner.Session) error {
	defer context.AfterFunc(c.ctx, p.Close)() // This also unblocks a write to a command that does not read its input.
	disconnected := make(chan struct{})
	go func() {
		defer close(disconnected)
		defer p.Close() // The command gets SIGHUP.
		c.forwardInput(p)
	}()
	timer := &sendTimer{lock: make(chan struct{}, 1)}
	var all sync.WaitGroup
	for kind, from := range map[byte]io.Reader{apitype.StreamOut: p.Out, apitype.StreamErr: p.Err} {
		if from != nil {
			all.Go(func() { io.Copy(channelWriter{c, kind, timer}, from) }) //nolint:errcheck // The command or the connection has ended.
		}
	}
	exit, err := p.Wait()
	if err != nil {
		return c.sendControl(apitype.Note{Why: err.Error()})
	}
	drained := make(chan struct{})
	go func() {
		defer close(drained)
		all.Wait()
	}()
	for remaining := drainTimeout; remaining > 0; {
		took, began := timer.elapsed(), time.Now()
		select {
		case <-drained:
			remaining = 0
		case <-time.After(remaining):
			took = timer.elapsed() - took
			remaining -= time.Since(began) - took
		}
	}
	err = c.sendControl(apitype.Note{Exit: &apitype.Exit{Code: exit.Code, Signal: exit.Signal}})
	if err == nil && c.Lively() {
		p.Close()
		<-disconnected // Let the client close first, or it may lose the last messages.
	}
	return err
}

// sendTimer measures the time spent sending to the client, which does not count against drainTimeout.
type sendTimer struct {
	lock  chan struct{} // held during a send
	total time.Duration
}

func (p *sendTimer) elapsed() time.Duration {
	p.lock <- struct{}{}
	defer func() { <-p.lock }()
	return p.total
}

// channelWriter writes to one channel of a socket.
type channelWriter struct {
	c     socket
	kind  byte
	timer *sendTimer
}

func (s channelWriter) Write(b []byte) (int, error) {
	s.timer.lock <- struct{}{}
	defer func() { <-s.timer.lock }()
	defer func(began time.Time) { s.timer.total += time.Since(began) }(time.Now())
	return len(b), s.c.send(s.kind, b)
}

// forwardInput forwards the client's input and terminal size to a command.
func (c socket) forwardInput(p *runner.Session) {
	for {
		kind, b, err := c.receive()
		if err != nil {
			return
		}
		switch kind {
		case apitype.StreamIn:
			p.In.Write(b) //nolint:errcheck // A command may close its input and keep running.
		case apitype.StreamClose:
			if p.Resize == nil { // A terminal cannot be half-closed.
				p.In.Close() //nolint:errcheck // as above
			}
		case apitype.StreamResize:
			var size apitype.Size
			if p.Resize != nil && json.Unmarshal(b, &size) == nil {
				p.Resize(work.Terminal(size)) //nolint:errcheck // The command has exited.
			}
		}
	}
}

type forwardQuery struct {
	IDPath
	UpgradeHeader
	Port   int `query:"port" required:"true" minimum:"1" maximum:"65535" doc:"TCP port that the task listens on"`
	Member int `query:"member" minimum:"0" doc:"Index of the gang member"`
}

func (s *streamAPI) forwardTask(ctx context.Context, in *forwardQuery) (*huma.StreamResponse, error) {
	id, err := s.runningMember(ctx, in.ID, in.Member)
	if err := cmp.Or(err, in.requireWebSocket()); err != nil {
		return nil, err
	}
	bound, done := context.WithTimeout(ctx, connectTimeout)
	defer done()
	to, err := s.cfg.Reach.Dial(bound, id, in.Port)
	if err != nil {
		return nil, runnerError(in.ID, err)
	}
	context.AfterFunc(ctx, func() { to.Close() }) //nolint:errcheck // This also covers a failed upgrade.
	return s.upgrade(func(c socket) error { return apitype.Splice(c.ctx, c.Line, to) }), nil
}

// wakeFor wakes a task if it is parked, and otherwise restarts its idle time. A forwarded connection needs no such
// call: the site sees it like any other, and can tell polling from use.
func (s *streamAPI) wakeFor(ctx context.Context, id runner.ID, what string) error {
	_, err := s.loop.Apply(ctx, engine.Activity{Task: work.TaskID(id.Task), Epoch: id.Epoch, Waiting: what})
	return err
}

// awaitAwake is wakeFor, and waits until the task has resumed or ended. Its GPUs may be lent, so the wait has no limit.
func (s *streamAPI) awaitAwake(ctx context.Context, id runner.ID, what string) error {
	if err := s.wakeFor(ctx, id, what); err != nil {
		return err
	}
	return s.waitWhile(ctx, work.TaskID(id.Task), func(t query.TaskStatus) bool { return t.Suspended })
}
