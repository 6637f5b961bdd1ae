package openai

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"os"
	"runtime"
	"strings"
	"testing"
	"testing/iotest"
	"time"

	"github.com/gpupool/gpupool/internal/models/schedule/event"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

// relayed is what became of an engine's response.
type relayed struct {
	*exchange
	body string
	err  error
}

// engineResponse ends with its connection.
func engineResponse(status int, contentType string, body io.Reader) http.Response {
	return http.Response{StatusCode: status, Header: http.Header{"Content-Type": {contentType}}, ContentLength: -1, Body: io.NopCloser(body)}
}

// relayTo relays a response to a request with a key. The engine's name for the model is "own".
func relayTo(t *testing.T, g *Gateway, key, path string, resp http.Response) relayed {
	t.Helper()
	g.Log = slog.New(slog.DiscardHandler)
	w, r := httptest.NewRecorder(), httptest.NewRequestWithContext(t.Context(), http.MethodPost, path, nil)
	x := &exchange{gateway: g, r: r, path: path, model: g.baseOf("m"), released: true, lastReport: time.Now().Add(time.Hour), rename: newRenamer("own", "m")}
	x.ticket = g.Endpoint.NewTicket(x.model, event.RequestArrived{})
	x.admitted, _ = g.Limits.admit(Caller{Key: key}, time.Now())
	defer x.admitted.release()
	x.client = newClient(w, r, &g.memory.unread)
	x.client.room = 1 << 30
	wideReaders := g.memory.wideReaders.Load()
	err := x.relay(&resp)
	x.client.close()
	_ = resp.Body.Close()
	unittest.Equal(t, "bytes that still count against the key", x.admitted.own.memory, 0)
	unittest.Equal(t, "streams with large buffers", g.memory.wideReaders.Load(), wideReaders)
	return relayed{x, w.Body.String(), err}
}

// atEnd is an empty reader that calls a function when it is read.
type atEnd func()

func (f atEnd) Read([]byte) (int, error) {
	f()
	return 0, io.EOF
}

func TestLongErrorsAreCut(t *testing.T) {
	g, long := gatewayOf(t, ofKind("vllm")), strings.Repeat(`é\"\u00e9`, maxRelayedError)
	for start, want := range map[string]string{
		`{"error":{"message":"too odd: `:                 "too odd: é\"é",
		`{"detail":[{"msg":"Field required","input":["`:  `{"detail":[{"msg":"Field required","input":[]}]}`,
		`{"message": "maximum context length exceeded: `: "maximum context length",
	} {
		for shift := range 10 { // The cut falls on each byte of a character.
			body := io.MultiReader(strings.NewReader(strings.Repeat(" ", shift)+start+long), atEnd(func() { t.Error("the whole error was read") }))
			got := relayTo(t, g, "", "/v1/completions", engineResponse(http.StatusBadRequest, "application/json", body))
			var answer struct {
				Error struct{ Message, Type string }
			}
			err := errors.Join(got.err, json.Unmarshal([]byte(got.body), &answer))
			if e := answer.Error; err != nil || !strings.HasPrefix(e.Message, want) || e.Type == "" || len(got.body) > 3*maxRelayedError {
				t.Fatalf("%s: got %d bytes, %v: %.200s", start, len(got.body), err, got.body)
			}
		}
	}
	got := relayTo(t, g, "", "/v1/completions", engineResponse(http.StatusInternalServerError, "text/plain", strings.NewReader(long)))
	unittest.Equal(t, "the end of a text", strings.HasSuffix(got.body, cutMark), true)
}

func FuzzCloseJSON(f *testing.F) {
	for _, head := range []string{`{"a":[1,{"b":"c\u00`, `{"a" `, `[[tr`, `{"a":1,`, `{"a":1,"b`, `{}x`, `{"a":-`} {
		f.Add([]byte(head))
	}
	f.Fuzz(func(t *testing.T, head []byte) {
		if closed := closeJSON(head); closed != nil && !json.Valid(closed) {
			t.Errorf("%q became %q", head, closed)
		}
	})
}

