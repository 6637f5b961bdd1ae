package client

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"net/url"
	"strconv"
	"sync"
	"time"

	"github.com/cenkalti/backoff/v5"
	"github.com/coder/websocket"

	"github.com/gpupool/gpupool/client/apitype"
)

// Attachment holds the options of [Client.Attach].
type Attachment struct {
	Streams
	Member int   // rank in the gang, from 0
	Input  bool  // forward In and Resized to the program
	Last   int64 // replay only this many bytes of earlier output; 0 replays all that is retained

	// Away is the disconnect callback. If set, it is called with the error when the connection breaks, and with nil
	// when it is restored. The task keeps running meanwhile.
	Away func(error)
	// Again is the restart callback. If set, it is called when the task's program is restarted.
	Again func()
	// Lost, if set, is called when the output has a gap, as after the server's disk was full.
	Lost func()
	// Merged, if set, is called after an attempt's output if Out may have got standard error too, and LF for CRLF. That
	// is reported on Kubernetes after a restart of the server.
	Merged func()

	Tail int // replay only this many lines of earlier output; 0 replays all
	// Foreground delivers the output of every attempt. A task with GPUPOOL_OUTPUT=foreground in its Env waits for
	// such a reader, as it would for a pipe. Without the permission that Input needs, it has no effect.
	Foreground bool
}

// ErrInputGone is returned by [Client.Attach] if the program was restarted after it had read more
// input than the client can replay, which is 1 MiB.
var ErrInputGone = errors.New("the task was restarted, and the input that it consumed cannot be replayed")

// ErrInputCut is returned by [Client.Attach] once a task on Kubernetes has ended, if its result cannot be trusted: the
// connection to its pod broke, as at a restart of the server, and the program took that for the end of its input.
var ErrInputCut = errors.New("the connection to the task's pod broke, so it may have read only part of its input")

// errRestarted ends the connection to a program that was restarted. Each attempt gets a new connection,
// because input for the previous one may still be in flight.
var errRestarted = errors.New("the task was restarted")

// minPause is the first delay before a reconnect. It doubles up to a second.
const minPause = 50 * time.Millisecond

// Attach streams a task's output, and optionally its input, and returns nil when the task has ended.
// After a broken connection or a server restart it reconnects, without a time limit, and resumes at
// the same byte. It returns an error if ctx ends, if the server rejects the request, or with
// [ErrInputGone] or [ErrInputCut].
func (c *Client) Attach(ctx context.Context, id uint64, a Attachment) error {
	x := &attachment{Attachment: a, c: c, id: id}
	x.in.changed.L = &x.in.mu
	if a.Input && a.In != nil {
		go x.in.fill(a.In)
	}
	defer x.in.stop()
	pauses := backoff.ExponentialBackOff{InitialInterval: minPause, Multiplier: 2, MaxInterval: time.Second}
	disconnected := false
	for {
		err := x.serveConnection(ctx, func() {
			if disconnected && a.Away != nil {
				a.Away(nil)
			}
			disconnected = false
			pauses.Reset()
		})
		apiErr, isAPIError := errors.AsType[*Error](err)
		switch {
		case err == nil || ctx.Err() != nil:
			return ctx.Err()
		case errors.Is(err, errRestarted):
			x.delivered = 0
			continue
		case errors.Is(err, ErrInputGone), errors.Is(err, ErrInputCut):
			return err
		case isAPIError && x.Foreground && apiErr.Status == http.StatusForbidden: // The caller may still be allowed to watch.
			x.Foreground = false
			continue
		case isAPIError && apiErr.Status >= http.StatusBadRequest && apiErr.Status < http.StatusInternalServerError &&
			apiErr.Status != http.StatusTooManyRequests:
			return err // The server rejected the request, so a retry cannot help.
		case !disconnected && a.Away != nil:
			a.Away(err)
		}
		disconnected = true
		if err := sleep(ctx, pauses.NextBackOff()); err != nil {
			return err
		}
	}
}

// attachment is the state of one call of Attach, across reconnects. Each run of the task's program (an attempt) has an
// epoch, so a position in the output is an epoch and a byte offset.
type attachment struct {
	Attachment
	c    *Client
	id   uint64
	next apitype.Place // the position of the next output byte; its epoch is 0 before the first message
	size *apitype.Size // the local terminal's size, once it has changed
	in   inputBuffer

	delivered int64 // the most input that a server has acknowledged for this attempt
}

