package apitype

import (
	"bytes"
	"context"
	"sync/atomic"
	"time"

	"github.com/coder/websocket"
)

// Line is a WebSocket connection that detects a dead peer. Run [Line.Live] in a goroutine to send keepalives, and set
// Silence to make [Line.Read] time out when the peer's keepalives stop.
//
// A keepalive is an empty text message. WebSocket pings would not work, because a pong queues behind earlier output,
// which a program or a pager may leave unread indefinitely.
type Line struct {
	*websocket.Conn
	Silence time.Duration // read timeout for a peer that sends keepalives; 0 leaves it to TCP

	sawKeepalive atomic.Bool
	lastSize     int64 // bytes in the last message
}

const (
	keepaliveInterval = 5 * time.Second
	// Silence is the read timeout for clients that can reconnect. It spans four keepalives.
	Silence = 20 * time.Second
)

// Live sends a keepalive every 5 s, and returns when ctx or the connection ends.
func (l *Line) Live(ctx context.Context) {
	ticker := time.NewTicker(keepaliveInterval)
	defer ticker.Stop()
	for l.Write(ctx, websocket.MessageText, nil) == nil {
		select {
		case <-ticker.C:
		case <-ctx.Done():
			return
		}
	}
}

// Lively reports whether the peer has ever sent a keepalive. The read timeout applies only to such a peer.
func (l *Line) Lively() bool { return l.sawKeepalive.Load() }

// Read returns the next message that is not a keepalive. Once the peer has sent a keepalive, Read
// fails if nothing arrives for l.Silence.
func (l *Line) Read(ctx context.Context) ([]byte, error) {
	for {
		kind, b, err := l.next(ctx)
		if err != nil || kind != websocket.MessageText || len(b) > 0 {
			return b, err
		}
		l.sawKeepalive.Store(true)
	}
}

// next reads one message, which may be a keepalive.
func (l *Line) next(ctx context.Context) (websocket.MessageType, []byte, error) {
	if l.Silence > 0 && l.Lively() {
		timeoutCtx, cancel := context.WithTimeout(ctx, l.Silence)
		defer cancel()
		ctx = timeoutCtx
	}
	kind, message, err := l.Reader(ctx)
	if err != nil {
		return 0, nil, err
	}
	// Preallocate the size of the previous message, because bulk output arrives in messages of equal size.
	buf := bytes.NewBuffer(make([]byte, 0, l.lastSize+bytes.MinRead))
	l.lastSize, err = buf.ReadFrom(message)
	return kind, buf.Bytes(), err
}