func longEvent(size int) string {
	return `data: {"model":"own","choices":[{"text":"` + strings.Repeat("x", size) + `","finish_reason":"stop"}],"usage":{"completion_tokens":7}}` + "\n\n"
}

// Wherever a line is held and however it is split, the client gets the same.
func TestLongLinesAreRelayedWhole(t *testing.T) {
	for seed := range uint64(40) {
		random, g := rand.New(rand.NewPCG(seed, 0)), gatewayOf(t, ofKind("vllm"))
		held := random.Int64N(2) * maxTotalStashed
		g.memory.stashed.Store(held)
		g.memory.wideReaders.Store(random.Int64N(2) * maxWideReaders)
		var stream string
		for range 3 {
			stream += longEvent(random.IntN([]int{100, 2 * freeStashBytes, 2 * maxRead, 3 * maxHeldBody / 2}[random.IntN(4)]))
		}
		stream = stream[:len(stream)-random.IntN(3)]
		var pieces []io.Reader
		for rest := stream; rest != ""; {
			n := min(len(rest), 1+random.IntN(maxRead))
			pieces, rest = append(pieces, strings.NewReader(rest[:n])), rest[n:]
		}
		got := relayTo(t, g, "", "/v1/completions", engineResponse(http.StatusOK, "text/event-stream", io.MultiReader(pieces...)))
		if got.err != nil || got.body != strings.ReplaceAll(stream, `"own"`, `"m"`) || got.usage.OutputTokens != 7 || g.memory.stashed.Load() != held {
			t.Errorf("seed %d: got %d of %d bytes and %d tokens, %v", seed, len(got.body), len(stream), got.usage.OutputTokens, got.err)
		}
	}
}

func liveHeap() int {
	var stats runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&stats)
	return int(stats.HeapAlloc)
}

func TestLongLineWaitsOnDiskAndCountsAgainstItsKey(t *testing.T) {
	const size = 6 << 20
	g, line := gatewayOf(t, ofKind("vllm")), longEvent(size)
	g.Limits.MaxBodyBytes = 10 << 20
	renamed := strings.Replace(line, `"own"`, `"m"`, 1)
	stream := func(key string, body io.Reader) string {
		got := relayTo(t, g, key, "/v1/completions", engineResponse(http.StatusOK, "text/event-stream", body))
		unittest.Contains(t, "the stream of "+key, got.err, "")
		return got.body
	}
	before := liveHeap()
	meanwhile := func() {
		if grown := liveHeap() - before; grown > size/2 {
			t.Errorf("an unfinished line takes %d KiB of memory", grown>>10)
		}
		unittest.Equal(t, "beyond the key's limit, a line passes unread", stream("ann", strings.NewReader(line)) == line, true)
		unittest.Equal(t, "another key's line is read", stream("bob", strings.NewReader(line)) == renamed, true)
	}
	got := stream("ann", io.MultiReader(strings.NewReader(line[:size]), atEnd(meanwhile), strings.NewReader(line[size:])))
	unittest.Equal(t, "the first line", got == renamed, true)

	g.Dir = os.Args[0] // No file can be created below it.
	unittest.Equal(t, "without a disk, a line passes unread", stream("ann", strings.NewReader(line)) == line, true)
}

func TestLongDocumentAfterKeepAlives(t *testing.T) {
	g, w := gatewayOf(t, ofKind("vllm")), httptest.NewRecorder()
	x := &exchange{gateway: g, released: true, client: newClient(w, httptest.NewRequest(http.MethodPost, "/v1/completions", nil), &g.memory.unread)}
	x.admitted, _ = g.Limits.admit(Caller{}, time.Now())
	text := strings.Repeat("x", 2*maxHeldBody)
	resp := engineResponse(http.StatusOK, "application/json", strings.NewReader("{\n\"a\": \""+text+`"}`))
	err := x.relayDocument(&resp, true)
	unittest.Contains(t, "error", errors.Join(err, resp.Body.Close()), "")
	x.client.close()
	unittest.Equal(t, "the event", w.Body.String() == `data: {"a":"`+text+"\"}\n\ndata: [DONE]\n\n", true)
}

