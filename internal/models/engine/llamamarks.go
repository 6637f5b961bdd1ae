package engine

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
)

// llama.cpp takes no salt, but all its caches match a prompt by its leading tokens. So a mark at the start of each chat
// divides them. The engine gets its own chat template, behind a variable that each request sets to its tenant's mark.

// MarkVariable is that variable, as a key of chat_template_kwargs.
const MarkVariable = "gpupool_scope"

// MarkDigits is the number of hexadecimal digits in a mark. A newline follows them.
const MarkDigits = 8

// BeginsWithMark reports whether a prompt begins with anybody's mark. bos is the text of the model's first token.
func BeginsWithMark(prompt, bos string) bool {
	for before := ""; before != prompt; {
		before, prompt = prompt, strings.TrimPrefix(strings.TrimLeft(prompt, " "), bos)
	}
	digits, _, found := strings.Cut(prompt, "\n")
	return found && len(digits) == MarkDigits && strings.Trim(digits, "0123456789abcdef") == ""
}

// markedTemplate puts the variable before a template.
func markedTemplate(template string) string { return "{{ " + MarkVariable + " }}" + template }

// maxVariableBytes is below Linux's limit for one variable, MAX_ARG_STRLEN.
const maxVariableBytes = 100 << 10

// WithMarks returns what a command needs in order to mark its chats. template is the one that it has without marks. Whether
// a script passes that on shows only once it runs; see LlamaSlots.ShowsMarks.
func (k Kind) WithMarks(command []string, template string) (flags, env []string, file []Text) {
	marked := markedTemplate(template)
	if k.takesFlags(command) {
		const word = "gpupool-marked.jinja" // The worker writes a Text that it cannot find, and names that file instead.
		// --cache-reuse finds a prompt's text behind another's mark, and /v1/messages cannot turn it off.
		return []string{"--chat-template-file", word, "--cache-reuse", "0"}, nil, []Text{{Word: word, Content: []byte(marked)}}
	}
	args, _ := k.Unwrap(command, nil)
	if own := parseFlags(args, k.isProgram).value("--chat-template-file"); own != "" {
		return nil, nil, []Text{{Word: own, Content: []byte(marked)}}
	}
	if len(marked) > maxVariableBytes {
		return nil, nil, nil
	}
	return nil, []string{"LLAMA_ARG_CHAT_TEMPLATE=" + marked}, nil
}

// takesFlags reports whether words at the end of a command are sure to reach the engine.
func (k Kind) takesFlags(command []string) bool {
	if call, _ := ScriptCall(command); call != "" || IsScript(command) {
		return false
	}
	if c := FindContainer(command); c != nil {
		inner, _, launcher := c.engineCommand(k)
		return c.Image != "" && launcher == nil && !IsScript(inner)
	}
	return findProgram(command, k.isProgram) >= 0
}

// LlamaProps is what GET /props says of an engine.
type LlamaProps struct {
	Slots        uint16 `json:"total_slots"` // 0 if it does not say
	Build        string `json:"build_info"`
	BOS          string `json:"bos_token"`
	Template     string `json:"chat_template"`
	ToolTemplate string `json:"chat_template_tool_use"`
	FileType     any    `json:"model_ftype"`
}

// Props asks the engine.
func (call LlamaSlots) Props(ctx context.Context) (props LlamaProps, err error) {
	body, err := call(ctx, http.MethodGet, "/props", nil)
	_ = json.Unmarshal(body, &props) // The fields are then zero.
	return props, err
}

// CopiesBusySlots reports whether a request may take the start of its prompt from another that is running, whatever their
// slots (find_donor in tools/server/server-context.cpp, since build 13445).
func (p LlamaProps) CopiesBusySlots() bool {
	var build int
	if _, _ = fmt.Sscanf(p.Build, "b%d", &build); build >= 1000 {
		return build >= 13445
	}
	return p.FileType != nil // A shallow clone counts its own commits. This field is five months older than the copying.
}

// MarkableTemplate returns the engine's chat template, or "" if a mark cannot be put before it. An error may be either the
// engine's refusal, or a failure to reach it.
func (call LlamaSlots) MarkableTemplate(ctx context.Context) (string, error) {
	props, err := call.Props(ctx)
	if err != nil || props.ToolTemplate != "" { // A template that is given replaces both.
		return "", err
	}
	if addsBOS, err := call.addsBOS(ctx); addsBOS || err != nil {
		return "", err
	}
	if _, err := call.render(ctx, ""); err != nil {
		return "", err
	}
	stamp, err := call.weightsStamp(ctx)
	if err != nil {
		return "", err
	}
	return stamp + props.Template, nil
}

// weightsStamp returns the start of a template that renders as nothing, and names the engine's weights by their sizes. A
// GGUF can be replaced while its template is stored, and a marked engine reports only the template that it was given.
func (call LlamaSlots) weightsStamp(ctx context.Context) (string, error) {
	body, err := call(ctx, http.MethodGet, "/v1/models", nil)
	var answer struct {
		Data []struct {
			Meta struct {
				Vocabulary int64 `json:"n_vocab"`
				Parameters int64 `json:"n_params"`
				Bytes      int64 `json:"size"`
			} `json:"meta"`
		} `json:"data"`
	}
	_ = json.Unmarshal(body, &answer)                            // All weights then have the same stamp.
	return fmt.Sprintf("{# for %v #}{{ '' }}", answer.Data), err // The expression keeps the comment from trimming a newline.
}

// addsBOS reports whether the tokenizer begins each prompt with a token of its own. The model reads a mark behind that
// as text, which has cost it right answers (openai/DESIGN.md).
func (call LlamaSlots) addsBOS(ctx context.Context) (bool, error) {
	body, err := call(ctx, http.MethodPost, "/tokenize", []byte(`{"content":"","add_special":true}`))
	var answer struct {
		Tokens []int `json:"tokens"`
	}
	_ = json.Unmarshal(body, &answer) // It then has none.
	return len(answer.Tokens) > 0, err
}

// ShowsMarks reports whether the engine begins a chat with its mark, and has the weights that its template came from.
func (call LlamaSlots) ShowsMarks(ctx context.Context, props LlamaProps) (bool, error) {
	stamp, err := call.weightsStamp(ctx)
	if err != nil || !strings.Contains(props.Template, stamp) {
		return false, err
	}
	prompt, err := call.render(ctx, "0123abcd\n")
	return BeginsWithMark(prompt, props.BOS), err
}

// render applies the template to a short chat. The engine refuses its tool_choice under --no-jinja
// (oaicompat_chat_params_parse in tools/server/server-common.cpp).
func (call LlamaSlots) render(ctx context.Context, mark string) (string, error) {
	const request = `{"messages":[{"role":"user","content":"test"}],"tool_choice":"none","chat_template_kwargs":{%q:%q}}`
	body, err := call(ctx, http.MethodPost, "/apply-template", fmt.Appendf(nil, request, MarkVariable, mark))
	var answer struct {
		Prompt string `json:"prompt"`
	}
	_ = json.Unmarshal(body, &answer) // It then shows no mark.
	return answer.Prompt, err
}

// Detokenize returns the text of tokens, which are JSON numbers.
func (call LlamaSlots) Detokenize(ctx context.Context, tokens []json.RawMessage) (string, error) {
	request, _ := json.Marshal(map[string]any{"tokens": tokens}) // They have been parsed.
	body, err := call(ctx, http.MethodPost, "/detokenize", request)
	var answer struct {
		Content string `json:"content"`
	}
	_ = json.Unmarshal(body, &answer) // It is then empty.
	return answer.Content, err
}
