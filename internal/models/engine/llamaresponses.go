package engine

import (
	"cmp"
	"encoding/json"
)

// responseItem is an item of input in the Responses API.
type responseItem struct {
	Type, Role, Name, Arguments string
	CallID                      string `json:"call_id"`
	Content, Output             json.RawMessage
}

type chatMessage struct {
	Role       string `json:"role"`
	Content    any    `json:"content"`
	ToolCalls  []any  `json:"tool_calls,omitempty"`
	ToolCallID string `json:"tool_call_id,omitempty"`
}

// responseAsChat returns the chat that llama.cpp makes of a request to the Responses API, so that its prompt can be counted
// (server_chat_convert_responses_to_chatcmpl in tools/server/server-chat.cpp). It leaves out reasoning, which most templates
// drop.
func responseAsChat(body []byte) []byte {
	var request struct {
		Instructions string
		Input        json.RawMessage
		Tools        []map[string]json.RawMessage
		Kwargs       json.RawMessage `json:"chat_template_kwargs"`
	}
	var items []responseItem
	_ = json.Unmarshal(body, &request) // The engine rejects what is malformed.
	if json.Unmarshal(request.Input, &items) != nil {
		items = []responseItem{{Role: "user", Content: request.Input}}
	}
	var messages []chatMessage
	if request.Instructions != "" {
		messages = append(messages, chatMessage{Role: "system", Content: request.Instructions})
	}
	for _, item := range items {
		switch {
		case item.Type == "function_call":
			if len(messages) == 0 || messages[len(messages)-1].Role != "assistant" {
				messages = append(messages, chatMessage{Role: "assistant", Content: ""})
			}
			last, function := &messages[len(messages)-1], map[string]string{"name": item.Name, "arguments": item.Arguments}
			last.ToolCalls = append(last.ToolCalls, map[string]any{"id": item.CallID, "type": "function", "function": function})
		case item.Type == "function_call_output":
			messages = append(messages, chatMessage{Role: "tool", Content: asChatContent(item.Output), ToolCallID: item.CallID})
		case item.Role != "":
			messages = append(messages, chatMessage{Role: item.Role, Content: asChatContent(item.Content)})
		}
	}
	var tools []any
	for _, tool := range request.Tools {
		if string(tool["type"]) == `"function"` {
			delete(tool, "type")
			tools = append(tools, map[string]any{"type": "function", "function": tool})
		}
	}
	chat, _ := json.Marshal(struct { // All of it has been decoded from JSON.
		Messages []chatMessage   `json:"messages"`
		Tools    []any           `json:"tools,omitempty"`
		Kwargs   json.RawMessage `json:"chat_template_kwargs,omitempty"`
	}{messages, tools, request.Kwargs})
	return chat
}

// asChatContent converts a text, or a list of parts.
func asChatContent(content json.RawMessage) any {
	var parts []struct {
		Text, Refusal string
		ImageURL      string `json:"image_url"`
	}
	if json.Unmarshal(content, &parts) != nil {
		return content
	}
	converted := []any{}
	for _, part := range parts {
		if part.ImageURL != "" {
			converted = append(converted, map[string]any{"type": "image_url", "image_url": map[string]string{"url": part.ImageURL}})
		} else {
			converted = append(converted, map[string]string{"type": "text", "text": cmp.Or(part.Text, part.Refusal)})
		}
	}
	return converted
}
