package client

import (
	"encoding/json"
	"net/http"
	"testing"

	"github.com/coder/websocket"

	"github.com/gpupool/gpupool/client/apitype"
)

// The terminal is resized just as each connection ends, and the next connection must start with that size.
func TestAttachKeepsSizeAcrossConnections(t *testing.T) {
	resized := make(chan apitype.Size)
	var handlers []http.HandlerFunc
	const last = 20
	for cols := range uint16(last + 1) {
		handlers = append(handlers, func(w http.ResponseWriter, r *http.Request) {
			conn, err := websocket.Accept(w, r, nil)
			if err != nil {
				t.Error(err)
				return
			}
			if cols > 0 {
				var got apitype.Size
				_, b, err := receive(t.Context(), &apitype.Line{Conn: conn})
				if err != nil || json.Unmarshal(b, &got) != nil || got.Cols != cols {
					t.Errorf("got %s, %v; want %d columns", b, err, cols)
				}
			}
			status := websocket.StatusNormalClosure
			if cols < last {
				resized <- apitype.Size{Cols: cols + 1}
				status = websocket.StatusServiceRestart
			}
			_ = conn.Close(status, "")
		})
	}
	c, _ := serveInOrder(t, handlers...)
	if err := c.Attach(t.Context(), 1, Attachment{Streams: Streams{Resized: resized}, Input: true}); err != nil {
		t.Fatal(err)
	}
}
