package openai_test

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/models/cachescope"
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
	m.Launching.Launch = cachescope.Launch{Separation: cachescope.Steered}.String()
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

// busySlotRoutes makes the mock engine copy a prompt from a running request, as llama.cpp does since build 13445: whatever
// their slots, unless either has cache_prompt false (find_donor and can_share_task in tools/server/server-context.cpp).
func busySlotRoutes() {
	var donors sync.Map
	http.HandleFunc("GET /props", func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprint(w, `{"total_slots":4,"build_info":"b13445-0"}`)
	})
	http.HandleFunc("POST /v1/completions", func(w http.ResponseWriter, r *http.Request) {
		q := struct {
			Prompt string
			Stream bool
			Reuses bool `json:"cache_prompt"`
		}{Reuses: true}
		_ = json.NewDecoder(r.Body).Decode(&q)
		if !q.Stream {
			_, isBusy := donors.Load(q.Prompt)
			fmt.Fprintf(w, `{"copied":%t}`, isBusy && q.Reuses)
			return
		}
		if q.Reuses {
			donors.Store(q.Prompt, true)
			defer donors.Delete(q.Prompt)
		}
		w.Header().Set("Content-Type", "text/event-stream")
		fmt.Fprint(w, `data: {"choices":[{"text":"la"}]}`+"\n\n")
		_ = http.NewResponseController(w).Flush()
		<-r.Context().Done()
	})
}

func TestNoCopyFromAnotherTenantsBusySlot(t *testing.T) {
	m := model("busy-slots")
	m.Launching.Launch, m.MarksChats = cachescope.Launch{Separation: cachescope.Steered}.String(), true
	w := start(t, 1, m)
	complete := func(tenant string, stream bool) string {
		body := fmt.Sprintf(`{"model":"busy-slots","prompt":"secret","cache_prompt":true,"stream":%t}`, stream)
		r, _ := http.NewRequestWithContext(t.Context(), http.MethodPost, w.url+"/v1/completions", strings.NewReader(body))
		r.Header.Set("Authorization", "Bearer "+tenant)
		resp, err := http.DefaultClient.Do(r)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = resp.Body.Close() })
		line, _ := bufio.NewReader(resp.Body).ReadString('\n')
		return line
	}
	unittest.Contains(t, "Ann's stream", complete("ann", true), `"la"`)
	unittest.Contains(t, "her second request", complete("ann", false), `"copied":true`)
	unittest.Contains(t, "Bob's guess", complete("bob", false), `"copied":false`)
}
