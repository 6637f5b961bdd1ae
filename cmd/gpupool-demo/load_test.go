package main

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
)

func TestRateFollowsTheMachine(t *testing.T) {
	for _, c := range []struct {
		requestTime time.Duration
		cores       int
		rate        float64
		requests    int
	}{
		{300 * time.Millisecond, 8, maxRate, 25},
		{2 * time.Second, 2, 0.5, 12},
		{2 * time.Second, 64, 0.75, 18},
		{10 * time.Second, 1, 0.05, minRequests},
	} {
		if rate, requests := planLoad(c.requestTime, c.cores); rate != c.rate || requests != c.requests {
			t.Errorf("%s on %d cores: got %d requests at %g a second, want %d at %g", c.requestTime, c.cores, requests, rate, c.requests, c.rate)
		}
	}
}

func TestFailedRequestsAreReported(t *testing.T) {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		var request struct{ Model string }
		if err := json.NewDecoder(r.Body).Decode(&request); err != nil || request.Model == "refused" {
			http.Error(w, "queue is full", http.StatusTooManyRequests)
			return
		}
		fmt.Fprint(w, `data: {"choices": [{"delta": {"content": "Paris"}}]}`+"\n\n")
		if request.Model != "cut" {
			fmt.Fprint(w, "data: [DONE]\n\n")
		}
	}))
	defer server.Close()
	api, err := client.New(server.URL, "gpk_test")
	if err != nil {
		t.Fatal(err)
	}
	ttfts, err := sendLoad(t.Context(), api, []apitype.Model{{ID: "good"}, {ID: "cut"}, {ID: "refused"}}, 1e6, 4)
	if got := fmt.Sprint(err); len(ttfts) != 2 || !strings.Contains(got, "model cut: the response is not a complete event stream") || !strings.Contains(got, "queue is full") {
		t.Errorf("got %d answers and %v, want 2 and both failures", len(ttfts), err)
	}
}

func TestSummary(t *testing.T) {
	models := []apitype.Model{
		{Copies: []apitype.ModelCopy{{Task: 1}}, Usage: []apitype.ModelUsage{{Requests: 3}}},
		{Copies: []apitype.ModelCopy{{Task: 1}, {Task: 2}}},
		{},
	}
	got := summary(models, 4, []time.Duration{11 * time.Second, time.Second, ttftSLO})
	const want = "\nRequests went to 1 of the 3 models, on 2 GPUs. 3 of 4 were answered,\n" +
		"2 within the TTFT SLO of 10s (median 10.0 s, maximum 11.0 s).\n"
	if got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
