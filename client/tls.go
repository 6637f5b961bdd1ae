package client

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net/http"
	"os"
)

// TLS names the PEM files for a TLS connection. CA is trusted in addition to the system's certificate
// authorities. Cert and Key are a client certificate, and must be set together.
type TLS struct {
	CA, Cert, Key string // paths; empty for none
	Name          string // expected in the server's certificate; the default is the URL's host
}

// Config loads the files and returns a configuration for [WithTLS]. It fails if a file is unreadable
// or invalid.
func (c TLS) Config() (*tls.Config, error) {
	out := &tls.Config{MinVersion: tls.VersionTLS12, ServerName: c.Name}
	if c.CA != "" {
		b, err := os.ReadFile(c.CA)
		if err != nil {
			return nil, fmt.Errorf("cannot read the CA certificate: %w", err)
		}
		if out.RootCAs, err = x509.SystemCertPool(); err != nil {
			out.RootCAs = x509.NewCertPool()
		}
		if !out.RootCAs.AppendCertsFromPEM(b) {
			return nil, fmt.Errorf("%s contains no certificate: expected PEM", c.CA)
		}
	}
	if c.Cert != "" || c.Key != "" {
		pair, err := tls.LoadX509KeyPair(c.Cert, c.Key)
		if err != nil {
			return nil, fmt.Errorf("cannot use the client certificate %q with the key %q: %w", c.Cert, c.Key, err)
		}
		out.Certificates = []tls.Certificate{pair}
	}
	return out, nil
}

// WithTLS sets the TLS configuration of the client's transport. If it has a client certificate, no
// token is needed. With [WithHTTPClient], configure that client's transport instead.
func WithTLS(config *tls.Config) Option {
	return func(c *Client) {
		if t, ok := c.http.Transport.(*http.Transport); ok {
			t.TLSClientConfig = config.Clone() // The transport modifies it.
		}
		c.tokenOptional = c.tokenOptional || len(config.Certificates) > 0
	}
}
