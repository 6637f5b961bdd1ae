package openai_test

import (
	"bufio"
	"context"
	"fmt"
	"net"
	"net/http"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/models/endpoint"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

// slotRoutes gives the mock engine one slot, and an answer that exceeds a socket's send buffer.
func slotRoutes() {
	http.HandleFunc("GET /props", func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, `{"total_slots":1}`) })
	http.HandleFunc("POST /v1/completions", func(w http.ResponseWriter, _ *http.Request) {
		body := `{"choices":[{"text":"` + strings.Repeat("la ", 5<<20) + `"}]}`
		w.Header().Set("Content-Type", "application/json")
		w.Header().Set("Content-Length", strconv.Itoa(len(body)))
		fmt.Fprint(w, body)
	})
}

func TestSlowReaderKeepsNoSlot(t *testing.T) {
	m := model("slots")
	m.Launch = endpoint.Launch{Separation: endpoint.Steered}.String()
	w := start(t, 1, m)
	conn, err := new(net.Dialer).DialContext(t.Context(), "tcp", strings.TrimPrefix(w.url, "http://"))
	unittest.Contains(t, "connecting", err, "")
	defer conn.Close()
	unittest.Contains(t, "limiting its buffer", conn.(*net.TCPConn).SetReadBuffer(64<<10), "")
	const body = `{"model":"slots"}`
	fmt.Fprintf(conn, "POST /v1/completions HTTP/1.1\r\nHost: a\r\nAuthorization: Bearer bob\r\nContent-Length: %d\r\n\r\n%s", len(body), body)
	status, _ := bufio.NewReader(conn).ReadString('\n')
	unittest.Contains(t, "the answer that is not read", status, "200")

	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second) // The gateway gives up on a reader later than this.
	defer cancel()
	next := w.open(ctx, "/v1/chat/completions", body)
	defer next.Body.Close()
	unittest.Equal(t, "the next request", next.StatusCode, http.StatusOK)
}