// query returns the parameters of the next connection.
func (a *attachment) query() url.Values {
	q := values("input", strconv.FormatBool(a.Input), "member", strconv.Itoa(a.Member))
	switch {
	case a.next.Epoch > 0:
		q.Set("epoch", number(uint64(a.next.Epoch)))
		q.Set("at", strconv.FormatInt(a.next.At, 10))
	case a.Last > 0:
		q.Set("last", strconv.FormatInt(a.Last, 10))
	case a.Tail > 0:
		q.Set("tail", strconv.Itoa(a.Tail))
	}
	if a.Foreground {
		q.Set("foreground", "true")
	}
	return q
}

// serveConnection serves one WebSocket connection (an [apitype.Line]), and calls onConnected when it is open. It
// returns nil if the task has ended.
//
// The server sends output mixed with JSON control messages ([apitype.Note]). A control message can report a gap in the
// output, give the position of the output that follows ([apitype.Place]), or acknowledge the input that the program has
// read ([apitype.Taken]).
func (a *attachment) serveConnection(ctx context.Context, onConnected func()) error {
	conn, err := a.c.dialWebSocket(ctx, taskPath(a.id)+"/attach", a.query())
	if err != nil {
		return err
	}
	defer conn.CloseNow() //nolint:errcheck // It is usually closed already.
	onConnected()

	var resizing sync.WaitGroup
	defer resizing.Wait() // The next connection takes over a.size and a.Resized.
	ctx, end := context.WithCancel(ctx)
	defer end()
	go conn.Live(ctx) // Send keepalives.
	if a.Input && a.Resized != nil {
		resizing.Go(func() { a.resize(ctx, conn) })
	}

	sending := false // Input is sent only after the server has said where to resume it.
	for {
		kind, b, err := receive(ctx, conn)
		switch {
		case websocket.CloseStatus(err) == websocket.StatusNormalClosure:
			return nil
		case websocket.CloseStatus(err) == websocket.StatusServiceRestart: // It was restarted before any output.
			if a.Again != nil {
				a.Again()
			}
			return errRestarted
		case err != nil:
			return a.c.connectionError(err)
		case kind != apitype.StreamNote:
			a.write(kind, b)
			a.next.At += int64(len(b))
			continue
		}

		// The message is a control message.
		var n apitype.Note
		if err := json.Unmarshal(b, &n); err != nil {
			return err
		}
		if err := a.handleNote(n); err != nil {
			return err
		}
		if n.In != nil { // how much input the program has read
			a.delivered = max(a.delivered, n.In.At)
			firstAck := !sending
			if !a.in.acknowledge(*n.In, firstAck) {
				return ErrInputGone
			}
			if firstAck {
				go a.in.send(ctx, conn, n.In.Terminal)
			}
			sending = true
		}
	}
}

// handleNote acts on all of a control message but its acknowledgement of input. An error ends the connection.
func (a *attachment) handleNote(n apitype.Note) error {
	if n.Lost && a.Lost != nil {
		a.Lost()
	}
	if n.Merged && a.Merged != nil {
		a.Merged()
	}
	if n.InputCut && a.in.mayBeMissed(a.delivered) {
		return ErrInputCut
	}
	if n.From != nil { // the position of the output that follows
		restarted := a.next.Epoch > 0 && n.From.Epoch > a.next.Epoch
		if restarted && a.Again != nil {
			a.Again()
		}
		a.next = *n.From
		if restarted && a.Input {
			return errRestarted
		}
	}
	return nil
}

// resize sends the terminal's last known size, and then each new one, until the connection ends.
func (a *attachment) resize(ctx context.Context, conn *apitype.Line) {
	for {
		if a.size != nil && sendSize(ctx, conn, *a.size) != nil {
			return
		}
		select {
		case <-ctx.Done():
			return
		case size := <-a.Resized:
			a.size = &size
		}
	}
}

// inputBufferSize is the size of the input buffer. After a reconnect, the unread part is sent again, and after
// a restart all of it.
const inputBufferSize = 1 << 20

