package api

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"sync"

	"github.com/coder/websocket"
	"github.com/danielgtaylor/huma/v2"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/server/loop"
	"github.com/gpupool/gpupool/internal/server/loop/query"
	"github.com/gpupool/gpupool/internal/site/runner"
)

const streamDoc = "Upgrades to a WebSocket. Each message is binary and starts with a channel byte, as in Kubernetes: 0 input, 1 standard " +
	"output, 2 standard error, 3 a JSON control message from the server, 4 the terminal size in JSON " +
	"({\"cols\":80,\"rows\":24}), 255 followed by 0 the end of input. " + keepaliveDoc

const keepaliveDoc = "Empty text messages are keepalives."

// streamAPI connects clients to the processes of tasks: logs, files, attach, exec, port forwarding and signals.
type streamAPI struct {
	*authenticator
	terminals terminalUsers
}

func (s *streamAPI) routes() {
	g := s.group("tasks")
	register(g, op{
		id:         "task-logs",
		route:      "GET /v1/tasks/{id}/logs",
		streamType: "text/plain",
		summary:    "Read a task member's output",
	}, s.taskLogs)
	register(g, op{id: "task-attempts", route: "GET /v1/tasks/{id}/attempts", summary: "List the attempts of a task that have output"}, s.taskAttempts)
	register(g, op{
		id:        "attach-task",
		route:     "GET /v1/tasks/{id}/attach",
		webSocket: true,
		summary:   "Attach to a task's retained and live output, and to its input",
		description: streamDoc + " The control message {\"from\":{\"epoch\":1,\"at\":0}} gives the offset of the output that follows: count from there, and " +
			"pass the offset when reconnecting. {\"in\":{\"at\":0}} gives the amount of input consumed: resume sending from there. " +
			"{\"lost\":true} reports a gap in the output, and {\"input_cut\":true} that a broken connection to a pod has closed its input early. " +
			"{\"merged\":true} follows an attempt whose standard output came in part from the kubelet's log after a restart or a broken connection, with standard error mixed in and CRLF as LF. " +
			"Viewers can only read.",
	}, s.attachTask)
	register(g, op{
		id:        "exec-task",
		route:     "GET /v1/tasks/{id}/exec",
		webSocket: true,
		mutates:   true,
		summary:   "Run a command inside a running task, with its GPUs",
		description: streamDoc + " The first message is JSON: {\"command\":[\"nvidia-smi\"],\"env\":[\"A=1\"],\"terminal\":{\"cols\":80,\"rows\":24}}; env and terminal " +
			"are optional. The last control message is {\"exit\":{\"code\":0}}. The command gets SIGHUP when the connection ends.",
	}, s.execTask)
	register(g, op{
		id:          "forward-task",
		route:       "GET /v1/tasks/{id}/forward",
		webSocket:   true,
		mutates:     true,
		summary:     "Connect to a TCP port that a task listens on",
		description: "Upgrades to a WebSocket of binary messages. An empty message half-closes the connection. " + keepaliveDoc,
	}, s.forwardTask)
	register(g, op{
		id:          "signal-task",
		route:       "POST /v1/tasks/{id}/signal",
		summary:     "Send a signal to a task's processes",
		description: "The processes may handle or ignore it. To stop a task, use cancel-task.",
	}, s.signalTask)
	s.fileRoutes(g)
}

type attachQuery struct {
	IDPath
	UpgradeHeader
	Member int    `query:"member" minimum:"0" doc:"Index of the gang member; input goes to the first"`
	Epoch  uint32 `query:"epoch" doc:"When reconnecting: the attempt whose output was received last"`
	At     int64  `query:"at" minimum:"0" doc:"When reconnecting: the offset of the next byte"`
	Last   int64  `query:"last" minimum:"0" doc:"Only this many of the last bytes of earlier output; 0 = all that is retained"`
	Input  bool   `query:"input" doc:"Send input. Without a terminal, only the latest connection's input is used"`
	Tail   int    `query:"tail" minimum:"0" doc:"Only this many of the last lines of earlier output; 0 = all"`

	Foreground bool `query:"foreground" doc:"Send the output of every attempt, and make a task that was submitted in the foreground wait for this reader"`
}

