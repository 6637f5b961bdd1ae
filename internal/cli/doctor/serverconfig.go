package doctor

import (
	"strings"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/cli/format"
	"github.com/gpupool/gpupool/internal/core/work"
)

// Server holds the parts of a server's configuration that are checked. Zero values skip their check.
type Server struct {
	Issuer     string // the OIDC issuer's URL
	IssuerErr  error  // the error of OIDC discovery
	DeviceFlow bool   // the issuer supports the device authorization flow

	Namesake string // "user" or "group", if one is named like the models' tenant and no admin has configured its own

	Unmatched []string // the rules that name a kind, tenant or group which this machine lacks

	Quotas []apitype.Tenant // the running server's teams and tenants

	CertificateExpires time.Time
	CredentialsRefused bool   // by the Kubernetes API server
	FloorProblem       string // why jobs can take GPUs that the models need
}

// AddServer adds the configuration checks. They can only warn, so the verdict does not change.
func (r *Report) AddServer(s Server) {
	if !s.CertificateExpires.IsZero() {
		r.add("gpupool", "certificate", checkCertificate(s.CertificateExpires))
	}
	if s.FloorProblem != "" {
		r.add("gpupool", "floor", warn("%s", format.Printable(s.FloorProblem)))
	}
	for _, warning := range s.Unmatched {
		r.add("gpupool", "rules", warn("%s", format.Printable(warning)))
	}
	r.addTeams(s.Quotas)
	if s.Namesake != "" {
		r.add("gpupool", "tenants", warn("the %[1]s %[2]s is named like the built-in tenant, so its tasks belong to the tenant %[3]s: "+
			"set its quotas under that name in the configuration's tenants, or rename the %[1]s", s.Namesake, work.ModelsTenant, work.NamesakeTenant))
	}
	switch {
	case s.Issuer == "":
	case s.IssuerErr != nil:
		r.add("gpupool", "oidc", warn("%s", brief(s.IssuerErr)).withFix("curl "+strings.TrimRight(s.Issuer, "/")+"/.well-known/openid-configuration"))
	case !s.DeviceFlow:
		r.add("gpupool", "oidc", warn("%s offers no device flow: gpupool login will ask for a token", s.Issuer))
	default:
		r.add("gpupool", "oidc", ok("the OIDC issuer %s responds", s.Issuer))
	}
}

// certificateNotice is also the threshold of the alert GpupoolCertificateExpiresSoon.
const certificateNotice = 14 * 24 * time.Hour

func checkCertificate(expires time.Time) Result {
	const advice = "renew the files of server.tls, which a running server reloads"
	switch left := time.Until(expires); {
	case left <= 0:
		return warn("the TLS certificate expired %s ago, so clients refuse it and the server cannot start: %s", format.Duration(-left), advice)
	case left < certificateNotice:
		return warn("the TLS certificate expires in %s: %s", format.Duration(left), advice)
	}
	return ok("the TLS certificate is valid until %s", expires.Format(time.DateOnly))
}
