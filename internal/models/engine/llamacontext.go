package engine

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strings"
)

// BusySlot is a slot of llama.cpp that runs a task.
type BusySlot struct {
	Task      int
	Generated int // Until the task's prompt is read, build 9222 shows the count of the slot's previous task.
}

// Busy returns the slots that run a task, or nil if the engine does not show them.
func (call LlamaSlots) Busy(ctx context.Context) (busy []BusySlot) {
	var all []struct {
		Task int  `json:"id_task"`
		Busy bool `json:"is_processing"`
		Next []struct {
			Decoded int `json:"n_decoded"`
		} `json:"next_token"`
	}
	if body, err := call(ctx, http.MethodGet, "/slots", nil); err != nil || json.Unmarshal(body, &all) != nil {
		return nil
	}
	for _, slot := range all {
		if slot.Busy && len(slot.Next) > 0 {
			busy = append(busy, BusySlot{slot.Task, slot.Next[0].Decoded})
		}
	}
	return busy
}

// These stand for what the engine cannot be asked about.
const (
	mediaTokens    = 1024 // of a picture or a sound
	markerTokens   = 64   // at most, of what stands for one in a rendered prompt
	templateTokens = 64   // that a chat template adds
)

// PromptLength is what an engine can tell of a request's prompt, in tokens. Zero means unknown.
type PromptLength struct {
	Least  int // of its longest prompt
	Likely int // of all its prompts and media
}

// CountPrompt returns the length of the prompt in a request's body.
func (call LlamaSlots) CountPrompt(ctx context.Context, path string, body []byte) PromptLength {
	var request, answer struct {
		Prompt json.RawMessage `json:"prompt"`
		Tokens int             `json:"input_tokens"`
	}
	asks := func(route string, body []byte) bool {
		text, err := call(ctx, http.MethodPost, route, body)
		return err == nil && json.Unmarshal(text, &answer) == nil
	}
	isResponse := strings.HasSuffix(path, "/responses")
	switch {
	case strings.HasSuffix(path, "/messages") && asks("/v1/messages/count_tokens", body), isResponse && asks("/v1/responses/input_tokens", body):
		return PromptLength{answer.Tokens, answer.Tokens}
	case strings.HasSuffix(path, "/chat/completions") && asks("/apply-template", body),
		isResponse && asks("/apply-template", responseAsChat(body)): // Build 9222 cannot count a request of that API.
		if n, ok := call.tokenize(ctx, answer.Prompt); ok {
			media := strings.Count(string(answer.Prompt), "__media")
			return PromptLength{max(n-markerTokens*media, 0), n + mediaTokens*media}
		}
	case strings.Contains(path, "/completion") && json.Unmarshal(body, &request) == nil:
		if n, ok := call.tokenize(ctx, request.Prompt); ok {
			return PromptLength{n / countPrompts(request.Prompt), n}
		}
	}
	if !strings.Contains(string(body), ";base64,") {
		if n, ok := call.tokenize(ctx, jsonString(string(body))); ok { // Its JSON has more tokens than its text.
			return PromptLength{Likely: n + templateTokens}
		}
	}
	return PromptLength{}
}

// countPrompts returns the number of prompts in a completion's field. A list with a token in it is one prompt
// (tokenize_input_prompts in tools/server/server-common.cpp).
func countPrompts(prompt json.RawMessage) int {
	var list []json.RawMessage
	isToken := func(item json.RawMessage) bool { return item[0] >= '0' && item[0] <= '9' }
	if json.Unmarshal(prompt, &list) != nil || slices.ContainsFunc(list, isToken) {
		return 1
	}
	return max(len(list), 1)
}

func (call LlamaSlots) tokenize(ctx context.Context, content json.RawMessage) (int, bool) {
	var answer struct {
		Tokens []int32 `json:"tokens"`
	}
	text, err := call(ctx, http.MethodPost, "/tokenize", fmt.Appendf(nil, `{"add_special":true,"content":%s}`, content))
	if err != nil || json.Unmarshal(text, &answer) != nil {
		return 0, false
	}
	return len(answer.Tokens), len(answer.Tokens) > 0
}

// SharedTokens returns the size of the context that a llama.cpp's requests share, or 0 if it is unknown or divided among
// its slots. given is the size that gpupool chose, or 0. listed is the longest request that the engine reports, which is
// less than the whole if that exceeds the model's own context.
func (o Options) SharedTokens(given, listed int) int {
	switch {
	case o.SplitContext:
		return 0
	case o.KVTokens > 0:
		return max(o.KVTokens, listed)
	case given > 0:
		return max(given, listed)
	case o.SetsSlots || o.SlotTokens > 0:
		return 0
	}
	return listed
}