// attachTask streams a task's output over a WebSocket, one attempt (run) after another. An attempt is numbered by its
// epoch. Both directions carry byte offsets, so that a client can reconnect and resume. The handler sends the output,
// while a goroutine forwards the client's input.
//
// A control message is an apitype.Note. Its field From gives the attempt and offset of the output that follows, and
// In acknowledges the input that the task has consumed.
func (s *streamAPI) attachTask(ctx context.Context, in *attachQuery) (*huma.StreamResponse, error) {
	lr := &logReader{
		s: s.server,
		logQuery: logQuery{
			IDPath: in.IDPath,
			Member: in.Member,
			Follow: true,
			Tail:   in.Tail,
		},
		foreground: in.Foreground,
		resumeAt:   apitype.Place{Epoch: in.Epoch, At: in.At},
		tailBytes:  in.Last,
	}
	t, err := lr.status(ctx, s.taskStatus)
	if err := cmp.Or(err, in.requireWebSocket()); err != nil {
		return nil, err
	}
	input := in.Input && in.Member == 0 && t.Spec.ReadsClientInput()
	if input || in.Foreground {
		if err := cmp.Or(authorizeWrite(ctx, "exec-task"), s.checkTaskAccess(callerFrom(ctx), t)); err != nil {
			return nil, err
		}
	}
	if input {
		if err := s.checkMayEnter(callerFrom(ctx), t); err != nil {
			return nil, err
		}
	}

	return s.upgrade(func(c socket) error {
		c.Silence = apitype.Silence // the keepalive timeout
		a := &attachment{conn: c, logReader: lr, input: input, terminal: t.Spec.Terminal != work.Terminal{}, ready: make(chan struct{})}
		if input && a.terminal {
			detach := s.terminals.attach(s.Loop, in.ID)
			defer detach()
		}
		ctx, cancel := context.WithCancel(c.ctx)
		defer cancel()
		go func() {
			defer cancel()
			a.forwardInput(ctx)
		}()
		if a.terminal && lr.tailBytes > 0 {
			if err := a.replay(ctx, t.ProcessEpoch); err != nil {
				return err
			}
		}
		a.partial = in.Last > 0 || in.Tail > 0 || a.terminal
		err := lr.forEachLog(ctx, nil, func(l runner.Log) error { return a.sendLog(ctx, l) })
		if err == nil && input && !a.terminal && a.inputWasCut(ctx) {
			return c.sendControl(apitype.Note{InputCut: true})
		}
		if apiErr, ok := errors.AsType[*work.Error](err); ok && apiErr.Code == work.CodeConflict { // Reconnecting would not help.
			return errors.Join(c.send(apitype.StreamErr, []byte("gpupool: "+apiErr.Error()+"\n")), c.sendControl(apitype.Note{Lost: true}))
		}
		return err
	}), nil
}

// terminalUsers counts the clients that are attached to each task's terminal.
type terminalUsers struct {
	mu     sync.Mutex
	counts map[work.TaskID]int
}

// attach counts a client until the returned function is called. The engine is notified when the first client attaches
// and when the last one detaches. The lock is held during the notification, to keep these events in order.
func (u *terminalUsers) attach(lp *loop.Loop, id work.TaskID) (detach func()) {
	adjust := func(delta int) {
		u.mu.Lock()
		defer u.mu.Unlock()
		if u.counts == nil {
			u.counts = map[work.TaskID]int{}
		}
		before := u.counts[id]
		u.counts[id] += delta
		if u.counts[id] == 0 {
			delete(u.counts, id)
		}
		if before == 0 || before+delta == 0 {
			ctx, cancel := context.WithTimeout(context.Background(), connectTimeout)
			defer cancel()
			lp.Apply(ctx, engine.SetTerminalAttached{Task: id, Attached: delta > 0}) //nolint:errcheck // The task has ended, or the server is stopping.
		}
	}
	adjust(1)
	return func() { adjust(-1) }
}

