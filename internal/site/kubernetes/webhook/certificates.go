package webhook

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"net"
	"slices"
	"time"

	"k8s.io/client-go/util/keyutil"
)

// Replicas share certificate authorities (CAs), and each signs its own serving certificate. The
// schedule depends only on the CAs' dates, so replicas need no coordination: a new CA is published
// three months before it signs anything, and the old one stays trusted for three months after.
const (
	caLifetime  = 360 * 24 * time.Hour
	renewBefore = caLifetime / 2 // A new CA is added when the newest has this much time left.
	signUntil   = caLifetime / 4 // A CA stops signing when it has this much time left.
	clockSkew   = 24 * time.Hour
)

type authority struct {
	cert *x509.Certificate
	key  *ecdsa.PrivateKey
}

// authorities are ordered oldest first.
type authorities []authority

// parseAuthorities reads pairs of a certificate and its key. It skips damaged pairs, which renew
// then replaces.
func parseAuthorities(text []byte) authorities {
	var all authorities
	for {
		certBlock, rest := pem.Decode(text)
		keyBlock, rest := pem.Decode(rest)
		if certBlock == nil || keyBlock == nil {
			return all
		}
		text = rest
		cert, certErr := x509.ParseCertificate(certBlock.Bytes)
		key, keyErr := x509.ParseECPrivateKey(keyBlock.Bytes)
		if certErr == nil && keyErr == nil && cert.IsCA && key.PublicKey.Equal(cert.PublicKey) {
			all = append(all, authority{cert, key})
		}
	}
}

// encode is the inverse of parseAuthorities.
func (all authorities) encode() ([]byte, error) {
	var text []byte
	for i, ca := range all {
		key, err := keyutil.MarshalPrivateKeyToPEM(ca.key)
		if err != nil {
			return nil, err
		}
		text = slices.Concat(text, all[i:i+1].bundle(), key)
	}
	return text, nil
}

// bundle returns the certificates that the API server must trust.
func (all authorities) bundle() (text []byte) {
	for _, ca := range all {
		text = append(text, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: ca.cert.Raw})...)
	}
	return text
}

// renew drops the CAs that are not valid now, and adds one if it is due. The result is never empty.
func (all authorities) renew(now time.Time) (authorities, error) {
	all = slices.DeleteFunc(slices.Clone(all), func(ca authority) bool {
		return now.Before(ca.cert.NotBefore) || now.After(ca.cert.NotAfter)
	})
	if len(all) > 0 && all[len(all)-1].cert.NotAfter.Sub(now) > renewBefore {
		return all, nil
	}
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, err
	}
	template := &x509.Certificate{
		Subject:               pkix.Name{CommonName: "gpupool webhook CA " + now.UTC().Format(time.DateOnly)},
		NotBefore:             now.Add(-clockSkew),
		NotAfter:              now.Add(caLifetime),
		IsCA:                  true,
		BasicConstraintsValid: true,
		MaxPathLenZero:        true,
		KeyUsage:              x509.KeyUsageCertSign,
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, &key.PublicKey, key)
	if err != nil {
		return nil, err
	}
	cert, err := x509.ParseCertificate(der)
	return append(all, authority{cert, key}), err
}

// signer returns the CA that has been trusted longest, unless it expires soon.
func (all authorities) signer(now time.Time) authority {
	for _, ca := range all {
		if ca.cert.NotAfter.Sub(now) > signUntil {
			return ca
		}
	}
	return all[len(all)-1]
}

// issue creates a serving certificate for a DNS name or an IP address. It is valid as long as the CA.
func (ca authority) issue(host string) (*tls.Certificate, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, err
	}
	template := &x509.Certificate{
		Subject:     pkix.Name{CommonName: "gpupool webhook"},
		NotBefore:   ca.cert.NotBefore,
		NotAfter:    ca.cert.NotAfter,
		KeyUsage:    x509.KeyUsageDigitalSignature,
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth},
	}
	if ip := net.ParseIP(host); ip != nil {
		template.IPAddresses = []net.IP{ip}
	} else {
		template.DNSNames = []string{host}
	}
	der, err := x509.CreateCertificate(rand.Reader, template, ca.cert, &key.PublicKey, ca.key)
	return &tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key}, err
}
