package apitype

import (
	"context"
	"errors"
	"net"

	"github.com/coder/websocket"
)

// Splice copies data both ways between a WebSocket and a connection, until both directions have ended.
// An empty binary message half-closes its direction. Splice closes to if ctx ends or the copy towards
// it fails; otherwise the caller must.
func Splice(ctx context.Context, c *Line, to net.Conn) error {
	stop := context.AfterFunc(ctx, func() { to.Close() }) //nolint:errcheck // This unblocks the read.
	defer stop()
	sent := make(chan error, 1)
	go func() {
		buf := make([]byte, StreamLimit/2)
		for {
			n, err := to.Read(buf)
			if n > 0 {
				if err := c.Write(ctx, websocket.MessageBinary, buf[:n]); err != nil {
					sent <- err
					return
				}
			}
			if err != nil { // A broken connection counts as the end of its data.
				sent <- c.Write(ctx, websocket.MessageBinary, nil)
				return
			}
		}
	}()
	for {
		b, err := c.Read(ctx)
		if err != nil {
			to.Close() //nolint:errcheck // This ends the other direction.
			return errors.Join(err, <-sent)
		}
		if len(b) == 0 {
			break
		}
		if _, err := to.Write(b); err != nil {
			to.Close() //nolint:errcheck // as above
			return errors.Join(err, <-sent)
		}
	}
	if half, can := to.(interface{ CloseWrite() error }); can {
		half.CloseWrite() //nolint:errcheck // It fails only if the connection is gone.
	}
	return <-sent
}
