package engine

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strings"
)

// LlamaSlots controls the slots of a llama.cpp engine. It is a function that returns the body of a response with status 200.
type LlamaSlots func(ctx context.Context, method, path string, body []byte) ([]byte, error)

// Wipe replaces a slot's prompt once the slot is idle. It leaves the start of the chat template there, which is no secret
// and begins most prompts. The route that erases a slot needs --slot-save-path.
func (call LlamaSlots) Wipe(ctx context.Context, slot int) error {
	request := fmt.Appendf(nil, `{"messages":[{"role":"user","content":"."}],"max_tokens":1,"cache_prompt":false,"id_slot":%d}`, slot)
	if _, err := call(ctx, http.MethodPost, chatRoute, request); err == nil {
		return nil
	}
	return call.Empty(ctx, slot) // The model may have no usable template.
}

// Empty replaces a slot's prompt by one token.
func (call LlamaSlots) Empty(ctx context.Context, slot int) error {
	_, err := call(ctx, http.MethodPost, "/completion", fmt.Appendf(nil, `{"prompt":[0],"n_predict":1,"cache_prompt":false,"id_slot":%d}`, slot))
	return err
}

// Steers tries whether a chat route honours id_slot, which /v1/messages of build 9222 does not. Many builds do not report
// their number. It overwrites a slot, and reports false if it cannot tell.
func (call LlamaSlots) Steers(ctx context.Context, route string) bool {
	// Left to itself, the engine takes a slot with a similar prompt or the least recently used. Slot 0 is then neither.
	if call.lastTasks(ctx) == nil || call.Empty(ctx, 0) != nil {
		return false
	}
	before := call.lastTasks(ctx)
	request := `{"id_slot":0,"max_tokens":1,"messages":[{"role":"user","content":"` + strings.Repeat("one two ", 10) + `"}]}`
	if _, err := call(ctx, http.MethodPost, route, []byte(request)); err != nil {
		return false
	}
	after := call.lastTasks(ctx)
	return len(before) > 0 && len(after) > 0 && before[0] != after[0] && slices.Equal(before[1:], after[1:])
}

// lastTasks returns the last task of each slot, or nil unless all are known to be idle.
func (call LlamaSlots) lastTasks(ctx context.Context) (tasks []int) {
	var all []struct {
		Task int  `json:"id_task"`
		Busy bool `json:"is_processing"`
	}
	if body, err := call(ctx, http.MethodGet, "/slots", nil); err != nil || json.Unmarshal(body, &all) != nil {
		return nil
	}
	for _, slot := range all {
		if slot.Busy {
			return nil
		}
		tasks = append(tasks, slot.Task)
	}
	return tasks
}
