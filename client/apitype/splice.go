package apitype

import (
	"context"
	"errors"
	"net"

	"github.com/coder/websocket"
)

// Splice copies data both ways between a WebSocket and a connection, until both directions have ended.
// An empty binary message half-closes its direction. Splice closes conn if ctx ends or the copy towards
// it fails; otherwise the caller must.
func Splice(ctx context.Context, ws *Line, conn net.Conn) error {
	stop := context.AfterFunc(ctx, func() { conn.Close() }) //nolint:errcheck // This unblocks the read.
	defer stop()
	// The goroutine copies from conn to the WebSocket, and the loop after it copies the other way.
	sent := make(chan error, 1)
	go func() {
		buf := make([]byte, StreamLimit/2)
		for {
			n, err := conn.Read(buf)
			if n > 0 {
				if err := ws.Write(ctx, websocket.MessageBinary, buf[:n]); err != nil {
					sent <- err
					return
				}
			}
			if err != nil { // A broken connection counts as the end of its data.
				sent <- ws.Write(ctx, websocket.MessageBinary, nil)
				return
			}
		}
	}()
	for {
		b, err := ws.Read(ctx)
		if err != nil {
			conn.Close() //nolint:errcheck // This ends the other direction.
			return errors.Join(err, <-sent)
		}
		if len(b) == 0 {
			break
		}
		if _, err := conn.Write(b); err != nil {
			conn.Close() //nolint:errcheck // as above
			return errors.Join(err, <-sent)
		}
	}
	if half, ok := conn.(interface{ CloseWrite() error }); ok {
		half.CloseWrite() //nolint:errcheck // It fails only if the connection is gone.
	}
	return <-sent
}
