// Package access sets up a server's authentication, TLS, connection limits, secret store and audit log from its
// configuration. Package auth verifies identities, and package api enforces permissions.
package access

import (
	"context"
	"crypto/tls"
	"errors"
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
	"github.com/gpupool/gpupool/internal/server/owners"
	"github.com/gpupool/gpupool/internal/server/tokenlog"
	"github.com/gpupool/gpupool/internal/site/accounts"
)

// Access holds the server's authenticators, secret store and audit log.
type Access struct {
	Shells   *SubmitEnvs      // cleans up the saved environments of tasks
	Accounts *accounts.Policy // nil if all tasks run in pods
	Owners   *owners.Binder
	TokenLog *tokenlog.Log // watches the loop

	config     config.Config
	log        *slog.Logger
	admin      *adminFile
	oidc       *auth.OIDC // nil if disabled
	tls        *auth.TLS  // nil if disabled
	audit      *audit.Log // nil if disabled
	conns      *connLimiter
	localUsers auth.LocalUsers
	secrets    secrets.Store
}

// tlsCheckInterval is the minimum interval between checks for a changed certificate.
const tlsCheckInterval = time.Second

// Open loads the admin token and the certificates, and opens the audit log.
func Open(c config.Config, log *slog.Logger) (*Access, error) {
	a := &Access{config: c, log: log, conns: newConnLimiter(log), secrets: Secrets(c)}
	a.localUsers = LocalUsers(c)
	a.Shells = newShells(a.secrets, log)
	var err error
	if a.Accounts, err = openAccounts(c); err != nil {
		return nil, err
	}
	a.Owners = &owners.Binder{Accounts: a.Accounts, Secrets: a.secrets, UserLimitGPUs: c.Auth.Users.LimitGPUs}
	if a.localUsers.ServerUID == 0 {
		a.Owners.Logins = a.localUsers
	}
	if a.admin, err = openAdminFile(c.DataPath(datadir.AdminToken)); err != nil {
		return nil, err
	}
	if err := a.loadCertificates(); err != nil {
		return nil, err
	}
	a.TokenLog = tokenlog.Open(c.DataPath(datadir.TokenLog), log)
	if c.Audit.Enabled {
		a.audit, err = audit.Open(c.DataPath("audit"), audit.Options{
			MaxMiB: int(c.Audit.Size),
			Files:  c.Audit.Files,
			Log:    log,
		})
	}
	if a.audit != nil {
		a.audit.FitFileSystem(auditQuarters(c.Audit))
	}
	return a, err
}

// LocalUsers returns the rules for the users of this machine.
func LocalUsers(c config.Config) auth.LocalUsers {
	return auth.LocalUsers{Admins: c.Auth.Users.Admins, ByGroup: c.Auth.Users.Tenant == "group", ServerUID: uint32(os.Geteuid())}
}

// auditQuarters returns how much of its file system the audit log may take. An admin who has raised its size wants the
// history, and would lose it to a limit that is meant for the defaults.
func auditQuarters(c config.Audit) int {
	total := func(c config.Audit) int64 { return int64(c.Size) * int64(c.Files+1) }
	if total(c) > total(config.Default().Audit) {
		return audit.RaisedQuarters
	}
	return audit.DefaultQuarters
}

// Check fails if a certificate or key that the configuration names cannot be used, if a token file of its data directory is
// damaged, or if its address needs TLS and has none. It changes nothing.
func Check(c config.Config) error {
	a := &Access{config: c, log: slog.New(slog.DiscardHandler)}
	var keyErr error
	if c.Journal.Shared() { // A local journal does not use the key.
		_, keyErr = journalCipher(c.Journal)
	}
	err := a.loadCertificates()
	if addr, resolveErr := net.ResolveTCPAddr("tcp", c.Server.Listen); err == nil && resolveErr == nil {
		err = a.CheckListenAddr(addr)
	}
	return errors.Join(keyErr, err,
		datadir.CheckToken(c.DataPath(datadir.AdminToken), "admin", api.NewAdminToken),
		datadir.CheckToken(c.DataPath(datadir.MetricsToken), "metrics", api.NewMetricsToken))
}

func (a *Access) loadCertificates() (err error) {
	c := a.config
	if o := c.Auth.OIDC; o.Issuer != "" {
		a.oidc, err = auth.NewOIDC(auth.OIDCOptions{
			Issuer:      o.Issuer,
			Audience:    o.Audience,
			CA:          o.CA,
			TenantClaim: o.TenantClaim,
			GroupsClaim: o.GroupsClaim,
			NameClaim:   o.NameClaim,
			Scopes:      o.Scopes,
			Groups:      auth.Groups{Admins: o.Admins, Operators: o.Operators, Viewers: o.Viewers},
		})
		if err != nil {
			return err
		}
	}
	if t := c.Server.TLS; t.Enabled() {
		minVersion := map[string]uint16{"1.2": tls.VersionTLS12, "1.3": tls.VersionTLS13}[t.MinVersion]
		a.tls, err = auth.NewTLS(auth.TLSOptions{
			Cert:          t.Cert,
			Key:           t.Key,
			ClientCA:      t.ClientCA,
			MinVersion:    minVersion,
			Log:           a.log,
			CheckInterval: tlsCheckInterval,
		})
	}
	return err
}

