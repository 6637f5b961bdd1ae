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

	"github.com/coder/websocket"

	"github.com/gpupool/gpupool/client/apitype"
)

// Attachment holds the options of [Client.Attach].
type Attachment struct {
	Streams
	Member int   // rank in the gang, from 0
	Input  bool  // forward In and Resized to the program
	Last   int64 // replay only this many bytes of earlier output; 0 replays all that is retained

	// Away, if set, is called with the error when the connection breaks, and with nil when it is restored.
	// The task keeps running meanwhile.
	Away func(error)
	// Again, if set, is called when the task's program is restarted.
	Again func()
	// Lost, if set, is called when the output has a gap, as after the server's disk was full.
	Lost func()

	Tail int // replay only this many lines of earlier output; 0 replays all
	// Foreground delivers the output of every attempt. A task with GPUPOOL_OUTPUT=foreground in its Env waits for
	// such a reader, as it would for a pipe. Without the permission that Input needs, it has no effect.
	Foreground bool
}

// ErrInputGone is returned by [Client.Attach] if the program was restarted after it had read more
// input than the client can replay, which is 1 MiB.
var ErrInputGone = errors.New("the task was restarted, and the input that it consumed cannot be replayed")

// errAgain ends the connection to a program that was restarted. Each attempt gets a new connection,
// because input for the previous one may still be in flight.
var errAgain = errors.New("the task was restarted")

// minPause is the first delay before a reconnect. It doubles up to a second.
const minPause = 50 * time.Millisecond

// Attach streams a task's output, and optionally its input, and returns nil when the task has ended.
// After a broken connection or a server restart it reconnects, without a time limit, and resumes at
// the same byte. It returns an error if ctx ends, if the server rejects the request, or with
// [ErrInputGone].
func (c *Client) Attach(ctx context.Context, id uint64, a Attachment) error {
	x := &attachment{Attachment: a, c: c, id: id}
	x.in.more.L = &x.in.mu
	if a.Input && a.In != nil {
		go x.in.fill(a.In)
	}
	defer x.in.stop()
	for pause, away := minPause, false; ; {
		err := x.once(ctx, func() {
			if away && a.Away != nil {
				a.Away(nil)
			}
			pause, away = minPause, false
		})
		refused, is := errors.AsType[*Error](err)
		switch {
		case err == nil || ctx.Err() != nil:
			return ctx.Err()
		case errors.Is(err, errAgain):
			continue
		case errors.Is(err, ErrInputGone):
			return err
		case is && x.Foreground && (refused.Status == http.StatusUnprocessableEntity || refused.Status == http.StatusForbidden):
			x.Foreground = false // An older server does not know the parameter.
			continue
		case is && refused.Status >= 400 && refused.Status < http.StatusInternalServerError && refused.Status != http.StatusTooManyRequests:
			return err
		case !away && a.Away != nil:
			a.Away(err)
		}
		away = true
		if err := sleep(ctx, pause); err != nil {
			return err
		}
		pause = min(2*pause, time.Second)
	}
}

type attachment struct {
	Attachment
	c    *Client
	id   uint64
	next apitype.Place // the next output byte; its epoch is 0 before the first message
	size *apitype.Size // the local terminal's size, once it has changed
	in   sender
}

// query returns the parameters of the next connection.
func (x *attachment) query() url.Values {
	q := values("input", strconv.FormatBool(x.Input), "member", strconv.Itoa(x.Member))
	switch {
	case x.next.Epoch > 0:
		q.Set("epoch", strconv.FormatUint(uint64(x.next.Epoch), 10))
		q.Set("at", strconv.FormatInt(x.next.At, 10))
	case x.Last > 0:
		q.Set("last", strconv.FormatInt(x.Last, 10))
	case x.Tail > 0:
		q.Set("tail", strconv.Itoa(x.Tail))
	}
	if x.Foreground {
		q.Set("foreground", "true")
	}
	return q
}

