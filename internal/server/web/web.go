// Package web serves the page: a console for the browser that shows the pool as it
// is and lets those with a token act on it. It is files and headers only; the page
// calls the same API as every other client, with a token that its user gives it.
//
// The files are kept in memory, as they are and in gzip, whatever the cluster's size.
// What grows with the cluster is the page's own work, in the browser: one answer of
// the API with every GPU, then its event stream (docs/use.md).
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
	"strings"
	"sync"
)

//go:embed page
var files embed.FS

// policy lets the page load its own files and call its own server, and nothing else:
// no inline script or style, no other origin, no frame around it, and no text that
// becomes markup (trusted types), which is what the token in the page relies on.
const policy = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; " +
	"base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'"

// asset is a file of the page.
type asset struct {
	contentType string
	etag        string
	plain, zip  []byte
}

// contentType goes by a table of its own, because that of package mime depends on the machine.
func contentType(name string) string {
	types := map[string]string{
		".html": "text/html; charset=utf-8",
		".css":  "text/css; charset=utf-8",
		".js":   "text/javascript; charset=utf-8",
		".svg":  "image/svg+xml",
	}
	return cmp.Or(types[path.Ext(name)], "application/octet-stream")
}

// New serves the page at the paths that are its own, and hands all others to the API.
func New(api http.Handler) http.Handler {
	assets := sync.OnceValue(load)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if name := file(r.URL.Path); name != "" && assets()[name] != nil {
			assets()[name].serve(w, r)
		} else {
			api.ServeHTTP(w, r)
		}
	})
}

// file is the file behind a path; "" for paths that are not the page's. Every view has
// a path of its own, so that a link leads to it, and all of them are one document.
func file(p string) string {
	if name, ok := strings.CutPrefix(p, "/page/"); ok {
		return name
	}
	view, rest, deep := strings.Cut(strings.TrimPrefix(p, "/"), "/")
	switch view {
	case "", "queue", "calendar", "models", "pools", "tenants", "savings", "events", "submit":
		if !deep {
			return "index.html"
		}
	case "tasks":
		if !deep || rest != "" && strings.Trim(rest, "0123456789") == "" {
			return "index.html"
		}
	}
	return ""
}

// load reads and compresses the files, which only a request for the page needs. Nothing in it can fail:
// the files are embedded, and the output is memory.
func load() map[string]*asset {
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

func (a *asset) serve(w http.ResponseWriter, r *http.Request) {
	h := w.Header()
	h.Set("Content-Security-Policy", policy)
	h.Set("X-Content-Type-Options", "nosniff")
	h.Set("X-Frame-Options", "DENY") // for browsers that do not know frame-ancestors
	h.Set("Referrer-Policy", "no-referrer")
	h.Set("Cross-Origin-Opener-Policy", "same-origin")
	h.Set("Cross-Origin-Resource-Policy", "same-origin")
	h.Set("Permissions-Policy", "camera=(), geolocation=(), microphone=()")
	h.Set("Cache-Control", "no-cache") // kept, and asked about each time: a new version shows at once
	h.Set("Vary", "Accept-Encoding")
	if r.Method != http.MethodGet && r.Method != http.MethodHead {
		h.Set("Allow", "GET, HEAD")
		http.Error(w, "the web UI only accepts GET and HEAD", http.StatusMethodNotAllowed)
		return
	}
	h.Set("ETag", a.etag)
	if r.Header.Get("If-None-Match") == a.etag {
		w.WriteHeader(http.StatusNotModified)
		return
	}
	h.Set("Content-Type", a.contentType)
	body := a.plain
	if strings.Contains(r.Header.Get("Accept-Encoding"), "gzip") {
		h.Set("Content-Encoding", "gzip")
		body = a.zip
	}
	h.Set("Content-Length", fmt.Sprint(len(body)))
	if r.Method == http.MethodGet {
		_, _ = w.Write(body) // a client that left is no fault
	}
}
