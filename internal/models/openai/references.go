package openai

import (
	"bytes"
	"cmp"
	"fmt"
	"net/http"
	"slices"
	"strings"
)

// A remote knows all callers by one key, so whatever is stored under that key is open to any request that names it. This file
// refuses such requests. The places are those of OpenAI's and Anthropic's API references, and of the extensions of Azure,
// Gemini, xAI, Mistral, OpenRouter, LiteLLM and vLLM. Stored responses have owners, and stored.go checks those.

// namesStored reports whether a field, at any depth, holds the ID of something that the remote stores.
func namesStored(name string) bool {
	switch name {
	case "file_id", "file_ids", "file_uri", "vector_store_id", "vector_store_ids", "collection_ids", "library_ids", "data_sources",
		"container_id", "skill_id", "cached_content":
		return true
	}
	return false
}

// isObjectOrID reports whether a field may be an ID, or an object with one.
func isObjectOrID(name string) bool { return name == "container" || name == "audio" }

// isClientsOwn reports whether a field holds schemas, arguments or records, whose names mean nothing to the remote.
func isClientsOwn(name string, depth int) bool {
	switch name {
	case "parameters", "input_schema", "schema", "json_schema", "guided_json", "structured_outputs", "input_examples", "arguments",
		"metadata", "chat_template_kwargs", "documents":
		return true
	}
	return name == "input" && depth > 0 // of one of Anthropic's tool calls
}

// statelessTools begin the types of the tools that the client runs, or that reach nothing stored without a field above. Any other
// might search the account.
var statelessTools = []string{
	"function", "custom", "namespace", "tool_search", "local_shell", "shell", "apply_patch", "computer", "bash_", "text_editor_", "memory_",
	"web_search", "web_fetch", "mcp", "image_generation", "code_interpreter", "code_execution",
}

func isNull(value []byte) bool {
	return string(value) == "null" || string(value) == "[]" || string(value) == `""`
}

func (x *exchange) refuseReference(what, why string) *Error {
	return &Error{
		Status: http.StatusBadRequest, Code: "unsupported_parameter", Param: truncate(what), cause: "the request names what a remote has stored",
		Message: fmt.Sprintf("model %s is remote, and does not take %s: %s", x.model.Name, truncate(what), why),
	}
}

const storedAdvice = "all callers share its account there, so send the content itself"

// checkReferences refuses a JSON body that could reach what another caller has stored, or another of the remote's models.
func (x *exchange) checkReferences() error {
	for _, spelling := range x.req.json.order {
		name, value := strings.ToLower(spelling), x.req.json.fields[spelling]
		var err error
		switch {
		case isNull(value):
		case name == "model" && spelling != name, name == "models", name == "fallbacks", name == "api_base", name == "base_url":
			err = x.refuseReference(spelling, "its definition says which model answers")
		case name == "conversation", name == "conversation_id", name == "kv_transfer_params", name == "prompt" && isResponsesPath(x.path):
			err = x.refuseReference(spelling, storedAdvice)
		case name == "background" && string(value) != "false": // Even a stream would run on after its client has left.
			err = x.refuseReference(spelling, "its tokens could not be counted, so stream it without that")
		case name == "tools":
			err = x.checkTools(value)
		case name == "input" && isResponsesPath(x.path):
			err = x.checkItems(value)
		}
		if err != nil {
			return err
		}
	}
	if body := bytes.TrimSpace(x.req.raw); hasField(body, func(name string) bool { return namesStored(name) || isObjectOrID(name) }) {
		return x.checkNested(body, 0)
	}
	return nil
}

func (x *exchange) checkNested(value []byte, depth int) (err error) {
	if depth > maxPartDepth {
		return invalid("expected content that is nested at most %d levels deep", maxPartDepth)
	}
	for element := range skimElements(value) {
		err = cmp.Or(err, x.checkNested(element, depth+1))
	}
	for name, field := range members(value) {
		switch {
		case err != nil || isNull(field) || isClientsOwn(name, depth):
		case namesStored(name), name == "container" && field[0] == '"', isObjectOrID(name) && memberText(field, "id") != "":
			err = x.refuseReference(name, storedAdvice)
		default:
			err = x.checkNested(field, depth+1)
		}
	}
	return err
}

// memberText returns the last text that an object has under a name, in any spelling.
func memberText(object []byte, wanted string) (text string) {
	for name, field := range members(object) {
		if name == wanted {
			text = cmp.Or(unquote(field), text)
		}
	}
	return text
}

func (x *exchange) checkTools(tools []byte) error {
	for tool := range skimElements(tools) {
		for name, field := range members(tool) {
			if name != "type" || isNull(field) {
				continue
			}
			kind := unquote(field)
			if !slices.ContainsFunc(statelessTools, func(prefix string) bool { return strings.HasPrefix(kind, prefix) }) {
				return x.refuseReference("tools of type "+kind, "they could search what other callers have stored there")
			}
		}
	}
	return nil
}

// checkItems checks the IDs in the input of /v1/responses. The remote fills in an item that lacks its content from its store.
func (x *exchange) checkItems(input []byte) error {
	for item := range skimElements(input) {
		for name, field := range members(item) {
			if name != "id" || isNull(field) {
				continue
			}
			id := unquote(field)
			if r := x.findStored(id); r != nil && !r.belongsTo(x.caller) || r == nil && !isWholeItem(item) {
				text := fmt.Sprintf("there is no stored item %q for this caller: send the item with its content", truncate(id))
				return &Error{Status: http.StatusNotFound, Code: "response_not_found", Param: "input", Message: text}
			}
		}
	}
	return nil
}

// isWholeItem reports whether an item has its content.
func isWholeItem(item []byte) (has bool) {
	for name, field := range members(item) {
		switch name {
		case "type":
			if unquote(field) == "item_reference" {
				return false
			}
		case "content", "encrypted_content", "arguments", "input", "output", "action", "operation", "result":
			has = has || !isNull(field)
		}
	}
	return has
}
