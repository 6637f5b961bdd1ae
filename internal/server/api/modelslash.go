package api

import (
	"net/http"
	"net/url"
	"strings"
)

// escapeModelName turns GET /v1/models/org/name into GET /v1/models/org%2Fname, and returns nil for any other request.
// Many clients do not escape the slash, and proxies unescape it. It is only for paths that no route has, so
// /v1/models/NAME/logs keeps its meaning.
func escapeModelName(r *http.Request) *http.Request {
	const prefix = "/v1/models/"
	name, _ := strings.CutPrefix(r.URL.Path, prefix)
	if r.Method != http.MethodGet || !strings.HasPrefix(r.URL.EscapedPath(), prefix) || name == "" || strings.HasSuffix(name, "/") {
		return nil
	}
	escaped := r.Clone(r.Context())
	escaped.URL.RawPath = prefix + url.PathEscape(name)
	escaped.URL.RawQuery = "" // See adaptModelRequest.
	return escaped
}
