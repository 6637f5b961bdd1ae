package doctor

import "strings"

// Server holds the parts of a server's configuration that are checked. Zero values skip their check.
type Server struct {
	Issuer     string // the OIDC issuer's URL
	IssuerErr  error  // the error of OIDC discovery
	DeviceFlow bool   // the issuer supports the device authorization flow

	TaskUser   string // the Unix user for tasks of tenants that have no user of their own
	EngineUser string // the Unix user of inference engines; empty means TaskUser
}

// AddServer adds the configuration checks. They can only warn, so the verdict does not change.
func (r *Report) AddServer(s Server) {
	switch {
	case s.Issuer == "":
	case s.IssuerErr != nil:
		r.add("gpupool", "oidc", warn("%s", brief(s.IssuerErr)).withFix("curl "+strings.TrimRight(s.Issuer, "/")+"/.well-known/openid-configuration"))
	case !s.DeviceFlow:
		r.add("gpupool", "oidc", warn("%s offers no device flow: gpupool login will ask for a token", s.Issuer))
	default:
		r.add("gpupool", "oidc", ok("the OIDC issuer %s responds", s.Issuer))
	}
	if s.TaskUser != "" && (s.EngineUser == "" || s.EngineUser == s.TaskUser) {
		r.add("gpupool", "engines", warn("inference engines run as %s, so token tenants' tasks can read their secrets: set process.users.models to another user", s.TaskUser).
			withFix("sudo useradd --system --create-home --home-dir /var/lib/gpupool-models gpupool-models"))
	}
}
