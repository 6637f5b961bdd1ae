package api

import (
	"net"
	"net/http"
	"net/netip"
	"strings"

	"github.com/gpupool/gpupool/internal/core/work"
)

// Scrapes is who may read /metrics without an admin's token.
type Scrapes string

// Who may scrape. Metrics name tenants and show what all of them do, so no tenant's token
// is enough.
const (
	ScrapesLoopback Scrapes = "loopback" // programs on this machine, and who has the metrics token
	ScrapesAll      Scrapes = "always"   // everyone who reaches the server
	ScrapesToken    Scrapes = "never"    // only who has the metrics token
)

// metricsPrefix marks a token that is good for /metrics and nothing else, so that a
// scraper need not hold an admin's.
const metricsPrefix = "gpm_"

// NewMetricsToken makes a token for scrapers.
func NewMetricsToken() string { return metricsPrefix + randomHex(32) }

// guardMetrics authorizes requests for metrics, without the host or the engine.
func (s *authenticator) guardMetrics(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		scheme, token, _ := strings.Cut(r.Header.Get("Authorization"), " ")
		switch {
		case s.cfg.Scrapes == ScrapesAll || s.cfg.Scrapes == ScrapesLoopback && local(r, s.cfg.Proxied):
		case !strings.EqualFold(scheme, "Bearer") || token == "":
			writeProblem(w, problem(work.CodeUnauthed, "no token: send Authorization: Bearer TOKEN with the token in metrics-token in the data directory, or an admin token"))
			return
		case !containsHash(append(s.cfg.Admin.Hashes(s.now()), s.cfg.MetricsToken), HashToken(token)):
			writeProblem(w, problem(work.CodeForbidden, "metrics cover all tenants: use the token in metrics-token in the data directory, or an admin token"))
			return
		}
		next.ServeHTTP(w, r)
	})
}

// local reports whether a program on this machine asks for itself. A proxy on this machine
// asks for others, and a page in a browser may be led here by a name that it controls: what
// either sends gives it away. A proxy need not add a header, so loopback TCP proves nothing on a server that
// is configured for one. HTTP/1.0 is what nginx sends by default, and no scraper does.
func local(r *http.Request, proxied bool) bool {
	for _, h := range []string{"Forwarded", "X-Forwarded-For", "X-Real-Ip", "Via", "Origin"} {
		if r.Header.Get(h) != "" {
			return false
		}
	}
	_, socket := r.Context().Value(http.LocalAddrContextKey).(*net.UnixAddr)
	return (socket || !proxied && r.ProtoAtLeast(1, 1) && loopback(r.RemoteAddr)) && loopback(r.Host)
}

func loopback(addr string) bool {
	host, _, err := net.SplitHostPort(addr)
	if err != nil {
		host = addr
	}
	if host == "localhost" {
		return true
	}
	ip, err := netip.ParseAddr(strings.Trim(host, "[]"))
	return err == nil && ip.Unmap().IsLoopback()
}
