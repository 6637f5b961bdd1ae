// Package access is who may come in to a server, and what is kept of it, as the settings say: the admin token, tokens of
// an OIDC issuer, client certificates, limits and the audit log. Package auth checks who someone is; package api says
// what each may do.
//
// It opens a few files once; a call costs it a look at one of them.
package access

import (
	"context"
	"crypto/tls"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/gpupool/gpupool/internal/secrets"
	"github.com/gpupool/gpupool/internal/server/api"
	"github.com/gpupool/gpupool/internal/server/audit"
	"github.com/gpupool/gpupool/internal/server/auth"
	"github.com/gpupool/gpupool/internal/server/config"
	"github.com/gpupool/gpupool/internal/server/datadir"
	"github.com/gpupool/gpupool/internal/server/endhook"
)

// Access holds what authenticates callers, and the audit log.
type Access struct {
	Shells *Shells

	config  config.Config
	log     *slog.Logger
	admin   *adminFile
	oidc    *auth.OIDC // nil: none
	tls     *auth.TLS  // nil: none
	audit   *audit.Log // nil: none
	crowd   *crowd
	people  auth.People
	secrets secrets.Store
}

// tlsLook is the least time between two looks whether the certificate's files have changed.
const tlsLook = time.Second

// Open reads everything that must be there before anyone is let in.
func Open(c config.Config, log *slog.Logger) (*Access, error) {
	a := &Access{config: c, log: log, crowd: newCrowd(), secrets: Secrets(c)}
	a.people = auth.People{Admins: c.Auth.Users.Admins, ByGroup: c.Auth.Users.Tenant == "group", Own: uint32(os.Geteuid())}
	a.Shells = newShells(a.secrets, log)
	var err error
	if a.admin, err = openAdminFile(filepath.Join(c.Server.Data, datadir.AdminToken)); err != nil {
		return nil, err
	}
	if o := c.Auth.OIDC; o.Issuer != "" {
		a.oidc, err = auth.NewOIDC(auth.OIDCOptions{Issuer: o.Issuer, Audience: o.Audience, CA: o.CA, TenantClaim: o.Tenant, GroupsClaim: o.Groups, NameClaim: o.Name, Scopes: o.Scopes,
			Groups: auth.Groups{Admins: o.Admins, Operators: o.Operators, Viewers: o.Viewers}})
		if err != nil {
			return nil, err
		}
	}
	if t := c.Server.TLS; t.On() {
		least := map[string]uint16{"1.2": tls.VersionTLS12, "1.3": tls.VersionTLS13}[t.Min]
		if a.tls, err = auth.NewTLS(auth.TLSOptions{Cert: t.Cert, Key: t.Key, ClientCA: t.ClientCA, Min: least, Log: log, Every: tlsLook}); err != nil {
			return nil, err
		}
	}
	if c.Audit.Keep {
		a.audit, err = audit.Open(filepath.Join(c.Server.Data, "audit"), audit.Options{MaxMiB: int(c.Audit.Size), Files: c.Audit.Files, Log: log})
	}
	return a, err
}

// Secrets is where values that tasks name are.
func Secrets(c config.Config) secrets.Store {
	return secrets.Store{Dir: filepath.Join(c.Server.Data, "secrets"), Credentials: os.Getenv("CREDENTIALS_DIRECTORY")}
}

// Into wires it into the API.
func (a *Access) Into(c api.Config) api.Config {
	set := a.config
	c.Admin, c.Audit, c.Secrets = a.admin, a.audit, a.secrets
	c.Limits = api.Limits{Calls: set.Limits.Calls, Burst: set.Limits.Burst, AtOnce: set.Limits.AtOnce, Failed: set.Limits.Failed}
	c.Dirs, c.UploadMiB, c.CheckWebhook = set.Tasks.Dirs, int64(set.Tasks.Upload), endhook.Policy(set.Tasks.Webhooks).Check
	c.PrivateQueue, c.AsUsers, c.NewTenants = set.Queue.Private, a.people.Own == 0, set.Auth.Users.LimitGPUs
	c.DefaultImage = set.Kubernetes.Serve && !set.Kubernetes.SharedHome || !set.Kubernetes.Serve && set.Podman.Image != ""
	if a.oidc != nil {
		c.OIDC = a.oidc
	}
	if x := set.Auth.Certificates; a.tls != nil {
		c.Certificate = auth.Certificates{TenantFrom: x.Tenant, Groups: auth.Groups{Admins: x.Admins, Operators: x.Operators, Viewers: x.Viewers}}.Identify
	}
	return c
}

// Run keeps the audit log on the disk until ctx ends.
func (a *Access) Run(ctx context.Context) {
	if a.audit != nil {
		a.audit.Run(ctx)
	}
}

// Close lets go of the audit log.
func (a *Access) Close() {
	if a.audit != nil {
		a.audit.Close() //nolint:errcheck // what was written is synced; nothing is left to do
	}
}

// MayServe refuses an address that other machines reach when what crosses the network
// would be readable, unless that is said to be wanted.
func (a *Access) MayServe(addr net.Addr) error {
	tcp, is := addr.(*net.TCPAddr)
	switch {
	case !is || tcp.IP.IsLoopback() || a.tls != nil:
		return nil
	case !a.config.Server.Insecure:
		return fmt.Errorf("%s is reachable from other machines, and without TLS tokens would be sent in clear text: set server.tls.cert and "+
			"server.tls.key, listen on 127.0.0.1 behind a proxy that terminates TLS, or pass --insecure (server.insecure) on a "+
			"trusted network", addr)
	}
	a.log.Warn("the API is reachable from other machines without TLS: tokens are sent in clear text unless a proxy terminates TLS", "address", addr.String())
	return nil
}

// Where is what clients on this machine need to find the server.
func (a *Access) Where(addr net.Addr) datadir.Server {
	info := datadir.Server{URL: urlOf(addr), PID: os.Getpid()}
	if a.tls != nil {
		info.URL = "https://" + strings.TrimPrefix(info.URL, "http://")
		info.Name = a.tls.Name()
		if abs, err := filepath.Abs(a.config.Server.TLS.Cert); err == nil {
			info.CA = abs // whoever can read the folder trusts what it serves
		}
	}
	return info
}

// urlOf is where clients on this machine reach the server.
func urlOf(addr net.Addr) string {
	if a, ok := addr.(*net.TCPAddr); ok && a.IP.IsUnspecified() {
		return fmt.Sprintf("http://127.0.0.1:%d", a.Port)
	}
	return "http://" + addr.String()
}

// Serve answers at a listener, with TLS where there is a certificate, until srv is closed.
func (a *Access) Serve(srv *http.Server, l net.Listener) error {
	if a.tls == nil {
		return srv.Serve(l)
	}
	// srv.TLSConfig is not used, because serving the Unix socket writes it concurrently.
	return srv.Serve(tls.NewListener(l, a.tls.Config()))
}
