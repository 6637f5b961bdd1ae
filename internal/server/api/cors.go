package api

import (
	"fmt"
	"net/http"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/work"
)

func isPreflight(r *http.Request) bool {
	return r.Method == http.MethodOptions && r.Header.Get("Origin") != "" && r.Header.Get("Access-Control-Request-Method") != ""
}

// allowOrigin reports whether a cross-origin request is allowed, and if so sets the CORS headers. The origin must be
// listed, and the request must be a GET or an inference request: web pages may list and call models, but not manage
// them. Cookies and client certificates are never allowed, so a page needs a token.
func (a *authenticator) allowOrigin(h http.Header, r *http.Request, method string) bool {
	if len(a.CORSOrigins) == 0 {
		return false
	}
	h.Add("Vary", "Origin")
	origin := r.Header.Get("Origin")
	listed := slices.ContainsFunc(a.CORSOrigins, func(o string) bool {
		return o == "*" || strings.EqualFold(strings.TrimSuffix(o, "/"), origin)
	})
	isInference := apitype.AsksModel(r.URL.Path)
	if origin == "" || !listed || method != http.MethodGet && !isInference {
		return false
	}
	h.Set("Access-Control-Allow-Origin", origin)
	h.Set("Access-Control-Expose-Headers", "*")
	return true
}

// preflight answers a browser's CORS preflight request.
func (a *authenticator) preflight(w http.ResponseWriter, r *http.Request) {
	h := w.Header()
	method := r.Header.Get("Access-Control-Request-Method")
	if !a.allowOrigin(h, r, method) {
		writeProblem(w, problem(work.CodeForbidden, fmt.Sprintf("pages of origin %q may not call this: the origins in server.cors_origins may use and list models",
			truncate(r.Header.Get("Origin"), 256))))
		return
	}
	h.Set("Access-Control-Allow-Methods", method)
	h["Access-Control-Allow-Headers"] = r.Header.Values("Access-Control-Request-Headers") // "*" would not cover Authorization.
	h.Set("Access-Control-Allow-Private-Network", "true")
	h.Set("Access-Control-Max-Age", "600")
	w.WriteHeader(http.StatusNoContent)
}
