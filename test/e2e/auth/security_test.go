package auth

import (
	"bytes"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"io/fs"
	"maps"
	"math/big"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/go-jose/go-jose/v4"
	"github.com/go-jose/go-jose/v4/jwt"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/server/datadir"
	"github.com/gpupool/gpupool/test/harness"
)

// signer is a CA that writes its certificates to a directory.
type signer struct {
	t    *testing.T
	dir  string
	cert *x509.Certificate
	key  *ecdsa.PrivateKey
}

func newSigner(t *testing.T, dir string) *signer {
	s := &signer{t: t, dir: dir}
	s.cert, s.key = s.sign("ca", x509.Certificate{Subject: pkix.Name{CommonName: "test CA"}, IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign})
	return s
}

// sign writes NAME.crt and NAME.key. The first certificate is self-signed.
func (s *signer) sign(name string, c x509.Certificate) (*x509.Certificate, *ecdsa.PrivateKey) {
	s.t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	harness.Must(s.t, err)
	c.SerialNumber, err = rand.Int(rand.Reader, big.NewInt(1<<60))
	harness.Must(s.t, err)
	c.NotBefore, c.NotAfter = time.Now().Add(-time.Hour), time.Now().Add(time.Hour)
	parent, by := s.cert, s.key
	if parent == nil {
		parent, by = &c, key
	}
	der, err := x509.CreateCertificate(rand.Reader, &c, parent, key.Public(), by)
	harness.Must(s.t, err)
	pkcs8, err := x509.MarshalPKCS8PrivateKey(key)
	harness.Must(s.t, err)
	for file, block := range map[string]*pem.Block{".key": {Type: "PRIVATE KEY", Bytes: pkcs8}, ".crt": {Type: "CERTIFICATE", Bytes: der}} {
		harness.Must(s.t, os.WriteFile(s.file(name+".new"), pem.EncodeToMemory(block), 0o600))
		harness.Must(s.t, os.Rename(s.file(name+".new"), s.file(name+file)))
	}
	cert, err := x509.ParseCertificate(der)
	harness.Must(s.t, err)
	return cert, key
}

func (s *signer) file(name string) string { return filepath.Join(s.dir, name) }

// newIssuer starts an OIDC issuer. sign returns a JWT with the given claims.
func newIssuer(t *testing.T) (url string, sign func(claims map[string]any) string) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	harness.Must(t, err)
	var srv *httptest.Server
	srv = httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/keys" {
			json.NewEncoder(w).Encode(jose.JSONWebKeySet{Keys: []jose.JSONWebKey{{Key: key.Public(), KeyID: "1", Algorithm: "ES256", Use: "sig"}}}) //nolint:errcheck // the caller sees it
			return
		}
		fmt.Fprintf(w, `{"issuer":%q,"jwks_uri":%q,"authorization_endpoint":"x","token_endpoint":"x","id_token_signing_alg_values_supported":["ES256"]}`, srv.URL, srv.URL+"/keys")
	}))
	t.Cleanup(srv.Close)
	by, err := jose.NewSigner(jose.SigningKey{Algorithm: jose.ES256, Key: jose.JSONWebKey{Key: key, KeyID: "1"}}, nil)
	harness.Must(t, err)
	return srv.URL, func(claims map[string]any) string {
		all := map[string]any{"iss": srv.URL, "aud": "gpupool", "sub": "ann-17", "exp": time.Now().Add(time.Hour).Unix()}
		maps.Copy(all, claims)
		text, err := jwt.Signed(by).Claims(all).Serialize()
		harness.Must(t, err)
		return text
	}
}

// awaitEnd waits for a task's end.
func awaitEnd(s *harness.Server, id string) apitype.Task {
	s.T.Helper()
	var shown apitype.Explanation
	harness.Until(s.T.Context(), s.T, "task "+id+" has ended", func() bool {
		harness.Must(s.T, json.Unmarshal([]byte(s.MustRun("show", id, "-o", "json")), &shown))
		return shown.Task.Ended != nil
	})
	return shown.Task
}

