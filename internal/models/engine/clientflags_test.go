package engine

import (
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestOwnKeyOption(t *testing.T) {
	for text, want := range map[string]string{
		"vllm serve m --api-key a b":              "--api-key",
		"vllm serve m --api_key=a":                "--api-key",
		"uv run vllm serve m --api-k a":           "--api-k",
		"sglang serve --model-path m --api-key a": "--api-key",
		"vllm serve m --api-server-count 2":       "",
		"llama-server -m m --api-key a":           "",
		"./app --api-key a":                       "",
	} {
		command := strings.Fields(text)
		unittest.Equal(t, text, kindOf(t, Detect(command)).OwnKeyOption(command), want)
	}
}
