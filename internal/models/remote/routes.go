package remote

import (
	"slices"
	"strings"
)

// route returns where a remote has one of the gateway's paths: below its base URL, or else beside it. ok is false for a path
// that is not relayed. Files, conversations, batches and voices would be shared by all callers, and sound and pictures are not
// billed in tokens.
func route(gatewayPath string) (path string, isAtRoot, ok bool) {
	path, hasVersion := strings.CutPrefix(strings.TrimSuffix(gatewayPath, "/"), "/v1")
	if rest, isStored := strings.CutPrefix(path, "/responses/"); isStored { // The gateway checks whose it is.
		id, action, _ := strings.Cut(rest, "/")
		return path, false, !strings.ContainsAny(id, "%.") && slices.Contains([]string{"", "cancel", "input_items"}, action)
	}
	switch path {
	case "/chat/completions", "/completions", "/responses", "/messages", "/messages/count_tokens", "/embeddings":
		return path, false, true
	case "/rerank", "/reranking", "/score", "/tokenize":
		return path, !hasVersion, true
	case "/v2/rerank", "/v2/embed", "/completion", "/infill":
		return path, true, !hasVersion
	}
	return "", false, false
}

// Relays reports whether a remote gets the requests to one of the gateway's paths.
func Relays(path string) bool {
	_, _, ok := route(path)
	return ok
}
