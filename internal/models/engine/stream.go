package engine

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"io"
	"net/http"
	"sync"
	"sync/atomic"

	"github.com/gpupool/gpupool/internal/eventstream"
)

// greedyRequest asks for a completion that shares no cache with any other. It goes past the chat template, so a
// reasoning model does not think first.
func greedyRequest(model, prompt string, tokens int) map[string]any {
	return map[string]any{"model": model, "prompt": prompt, "max_tokens": tokens, "temperature": 0, "ignore_eos": true, "cache_salt": rand.Text()}
}

// textStream is a streamed completion, which other goroutines can look at while it is read.
type textStream struct {
	mu sync.Mutex
	streamState
}

type streamState struct {
	text    string
	ended   bool // for any reason, such as a refusal or a broken connection
	atLimit bool // it has all the tokens that were asked for
}

func (s *textStream) state() streamState {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.streamState
}

// read sends a request and collects its answer, until that or ctx ends. It adds the prompt's tokens to a counter.
func (s *textStream) read(ctx context.Context, c *Client, request map[string]any, promptTokens *atomic.Int64) {
	defer func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.ended = true
	}()
	request["stream"] = true
	request["stream_options"] = map[string]bool{"include_usage": true, "continuous_usage_stats": true} // It is rarely read to its end.
	body, _ := json.Marshal(request)                                                                   // It has only strings, numbers and booleans.
	resp, err := c.send(ctx, http.MethodPost, completionRoute, body)
	if err != nil {
		return
	}
	defer resp.Body.Close()
	var counted int64
	for data, err := range eventstream.Data(io.LimitReader(resp.Body, maxResponseBytes), 64<<10) {
		var chunk struct {
			Choices []struct {
				Text         string
				FinishReason string `json:"finish_reason"`
			}
			Usage struct {
				PromptTokens int64 `json:"prompt_tokens"`
			}
		}
		if err != nil || json.Unmarshal([]byte(data), &chunk) != nil || len(chunk.Choices) == 0 {
			continue
		}
		if counted == 0 {
			counted = chunk.Usage.PromptTokens
			promptTokens.Add(counted)
		}
		s.mu.Lock()
		s.text += chunk.Choices[0].Text
		s.atLimit = chunk.Choices[0].FinishReason == "length"
		s.mu.Unlock()
	}
}
