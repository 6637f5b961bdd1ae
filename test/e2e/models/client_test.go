package models

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
)

// openAIClient sends requests to the model endpoint, or straight to a vLLM stand-in.
type openAIClient struct{ url, key string }

// statusError is an answer with a status other than 200.
type statusError struct {
	status int
	body   string
}

func (e statusError) Error() string { return fmt.Sprintf("status %d: %s", e.status, e.body) }

// errWrongAnswer marks an answer that is complete but is not the expected one.
var errWrongAnswer = errors.New("wrong answer")

func (c openAIClient) open(ctx context.Context, method, path string, request any) (io.ReadCloser, error) {
	var body bytes.Buffer
	if request != nil {
		if err := json.NewEncoder(&body).Encode(request); err != nil {
			return nil, err
		}
	}
	r, err := http.NewRequestWithContext(ctx, method, c.url+path, &body)
	if err != nil {
		return nil, err
	}
	r.Header.Set("Authorization", "Bearer "+c.key)
	r.Header.Set("Content-Type", "application/json")
	r.Close = true // a kept connection would not survive a restart of the server
	resp, err := http.DefaultClient.Do(r)
	if err != nil {
		return nil, err
	}
	if resp.StatusCode == http.StatusOK {
		return resp.Body, nil
	}
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	return nil, errors.Join(statusError{resp.StatusCode, strings.TrimSpace(string(text))}, err)
}

// call decodes the answer into answer, unless that is nil.
func (c openAIClient) call(ctx context.Context, method, path string, request, answer any) error {
	body, err := c.open(ctx, method, path, request)
	if err != nil {
		return err
	}
	defer body.Close()
	if answer == nil {
		return nil
	}
	return json.NewDecoder(body).Decode(answer)
}

// chatRequest always has the same prompt, so that a stale prefix cache shows.
func chatRequest(model string, tokens int, stream bool) map[string]any {
	return map[string]any{"model": model, "max_tokens": tokens, "stream": stream, "messages": []map[string]string{{"role": "user", "content": "Hello."}}}
}

type chatAnswer struct {
	Error   *struct{ Message string }
	Choices []struct{ Message, Delta struct{ Content string } }
}

// chat checks that a request for model is answered by source: the stand-in's weights, or "weights+adapter".
func (c openAIClient) chat(ctx context.Context, model, source string) error {
	const tokens = 3
	var answer chatAnswer
	if err := c.call(ctx, http.MethodPost, "/v1/chat/completions", chatRequest(model, tokens, false), &answer); err != nil {
		return fmt.Errorf("%s: %w", model, err)
	}
	if len(answer.Choices) != 1 {
		return fmt.Errorf("%s: %w: %+v", model, errWrongAnswer, answer)
	}
	return checkTokens(answer.Choices[0].Message.Content, source, tokens)
}

// stream is chat with a streamed answer. It calls onToken, if set, for each token.
func (c openAIClient) stream(ctx context.Context, model, source string, tokens int, onToken func()) error {
	return c.streamRequest(ctx, chatRequest(model, tokens, true), source, tokens, onToken)
}

func (c openAIClient) streamRequest(ctx context.Context, request map[string]any, source string, tokens int, onToken func()) error {
	model := request["model"]
	body, err := c.open(ctx, http.MethodPost, "/v1/chat/completions", request)
	if err != nil {
		return fmt.Errorf("%s: %w", model, err)
	}
	defer body.Close()
	var text strings.Builder
	lines := bufio.NewScanner(body)
	for lines.Scan() {
		data, isData := strings.CutPrefix(lines.Text(), "data: ")
		if !isData {
			continue
		}
		if data == "[DONE]" {
			return checkTokens(text.String(), source, tokens)
		}
		var chunk chatAnswer
		if err := json.Unmarshal([]byte(data), &chunk); err != nil || chunk.Error != nil {
			return fmt.Errorf("%s: the stream failed: %s", model, data)
		}
		if len(chunk.Choices) > 0 && chunk.Choices[0].Delta.Content != "" {
			text.WriteString(chunk.Choices[0].Delta.Content)
			if onToken != nil {
				onToken()
			}
		}
	}
	return fmt.Errorf("%s: the stream broke off: %w", model, errors.Join(io.ErrUnexpectedEOF, lines.Err()))
}

func checkTokens(text, source string, tokens int) error {
	got := strings.Fields(text)
	for i, token := range got {
		if want := fmt.Sprintf("%s#%d", source, i); token != want {
			return fmt.Errorf("%w: token %q, want %q", errWrongAnswer, token, want)
		}
	}
	if len(got) != tokens {
		return fmt.Errorf("%w: %d tokens from %s, want %d", errWrongAnswer, len(got), source, tokens)
	}
	return nil
}

// embed checks that an embedding is computed by the model's own weights.
func (c openAIClient) embed(ctx context.Context, model string) error {
	var answer struct {
		Weights string `json:"system_fingerprint"`
	}
	if err := c.call(ctx, http.MethodPost, "/v1/embeddings", map[string]string{"model": model, "input": "Hello."}, &answer); err != nil {
		return fmt.Errorf("%s: %w", model, err)
	}
	if answer.Weights != model {
		return fmt.Errorf("%w: an embedding from %q, want %q", errWrongAnswer, answer.Weights, model)
	}
	return nil
}

// completeWords streams a greedy completion of a prompt with a token for each word. It calls onToken, if set, for each chunk.
func (c openAIClient) completeWords(ctx context.Context, model string, words, tokens int, onToken func()) (string, error) {
	body, err := c.open(ctx, http.MethodPost, "/v1/completions", map[string]any{
		"model": model, "prompt": strings.Repeat(" the", words), "max_tokens": tokens, "temperature": 0, "stream": true,
	})
	if err != nil {
		return "", err
	}
	defer body.Close()
	var text strings.Builder
	for lines := bufio.NewScanner(body); lines.Scan(); {
		var chunk struct{ Choices []struct{ Text string } }
		data := strings.TrimPrefix(lines.Text(), "data: ")
		if data == "[DONE]" && text.Len() > 0 {
			return text.String(), nil
		}
		if json.Unmarshal([]byte(data), &chunk) == nil && len(chunk.Choices) > 0 {
			text.WriteString(chunk.Choices[0].Text)
			if onToken != nil {
				onToken()
			}
		}
	}
	return text.String(), io.ErrUnexpectedEOF
}