// startTLSServer starts a server with TLS, client certificates and an issuer.
func startTLSServer(t *testing.T) (s *harness.Server, ca *signer, sign func(map[string]any) string) {
	dir := t.TempDir()
	ca = newSigner(t, dir)
	ca.sign("server", x509.Certificate{Subject: pkix.Name{CommonName: "gpupool"}, DNSNames: []string{"gpupool.example.org"}})
	issuer, sign := newIssuer(t)
	config := filepath.Join(dir, "gpupool.yaml")
	harness.Must(t, os.WriteFile(config, fmt.Appendf(nil, `server:
  tls: {cert: %[1]s/server.crt, key: %[1]s/server.key, client_ca: %[1]s/ca.crt}
auth:
  oidc: {issuer: %[2]s, operators: [gpu-ops]}
  certificates: {tenant_from: cn, viewers: ["ou=boards"]}
tasks:
  dirs: [%[1]s/allowed]
`, dir, issuer), 0o600))
	harness.Must(t, os.Mkdir(filepath.Join(dir, "allowed"), 0o700))
	s = &harness.Server{T: t, Data: filepath.Join(dir, "data"), Flags: []string{"--fake", "1x2xH100-80GB", "--config", config}}
	s.Start()
	s.WaitURL(t.Context())
	s.MustRun("tenants", "create", "ann")
	return s, ca, sign
}

// The CLI finds a TLS server through its data directory, and authenticates by token, OIDC or client certificate.
// The server reloads its certificate without a restart, and refuses plain HTTP.
func TestSecureServer(t *testing.T) {
	t.Parallel()
	s, ca, sign := startTLSServer(t)
	if out := s.MustRun("tokens"); !strings.Contains(out, " ann ") {
		t.Errorf("the admin token over TLS: %s", out)
	}
	for who, claims := range map[string]map[string]any{"tenant ann": {"gpupool_tenant": "ann"}, "an operator": {"groups": []string{"gpu-ops"}}} {
		token := "GPUPOOL_TOKEN=" + sign(claims)
		s.RunEnv([]string{token}, "ps").OK(t)
		if out := s.RunEnv([]string{token}, "tokens"); out.Stdout != "" {
			t.Errorf("%s by OIDC lists others' tokens: %s", who, out)
		}
		if out := s.RunEnv([]string{token}, "audit"); out.Code == 0 || !strings.Contains(out.Output(), who) {
			t.Errorf("%s by OIDC reads the audit log: %s", who, out)
		}
	}
	if out := s.RunEnv([]string{"GPUPOOL_TOKEN=" + sign(map[string]any{"gpupool_tenant": "nobody"})}, "ps"); out.Code == 0 || !strings.Contains(out.Output(), "tenant does not exist") {
		t.Errorf("unknown tenant: %s", out)
	}
	if out := s.RunEnv([]string{"GPUPOOL_TOKEN=" + sign(map[string]any{"gpupool_tenant": "ann", "aud": "other"})}, "ps"); out.Code == 0 || !strings.Contains(out.Output(), "audience") {
		t.Errorf("token for another audience: %s", out)
	}
	for name, c := range map[string]pkix.Name{"ann": {CommonName: "ann"}, "boards": {CommonName: "", OrganizationalUnit: []string{"boards"}}} {
		ca.sign(name, x509.Certificate{Subject: c, ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}})
		env := []string{"GPUPOOL_CERT=" + ca.file(name+".crt"), "GPUPOOL_KEY=" + ca.file(name+".key")}
		s.RunEnv(env, "ps").OK(t)
		if out := s.RunEnv(env, "gpus", "cordon", "0"); out.Code == 0 || !strings.Contains(out.Output(), "only an operator") {
			t.Errorf("the certificate of %s may cordon a GPU: %s", name, out)
		}
	}
	stranger := newSigner(t, t.TempDir())
	stranger.sign("ann", x509.Certificate{Subject: pkix.Name{CommonName: "ann"}, ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}})
	if out := s.RunEnv([]string{"GPUPOOL_CERT=" + stranger.file("ann.crt"), "GPUPOOL_KEY=" + stranger.file("ann.key")}, "ps"); out.Code == 0 {
		t.Errorf("a certificate of an unknown CA is accepted: %s", out)
	}
	address := strings.TrimPrefix(s.WaitURL(t.Context()), "https://")
	if resp, err := http.Get("http://" + address + "/healthz"); err == nil {
		resp.Body.Close()
		if resp.StatusCode == http.StatusOK {
			t.Error("it answers without TLS")
		}
	}
	serial := func() string {
		c, err := tls.Dial("tcp", address, &tls.Config{RootCAs: certPool(ca), ServerName: "gpupool.example.org"})
		harness.Must(t, err)
		defer c.Close()
		return c.ConnectionState().PeerCertificates[0].SerialNumber.String()
	}
	before := serial()
	ca.sign("server", x509.Certificate{Subject: pkix.Name{CommonName: "gpupool"}, DNSNames: []string{"gpupool.example.org"}})
	harness.Until(t.Context(), t, "the new certificate is served", func() bool { return serial() != before })
	s.MustRun("ps")
	if out := s.Run("doctor", "-o", "json").Output(); !strings.Contains(out, "https://") || strings.Contains(out, "x509") {
		t.Errorf("doctor does not reach a server with TLS:\n%s", out)
	}
}

