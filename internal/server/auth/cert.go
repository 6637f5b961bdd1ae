package auth

import (
	"crypto/x509"
	"errors"
	"fmt"
	"slices"
	"strings"
)

// Certificates maps client certificates to identities. The entries of Groups have the form cn=NAME, ou=UNIT or
// san=NAME (a DNS name, an e-mail address or a URI).
type Certificates struct {
	TenantFrom string // the field that holds the tenant: cn, ou, san, or empty for none
	Groups     Groups
}

// Identify returns the identity for a certificate whose chain has already been verified.
func (c Certificates) Identify(cert *x509.Certificate) (Identity, error) {
	fields := map[string][]string{
		"cn":  {cert.Subject.CommonName},
		"ou":  cert.Subject.OrganizationalUnit,
		"san": slices.Concat(cert.DNSNames, cert.EmailAddresses, uris(cert)),
	}
	var attributes []string
	for _, f := range []string{"cn", "ou", "san"} {
		for _, v := range fields[f] {
			if v != "" {
				attributes = append(attributes, f+"="+v)
			}
		}
	}
	tenant := ""
	if values := fields[c.TenantFrom]; len(values) > 0 {
		tenant = values[0]
	}
	isClientCert := slices.Contains(cert.ExtKeyUsage, x509.ExtKeyUsageClientAuth) || slices.Contains(cert.ExtKeyUsage, x509.ExtKeyUsageAny)
	if !isClientCert {
		return Identity{}, errors.New("your certificate is not a client certificate: expected the extended key usage clientAuth")
	}
	id := Identity{Kind: KindCertificate, ID: cert.Subject.String(), Expires: cert.NotAfter}
	var err error
	if id.Role, id.Tenant, err = c.Groups.role(attributes, tenant); err != nil {
		return Identity{}, fmt.Errorf("your certificate (%s) is valid but grants no permissions: %w; send a token as well",
			strings.Join(attributes, ", "), err)
	}
	return id, nil
}

func uris(cert *x509.Certificate) (out []string) {
	for _, u := range cert.URIs {
		out = append(out, u.String())
	}
	return out
}
