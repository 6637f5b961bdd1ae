package openai

import (
	"net"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// firstKeepAliveDelay is how long a silent stream's HTTP status is withheld. Until the first keep-alive an error
	// can still be sent as a status, but common load balancers give up after 30 to 60 s of silence.
	firstKeepAliveDelay = 25 * time.Second
	keepAliveInterval   = 15 * time.Second

	maxWrite = 256 << 10

	// The first directBytes of a response fit into any socket buffer, so they are written without a separate goroutine.
	// So are later ones, while the socket says that it has room.
	directBytes = 16 << 10

	// A client may fall this many bytes behind before its engine has to wait for it.
	maxUnreadEvents = 16 << 20
	maxUnreadOther  = 1 << 20
)

// position is the state of the server-sent event syntax after the bytes sent so far.
type position int

const (
	betweenEvents position = iota
	beforeData             // an event has a name, but no data yet
	afterData              // an event has data, but not yet the blank line that ends it
	withinLine             // the last line is incomplete
	notSSE                 // the response has another format
)

// client writes a response to the HTTP client. It buffers what has not been read yet, so that a slow reader does not
// keep its request running on the engine.
type client struct {
	w         http.ResponseWriter
	r         *http.Request
	conn      *http.ResponseController
	socket    net.Conn // nil if it is unknown, or shared with other responses
	deadline  writeDeadline
	dialect   dialect       // the API that the client called, which decides the form of errors
	allUnread *atomic.Int64 // the unread bytes of all clients

	mu         sync.Mutex
	progress   sync.Cond // signalled after each write
	headerSent bool
	relayed    bool // it has been sent more than keep-alives
	pos        position
	unread     []byte
	room       int  // bytes that can be written without blocking
	writing    bool // a goroutine is in drain
	err        error
	lastSend   time.Time
	timer      *time.Timer // of keep-alives; nil while there are none
}

func newClient(w http.ResponseWriter, r *http.Request, allUnread *atomic.Int64) *client {
	c := &client{w: w, r: r, conn: http.NewResponseController(w), dialect: dialectOf(r), allUnread: allUnread, room: directBytes}
	if r.ProtoMajor == 1 { // HTTP/2 has its own flow control, which can block a write to an empty socket.
		c.socket, _ = r.Context().Value(connKey{}).(net.Conn)
	}
	c.deadline.conn = c.conn
	c.progress.L = &c.mu
	_ = c.conn.SetWriteDeadline(time.Time{}) // Waiting for an engine may take any time.
	return c
}

// keepAlive sends SSE comments while an event stream is silent. The first comment commits to status 200. If hasEngine
// is not nil, the first comment is withheld until hasEngine reports true. Until then the request may still be rejected,
// which needs an error status.
func (c *client) keepAlive(hasEngine func() bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.timer != nil {
		return
	}
	c.timer = time.AfterFunc(firstKeepAliveDelay, func() {
		mayBegin := hasEngine == nil || hasEngine()
		c.mu.Lock()
		defer c.mu.Unlock()
		if c.timer == nil { // stopKeepAlive was called meanwhile.
			return
		}
		c.timer.Reset(keepAliveInterval)
		if (c.headerSent || mayBegin) && c.pos == betweenEvents && time.Since(c.lastSend) >= keepAliveInterval {
			c.begin(http.StatusOK, http.Header{"Content-Type": {"text/event-stream; charset=utf-8"}})
			c.enqueue([]byte(": keep-alive\n\n"))
		}
	})
}

// stopKeepAlive stops the keep-alives. It reports whether the status has been sent, by them or by the response.
func (c *client) stopKeepAlive() (begun bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.timer != nil {
		c.timer.Stop()
		c.timer = nil
	}
	return c.headerSent
}

// hasRelayed reports whether any of an engine's response has been sent.
func (c *client) hasRelayed() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.relayed
}

