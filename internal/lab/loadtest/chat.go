package loadtest

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"strings"
	"time"

	"github.com/gpupool/gpupool/internal/lab/serving"
	"github.com/gpupool/gpupool/internal/models/slo"
)

// ModelAPI is the part of *client.Client that a load test of a model uses.
type ModelAPI interface {
	ChatCompletion(ctx context.Context, request any) (io.ReadCloser, error)
}

// sample is the measurement of one request. Its times count from when the request was due.
type sample struct {
	ttft, latency              time.Duration
	promptTokens, outputTokens int
	stream                     slo.Stream // checks the tokens' arrival times against the latency limits
}

// tpot is the time per output token after the first, as in MLPerf LoadGen's logging.cc.
func (s sample) tpot() time.Duration { return (s.latency - s.ttft) / time.Duration(s.outputTokens-1) }

// promptWords are common enough to be one token each in the usual vocabularies.
const promptWords = `time year people way day man thing woman life child world school state family student group
country problem hand part place case week company system program question work night point home water`

// randomPrompt returns a prompt of about the given number of tokens. The words are random, so no prefix cache can skip
// the prefill.
func randomPrompt(tokens int) string {
	vocabulary := strings.Fields(promptWords)
	words := make([]string, tokens)
	for i := range words {
		words[i] = vocabulary[rand.IntN(len(vocabulary))]
	}
	return strings.Join(words, " ")
}

// streamChat sends one request and measures its response.
func streamChat(ctx context.Context, api ModelAPI, o ModelOptions, due time.Time) (sample, error) {
	body, err := api.ChatCompletion(ctx, map[string]any{
		"model": o.Model, "messages": []map[string]string{{"role": "user", "content": randomPrompt(o.PromptTokens)}},
		"stream": true, "stream_options": map[string]bool{"include_usage": true},
		"max_tokens": o.OutputTokens, "ignore_eos": true, // vLLM, SGLang and llama.cpp then generate exactly that many.
	})
	if err != nil {
		return sample{}, err
	}
	defer body.Close()
	return readStream(body, due, slo.Stream{TTFTLimit: o.TTFT, ITLLimit: o.TPOT})
}

// readStream times a response. An engine that reports no usage is taken to send one token in each chunk.
func readStream(body io.Reader, due time.Time, limits slo.Stream) (s sample, err error) {
	s.stream = limits
	s.promptTokens, s.outputTokens, err = serving.ReadChat(body, func(string) {
		s.stream.Add(time.Since(due), 0, 1) // Record each chunk as one token that arrives now.
	})
	chunks := s.stream.Tokens
	s.ttft = s.stream.First
	s.latency = time.Since(due)
	s.outputTokens = cmp.Or(s.outputTokens, chunks)
	if err == nil && (chunks == 0 || s.outputTokens < 2) {
		err = fmt.Errorf("TPOT needs at least two tokens of text, and the response had %d", min(chunks, s.outputTokens))
	}
	return s, err
}
