package smollm

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"time"
	"unicode/utf8"
)

const (
	maxRequestBytes = 4 << 10
	maxTokens       = 256
)

type object = map[string]any

type chatRequest struct {
	Model     string `json:"model"`
	Stream    bool   `json:"stream"`
	MaxTokens int    `json:"max_tokens"`
	Messages  []struct {
		Role    string `json:"role"`
		Content string `json:"content"`
	} `json:"messages"`
}

// Handler serves GET /health and POST /v1/chat/completions. Decoding is greedy.
func (m *Model) Handler() http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("GET /health", func(http.ResponseWriter, *http.Request) {})
	mux.HandleFunc("POST /v1/chat/completions", m.serveChat)
	return mux
}

func (m *Model) serveChat(w http.ResponseWriter, r *http.Request) {
	var request chatRequest
	err := json.NewDecoder(http.MaxBytesReader(w, r.Body, maxRequestBytes)).Decode(&request)
	w.Header().Set("Content-Type", "application/json")
	if err != nil || len(request.Messages) == 0 || request.MaxTokens < 0 {
		w.WriteHeader(http.StatusBadRequest)
		write(w, "%s\n", object{"error": object{"message": "expected at most 4 KiB of JSON with text messages and a positive max_tokens"}})
		return
	}
	response := func(kind string, choice, usage object) object {
		return object{
			"id":      "chatcmpl-demo",
			"object":  kind,
			"created": time.Now().Unix(),
			"model":   request.Model,
			"choices": []object{choice},
			"usage":   usage,
		}
	}
	if !request.Stream {
		var text string
		reason, usage := m.complete(r.Context(), request, func(piece string) { text += piece })
		write(w, "%s\n", response("chat.completion", object{
			"message":       object{"role": "assistant", "content": text},
			"finish_reason": reason,
		}, usage))
		return
	}
	const event, chunk = "data: %s\n\n", "chat.completion.chunk"
	w.Header().Set("Content-Type", "text/event-stream")
	reason, usage := m.complete(r.Context(), request, func(piece string) {
		write(w, event, response(chunk, object{"delta": object{"content": piece}}, nil))
	})
	write(w, event, response(chunk, object{"delta": object{}, "finish_reason": reason}, usage))
	fmt.Fprintf(w, event, "[DONE]")
}

// complete passes the response to emit, in pieces of whole characters.
func (m *Model) complete(ctx context.Context, request chatRequest, emit func(string)) (finishReason string, usage object) {
	prompt := m.chatPrompt(request)
	finishReason = "stop"
	pending := "" // A token can end in the middle of a UTF-8 character.
	count := 0
	for token := range m.generate(ctx, prompt) {
		pending += m.tokenizer.decode(token)
		if utf8.ValidString(pending) {
			emit(pending)
			pending = ""
		}
		count++
		if count == min(cmp.Or(request.MaxTokens, maxTokens), maxTokens) {
			finishReason = "length"
			break
		}
	}
	return finishReason, object{"prompt_tokens": len(prompt), "completion_tokens": count, "total_tokens": len(prompt) + count}
}

// chatPrompt applies the ChatML template, without the model's default system message.
func (m *Model) chatPrompt(request chatRequest) (tokens []int) {
	for _, message := range request.Messages {
		tokens = append(append(tokens, m.BOSToken), m.tokenizer.encode(message.Role+"\n"+message.Content)...)
		tokens = append(append(tokens, m.EOSToken), m.tokenizer.encode("\n")...)
	}
	return append(append(tokens, m.BOSToken), m.tokenizer.encode("assistant\n")...)
}

// write encodes value as JSON, prints it with format and flushes. Errors are ignored: if the client has disconnected,
// the request's context ends the generation.
func write(w http.ResponseWriter, format string, value object) {
	if data, err := json.Marshal(value); err == nil {
		fmt.Fprintf(w, format, data)
	}
	_ = http.NewResponseController(w).Flush()
}
