package main

import (
	"cmp"
	"context"
	"time"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/internal/lab/serving"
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
	var r reply
	_, _, err = serving.ReadChat(stream, func(text string) {
		r.ttft = cmp.Or(r.ttft, time.Since(start))
		r.text += text
	})
	r.total = time.Since(start)
	r.ttft = cmp.Or(r.ttft, r.total)
	return r, err
}
