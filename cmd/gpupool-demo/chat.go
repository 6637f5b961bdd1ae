package main

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/gpupool/gpupool/client"
)

const (
	outputTokens   = 10
	requestTimeout = 2 * time.Minute
)

// reply is a complete response.
type reply struct {
	text        string
	ttft, total time.Duration
}

// chat streams one completion, as any client of OpenAI's API does.
func chat(ctx context.Context, api *client.Client, model, prompt string) (reply, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	start := time.Now()
	stream, err := api.ChatCompletion(ctx, map[string]any{
		"model": model, "stream": true, "max_tokens": outputTokens, "temperature": 0,
		"messages": []map[string]string{{"role": "user", "content": prompt}},
	})
	if err != nil {
		return reply{}, err
	}
	defer stream.Close()
	return readStream(stream, start)
}

func readStream(stream io.Reader, start time.Time) (r reply, err error) {
	lines := bufio.NewScanner(stream)
	for lines.Scan() {
		data, ok := strings.CutPrefix(lines.Text(), "data: ")
		if !ok {
			continue
		}
		if data == "[DONE]" {
			r.total = time.Since(start)
			r.ttft = cmp.Or(r.ttft, r.total)
			return r, nil
		}
		var chunk struct {
			Error   any
			Choices []struct{ Delta struct{ Content string } }
		}
		if json.Unmarshal([]byte(data), &chunk) != nil || chunk.Error != nil {
			return r, fmt.Errorf("expected a token, got %s", data)
		}
		if len(chunk.Choices) > 0 && chunk.Choices[0].Delta.Content != "" {
			r.ttft = cmp.Or(r.ttft, time.Since(start))
			r.text += chunk.Choices[0].Delta.Content
		}
	}
	return r, cmp.Or(lines.Err(), io.ErrUnexpectedEOF)
}