// attachment is a client that reads a task's output, and may write to its input.
type attachment struct {
	*logReader
	conn     socket
	input    bool // the client sends input
	terminal bool // the task has a terminal
	partial  bool // the client does not expect all earlier output, so a gap before its first byte is not reported

	mu    sync.Mutex
	ready chan struct{} // closed once stdin and id are set, which happens at most once
	stdin runner.Input  // nil until the program accepts input
	id    runner.ID     // the attempt that stdin belongs to
}

// sendLog sends the output of one attempt, and connects its input.
func (a *attachment) sendLog(ctx context.Context, l runner.Log) error {
	if a.input {
		a.mu.Lock()
		restarted := a.stdin != nil
		a.mu.Unlock()
		if restarted { // Input in flight was meant for the previous attempt, so make the client reconnect.
			a.sendPlace(0, false)                            //nolint:errcheck // The client reconnects anyway.
			a.conn.Close(websocket.StatusServiceRestart, "") //nolint:errcheck // as above
			return errors.New("the program was restarted")
		}
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		go a.connectInput(ctx, a.member())
	}
	next := int64(-1) // the expected offset of the next chunk; -1 before the first
	err := eachChunk(l, apitype.StreamLimit, func(b []byte, at int64, stderr bool) error {
		if at != next {
			if err := a.sendOffset(next, at); err != nil {
				return err
			}
		}
		next = at + int64(len(b))
		if stderr {
			return a.conn.send(apitype.StreamErr, b)
		}
		return a.conn.send(apitype.StreamOut, b)
	})
	if m, ok := l.(runner.MergeReporter); err == nil && ok && m.Merged() {
		return a.conn.sendControl(apitype.Note{Merged: true})
	}
	return err
}

// sendOffset tells the client that the output continues at offset at. expected is where the previous chunk ended, or
// negative at the start of a log.
//
// A gap between the two is reported in two ways: as a notice on standard error for the user (reportGap), and as the
// flag Lost for the client program. A client that asked only for the end of the output expects a gap before its first
// byte, and gets neither.
func (a *attachment) sendOffset(expected, at int64) error {
	if expected < 0 {
		expected = 0
		if a.resumeAt.Epoch == a.lastOpenedAttempt {
			expected = a.resumeAt.At
		}
	}

	gapExpected := expected == 0 && a.partial
	notice := gapNotice(expected, at)
	reportGap := notice != "" && !gapExpected
	lost := expected > 0 && at > expected || reportGap

	if reportGap {
		// The client adds the notice's length to its offset, so move the offset back by that length first.
		if err := a.sendPlace(max(0, at-int64(len(notice))), lost); err != nil {
			return err
		}
		if err := a.conn.send(apitype.StreamErr, []byte(notice)); err != nil {
			return err
		}
	}
	return a.sendPlace(at, lost)
}

// connectInput opens an attempt's input once it runs, and sends the client the offset at which to resume.
func (a *attachment) connectInput(ctx context.Context, id runner.ID) {
	in, err := a.s.TaskIO.Input(ctx, id)
	if err != nil {
		return // The program has exited, so its output ends too.
	}
	defer in.Close()
	at, ended := in.BytesWritten()
	if err := a.conn.sendControl(apitype.Note{In: &apitype.Taken{At: at, Ended: ended, Terminal: a.terminal}}); err != nil {
		return
	}
	a.mu.Lock()
	if ctx.Err() == nil { // Otherwise the next attempt may have started.
		a.stdin = in
		a.id = id
		close(a.ready)
	}
	a.mu.Unlock()
	<-ctx.Done()
}

// inputWasCut is called once the last attempt has ended.
func (a *attachment) inputWasCut(ctx context.Context) bool {
	in, err := a.s.TaskIO.Input(ctx, a.member())
	if err == nil {
		in.Close() //nolint:errcheck // Nothing was written.
	}
	return errors.Is(err, runner.ErrInputCut)
}

