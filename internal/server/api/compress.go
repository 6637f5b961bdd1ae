package api

import (
	"compress/gzip"
	"net/http"
	"strings"
)

// compress gzips JSON and metrics in responses to GET, which shrinks lists to a tenth. Streams are exempt because
// each write must be flushed, and other methods because their responses may contain tokens.
func compress(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Add("Vary", "Accept-Encoding")
		if r.Method != http.MethodGet || !acceptsGzip(r.Header.Get("Accept-Encoding")) {
			next.ServeHTTP(w, r)
			return
		}
		c := &compressor{ResponseWriter: w, anyContentType: r.URL.Path == "/metrics"}
		next.ServeHTTP(c, r)
		if c.zip != nil { // This is not deferred: after a panic, a truncated response must not appear complete.
			_ = c.zip.Close() // The client may have disconnected.
		}
	})
}

func acceptsGzip(accepted string) bool {
	for part := range strings.SplitSeq(accepted, ",") {
		name, quality, _ := strings.Cut(part, ";")
		if strings.TrimSpace(name) == "gzip" {
			return strings.TrimRight(strings.TrimSpace(quality), "0.") != "q=" // q=0, q=0.0 and so on refuse gzip.
		}
	}
	return false
}

// compressor decides whether to compress once the content type is known.
type compressor struct {
	http.ResponseWriter
	anyContentType bool // otherwise only JSON is compressed
	wroteHeader    bool
	zip            *gzip.Writer // nil if the response is not compressed
}

// WriteHeader implements http.ResponseWriter.
func (c *compressor) WriteHeader(status int) {
	if !c.wroteHeader {
		c.wroteHeader = true
		if status == http.StatusOK && (c.anyContentType || c.Header().Get("Content-Type") == "application/json") {
			c.Header().Set("Content-Encoding", "gzip")
			c.Header().Del("Content-Length")
			c.zip, _ = gzip.NewWriterLevel(c.ResponseWriter, gzip.BestSpeed)
		}
	}
	c.ResponseWriter.WriteHeader(status)
}

func (c *compressor) Write(b []byte) (int, error) {
	if !c.wroteHeader {
		c.WriteHeader(http.StatusOK)
	}
	if c.zip != nil {
		return c.zip.Write(b)
	}
	return c.ResponseWriter.Write(b)
}

// Unwrap lets http.ResponseController reach the connection.
func (c *compressor) Unwrap() http.ResponseWriter { return c.ResponseWriter }