func TestAnswerThatEndsTooEarly(t *testing.T) {
	const events, chat = "text/event-stream", "/v1/chat/completions"
	const whole, replayed, failed = "whole", "replayed", "failed"
	g := gatewayOf(t, ofKind("command"))
	for _, c := range [][4]string{
		{chat, events, "", replayed},
		{chat, events, "da", replayed},
		{chat, events, `data: {"choi`, replayed},
		{chat, events, "data: [DO", replayed},
		{chat, events, longEvent(maxRead)[:maxRead], replayed},
		{"/v1/messages", events, "event: message_start\ndata: {", replayed},
		{"/own", events, "", replayed},
		{chat, events, ": ping\n\n", failed},
		{"/completion", events, "data: {}\n\ndata: {\"con", failed},
		{chat, "application/json", "", replayed},
		{chat, "", "", replayed},
		{"/v1/audio/speech", "audio/wav", "", replayed},
		{chat, "application/json", `{"choices":[{"text":"}]}\"}]}`, failed},

		{chat, events, "data: [DONE]", whole},
		{"/v1/messages", events, "event: ping\ndata: {}\n\n", whole},
		{"/own", events, "plain text", whole},
		{"/own", events, "{\"nd\":1}\n", whole},
		{"/own", events, "data: a\r\r", whole},
		{"/own", events, "data: a\n\ndata: b", whole},
		{"/own", "application/json", "", whole},
		{"/own", "application/x-ndjson", "{\"a\":\"{\\\\\"}\n[1]\n", whole},
		{"/v1/audio/transcriptions", "text/plain", "", whole},
	} {
		got := relayTo(t, g, "", c[0], engineResponse(http.StatusOK, c[1], iotest.OneByteReader(bytes.NewBufferString(c[2]))))
		outcome := failed
		switch {
		case got.err == nil && got.body == c[2]:
			outcome = whole
		case errors.Is(got.err, errEngineLost) && got.body == "":
			outcome = replayed
		case got.err == nil:
			outcome = "changed"
		}
		unittest.Equal(t, fmt.Sprintf("%.40q", c), outcome, c[3])
	}
}

// The events are those of to_json_anthropic in llama.cpp's tools/server/server-task.cpp.
func TestMissingMessageStartIsAdded(t *testing.T) {
	stream := func(names ...string) (text string) {
		for _, name := range names {
			text += fmt.Sprintf("event: %s\ndata: {\"type\":%[1]q}\n\n", name)
		}
		return text
	}
	relay := func(text string) string {
		body := iotest.OneByteReader(strings.NewReader(text))
		got := relayTo(t, gatewayOf(t, ofKind("llama.cpp")), "", "/v1/messages", engineResponse(http.StatusOK, "text/event-stream", body))
		unittest.Contains(t, "relay", got.err, "")
		return got.body
	}
	end := stream("message_delta", "message_stop")
	for _, text := range []string{stream("content_block_start", "content_block_delta", "content_block_stop") + end, end} {
		added, rest, _ := strings.Cut(relay(text), "\n\n")
		unittest.Equal(t, "the engine's events", rest, text)
		var start struct{ Message struct{ Model, Role string } }
		unittest.Contains(t, added, json.Unmarshal([]byte(strings.TrimPrefix(added, "event: message_start\ndata: ")), &start), "")
		unittest.Equal(t, added, fmt.Sprint(start.Message), "{m assistant}")

		whole := stream("ping", "message_start") + text
		unittest.Equal(t, "a whole stream", relay(whole), whole)
	}
	unittest.Equal(t, "an error", relay(stream("error")), stream("error"))
}
