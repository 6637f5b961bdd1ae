package auth

import (
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"slices"
	"sync"
	"time"
)

// TLSOptions are the files of a server's certificate.
type TLSOptions struct {
	Cert, Key string // PEM; Cert may hold the chain too
	ClientCA  string // PEM: who signs client certificates; "" = none is asked for
	Min       uint16 // lowest version of TLS
	Log       *slog.Logger
	Every     time.Duration // between two looks whether files have changed, at the least; 0 = at every handshake
}

// TLS serves a certificate and loads it again when its files change. Files that cannot be
// used are warned of, and the last good ones stay.
type TLS struct {
	o TLSOptions

	mu     sync.Mutex
	config *tls.Config
	files  []os.FileInfo // as they were read last
	looked time.Time
}

// NewTLS loads the files for the first time, when they must be good.
func NewTLS(o TLSOptions) (*TLS, error) {
	t := &TLS{o: o}
	t.files = t.stat()
	config, err := t.load()
	if err != nil {
		return nil, err
	}
	t.config, t.looked = config, time.Now()
	return t, nil
}

// Config is for a server; each handshake gets what counts then.
func (t *TLS) Config() *tls.Config {
	return &tls.Config{MinVersion: t.o.Min, GetConfigForClient: func(*tls.ClientHelloInfo) (*tls.Config, error) { return t.current(), nil },
		// Not used, but net/http wants to see where a certificate comes from.
		GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return &t.current().Certificates[0], nil }}
}

// Name is what the certificate that is served now is made for, so that a client on this
// machine knows what to expect: the first name, else the first address.
func (t *TLS) Name() string {
	leaf := t.current().Certificates[0].Leaf
	switch {
	case len(leaf.DNSNames) > 0:
		return leaf.DNSNames[0]
	case len(leaf.IPAddresses) > 0:
		return leaf.IPAddresses[0].String()
	}
	return leaf.Subject.CommonName
}

func (t *TLS) current() *tls.Config {
	t.mu.Lock()
	defer t.mu.Unlock()
	if now := time.Now(); now.Sub(t.looked) >= t.o.Every {
		t.looked = now
		if files := t.stat(); !slices.EqualFunc(files, t.files, unchanged) {
			t.files = files
			config, err := t.load()
			if err != nil {
				t.o.Log.Warn("the certificate files changed but are invalid: still serving the previous certificate", "err", err)
			} else {
				t.config = config
				t.o.Log.Info("reloaded the certificate", "expires", config.Certificates[0].Leaf.NotAfter)
			}
		}
	}
	return t.config
}

// stat returns those of the files that exist. It follows links, by which a Kubernetes Secret changes.
func (t *TLS) stat() (files []os.FileInfo) {
	for _, name := range []string{t.o.Cert, t.o.Key, t.o.ClientCA} {
		if info, err := os.Stat(name); err == nil {
			files = append(files, info)
		}
	}
	return files
}

func unchanged(a, b os.FileInfo) bool {
	return os.SameFile(a, b) && a.ModTime().Equal(b.ModTime()) && a.Size() == b.Size()
}

func (t *TLS) load() (*tls.Config, error) {
	pair, err := tls.LoadX509KeyPair(t.o.Cert, t.o.Key)
	if err != nil {
		return nil, fmt.Errorf("the certificate %s with the key %s cannot be used: %w", t.o.Cert, t.o.Key, err)
	}
	if pair.Leaf == nil {
		return nil, errors.New("the certificate cannot be read")
	}
	if time.Now().After(pair.Leaf.NotAfter) {
		return nil, fmt.Errorf("the certificate %s expired at %s: renew it", t.o.Cert, pair.Leaf.NotAfter.Format(time.RFC3339))
	}
	config := &tls.Config{MinVersion: t.o.Min, Certificates: []tls.Certificate{pair}, NextProtos: []string{"h2", "http/1.1"}}
	if t.o.ClientCA != "" {
		if config.ClientCAs, err = certPool(t.o.ClientCA); err != nil {
			return nil, fmt.Errorf("server.tls.client_ca: %w", err)
		}
		// One who shows none still has a token; one that is shown must be good.
		config.ClientAuth = tls.VerifyClientCertIfGiven
		// A ticket would let a client whose certificate has been withdrawn from the file go on.
		config.SessionTicketsDisabled = true
	}
	return config, nil
}
