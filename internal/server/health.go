package server

import (
	"net/http"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/site"
)

// withHealthHeaders adds to /healthz what gpupool doctor warns of. Doctor has no token.
func (s *Server) withHealthHeaders(next http.Handler) http.Handler {
	cluster, _ := s.site.Adopter.(site.Authenticated)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/healthz" {
			if at := s.access.CertificateExpiry(); !at.IsZero() {
				w.Header().Set(apitype.HeaderCertificateExpires, at.UTC().Format(time.RFC3339))
			}
			if cluster != nil && cluster.CredentialsRefused() { // The server stays ready, so that models keep answering.
				w.Header().Set(apitype.HeaderCredentialsRefused, "true")
			}
		}
		next.ServeHTTP(w, r)
	})
}