// once serves one connection, and calls up when it is open. It returns nil if the task has ended.
func (x *attachment) once(ctx context.Context, up func()) error {
	conn, err := x.c.socket(ctx, taskPath(x.id)+"/attach", x.query())
	if err != nil {
		return err
	}
	defer conn.CloseNow() //nolint:errcheck // It is usually closed already.
	up()
	ctx, end := context.WithCancel(ctx)
	defer end()
	go conn.Live(ctx)
	if x.Input && x.Resized != nil {
		go x.resize(ctx, conn)
	}
	for taking := false; ; {
		kind, b, err := hear(ctx, conn)
		switch {
		case websocket.CloseStatus(err) == websocket.StatusNormalClosure:
			return nil
		case websocket.CloseStatus(err) == websocket.StatusServiceRestart: // It was restarted before any output.
			if x.Again != nil {
				x.Again()
			}
			return errAgain
		case err != nil:
			return x.c.broken(err)
		case kind != apitype.StreamNote:
			x.show(kind, b)
			x.next.At += int64(len(b))
			continue
		}
		var n apitype.Note
		if err := json.Unmarshal(b, &n); err != nil {
			return err
		}
		if n.Lost && x.Lost != nil {
			x.Lost()
		}
		if n.From != nil {
			again := x.next.Epoch > 0 && n.From.Epoch > x.next.Epoch
			if again && x.Again != nil {
				x.Again()
			}
			if x.next = *n.From; again && x.Input {
				return errAgain
			}
		}
		if n.In != nil {
			if !x.in.taken(*n.In, !taking) {
				return ErrInputGone
			}
			if !taking {
				go x.in.send(ctx, conn, n.In.Terminal)
			}
			taking = true
		}
	}
}

func (x *attachment) resize(ctx context.Context, conn *apitype.Line) {
	for {
		if x.size != nil && sendSize(ctx, conn, *x.size) != nil {
			return
		}
		select {
		case <-ctx.Done():
			return
		case size := <-x.Resized:
			x.size = &size
		}
	}
}

// window is the size of the input buffer. After a reconnect, the unread part is sent again, and after
// a restart all of it.
const window = 1 << 20

// sender buffers input for replay. It discards what the program has read when the buffer is full.
type sender struct {
	mu   sync.Mutex
	more sync.Cond
	kept []byte
	at   int64 // input offset of the first buffered byte
	had  int64 // offset of the next byte that the program will read
	sent int64 // offset of the next byte to send
	all  bool  // the input has reached its end
	done bool  // the program has closed its input
	over bool  // Attach has returned
}

// fill reads input into the buffer, and blocks while that is full.
func (s *sender) fill(from io.Reader) {
	buf := make([]byte, apitype.StreamLimit/2)
	for {
		n, err := from.Read(buf)
		s.mu.Lock()
		for len(s.kept)+n > window && !s.over {
			if s.had <= s.at {
				s.more.Wait()
				continue
			}
			s.kept, s.at = s.kept[s.had-s.at:], s.had
		}
		s.kept = append(s.kept, buf[:n]...)
		s.all = err != nil
		end := s.all || s.over
		s.more.Broadcast()
		s.mu.Unlock()
		if end {
			return
		}
	}
}

func (s *sender) stop() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.over = true
	s.more.Broadcast()
}

// taken records how much the program has read. The first report on a connection sets where sending
// resumes. It returns false if that input was already discarded.
func (s *sender) taken(t apitype.Taken, first bool) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	defer s.more.Broadcast()
	if t.Terminal { // Keystrokes are never replayed.
		t.At = s.sent
	}
	if !t.Ended && t.At < s.at {
		return false
	}
	s.had, s.done = min(t.At, s.at+int64(len(s.kept))), t.Ended
	if first {
		s.sent = s.had
	}
	return true
}

// send sends buffered input until the connection ends.
func (s *sender) send(ctx context.Context, conn *apitype.Line, terminal bool) {
	stop := context.AfterFunc(ctx, func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.more.Broadcast()
	})
	defer stop()
	for {
		b, last := s.next(ctx, terminal)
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
func (s *sender) next(ctx context.Context, terminal bool) (b []byte, last bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for s.sent == s.at+int64(len(s.kept)) && !s.all && !s.done && !s.over && ctx.Err() == nil {
		s.more.Wait()
	}
	if s.done || s.over || ctx.Err() != nil {
		return nil, false
	}
	b = s.kept[s.sent-s.at:]
	b = b[:min(len(b), apitype.StreamLimit/2)]
	s.sent += int64(len(b))
	last = s.all && s.sent == s.at+int64(len(s.kept))
	if terminal {
		s.kept, s.at = s.kept[s.sent-s.at:], s.sent
		s.more.Broadcast()
	}
	return b, last
}
