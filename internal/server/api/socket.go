package api

import (
	"context"
	"encoding/json"
	"errors"
	"time"

	"github.com/coder/websocket"
	"github.com/danielgtaylor/huma/v2"
	"github.com/danielgtaylor/huma/v2/adapters/humago"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/work"
)

// UpgradeHeader is the header that requests a WebSocket.
type UpgradeHeader struct {
	Upgrade string `header:"Upgrade" hidden:"true"`
}

func (h UpgradeHeader) requireWebSocket() error {
	if h.Upgrade != "websocket" {
		return work.Invalidf("this endpoint is a WebSocket (RFC 6455): expected the header Upgrade: websocket")
	}
	return nil
}

// socket is a WebSocket whose messages start with a channel byte. Cancelling a read or write would close the
// connection mid-message, so all of them use the connection's context.
type socket struct {
	*apitype.Line // the connection, with keepalives
	ctx           context.Context
}

// upgrade switches to a WebSocket and runs f. If f fails, the connection is dropped without a close frame, so that
// the client can detect the failure.
func (s *streamAPI) upgrade(f func(socket) error) *huma.StreamResponse {
	return &huma.StreamResponse{Body: func(hc huma.Context) {
		r, w := humago.Unwrap(hc)
		setWriteDeadline(w, time.Time{})
		conn, err := websocket.Accept(w, r, nil) // It rejects cross-origin requests.
		if err != nil {
			return // Accept has written the response.
		}
		conn.SetReadLimit(apitype.StreamLimit + 1) // The extra byte is the channel.
		ctx, cancel := context.WithCancel(r.Context())
		defer cancel()
		c := socket{&apitype.Line{Conn: conn}, ctx}
		go func() {
			defer cancel()
			c.Live(ctx) // It sends keepalives until the connection fails or ctx ends.
		}()
		go s.cancelOnRevoke(ctx, cancel, callerFrom(ctx))
		if err := f(c); err != nil {
			s.Log.Debug("a WebSocket was disconnected", "path", r.URL.Path, "err", err)
			conn.CloseNow() //nolint:errcheck // The connection may be closed already.
			return
		}
		conn.Close(websocket.StatusNormalClosure, "") //nolint:errcheck // as above
	}}
}

// send writes a message. It blocks while the client is not reading.
func (s socket) send(channel byte, b []byte) error {
	return s.Write(s.ctx, websocket.MessageBinary, append([]byte{channel}, b...))
}

// sendControl sends a control message, which the API calls a note, as JSON.
func (s socket) sendControl(n apitype.Note) error {
	b, err := json.Marshal(n)
	if err != nil {
		return err
	}
	return s.send(apitype.StreamNote, b)
}

// receive returns the next message.
func (s socket) receive() (channel byte, b []byte, err error) {
	b, err = s.Read(s.ctx)
	if err == nil && len(b) == 0 {
		err = errors.New("an empty message")
	}
	if err != nil {
		return 0, nil, err
	}
	return b[0], b[1:], nil
}