// forwardInput forwards the client's input and terminal size until the connection ends.
func (a *attachment) forwardInput(ctx context.Context) {
	consumed := int64(-1) // bytes of input that the task has taken; -1 until stdin is connected
	for {
		kind, b, err := a.conn.receive()
		if err != nil {
			return
		}
		if !a.input { // Keep reading, to notice when the connection ends.
			continue
		}
		select {
		case <-a.ready:
		case <-ctx.Done():
			return
		}
		if consumed < 0 {
			consumed, _ = a.stdin.BytesWritten()
		}
		ended := false
		switch kind {
		case apitype.StreamIn:
			n, err := a.stdin.Write(b)
			consumed += int64(n)
			ended = err != nil
		case apitype.StreamClose:
			ended = a.stdin.End(ctx) == nil
		case apitype.StreamResize:
			var size apitype.Size
			if json.Unmarshal(b, &size) == nil {
				a.s.TaskIO.Resize(ctx, a.id, work.Terminal(size)) //nolint:errcheck // The program has exited.
			}
			continue
		}
		if a.terminal && !ended { // Keystrokes are not acknowledged.
			continue
		}
		if a.conn.sendControl(apitype.Note{In: &apitype.Taken{At: consumed, Ended: ended}}) != nil {
			return
		}
	}
}

type signalBody struct {
	IDPath
	Body apitype.Signal
}

func (s *streamAPI) signalTask(ctx context.Context, in *signalBody) (*struct{}, error) {
	interrupt := in.Body.Signal == "INT" // A notebook kernel survives SIGINT, so a parked (suspended) task is woken to receive it.
	id, members, err := s.runningAttempt(ctx, in.ID, interrupt)
	if err == nil && interrupt {
		err = s.wakeFor(ctx, id, "an interrupt")
	}
	for i := 0; i < members && err == nil; i++ {
		id.Member = i
		if err = s.TaskIO.Signal(ctx, id, in.Body.Signal); errors.Is(err, runner.ErrNotRunning) && members > 1 {
			err = nil // Other gang members may still run.
		}
	}
	return nil, runnerError(in.ID, err)
}

// runningAttempt waits briefly for a task to start, and returns the runner's ID of its current attempt and its number
// of gang members. It fails if the task is not running or the caller may not access it.
func (s *streamAPI) runningAttempt(ctx context.Context, task work.TaskID, allowParked bool) (id runner.ID, members int, err error) {
	waitCtx, cancel := context.WithTimeout(ctx, connectTimeout)
	defer cancel()
	// Errors are reported below.
	_ = s.waitWhile(waitCtx, task, func(t query.TaskStatus) bool { return t.State == work.Starting })
	t, err := s.taskStatus(ctx, task)
	switch {
	case err != nil:
		return id, 0, err
	case t.Spec.IsExternalLease():
		return id, 0, work.Conflictf("task %d is a lease: gpupool does not run its program", task)
	case t.State != work.StateRunning && (t.State != work.Parked || !allowParked):
		return id, 0, work.Conflictf("task %d is %s: it must be running", task, t.State)
	}
	return runner.ID{Task: uint64(task), Epoch: t.ProcessEpoch}, t.Spec.Request.MemberCount(), s.checkTaskAccess(callerFrom(ctx), t)
}

// runnerError converts a runner's error to an API error.
func runnerError(task work.TaskID, err error) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, runner.ErrNotRunning):
		return work.Conflictf("task %d is no longer running", task)
	}
	if _, ok := errors.AsType[*work.Error](err); ok {
		return err
	}
	return work.Conflictf("task %d: %s", task, err)
}

// sendPlace tells the client where in the current attempt the output continues, and whether some was lost before it.
func (a *attachment) sendPlace(at int64, lost bool) error {
	return a.conn.sendControl(apitype.Note{From: &apitype.Place{Epoch: a.lastOpenedAttempt, At: at}, Lost: lost})
}