// CertificateExpiry returns when the TLS certificate expires, or the zero time without TLS.
func (a *Access) CertificateExpiry() time.Time {
	if a.tls == nil {
		return time.Time{}
	}
	return a.tls.Expiry()
}

// Secrets returns the secret store in the data directory.
func Secrets(c config.Config) secrets.Store {
	return secrets.Store{Dir: c.DataPath("secrets"), Credentials: os.Getenv("CREDENTIALS_DIRECTORY")}
}

// ConfigureAPI returns c with its authentication, limits and task restrictions filled in.
func (a *Access) ConfigureAPI(c api.Config) api.Config {
	cfg := a.config
	c.Admin = a.admin
	c.Audit = a.audit
	c.Secrets = a.secrets
	c.Limits = api.Limits{
		PerSecond:         cfg.Limits.CallsPerSecond,
		Burst:             cfg.Limits.Burst,
		Concurrent:        cfg.Limits.Concurrent,
		FailuresPerMinute: cfg.Limits.AuthFailuresPerMinute,
	}
	c.AllowedWorkDirs = cfg.Tasks.Dirs
	c.UploadMiB = int64(cfg.Tasks.MaxUpload)
	c.CheckWebhook = endhook.Policy(cfg.Tasks.Webhooks).Check
	c.CheckVolumes = a.checkVolumes
	c.Accounts = a.Accounts
	c.Owners = a.Owners
	c.IsLocalScraper = a.isLocalScraper
	c.RunsAsServer = a.runsAsServer
	c.PrivateQueue = cfg.Queue.Private
	c.CanRunAsUsers = a.localUsers.ServerUID == 0
	c.UserTenantLimit = cfg.Auth.Users.LimitGPUs
	c.HasDefaultImage = hasDefaultImage(cfg)
	if a.oidc != nil {
		c.OIDC = a.oidc
	}
	if certs := cfg.Auth.Certificates; a.tls != nil {
		c.Certificate = auth.Certificates{
			TenantFrom: certs.TenantFrom,
			Groups:     auth.Groups{Admins: certs.Admins, Operators: certs.Operators, Viewers: certs.Viewers},
		}.Identify
	}
	return c
}

// Run periodically syncs the audit log until ctx is done.
func (a *Access) Run(ctx context.Context) {
	if a.audit != nil {
		a.audit.Run(ctx)
	}
}

// Close syncs and closes the audit log.
func (a *Access) Close() {
	if a.audit != nil {
		_ = a.audit.Close()
	}
}

// CheckListenAddr rejects a non-loopback address without TLS, unless server.insecure is set.
func (a *Access) CheckListenAddr(addr net.Addr) error {
	tcp, ok := addr.(*net.TCPAddr)
	switch {
	case !ok || tcp.IP.IsLoopback() || a.tls != nil:
		return nil
	case !a.config.Server.Insecure:
		return fmt.Errorf("%s is reachable from other machines, and without TLS tokens would be sent in clear text: set server.tls.cert and "+
			"server.tls.key, listen on 127.0.0.1 behind a proxy that terminates TLS, or pass --insecure (server.insecure) on a "+
			"trusted network", addr)
	}
	a.log.Warn("the API is reachable from other machines without TLS: tokens are sent in clear text unless a proxy terminates TLS",
		"address", addr.String())
	return nil
}

// ServerInfo returns the connection details that local clients read from the data directory.
func (a *Access) ServerInfo(addr net.Addr) datadir.Server {
	info := datadir.Server{URL: localURL(addr), PID: os.Getpid()}
	if a.tls != nil {
		info.URL = "https://" + strings.TrimPrefix(info.URL, "http://")
		info.Name = a.tls.Name()
		if abs, err := filepath.Abs(a.config.Server.TLS.Cert); err == nil {
			info.CA = abs // Local clients trust the server's own certificate.
		}
	}
	return info
}

// localURL returns the URL for clients on this machine.
func localURL(addr net.Addr) string {
	if a, ok := addr.(*net.TCPAddr); ok && a.IP.IsUnspecified() {
		return fmt.Sprintf("http://127.0.0.1:%d", a.Port)
	}
	return "http://" + addr.String()
}

// Serve serves srv on l, with TLS if it is configured.
func (a *Access) Serve(srv *http.Server, l net.Listener) error {
	if a.tls == nil {
		return srv.Serve(l)
	}
	// srv.TLSConfig is not used, because serving the Unix socket writes it concurrently.
	return srv.Serve(tls.NewListener(l, a.tls.Config()))
}
