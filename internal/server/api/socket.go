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

// UpgradeHeader says that a call wants to go on as a WebSocket.
type UpgradeHeader struct {
	Upgrade string `header:"Upgrade" hidden:"true"`
}

func (h UpgradeHeader) wanted() error {
	if h.Upgrade != "websocket" {
		return work.Errorf(work.CodeInvalid, "this endpoint is a WebSocket (RFC 6455): expected the header Upgrade: websocket")
	}
	return nil
}

// socket is a WebSocket of which each message says with its first byte what it is. The end of a
// context cuts the connection in the middle of a message, so all are read and written with its own.
type socket struct {
	*apitype.Line
	ctx context.Context //nolint:containedctx // of the connection
}

// upgrade goes on with a call as a WebSocket, for as long as f takes. When f fails the
// connection is cut, so that it never looks as if all had been said.
func (s *streamAPI) upgrade(f func(socket) error) *huma.StreamResponse {
	return &huma.StreamResponse{Body: func(hc huma.Context) {
		r, w := humago.Unwrap(hc)
		setWriteDeadline(w, time.Time{})
		conn, err := websocket.Accept(w, r, nil) // refuses what a page of another site asks for
		if err != nil {
			return // it was answered
		}
		conn.SetReadLimit(apitype.StreamLimit + 1)
		ctx, end := context.WithCancel(r.Context())
		defer end()
		c := socket{&apitype.Line{Conn: conn}, ctx}
		go func() {
			defer end()
			c.Live(ctx)
		}()
		go s.authn.cancelOnRevoke(ctx, end, who(ctx))
		if err := f(c); err != nil {
			s.log.Debug("a WebSocket was disconnected", "path", r.URL.Path, "err", err)
			conn.CloseNow() //nolint:errcheck // gone already, then
			return
		}
		conn.Close(websocket.StatusNormalClosure, "") //nolint:errcheck // as above
	}}
}

// send sends a message, which takes as long as its client does to read what came before.
func (c socket) send(kind byte, b []byte) error {
	return c.Write(c.ctx, websocket.MessageBinary, append([]byte{kind}, b...))
}

func (c socket) note(n apitype.Note) error {
	b, err := json.Marshal(n)
	if err != nil {
		return err
	}
	return c.send(apitype.StreamNote, b)
}

// receive returns the next message.
func (c socket) receive() (kind byte, b []byte, err error) {
	b, err = c.Read(c.ctx)
	if err == nil && len(b) == 0 {
		err = errors.New("an empty message")
	}
	if err != nil {
		return 0, nil, err
	}
	return b[0], b[1:], nil
}
