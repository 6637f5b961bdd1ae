package openai

import (
	"strings"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/models/slo"
)

// Tokens are counted in every engine's format, in whole responses and in streams.
func TestCounts(t *testing.T) {
	for _, c := range []struct {
		name, whole, stream string
		prompt, tokens      int
	}{
		{"llama.cpp", `{"content":"a b","tokens_evaluated":5,"tokens_predicted":2}`, `{"content":"a","tokens_evaluated":5,"tokens_predicted":1} {"content":"","tokens_evaluated":5,"tokens_predicted":2}`, 5, 2},
		{"SGLang", `{"text":"a b","meta_info":{"prompt_tokens":5,"completion_tokens":2}}`, `{"meta_info":{"prompt_tokens":5,"completion_tokens":1}} {"meta_info":{"prompt_tokens":5,"completion_tokens":2}}`, 5, 2},
		{"several prompts", ` [{"meta_info":{"prompt_tokens":5,"completion_tokens":2}},{"meta_info":{"prompt_tokens":3,"completion_tokens":1}}]`,
			`{"index":0,"meta_info":{"prompt_tokens":5,"completion_tokens":2}} {"index":1,"meta_info":{"prompt_tokens":3,"completion_tokens":1}}`, 8, 3},
		{"llama.cpp's chat", `{"usage":{"prompt_tokens":5,"completion_tokens":2}}`, `{"choices":[{"delta":{"content":"a"}}]} {"choices":[],"timings":{"cache_n":4,"prompt_n":1,"predicted_n":2}}`, 5, 2},
		{"llama.cpp's choices", `{"choices":[{},{}],"usage":{"prompt_tokens":5,"completion_tokens":2},"timings":{"predicted_n":2}}`,
			strings.TrimSpace(strings.Repeat(`{"choices":[{"finish_reason":"length"}]} {"choices":[],"usage":{"prompt_tokens":5,"completion_tokens":2},"timings":{"predicted_n":2}} `, 2)), 5, 4},
		{"cached tokens", `{"usage":{"input_tokens":1,"cache_read_input_tokens":2,"cache_creation_input_tokens":4}}`,
			`{"type":"message_start","message":{"usage":{"input_tokens":1,"cache_read_input_tokens":2,"cache_creation_input_tokens":4}}}`, 7, 0},
		{"Anthropic's API", `{"type":"message","usage":{"input_tokens":5,"output_tokens":2}}`, `{"type":"message_start","message":{"usage":{"input_tokens":5}}} {"type":"message_delta","usage":{"output_tokens":2}}`, 5, 2},
	} {
		var u Usage
		u.countDocument([]byte(c.whole))
		x := exchange{}
		f := eventFilter{exchange: &x}
		for event := range strings.SplitSeq(c.stream, " ") {
			if !f.observe([]byte(event)) {
				t.Errorf("%s: the client does not get %s", c.name, event)
			}
		}
		if u.PromptTokens != c.prompt || u.OutputTokens != c.tokens || x.usage.PromptTokens != c.prompt || x.usage.OutputTokens != c.tokens {
			t.Errorf("%s: got %d and %d tokens, in a stream %d and %d, want %d and %d", c.name, u.PromptTokens, u.OutputTokens, x.usage.PromptTokens, x.usage.OutputTokens, c.prompt, c.tokens)
		}
	}
}

func TestFullSharedCacheIsNotTheClientsFault(t *testing.T) {
	if e := parseEngineError(500, []byte(`{"error":{"message":"Context size has been exceeded."}}`)); e.Code != "" {
		t.Errorf("got the code %s, on which agents discard their history", e.Code)
	}
}

func TestVerdicts(t *testing.T) {
	began := time.Now()
	for _, c := range []struct {
		name    string
		usage   Usage
		seconds int
		stream  bool
		want    string
	}{
		{"cancelled in time", Usage{Disconnected: true}, 9, true, ""},
		{"abandoned late", Usage{Disconnected: true}, 11, true, "bad"},
		{"abandoned in the queue", Usage{Disconnected: true}, 11, false, "bad"},
		{"cancelled during a long answer", Usage{Disconnected: true, Sent: began}, 11, false, ""},
		{"cut", Usage{Error: "unavailable"}, 1, true, "bad"},
		{"invalid", Usage{Error: "invalid_request_error"}, 1, true, ""},
		{"whole and in time", Usage{OutputTokens: 100}, 19, false, "good"},
		{"whole and late", Usage{OutputTokens: 100}, 21, false, "bad"},
		{"of a backlog", Usage{OutputTokens: 100, inBatch: true}, 3600, false, "good"},
		{"a slow image", Usage{Sent: began}, 60, false, "good"},
	} {
		u, got := c.usage, ""
		u.Began, u.stream = began, slo.Stream{TTFTLimit: 10 * time.Second, ITLLimit: 100 * time.Millisecond}
		u.judge(began.Add(time.Duration(c.seconds)*time.Second), c.stream, 100)
		if u.CountsTowardSLO() {
			got = map[bool]string{true: "good", false: "bad"}[u.MetSLOs()]
		}
		if got != c.want {
			t.Errorf("%s: got %q, want %q", c.name, got, c.want)
		}
	}
}
