package recovery

import (
	"bufio"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/test/harness"
)

// engineArgument makes the test binary a model's engine.
const engineArgument = "serve-engine"

// serveEngine streams until the file exists that a request names as its user, so a test decides when each ends.
func serveEngine(port string) error {
	stream := func(w http.ResponseWriter, r *http.Request) {
		var request struct{ User string }
		if json.NewDecoder(r.Body).Decode(&request) != nil || request.User == "" {
			fmt.Fprint(w, `{"choices":[{"index":0,"text":"a","message":{"content":"a"}}]}`)
			return
		}
		w.Header().Set("Content-Type", "text/event-stream")
		for err := os.ErrNotExist; err != nil && r.Context().Err() == nil; _, err = os.Stat(request.User) {
			fmt.Fprint(w, `data: {"choices":[{"index":0,"delta":{"content":"a"}}]}`+"\n\n")
			w.(http.Flusher).Flush()
			time.Sleep(50 * time.Millisecond)
		}
		fmt.Fprint(w, `data: {"choices":[{"index":0,"delta":{},"finish_reason":"stop"}]}`+"\n\ndata: [DONE]\n\n")
	}
	return (&http.Server{Addr: "127.0.0.1:" + port, Handler: http.HandlerFunc(stream), ReadHeaderTimeout: time.Hour}).ListenAndServe()
}

// addChatModel serves the model "chat" with serveEngine.
func addChatModel(t *testing.T, server *harness.Replica, spec apitype.ModelSpec) {
	t.Helper()
	self, err := os.Executable()
	harness.Must(t, err)
	spec.Name, spec.Health, spec.Command = "chat", "/health", []string{self, engineArgument, "$PORT"}
	_, err = adminOf(server).PutModel(t.Context(), spec)
	harness.Must(t, err)
}

// chatStream is a request of a client that never retries.
type chatStream struct {
	t       *testing.T
	endFile string
	begun   chan struct{} // closed at its first line, or when it fails
	text    chan string
}

func openStream(t *testing.T, server *harness.Replica) *chatStream {
	t.Helper()
	return openChat(t, server, true /* stream */)
}

func openChat(t *testing.T, server *harness.Replica, stream bool) *chatStream {
	t.Helper()
	s := &chatStream{t: t, endFile: filepath.Join(t.TempDir(), "end"), begun: make(chan struct{}), text: make(chan string, 1)}
	body := fmt.Sprintf(`{"model":"chat","stream":%t,"user":%q}`, stream, s.endFile)
	r, err := http.NewRequestWithContext(t.Context(), http.MethodPost, server.URL+"/v1/chat/completions", strings.NewReader(body))
	harness.Must(t, err)
	r.Header.Set("Authorization", "Bearer "+server.Token())
	r.Close = true
	go func() {
		response, err := http.DefaultClient.Do(r)
		if err != nil {
			close(s.begun)
			s.text <- err.Error()
			return
		}
		defer response.Body.Close()
		events := bufio.NewReader(response.Body)
		first, _ := events.ReadString('\n')
		close(s.begun)
		rest, _ := io.ReadAll(events)
		s.text <- first + string(rest)
	}()
	return s
}

// openStreams returns a stream through each server, once all have begun.
func openStreams(t *testing.T, servers []*harness.Replica) (all []*chatStream) {
	t.Helper()
	for _, server := range servers {
		all = append(all, openStream(t, server))
		<-all[len(all)-1].begun
	}
	return all
}

// finish lets the engine end the streams, which must arrive whole.
func finish(streams ...*chatStream) {
	for i, s := range streams {
		s.t.Helper()
		harness.Must(s.t, os.WriteFile(s.endFile, nil, 0o600))
		if text := <-s.text; !strings.HasSuffix(text, "data: [DONE]\n\n") || strings.Contains(text, "error") {
			s.t.Errorf("stream %d ends with %q", i, text[max(0, len(text)-300):])
		}
	}
}