// begin sends the status and the engine's response header, once. Fields that the server has already set take
// precedence, and the engine's cookie and CORS fields are dropped. The caller holds c.mu.
func (c *client) begin(status int, header http.Header) {
	if c.headerSent {
		return
	}
	c.headerSent = true
	h := c.w.Header()
	for name, values := range header { // map order is irrelevant: a copy
		if h[name] == nil && endToEnd(header, name) && name != "Set-Cookie" && !strings.HasPrefix(name, "Access-Control-") {
			h[name] = values
		}
	}
	if h["Content-Type"] == nil {
		h["Content-Type"] = nil // This keeps net/http from guessing one.
	}
	if c.pos != notSSE {
		delete(h, "Content-Length") // Events may be added.
	}
	if h["Content-Length"] == nil {
		h.Set("X-Accel-Buffering", "no") // nginx would wait for a few kilobytes.
	}
	LimitSDKRetries(h)
	c.w.WriteHeader(status)
}

// send relays a piece of a response. pos is the position at the end of the piece.
func (c *client) send(resp *http.Response, piece []byte, pos position) error {
	limit, totalLimit := maxUnreadEvents, int64(maxTotalUnread)
	switch pos {
	case notSSE:
		limit, totalLimit = maxUnreadOther, maxUnreadForLongLines
	case withinLine:
		totalLimit = maxUnreadForLongLines
	case betweenEvents, beforeData, afterData:
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	// Apply backpressure while this client is too far behind. While all clients together exceed their limit,
	// wait until this client's buffer is empty.
	for (len(c.unread) > limit || (len(c.unread) > 0 && c.allUnread.Load() > totalLimit)) && c.err == nil {
		c.progress.Wait()
	}
	c.pos, c.relayed = pos, true
	c.begin(resp.StatusCode, resp.Header)
	c.enqueue(piece)
	return c.err
}

// enqueue queues bytes to be written and flushed. The caller holds c.mu.
func (c *client) enqueue(b []byte) {
	if c.err != nil {
		return
	}
	c.unread = append(c.unread, b...)
	c.lastSend = time.Now()
	c.allUnread.Add(int64(len(b)))
	c.room -= len(b)
	if c.writing {
		return
	}
	c.writing = true
	if c.room < 0 {
		c.room = writableBytes(c.socket) - len(b)
	}
	if c.room >= 0 {
		c.drain()
		return
	}
	go func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.drain()
	}()
}

// drain writes until nothing is unread. The caller holds c.mu, which is released during each write.
func (c *client) drain() {
	for len(c.unread) > 0 && c.err == nil {
		batch := c.unread
		c.unread = nil
		c.mu.Unlock()
		err := c.write(batch)
		if err == nil {
			err = c.conn.Flush()
		}
		c.deadline.endWrites()
		c.allUnread.Add(-int64(len(batch)))
		c.mu.Lock()
		if c.unread == nil && cap(batch) <= maxRead {
			c.unread = batch[:0] // Reuse a small buffer.
		}
		c.err = err
		c.progress.Broadcast()
	}
	c.writing = false
	c.progress.Broadcast()
}

func (c *client) write(b []byte) error {
	for piece := range slices.Chunk(b, maxWrite) {
		c.deadline.beginWrite()
		if _, err := c.w.Write(piece); err != nil {
			return err
		}
	}
	return nil
}

// sendDocument sends a whole response. The caller must have stopped the keep-alives before any was sent.
func (c *client) sendDocument(resp *http.Response, body []byte) {
	c.mu.Lock()
	defer c.mu.Unlock()
	resp.Header.Set("Content-Length", strconv.Itoa(len(body)))
	c.pos, c.relayed = notSSE, true
	c.begin(resp.StatusCode, resp.Header)
	c.err = c.write(body)
}

// fail sends an error as a status or as an event. It returns http.ErrAbortHandler if neither is possible.
func (c *client) fail(e *Error) error {
	if statusSent := c.stopKeepAlive(); !statusSent {
		c.deadline.setFinal()
		writeError(c.w, c.r, e)
		return nil
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	switch c.pos {
	case notSSE, withinLine:
		return http.ErrAbortHandler
	case afterData:
		c.enqueue([]byte("\n")) // End the open event first.
	case betweenEvents, beforeData: // The error's event name overrides one that was already sent.
	}
	c.enqueue(e.event(c.dialect))
	return nil
}

// close waits until everything is written.
func (c *client) close() {
	c.stopKeepAlive()
	c.mu.Lock()
	defer c.mu.Unlock()
	for c.writing {
		c.progress.Wait()
	}
	c.allUnread.Add(-int64(len(c.unread))) // Bytes remain only after a failed write.
	c.unread = nil
	c.deadline.setFinal() // for what net/http writes after the handler
}
