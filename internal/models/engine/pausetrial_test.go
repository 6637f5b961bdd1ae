package engine

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestJudgeOneList(t *testing.T) {
	cycle := " " + strings.Join(strings.Fields(trialWords)[:listWords], " ")
	right := cycle + cycle
	paused := strings.Index(right, " bridge")
	lost := strings.Replace(right, " bridge", "", 1)
	for name, c := range map[string]struct {
		answer  streamState
		paused  int
		control string
		want    Copy
	}{
		"right":                     {streamState{text: right}, paused, "", CopyIntact},
		"paused inside a word":      {streamState{text: right}, paused + 3, "", CopyIntact},
		"a lost word":               {streamState{text: lost}, paused, right, CopyDamaged},
		"the model's own mistake":   {streamState{text: lost}, paused, lost, CopyUnable},
		"only special tokens":       {streamState{text: right[:paused], ended: true, atLimit: true}, paused, right, CopyDamaged},
		"it ended before the pause": {streamState{text: right, ended: true, atLimit: true}, len(right), right, CopyMissed},
		"it is slow":                {streamState{text: right[:paused+7]}, paused, right, CopyMissed},
		"it had not begun":          {streamState{}, 0, right, CopyMissed},
		"it was refused":            {streamState{ended: true}, 0, right, CopyUnable},
		"it thinks":                 {streamState{text: "<think>The user lists some words, and I"}, paused, right, CopyUnable},
	} {
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			fmt.Fprintf(w, `{"choices":[{"text":%q}]}`, c.control)
		}))
		trial := (&Client{BaseURL: server.URL}).NewPauseTrial(Abilities{}, new(atomic.Int64))
		unittest.Equal(t, name, trial.judge(t.Context(), &wordList{cycle: cycle, paused: c.paused}, c.answer), c.want)
		trial.Close()
		server.Close()
	}
}

func TestListsOfAHybridModelFillABlock(t *testing.T) {
	prompts := make(chan string, trialLists)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		var request struct{ Prompt string }
		if json.NewDecoder(r.Body).Decode(&request) != nil { // log_metrics_info in vllm/v1/metrics/loggers.py
			fmt.Fprintln(w, `vllm:cache_config_info{block_size="544",engine="0",mamba_block_size="8"} 1.0`)
			return
		}
		prompts <- request.Prompt
		fmt.Fprintln(w, `data: {"choices":[{"text":" a"}],"usage":{"prompt_tokens":700}}`)
	}))
	defer server.Close()
	var counted atomic.Int64
	trial := (&Client{BaseURL: server.URL}).NewPauseTrial(Abilities{}, &counted)
	defer trial.Close()
	trial.Begin(t.Context(), true /* hasHostCache */)
	unittest.Equal(t, "words", len(strings.Fields(<-prompts)), 3*listWords+544+cueWords)
	unittest.Equal(t, "prompt tokens", counted.Load(), trialLists*700)
}

func TestClosedTrialSendsNoControl(t *testing.T) {
	var requests atomic.Int64
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		requests.Add(1)
		var request struct{ Prompt string }
		unittest.Equal(t, "request", json.NewDecoder(r.Body).Decode(&request), nil)
		fmt.Fprintf(w, `data: {"choices":[{"text":%q}]}`, request.Prompt[:seamBefore])
	}))
	defer server.Close()
	trial := (&Client{BaseURL: server.URL}).NewPauseTrial(Abilities{}, new(atomic.Int64))
	trial.Begin(t.Context(), false /* hasHostCache */)
	trial.Mark()
	trial.Close()
	trial.Judge(t.Context())
	unittest.Equal(t, "requests", requests.Load(), trialLists)
}
