package worker

import (
	"bufio"
	"bytes"
	"encoding/json"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/models/worker/protocol"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

// TestRealVLLMPauseCheck shares one engine, because a start takes minutes.
func TestRealVLLMPauseCheck(t *testing.T) {
	e, _ := vllm(t, "instruct")
	e.Command = append(e.Command, "--enable-auto-tool-choice", "--tool-call-parser", "hermes")
	h := newHarness(t, Options{HealthInterval: patientHealthInterval})
	h.patience = 30 * time.Minute
	s := h.verdict(e)
	unittest.Equal(t, "the worker's verdict", s.PauseCheck.Result, apitype.PausePassed)
	t.Run("answers", func(t *testing.T) { checkPausedAnswers(t, h, e, s) })
	t.Run("repeated", func(t *testing.T) { repeatPauseCheck(t, e, s) })
}

func checkPausedAnswers(t *testing.T, h *harness, e protocol.Engine, s protocol.Status) {
	// Without strict, vLLM's grammar leaves the arguments free (resolve_tool_strictness in structural_tag_registry.py).
	tool := map[string]any{"name": "plan_trip", "strict": true, "parameters": json.RawMessage(`{"type": "object", "additionalProperties": false,
		"required": ["origin", "destination", "vehicle", "season"], "properties": {
		"origin": {"enum": ["Lisbon", "Oslo"]}, "destination": {"enum": ["Buenos Aires", "Kuala Lumpur"]},
		"vehicle": {"enum": ["night train", "sailing ship"]}, "season": {"enum": ["early spring", "late autumn"]}}}`)}
	for name, fields := range map[string]map[string]any{
		"a tool call with a grammar": {
			"temperature": 0, "tools": []any{map[string]any{"type": "function", "function": tool}},
			"tool_choice": map[string]any{"type": "function", "function": map[string]string{"name": "plan_trip"}},
		},
		"a seeded sample": {"temperature": 1, "seed": 7, "ignore_eos": true},
		"n=2":             {"temperature": 1, "seed": 7, "ignore_eos": true, "n": 2},
	} {
		fields["model"], fields["stream"], fields["max_tokens"] = e.ReplicaName, true, 64
		fields["messages"] = []map[string]string{{"role": "user", "content": "Plan a long trip for me."}}
		want, _ := h.chat(e, s, fields, func() {})
		got, chunks := h.chat(e, s, fields, func() { h.pauseWithRequests(e, s) })
		unittest.Equal(t, name, got, want)
		if fields["tools"] != nil {
			unittest.Contains(t, "its arguments", got[0], `"destination"`)
		}
		t.Logf("%s is the same with a pause after 3 of %d chunks: %q", name, chunks, got)
	}
}

func repeatPauseCheck(t *testing.T, e protocol.Engine, s protocol.Status) {
	const runs = 20
	kind, _ := engine.Find("vllm")
	client := &engine.Client{BaseURL: fmt.Sprint("http://127.0.0.1:", s.Port), Key: e.APIKey}
	abilities := engine.Abilities{CanSleepMidRequest: true, Models: []string{e.ReplicaName}}
	passed, lists := 0, map[engine.Copy]int{}
	for range runs {
		trial := client.NewPauseTrial(abilities, new(atomic.Int64))
		trial.Begin(t.Context(), false /* hasHostCache */)
		unittest.Equal(t, "sleep", kind.Sleep(t.Context(), client, abilities), nil)
		trial.Mark()
		unittest.Equal(t, "wake", kind.Wake(t.Context(), client, abilities), nil)
		outcomes := trial.Judge(t.Context())
		trial.Close()
		if result, _ := new(pauseWatch).observe(outcomes); result == apitype.PausePassed {
			passed++
		}
		for _, outcome := range outcomes {
			lists[outcome]++
		}
	}
	t.Logf("the check passed %d of %d times; lists: %d intact, %d damaged, %d missed, %d not copied", passed, runs,
		lists[engine.CopyIntact], lists[engine.CopyDamaged], lists[engine.CopyMissed], lists[engine.CopyUnable])
	unittest.Equal(t, "passes", passed, runs)
}

// pauseWithRequests puts an engine to sleep and wakes it. It must have had a request meanwhile.
func (h *harness) pauseWithRequests(e protocol.Engine, s protocol.Status) {
	e.Busy = true
	h.move(e, asleep)
	kind, _ := engine.Find(e.Kind)
	if n, err := kind.CountRequests(h.t.Context(), &engine.Client{BaseURL: fmt.Sprint("http://127.0.0.1:", s.Port), Key: e.APIKey}); n == 0 {
		h.t.Errorf("the answer ended before the pause: %v", err)
	}
	h.move(e, awake)
}

// chat streams a chat completion, and returns the text or the tool's arguments of each choice. It calls midway after
// three chunks.
func (h *harness) chat(e protocol.Engine, s protocol.Status, fields map[string]any, midway func()) (choices [2]string, chunks int) {
	h.t.Helper()
	resp, err := request(h.t.Context(), s, e.APIKey, "/v1/chat/completions", fields)
	if err != nil {
		h.t.Fatal(err)
	}
	defer resp.Body.Close()
	var other strings.Builder
	for lines := bufio.NewScanner(resp.Body); lines.Scan(); {
		var chunk struct {
			Choices []struct {
				Index int
				Delta struct {
					Content   string
					ToolCalls []struct{ Function struct{ Arguments string } } `json:"tool_calls"`
				}
			}
		}
		if json.Unmarshal(bytes.TrimPrefix(lines.Bytes(), []byte("data: ")), &chunk) != nil || len(chunk.Choices) == 0 {
			other.Write(lines.Bytes())
			continue
		}
		c := chunk.Choices[0]
		choices[c.Index] += c.Delta.Content
		for _, call := range c.Delta.ToolCalls {
			choices[c.Index] += call.Function.Arguments
		}
		if chunks++; chunks == 3 {
			midway()
		}
	}
	if chunks < 10 || other.String() != "data: [DONE]" {
		h.t.Fatalf("got %s, %q in %d chunks, and %s", resp.Status, choices, chunks, &other)
	}
	return choices, chunks
}
