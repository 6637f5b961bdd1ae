package doctor

import "strings"

// Server is what there is to check of a server's configuration. Each part is left out where it is zero.
type Server struct {
	Issuer     string // of OIDC
	IssuerErr  error  // why it could not be asked
	DeviceFlow bool   // it offers one

	TaskUser   string // that token tenants' tasks run as
	EngineUser string // that inference engines run as; "" = TaskUser
}

// AddServer adds those checks. They only warn, so the verdict stands.
func (r *Report) AddServer(s Server) {
	switch {
	case s.Issuer == "":
	case s.IssuerErr != nil:
		r.add("gpupool", "oidc", warn("%s", oneLine(s.IssuerErr.Error())).fix("curl "+strings.TrimRight(s.Issuer, "/")+"/.well-known/openid-configuration"))
	case !s.DeviceFlow:
		r.add("gpupool", "oidc", warn("%s offers no device flow: gpupool login will ask for a token", s.Issuer))
	default:
		r.add("gpupool", "oidc", ok("the OIDC issuer %s responds", s.Issuer))
	}
	if s.TaskUser != "" && (s.EngineUser == "" || s.EngineUser == s.TaskUser) {
		r.add("gpupool", "engines", warn("inference engines run as %s, so token tenants' tasks can read their secrets: set process.users.models to another user", s.TaskUser).
			fix("sudo useradd --system --create-home --home-dir /var/lib/gpupool-models gpupool-models"))
	}
}
