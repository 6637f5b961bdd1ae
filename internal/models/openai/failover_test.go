package openai

import (
	"context"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/models/endpoint"
	"github.com/gpupool/gpupool/internal/models/resolve"
	"github.com/gpupool/gpupool/internal/models/resolve/resolvetest"
	"github.com/gpupool/gpupool/internal/models/schedule"
)

// formerLeader returns a gateway for the model "m" whose endpoint has ended, and what it records.
func formerLeader(t *testing.T) (*Gateway, *[]Usage) {
	e, recorded := endpoint.New(endpoint.Options{Scheduler: schedule.New(schedule.Config{Autoscaled: true})}), new([]Usage)
	ended, end := context.WithCancel(t.Context())
	end()
	e.Run(ended)
	e.ReplaceModels(resolvetest.Complete(resolve.Model{ModelSpec: apitype.ModelSpec{Name: "m"}}))
	return &Gateway{Endpoint: e, Limits: &Limits{}, Dir: t.TempDir(), Account: func(_ Caller, u Usage) { *recorded = append(*recorded, u) }}, recorded
}

func failoverRequest(t *testing.T, f Failover, body string) *http.Request {
	return httptest.NewRequestWithContext(WithFailover(t.Context(), f), http.MethodPost, "/v1/chat/completions", strings.NewReader(body))
}

func TestSuccessorGetsTheWholeRequest(t *testing.T) {
	echo := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { _, _ = io.CopyN(w, r.Body, r.ContentLength) })
	for body, contentType := range map[string]string{
		`{"model": "m", "stream": true}`:                                              "",
		`{"prompt":"` + strings.Repeat("a", maxHeldBody) + `","model":"m"}`:           "",
		"--b\r\nContent-Disposition: form-data; name=\"model\"\r\n\r\nm\r\n--b--\r\n": "multipart/form-data; boundary=b",
	} {
		g, recorded := formerLeader(t)
		w, r := httptest.NewRecorder(), failoverRequest(t, Failover{Successor: echo}, body)
		r.Header.Set("Content-Type", contentType)
		g.ServeInference(w, r, Caller{})
		if w.Body.String() != body || len(*recorded) > 0 {
			t.Errorf("%.100q became %.100q, and was counted as %v", body, w.Body, *recorded)
		}
	}
}

func TestSuccessorContinuesAStreamOfKeepAlives(t *testing.T) {
	for status, want := range map[int]string{200: "words", 503: `data: {"error":{"message":"words","type":"server_error"`} {
		synctest.Test(t, func(t *testing.T) {
			w, x := httptest.NewRecorder(), &exchange{r: failoverRequest(t, Failover{}, "")}
			x.client = newClient(w, x.r, new(atomic.Int64))
			x.client.keepAlive(nil)
			time.Sleep(firstKeepAliveDelay + time.Second)
			x.passOn(w, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
				w.Header().Set("Content-Type", "text/event-stream")
				w.WriteHeader(status)
				_, _ = io.WriteString(w, "words")
			}))
			if !strings.HasPrefix(w.Body.String(), ": keep-alive\n\n"+want) {
				t.Errorf("status %d: got %q", status, w.Body)
			}
		})
	}
}

func TestRequestWithoutALeaderCountsAsBad(t *testing.T) {
	g, recorded := formerLeader(t)
	g.FindStored = func(name, _ string) string { return map[string]string{"alias": "stored"}[name] }
	for _, name := range []string{"m", "alias", "unknown"} {
		g.ServeInference(httptest.NewRecorder(), failoverRequest(t, Failover{Failed: true}, `{"model":"`+name+`"}`), Caller{})
	}
	if got := *recorded; len(got) != 2 || !got[0].Unserved() || got[1].Model != "stored" {
		t.Errorf("recorded %+v", got)
	}
}

func TestWaitForALeaderCountsButUploadTimeDoesNot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := WithFailover(t.Context(), Failover{Waited: time.Second})
		time.Sleep(time.Minute)
		if got := time.Since(arrivalTime(ctx)); got != time.Second {
			t.Errorf("the request has waited for %s", got)
		}
	})
}
