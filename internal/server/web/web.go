// Package web serves the static files of the web UI. The UI is an ordinary API client that uses its user's token:
// it loads all GPUs once, and then follows the event stream (docs/web-ui.md).
package web

import (
	"bytes"
	"cmp"
	"compress/gzip"
	"crypto/sha256"
	"embed"
	"encoding/hex"
	"fmt"
	"io/fs"
	"net/http"
	"path"
	"slices"
	"strings"
	"sync"

	"github.com/gpupool/gpupool/client/apitype"
)

//go:embed page/*.* page/vendor/*.js page/vendor/LICENSE
var files embed.FS

// contentSecurityPolicy protects the token in the browser. It allows only same-origin resources, and forbids inline
// scripts and styles, framing, and the conversion of strings to markup (Trusted Types).
const contentSecurityPolicy = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; " +
	"base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'"

// asset is an embedded file, both plain and gzipped.
type asset struct {
	contentType    string
	etag           string
	plain, gzipped []byte
}

// contentType uses a fixed table, because the results of package mime depend on the machine.
func contentType(name string) string {
	types := map[string]string{
		".html": "text/html; charset=utf-8",
		".css":  "text/css; charset=utf-8",
		".js":   "text/javascript; charset=utf-8",
		".svg":  "image/svg+xml",
	}
	return cmp.Or(types[path.Ext(name)], "application/octet-stream")
}

// New returns a handler that serves the web UI, and passes all other paths to api.
func New(api http.Handler) http.Handler {
	assets := sync.OnceValue(loadAssets)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if name := assetName(r.URL.Path); name != "" && assets()[name] != nil && !isModelClient(r) {
			assets()[name].serve(w, r, http.StatusOK)
		} else if isTypedAddress(r) {
			api.ServeHTTP(&notFoundPage{ResponseWriter: w, request: r, page: assets()["index.html"]}, r)
		} else {
			api.ServeHTTP(w, r)
		}
	})
}

// isTypedAddress reports whether a browser navigates to a path outside the API, the metrics and the sign-in.
func isTypedAddress(r *http.Request) bool {
	first, _, _ := strings.Cut(strings.TrimPrefix(r.URL.Path, "/"), "/")
	isAPI := slices.Contains([]string{"v1", "metrics", "auth"}, first) || apitype.OfModels(r.URL.Path)
	return r.Method == http.MethodGet && strings.Contains(r.Header.Get("Accept"), "text/html") && !isAPI
}

// notFoundPage replaces the API's answer to an unknown path by the UI, which says so. Without a token, that answer is 401.
type notFoundPage struct {
	http.ResponseWriter
	request  *http.Request
	page     *asset
	replaced bool
}

// WriteHeader implements http.ResponseWriter.
func (p *notFoundPage) WriteHeader(status int) {
	if p.replaced = status == http.StatusNotFound || status == http.StatusUnauthorized; p.replaced {
		clear(p.Header())
		p.page.serve(p.ResponseWriter, p.request, http.StatusNotFound)
	} else {
		p.ResponseWriter.WriteHeader(status)
	}
}

func (p *notFoundPage) Write(b []byte) (int, error) {
	if p.replaced {
		return len(b), nil
	}
	return p.ResponseWriter.Write(b)
}

// Unwrap lets http.ResponseController reach the connection.
func (p *notFoundPage) Unwrap() http.ResponseWriter { return p.ResponseWriter }

// isModelClient reports whether a request for /models comes from an SDK whose base URL lacks /v1, and not from a browser.
func isModelClient(r *http.Request) bool {
	accept := r.Header.Get("Accept")
	isProgram := strings.Contains(accept, "json") || r.Header.Get("Authorization") != "" || r.Header.Get("X-Api-Key") != ""
	return r.URL.Path == "/models" && isProgram && !strings.Contains(accept, "text/html")
}

// assetName returns the asset for a URL path, or "" if the path is not the UI's. The UI is a single-page application,
// so the path of every view maps to index.html.
func assetName(p string) string {
	if name, ok := strings.CutPrefix(p, "/page/"); ok {
		return name
	}
	view, rest, hasRest := strings.Cut(strings.TrimPrefix(p, "/"), "/")
	switch view {
	case "", "models", "chat", "usage", "submit", "keys", "bookings", "pools", "tenants", "teams", "events":
		if !hasRest {
			return "index.html"
		}
	case "tasks": // /tasks, or /tasks/ID with a numeric ID
		if !hasRest || rest != "" && strings.Trim(rest, "0123456789") == "" {
			return "index.html"
		}
	}
	return ""
}

// loadAssets compresses the embedded files. It runs at the first request, and cannot fail because it works in memory.
func loadAssets() map[string]*asset {
	out := map[string]*asset{}
	_ = fs.WalkDir(files, "page", func(name string, _ fs.DirEntry, _ error) error {
		if b, err := files.ReadFile(name); err == nil { // Otherwise it is a directory.
			var zipped bytes.Buffer
			z, _ := gzip.NewWriterLevel(&zipped, gzip.BestCompression)
			_, _ = z.Write(b)
			_ = z.Close()
			sum := sha256.Sum256(b)
			out[strings.TrimPrefix(name, "page/")] = &asset{contentType(name), `"` + hex.EncodeToString(sum[:8]) + `"`, b, zipped.Bytes()}
		}
		return nil
	})
	return out
}

func (a *asset) serve(w http.ResponseWriter, r *http.Request, status int) {
	h := w.Header()
	h.Set("Content-Security-Policy", contentSecurityPolicy)
	h.Set("X-Content-Type-Options", "nosniff")
	h.Set("X-Frame-Options", "DENY") // for browsers without frame-ancestors
	h.Set("Referrer-Policy", "no-referrer")
	h.Set("Cross-Origin-Opener-Policy", "same-origin")
	h.Set("Cross-Origin-Resource-Policy", "same-origin")
	h.Set("Permissions-Policy", "camera=(), geolocation=(), microphone=()")
	h.Set("Cache-Control", "no-cache") // Always revalidate, so that an upgrade shows at once.
	h.Set("Vary", "Accept-Encoding")
	if r.Method != http.MethodGet && r.Method != http.MethodHead {
		h.Set("Allow", "GET, HEAD")
		http.Error(w, "the web UI only accepts GET and HEAD", http.StatusMethodNotAllowed)
		return
	}
	h.Set("ETag", a.etag)
	if r.Header.Get("If-None-Match") == a.etag && status == http.StatusOK {
		w.WriteHeader(http.StatusNotModified)
		return
	}
	h.Set("Content-Type", a.contentType)
	body := a.plain
	if strings.Contains(r.Header.Get("Accept-Encoding"), "gzip") {
		h.Set("Content-Encoding", "gzip")
		body = a.gzipped
	}
	h.Set("Content-Length", fmt.Sprint(len(body)))
	w.WriteHeader(status)
	if r.Method == http.MethodGet {
		_, _ = w.Write(body) // The client may have disconnected.
	}
}
