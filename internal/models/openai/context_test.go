package openai

import (
	"net/http"
	"testing"

	"github.com/gpupool/gpupool/internal/site/unittest"
)

// The texts are those of vLLM's input processor, SGLang's tokenizer manager and scheduler, and llama.cpp's server.
func TestEachEnginesOverflowGetsItsCode(t *testing.T) {
	for _, text := range []string{
		"The decoder prompt (length 9000) is longer than the maximum model length of 8192.",
		"The input (9000 tokens) is longer than the model's context length (8192 tokens).",
		"Input length (8190 tokens) exceeds the maximum allowed length (8186 tokens).",
		"The engine prompt length 8192 exceeds the max_model_len 8192. Please reduce prompt.",
		"max_tokens=9000 cannot be greater than max_model_len=max_total_tokens=8192. Please request fewer output tokens.",
		"max_completion_tokens is too large: 9000.This model supports at most 8192 completion tokens.",
		"the request exceeds the available context size, try increasing it",
	} {
		e := parseEngineError(http.StatusBadRequest, []byte(text))
		unittest.Equal(t, text, []any{e.Status, e.Code, e.Message}, []any{http.StatusBadRequest, codeContextLength, text})
	}
}

func TestContextThatARequestNeeds(t *testing.T) {
	for want, u := range map[int]Usage{
		15:    {PromptTokens: 10, OutputTokens: 5, estimatedPrompt: 12},
		32010: {PromptTokens: 10, OutputTokens: 5, maxTokens: 32000},
		700:   {Error: "overloaded", serverFault: true, estimatedPrompt: 700},
		9000:  {Error: codeContextLength, estimatedPrompt: 9000, maxTokens: 1 << 20},
		0:     {Error: "unsupported_input", estimatedPrompt: 9000},
	} {
		unittest.Equal(t, "tokens", u.ContextTokens(), want)
	}
}
