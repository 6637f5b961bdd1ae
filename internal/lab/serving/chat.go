package serving

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"

	"github.com/gpupool/gpupool/internal/eventstream"
)

// chunk is one event of a streamed chat completion.
type chunk struct {
	Choices []struct {
		Delta struct {
			Content          string            `json:"content"`
			Reasoning        string            `json:"reasoning"`
			ReasoningContent string            `json:"reasoning_content"`
			ToolCalls        []json.RawMessage `json:"tool_calls"`
		} `json:"delta"`
		FinishReason string `json:"finish_reason"`
	} `json:"choices"`
	Usage struct {
		Prompt     int `json:"prompt_tokens"`
		Completion int `json:"completion_tokens"`
	} `json:"usage"`
	Error any `json:"error"`
}

// ReadChat reads a streamed chat completion, and calls onToken for each token as it arrives. Keep-alives and the chunk
// that only announces the role are not tokens. It returns the token counts from the response's usage field, or 0 if
// there is none.
func ReadChat(body io.Reader, onToken func(text string)) (promptTokens, outputTokens int, _ error) {
	finished := false
	for data, err := range eventstream.Data(body, 4<<20) {
		if err != nil {
			return 0, 0, fmt.Errorf("the stream broke off: %w", err)
		}
		if data == "[DONE]" {
			finished = true
			continue
		}
		var c chunk
		if err := json.Unmarshal([]byte(data), &c); err != nil || c.Error != nil {
			return 0, 0, fmt.Errorf("the stream failed: %.300s", data)
		}
		promptTokens, outputTokens = max(promptTokens, c.Usage.Prompt), max(outputTokens, c.Usage.Completion)
		for _, choice := range c.Choices {
			finished = finished || choice.FinishReason != ""
			if d := choice.Delta; d.Content+d.Reasoning+d.ReasoningContent != "" || len(d.ToolCalls) > 0 {
				onToken(d.Content)
			}
		}
	}
	if !finished {
		return 0, 0, errors.New("the response is not a complete event stream")
	}
	return promptTokens, outputTokens, nil
}