func certPool(s *signer) *x509.CertPool {
	p := x509.NewCertPool()
	p.AddCert(s.cert)
	return p
}

// A secret reaches the task's environment, and appears in no command line, log or other file of the data
// directory.
func TestSecretsOnTheMachine(t *testing.T) {
	t.Parallel()
	s, ca, _ := startTLSServer(t)
	const value = "correct-horse-battery-staple"
	set := s.Command(t.Context(), "secrets", "set", "--tenant", "ann", "KEY")
	set.Stdin = strings.NewReader(value + "\n")
	harness.Run(set).OK(t)
	if out := s.MustRun("secrets", "--tenant", "ann"); strings.TrimSpace(out) != "KEY" {
		t.Errorf("listed: %s", out)
	}
	// The task prints the secret backwards, and keeps running while its processes are inspected.
	s.MustRun("run", "-d", "--tenant", "ann", "--secret", "KEY", "--gpus", "1/7", "--dir", ca.file("allowed"), "--", "sh", "-c", `printf %s "$KEY" | rev; echo; while ! test -e go; do sleep 0.05; done`)
	harness.Until(t.Context(), t, "the task has seen the secret", func() bool { return strings.Contains(s.Run("logs", "1").Stdout, "elpats-yrettab") })
	all, err := filepath.Glob("/proc/[0-9]*/cmdline")
	harness.Must(t, err)
	for _, p := range all {
		if b, err := os.ReadFile(p); err == nil && bytes.Contains(b, []byte(value)) {
			t.Errorf("ps shows it: %q", b)
		}
	}
	harness.Must(t, os.WriteFile(filepath.Join(ca.file("allowed"), "go"), nil, 0o600))
	if x := awaitEnd(s, "1"); x.State != "succeeded" {
		t.Errorf("task 1 %s: %s", x.State, x.Reason.Message)
	}
	token := strings.TrimSpace(s.MustRun("tokens", "create", "--tenant", "ann", "-o", "json"))
	var made apitype.NewToken
	harness.Must(t, json.Unmarshal([]byte(token), &made))
	s.RunEnv([]string{"GPUPOOL_TOKEN=" + made.Token}, "ps").OK(t)
	found := map[string]bool{}
	harness.Must(t, filepath.WalkDir(s.Data, func(path string, d fs.DirEntry, err error) error {
		if err != nil || !d.Type().IsRegular() {
			return err
		}
		b, err := os.ReadFile(path)
		if bytes.Contains(b, []byte(value)) || bytes.Contains(b, []byte(made.Token)) {
			rel, _ := filepath.Rel(s.Data, path)
			found[rel] = true
		}
		if info, err := d.Info(); err == nil && info.Mode().Perm()&0o077 != 0 {
			if rel, _ := filepath.Rel(s.Data, path); strings.HasPrefix(rel, "secrets") || strings.HasPrefix(rel, "audit") || strings.HasSuffix(rel, ".token") {
				t.Errorf("others may read %s: %s", rel, info.Mode())
			}
		}
		return err
	}))
	if !found["secrets/ann/KEY"] || len(found) != 1 {
		t.Errorf("the value, or a token, is in %v, want it in secrets/ann/KEY alone", found)
	}
	if out := s.Log.String() + s.MustRun("audit", "-o", "json"); strings.Contains(out, value) || strings.Contains(out, made.Token) {
		t.Errorf("it is in the log, the audit log or the events: %s", out)
	}
	// A symlink must not lead out of the allowed directories.
	harness.Must(t, os.Symlink("/", ca.file("allowed/out")))
	s.Run("run", "-d", "--tenant", "ann", "--gpus", "1/7", "--dir", ca.file("allowed/out"), "--", "true") // Refused or not, it must not run.
	if x := awaitEnd(s, "2"); x.State != "failed" {
		t.Errorf("a task ran outside the allowed directories: it %s", x.State)
	}
	if out := s.Run("logs", "2").Output(); !strings.Contains(out, "not allowed for tasks") {
		t.Errorf("it failed for another reason: %s", out)
	}
}

