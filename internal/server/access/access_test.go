package access

import (
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/server/api"
	"github.com/gpupool/gpupool/internal/server/auth"
	"github.com/gpupool/gpupool/internal/server/config"
	"github.com/gpupool/gpupool/internal/server/datadir"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func tempFile(t *testing.T, name, content string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), name)
	must(t, os.WriteFile(path, []byte(content), 0o600))
	return path
}

// openAccess opens a new data directory with the given configuration file.
func openAccess(t *testing.T, yaml string) *Access {
	t.Helper()
	c, err := config.Parse("config.yaml", []byte(yaml))
	must(t, err)
	c.Server.Data = t.TempDir()
	a, err := Open(c, slog.New(slog.DiscardHandler))
	must(t, err)
	t.Cleanup(a.Close)
	return a
}

// tlsYAML configures httptest's certificate, which is for example.com.
func tlsYAML(t *testing.T) string {
	t.Helper()
	srv := httptest.NewTLSServer(nil)
	srv.Close()
	pair := srv.TLS.Certificates[0]
	der, err := x509.MarshalPKCS8PrivateKey(pair.PrivateKey)
	must(t, err)
	cert := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: pair.Certificate[0]})
	key := pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der})
	return fmt.Sprintf("server: {tls: {cert: %q, key: %[1]q}}\n", tempFile(t, "tls.pem", string(cert)+string(key)))
}

func TestOptionalFeatures(t *testing.T) {
	for yaml, want := range map[string]bool{
		"audit: {keep: false}": false,
		tlsYAML(t) + `auth: {oidc: {issuer: "https://login.example.org"}}`: true,
	} {
		c := openAccess(t, yaml).ConfigureAPI(api.Config{})
		if (c.Audit != nil) != want || (c.OIDC != nil) != want || (c.Certificate != nil) != want {
			t.Errorf("%s: audit %t, OIDC %t, certificates %t", yaml, c.Audit != nil, c.OIDC != nil, c.Certificate != nil)
		}
	}
}

func TestListenAddress(t *testing.T) {
	for _, c := range []struct {
		yaml, ip  string
		allowed   bool
		url, name string
	}{
		{"", "::1", true, "http://[::1]:8470", ""},
		{"", "0.0.0.0", false, "http://127.0.0.1:8470", ""},
		{"server: {insecure: true}", "192.0.2.1", true, "http://192.0.2.1:8470", ""},
		{tlsYAML(t), "0.0.0.0", true, "https://127.0.0.1:8470", "example.com"},
	} {
		a, addr := openAccess(t, c.yaml), &net.TCPAddr{IP: net.ParseIP(c.ip), Port: 8470}
		if err, info := a.CheckListenAddr(addr), a.ServerInfo(addr); (err == nil) != c.allowed || info.URL != c.url || info.Name != c.name {
			t.Errorf("%+v: got %+v, %v", c, info, err)
		}
	}
}

func TestOnlyLocalAdminsGetTheToken(t *testing.T) {
	a := openAccess(t, "")
	token, err := a.admin.token()
	must(t, err)
	for _, c := range []struct {
		role       work.Role
		sent, want string
	}{
		{work.RoleAdmin, "", "Bearer " + token},
		{work.RoleAdmin, "Bearer own", "Bearer own"},
		{work.RoleTenant, "", ""},
	} {
		ctx := auth.WithPeer(t.Context(), func() (auth.Identity, error) { return auth.Identity{Role: c.role}, nil })
		r := httptest.NewRequestWithContext(ctx, http.MethodGet, "/", nil)
		r.Header.Set("Authorization", c.sent)
		a.InjectAdminToken(http.HandlerFunc(func(_ http.ResponseWriter, forwarded *http.Request) { r = forwarded })).ServeHTTP(nil, r)
		if _, hasPeer, _ := auth.PeerIdentity(r.Context()); hasPeer || r.Header.Get("Authorization") != c.want {
			t.Errorf("%+v: forwarded %v, with a peer: %t", c, r.Header, hasPeer)
		}
	}
}

func TestAdminCredentialOverridesFile(t *testing.T) {
	t.Setenv("CREDENTIALS_DIRECTORY", filepath.Dir(tempFile(t, datadir.AdminToken, "credential")))
	a, err := openAdminFile(tempFile(t, datadir.AdminToken, "file"))
	must(t, err)
	if _, err := a.Rotate(time.Now()); err == nil {
		t.Error("a credential was rotated")
	}
	if got := a.Hashes(time.Now()); !slices.Equal(got, []string{api.HashToken("credential")}) {
		t.Errorf("got %q, want only the credential's hash", got)
	}
}

func TestRaisedAuditLogGetsMoreOfItsDisk(t *testing.T) {
	c := config.Default().Audit
	byDefault := auditQuarters(c)
	c.Files++
	if raised := auditQuarters(c); byDefault != 1 || raised != 3 {
		t.Errorf("got %d quarters by default and %d when raised, want 1 and 3", byDefault, raised)
	}
}

func TestCheckReadsTheTokenFiles(t *testing.T) {
	for _, name := range []string{datadir.AdminToken, datadir.MetricsToken} {
		for content, isRefused := range map[string]bool{"short\n": true, "gpa_0123456789abcdef": true, "gpa_0123456789abcdef\n": false} {
			var c config.Config
			c.Server.Listen, c.Server.Data = "127.0.0.1:0", filepath.Dir(tempFile(t, name, content))
			t.Setenv("CREDENTIALS_DIRECTORY", "")
			if err := Check(c); (err != nil) != isRefused {
				t.Errorf("%s with %q: got %v, want an error: %t", name, content, err, isRefused)
			}
			if files, _ := os.ReadDir(c.Server.Data); len(files) != 1 {
				t.Errorf("the check has made a token: %v", files)
			}
			t.Setenv("CREDENTIALS_DIRECTORY", filepath.Dir(tempFile(t, name, "credential")))
			must(t, Check(c)) // The server would not read the file.
		}
	}
}

// The server may run as another user. A directory in the file's place is unreadable for root too.
func TestCheckSkipsAnUnreadableTokenFile(t *testing.T) {
	var c config.Config
	c.Server.Listen, c.Server.Data = "127.0.0.1:0", t.TempDir()
	must(t, os.Mkdir(c.DataPath(datadir.AdminToken), 0o700))
	must(t, Check(c))
}
