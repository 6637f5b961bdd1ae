package engine

import (
	"cmp"
	"encoding/json"
)

// Listed is one model in the answer to GET /v1/models, of an engine or of a provider.
type Listed struct {
	ID        string `json:"id"`
	OwnedBy   string `json:"owned_by"`
	TakesSalt bool   `json:"takes_salt"` // another gpupool

	MaxModelLen    int `json:"max_model_len"` // vLLM and SGLang
	ContextLength  int `json:"context_length"`
	MaxInputTokens int `json:"max_input_tokens"` // Anthropic
	Meta           struct {
		Context int `json:"n_ctx"`
	} `json:"meta"` // llama.cpp
}

// ContextTokens returns the model's context length, or 0 if that is not listed.
func (m Listed) ContextTokens() int {
	return cmp.Or(m.MaxModelLen, m.ContextLength, m.MaxInputTokens, m.Meta.Context)
}

// ParseListing returns the models in an answer to GET /v1/models. It returns nil for any other body, since many programs
// lack that route.
func ParseListing(body []byte) []Listed {
	var list struct {
		Data []Listed `json:"data"`
	}
	_ = json.Unmarshal(body, &list) // A field of another type leaves the rest usable.
	return list.Data
}