// Rotation rewrites the admin token's file. The old token stays valid for the overlap, also across a restart.
func TestAdminTokenRotates(t *testing.T) {
	t.Parallel()
	s, _, _ := startTLSServer(t)
	first := s.Token()
	s.MustRun("tokens", "rotate", "admin", "--overlap", "1h")
	second := s.Token()
	s.MustRun("tokens")
	s.RunEnv([]string{"GPUPOOL_TOKEN=" + first}, "tokens").OK(t)
	s.StopWith(syscall.SIGKILL)
	harness.Must(t, os.Remove(filepath.Join(s.Data, datadir.ServerFile)))
	s.Start()
	s.WaitURL(t.Context())
	s.RunEnv([]string{"GPUPOOL_TOKEN=" + first}, "tokens").OK(t)
	s.MustRun("tokens", "rotate", "admin", "--overlap", "0s")
	for _, old := range []string{first, second} {
		if out := s.RunEnv([]string{"GPUPOOL_TOKEN=" + old}, "ps"); out.Code == 0 {
			t.Errorf("a token is still valid after its overlap: %s", out)
		}
	}
	s.MustRun("ps")
	if out := s.MustRun("audit", "-o", "json"); !strings.Contains(out, `"operation":"rotate-token"`) || strings.Contains(out, s.Token()) {
		t.Errorf("the audit log: %s", out)
	}
}

// Listening on a public address without TLS requires --insecure.
func TestPlainHTTPNeedsInsecure(t *testing.T) {
	t.Parallel()
	data := t.TempDir()
	s := &harness.Server{T: t, Data: data, GPUs: "1x1xH100-80GB", Addr: "0.0.0.0:0"}
	if out := s.Run("serve", "--fake", s.GPUs, "--listen", s.Addr); out.Code == 0 || !strings.Contains(out.Output(), "--insecure") {
		t.Errorf("it serves plain HTTP without --insecure: %s", out)
	}
	s.Flags = []string{"--insecure"}
	s.Start()
	s.WaitURL(t.Context())
}
