package engine

import (
	"slices"
	"strconv"
	"strings"
)

// Recipe is what decides the command for a model whose owner gives none.
type Recipe struct {
	Program, Path, Name string
	ChatTemplate        string // "" for a model that does not chat
	Encoder             bool
	GPUs                int
	ContextTokens       int // 0 keeps the model's own
}

// options returns the options that vLLM and SGLang have in common. They differ in the one for the context.
func (r Recipe) options(context string) []string {
	options := []string{"--served-model-name", r.Name, "--port", "$PORT"}
	if r.GPUs > 1 {
		options = append(options, "--tensor-parallel-size", strconv.Itoa(r.GPUs))
	}
	if r.ContextTokens > 0 {
		options = append(options, context, strconv.Itoa(r.ContextTokens))
	}
	return options
}

// parserOptions selects an engine's parsers for a chat template. The template says in which format a model was
// taught to answer, also for a fine-tune whose architecture suggests another. Each name is vLLM's, and
// after a bar SGLang's where that differs.
func parserOptions(template string, forSGLang bool) []string {
	if template == "" {
		return nil
	}
	// Clients often send tools by habit, and vLLM rejects them without a parser.
	tools, reasoning := "hermes|qwen25", ""
	for _, format := range []struct{ markers, tools, reasoning string }{
		{"<|channel|>", "openai|gpt-oss", "openai_gptoss|gpt-oss"},
		{"<|tool_call>", "gemma4", "gemma4"},
		{"<minimax:tool_call>", "minimax_m2|minimax-m2", ""},
		{"<|tool_calls_section_begin|>", "kimi_k2", ""},
		{"<tool_call>{function-name}<arg_key>", "glm47", "glm45"},
		{"<arg_key>", "glm45", "glm45"},
		{"<tool_call> <function=", "qwen3_coder", ""},
		{"<｜tool▁calls▁begin｜> ```json", "deepseek_v3|deepseekv3", ""},
		{"<｜tool▁calls▁begin｜>", "deepseek_v31|deepseekv31", ""},
		{"[TOOL_CALLS]", "mistral", ""},
		{"<|header_start|>", "llama4_pythonic|pythonic", ""},
		{"<|start_header_id|> ipython", "llama3_json|llama3", ""},
	} {
		if !slices.ContainsFunc(strings.Fields(format.markers), func(marker string) bool { return !strings.Contains(template, marker) }) {
			tools, reasoning = format.tools, format.reasoning
			break
		}
	}
	if reasoning == "" && strings.Contains(template, "enable_thinking") && strings.Contains(template, "<think>") {
		reasoning = "qwen3"
	}
	choose := func(names string) string {
		vllm, sglang, differs := strings.Cut(names, "|")
		if differs && forSGLang {
			return sglang
		}
		return vllm
	}
	if reasoning == "" {
		return []string{"--tool-call-parser", choose(tools)}
	}
	return []string{"--tool-call-parser", choose(tools), "--reasoning-parser", choose(reasoning)}
}
