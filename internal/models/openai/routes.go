package openai

import (
	"net/http"
	"slices"
	"strings"
)

// versionless is llama-swap's prefix for engines that serve their API without /v1. It is removed.
const versionless = "/v/"

// postRoutes name their model in the body, and getRoutes in the query. Those outside /v1 are the ones
// that clients of llama-swap and of Cohere's API call.
var (
	postRoutes = []string{
		"/v1/chat/completions", "/v1/completions", "/v1/embeddings", "/v1/moderations", "/v1/decisions",
		"/v1/responses", "/v1/responses/input_tokens", "/v1/responses/compact",
		"/v1/messages", "/v1/messages/count_tokens",
		"/v1/rerank", "/v1/reranking", "/v1/score", "/v2/rerank", "/rerank", "/reranking",
		"/score", "/classify", "/v1/classify", "/v1/tokenize", "/pooling", "/v2/embed",
		"/v1/audio/speech", "/v1/audio/transcriptions", "/v1/audio/translations", "/v1/audio/voices",
		"/v1/images/generations", "/v1/images/edits", "/v1/images/variations",
		"/completion", "/infill", "/tokenize", "/detokenize", "/sdapi/v1/txt2img", "/sdapi/v1/img2img",
		"/v/chat/completions", "/v/completions", "/v/responses", "/v/embeddings",
		"/v/messages", "/v/messages/count_tokens", "/v/rerank", "/v/reranking",
	}
	getRoutes = []string{"/v1/audio/voices", "/sdapi/v1/loras", "/props"}

	// engineRoutes are reached only through /models/NAME/.
	engineRoutes = []string{
		"/v1/models", "/models", "/chat/completions", "/completions", "/responses", "/embeddings", "/embedding",
		"/apply-template", "/generate", "/encode", "/version", "/health",
	}
)

// Routes returns the http.ServeMux patterns that Gateway.ServeInference serves.
func Routes() []string {
	patterns := []string{
		"GET /v1/responses/{id}",
		"DELETE /v1/responses/{id}",
		"POST /v1/responses/{id}/cancel",
		"GET /v1/responses/{id}/input_items",
	}
	for _, path := range postRoutes {
		patterns = append(patterns, "POST "+path)
	}
	for _, path := range getRoutes {
		patterns = append(patterns, "GET "+path)
	}
	return patterns
}

// exposed reports whether clients may call a path of an engine. It is an allowlist, because engines keep
// adding routes that stop them, change them or show other tenants' requests.
func exposed(kind, method, path string) bool {
	if kind == "command" { // The engine is a custom program, whose routes only the admin knows.
		return true
	}
	path = strings.TrimSuffix(path, "/")
	if rest, ok := strings.CutPrefix(path, "/v1/responses/"); ok && !strings.Contains(rest, "%") {
		_, action, _ := strings.Cut(rest, "/")
		return action == "" || action == "cancel" || action == "input_items"
	}
	return slices.Contains(postRoutes, path) ||
		slices.Contains(engineRoutes, path) ||
		method == http.MethodGet && slices.Contains(getRoutes, path)
}

// generatesText reports whether a path continues a prompt. Its streams are server-sent events.
func generatesText(path string) bool {
	last := path[strings.LastIndexByte(path, '/')+1:]
	return slices.Contains([]string{"completions", "completion", "responses", "messages", "infill"}, last)
}

// dialect is the API that a client speaks, which decides the form of errors.
type dialect int

const (
	openAI dialect = iota
	openAIResponses
	anthropic
)

func dialectOf(r *http.Request) dialect {
	path := strings.TrimSuffix(r.URL.Path, "/")
	switch {
	case strings.HasSuffix(path, "/messages"), strings.HasSuffix(path, "/messages/count_tokens"), strings.HasPrefix(path, "/v1/messages/"):
		return anthropic
	case strings.HasSuffix(path, "/responses"), strings.Contains(path, "/v1/responses/"):
		return openAIResponses
	case strings.HasPrefix(path, "/v1/models") && r.Header.Get("Anthropic-Version") != "":
		return anthropic
	}
	return openAI
}
