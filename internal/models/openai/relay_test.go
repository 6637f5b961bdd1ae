package openai

import (
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/endpoint"
	"github.com/gpupool/gpupool/internal/models/resolve"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestDocumentAfterKeepAlives(t *testing.T) {
	for _, c := range []struct {
		status     int
		body, want string
	}{
		{http.StatusServiceUnavailable, "Loading model", errEngineLost.Error()},
		{http.StatusBadRequest, `{"detail": "too long"}`, "too long"},
		{http.StatusOK, "<html>", "expected an event stream"},
	} {
		x := &exchange{released: true, model: &resolve.Model{}}
		x.client = newClient(httptest.NewRecorder(), httptest.NewRequest(http.MethodPost, "/v1/completions", nil), new(atomic.Int64))
		resp := &http.Response{StatusCode: c.status, Header: http.Header{}, Body: io.NopCloser(strings.NewReader(c.body))}
		unittest.Contains(t, c.body, x.relayDocument(resp, true), c.want)
	}
}

func TestEventsWithoutNewline(t *testing.T) {
	f := &eventFilter{exchange: &exchange{}}
	out, _ := f.filter(nil, []byte("data: 1\r\r"))
	unittest.Equal(t, "bare CRs", string(out), "data: 1\r\r")
	out, _ = f.filter(nil, []byte("data: [DONE]"))
	out, _ = f.finish(out)
	unittest.Equal(t, "last line", string(out), "data: [DONE]")
}

func TestUsageAtTheEndOfALongResponse(t *testing.T) {
	f := &chunkFilter{exchange: &exchange{}, isJSON: true}
	for _, piece := range []string{`{"data":"` + strings.Repeat("x", 3*tailBytes), `","usage":{"prompt_tokens":7}}`} {
		f.filter(nil, []byte(piece))
	}
	f.finish(nil)
	unittest.Equal(t, "prompt tokens", f.exchange.usage.PromptTokens, 7)
	unittest.Equal(t, "memory is bounded", len(f.tail) < 2*tailBytes, true)
}

func TestUnavailableEngineIsListedAgain(t *testing.T) {
	var calls atomic.Int64
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		if calls.Add(1) == 1 {
			w.WriteHeader(http.StatusServiceUnavailable)
			return
		}
		fmt.Fprint(w, `{"data": [{"id": "own"}]}`)
	}))
	defer server.Close()
	var cache listings
	e := endpoint.Engine{URL: server.URL, Client: server.Client().Transport}
	for _, want := range [][]string{nil, {"own"}, {"own"}} {
		unittest.Equal(t, "names", cache.get(t.Context(), e, &resolve.Model{}).names, want)
	}
	unittest.Equal(t, "calls", calls.Load(), 2)
}

func TestStatusOfInternalErrors(t *testing.T) {
	x := &exchange{gateway: &Gateway{Log: slog.New(slog.DiscardHandler)}}
	unittest.Equal(t, "busy", asError(work.Errorf(work.CodeQueueFull, "busy")).Status, http.StatusTooManyRequests)
	unittest.Equal(t, "full disk", asError(x.uploadError(&fs.PathError{Err: syscall.ENOSPC})).Status, http.StatusServiceUnavailable)
}

// Hundreds of long answers can be under way at once.
func TestALongResponseKeepsLittleButItsUsage(t *testing.T) {
	for _, after := range []int{0, tailBytes - 100} {
		f := &chunkFilter{exchange: &exchange{}, isJSON: true}
		for piece := range slices.Chunk([]byte(`{"data":"`+strings.Repeat("x", 9*tailBytes)), narrowRead) {
			f.filter(nil, piece)
		}
		unittest.Equal(t, "it keeps about one piece", cap(f.tail) <= 2*narrowRead, true)
		for piece := range slices.Chunk([]byte(`","usage":{"prompt_tokens":7},"more":"`+strings.Repeat("x", after)+`"}`), 5) {
			f.filter(nil, piece)
		}
		f.finish(nil)
		unittest.Equal(t, "prompt tokens", f.exchange.usage.PromptTokens, 7)
	}
}