// inputBuffer buffers input for replay. When the buffer is full, it discards the bytes that the program has read.
//
// Three goroutines share it: fill appends local input, send writes it to the WebSocket, and serveConnection calls
// acknowledge. All offsets count bytes from the beginning of the input.
type inputBuffer struct {
	mu           sync.Mutex
	changed      sync.Cond
	data         []byte
	start        int64 // input offset of the first buffered byte
	acked        int64 // offset of the next byte that the program will read
	sent         int64 // offset of the next byte to send
	eof          bool  // the input has reached its end
	remoteClosed bool  // the program has closed its input
	stopped      bool  // Attach has returned
}

// fill reads input into the buffer, and blocks while that is full.
func (i *inputBuffer) fill(from io.Reader) {
	buf := make([]byte, apitype.StreamLimit/2)
	for {
		n, err := from.Read(buf)
		i.mu.Lock()
		for len(i.data)+n > inputBufferSize && !i.stopped {
			if i.acked <= i.start { // Nothing can be discarded until the program reads more.
				i.changed.Wait()
				continue
			}
			i.data, i.start = i.data[i.acked-i.start:], i.acked
		}
		i.data = append(i.data, buf[:n]...)
		i.eof = err != nil
		end := i.eof || i.stopped
		i.changed.Broadcast()
		i.mu.Unlock()
		if end {
			return
		}
	}
}

func (i *inputBuffer) stop() {
	i.mu.Lock()
	defer i.mu.Unlock()
	i.stopped = true
	i.changed.Broadcast()
}

// acknowledge records how much the program has read. The first report on a connection sets where sending
// resumes. It returns false if that input was already discarded.
func (i *inputBuffer) acknowledge(t apitype.Taken, first bool) bool {
	i.mu.Lock()
	defer i.mu.Unlock()
	defer i.changed.Broadcast()
	if t.Terminal { // Keystrokes are never replayed.
		t.At = i.sent
	}
	if !t.Ended && t.At < i.start {
		return false
	}
	i.acked = min(t.At, i.start+int64(len(i.data)))
	i.remoteClosed = t.Ended
	if first {
		i.sent = i.acked
	}
	return true
}

// pipeSize is how much input a program's own pipe holds. Any more may wait in the proxies on the way to a pod, long after
// the server has acknowledged it, and is lost with the connection.
const pipeSize = 64 << 10

// mayBeMissed reports whether a program may lack input, if its connection broke after some was delivered. A pipe that has
// never had any is not meant for the program: ssh and CI runners leave such pipes open.
func (i *inputBuffer) mayBeMissed(delivered int64) bool {
	i.mu.Lock()
	defer i.mu.Unlock()
	total := i.start + int64(len(i.data))
	return total > 0 && (!i.eof || total > min(delivered, pipeSize))
}

// send sends buffered input until the connection ends.
func (i *inputBuffer) send(ctx context.Context, conn *apitype.Line, terminal bool) {
	stop := context.AfterFunc(ctx, func() {
		i.mu.Lock()
		defer i.mu.Unlock()
		i.changed.Broadcast()
	})
	defer stop()
	for {
		b, last := i.next(ctx, terminal)
		if len(b) > 0 && send(ctx, conn, apitype.StreamIn, b) != nil {
			return
		}
		if last && !terminal {
			send(ctx, conn, apitype.StreamClose, []byte{apitype.StreamIn}) //nolint:errcheck // The reader notices a broken connection.
		}
		if last || len(b) == 0 {
			return
		}
	}
}

// next waits for input to send, and reports whether it is the last. It returns nothing if no more
// input is wanted.
func (i *inputBuffer) next(ctx context.Context, terminal bool) (b []byte, last bool) {
	i.mu.Lock()
	defer i.mu.Unlock()
	for i.sent == i.start+int64(len(i.data)) && // All buffered input was sent,
		!i.eof && // more may follow,
		!i.remoteClosed && !i.stopped && ctx.Err() == nil { // and it is still wanted.
		i.changed.Wait()
	}
	if i.remoteClosed || i.stopped || ctx.Err() != nil {
		return nil, false
	}
	b = i.data[i.sent-i.start:]
	b = b[:min(len(b), apitype.StreamLimit/2)]
	i.sent += int64(len(b))
	last = i.eof && i.sent == i.start+int64(len(i.data))
	if terminal { // Keystrokes are never replayed, so discard them now.
		i.data, i.start = i.data[i.sent-i.start:], i.sent
		i.changed.Broadcast()
	}
	return b, last
}
