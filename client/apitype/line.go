package apitype

import (
	"bytes"
	"context"
	"sync/atomic"
	"time"

	"github.com/coder/websocket"
)

// Line is a WebSocket whose ends send empty text messages as keepalives. WebSocket pings would not
// work, because a pong queues behind earlier output, which a program or a pager may leave unread
// indefinitely.
type Line struct {
	*websocket.Conn
	Silence time.Duration // read timeout for a peer that sends keepalives; 0 leaves it to TCP

	lively   atomic.Bool // the peer has sent a keepalive
	lastSize int64       // bytes in the last message
}

const (
	signEvery = 5 * time.Second
	// Silence is the read timeout for clients that can reconnect. It spans four keepalives.
	Silence = 20 * time.Second
)

// Live sends a keepalive every 5 s, and returns when ctx or the connection ends.
func (l *Line) Live(ctx context.Context) {
	beat := time.NewTicker(signEvery)
	defer beat.Stop()
	for l.Write(ctx, websocket.MessageText, nil) == nil {
		select {
		case <-beat.C:
		case <-ctx.Done():
			return
		}
	}
}

// Lively reports whether the peer has sent a keepalive.
func (l *Line) Lively() bool { return l.lively.Load() }

// Read returns the next message that is not a keepalive. Once the peer has sent a keepalive, Read
// fails if nothing arrives for l.Silence.
func (l *Line) Read(ctx context.Context) ([]byte, error) {
	for {
		kind, b, err := l.next(ctx)
		if err != nil || kind != websocket.MessageText || len(b) > 0 {
			return b, err
		}
		l.lively.Store(true)
	}
}

func (l *Line) next(ctx context.Context) (websocket.MessageType, []byte, error) {
	if l.Silence > 0 && l.Lively() {
		bound, done := context.WithTimeout(ctx, l.Silence)
		defer done()
		ctx = bound
	}
	kind, message, err := l.Reader(ctx)
	if err != nil {
		return 0, nil, err
	}
	// Messages of bulk output have one size, so this saves growing a buffer for each.
	buf := bytes.NewBuffer(make([]byte, 0, l.lastSize+bytes.MinRead))
	l.lastSize, err = buf.ReadFrom(message)
	return kind, buf.Bytes(), err
}
