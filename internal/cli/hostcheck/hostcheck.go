// Package hostcheck connects gpupool doctor to the real machine, cluster, journal and server. Package doctor holds
// the checks, and links none of the server's code.
package hostcheck

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"strings"
	"time"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/cli/admin"
	"github.com/gpupool/gpupool/internal/cli/cmdenv"
	"github.com/gpupool/gpupool/internal/cli/doctor"
	"github.com/gpupool/gpupool/internal/journal/bolt"
	"github.com/gpupool/gpupool/internal/journal/redis"
	"github.com/gpupool/gpupool/internal/server/auth"
	"github.com/gpupool/gpupool/internal/server/config"
	"github.com/gpupool/gpupool/internal/server/datadir"
	"github.com/gpupool/gpupool/internal/server/storage"
	"github.com/gpupool/gpupool/internal/site/kubernetes"
)

// Examine implements gpupool doctor. It checks the Kubernetes cluster if one is configured or this is the server's
// pod, and otherwise this machine and its server.
// driverRoot is the prefix of /proc and /dev in tests.
func Examine(ctx context.Context, o admin.DoctorOptions, driverRoot string, probeGPUs func(context.Context) (doctor.Hardware, error)) (doctor.Report, error) {
	namespace, _ := os.ReadFile("/var/run/secrets/kubernetes.io/serviceaccount/namespace") // It exists only in a pod.
	if inServerPod := string(namespace) == "gpupool"; inServerPod || o.Config.Kubernetes.Serve {
		api, err := kubernetes.NewJSONClient(o.Config.Kubernetes.Kubeconfig)
		if err != nil {
			return doctor.Report{}, err
		}
		r := doctor.ExamineCluster(ctx, api, inServerPod)
		if k := o.Config.Kubernetes; k.SharedHome && !inServerPod {
			binary, _ := os.Executable() // Without a path, the check reports the binary as missing.
			r = doctor.ExamineHomes(ctx, api, doctor.SharedHome{
				Namespace: k.Namespace,
				Image:     k.Image,
				Binary:    binary,
				Listen:    o.Config.Server.Listen,
			}, r)
		}
		var server doctor.Server
		if check := serverCheck(o, &server); check != nil {
			_, _ = check(ctx) // The cluster's checks report a server that is down.
		}
		if inServerPod {
			r.AddServer(server)
		}
		if server.CredentialsRefused {
			r.AddRefusedCredentials()
		}
		return r, nil
	}
	data := o.Config.Server.Data
	system := doctor.Machine()
	if driverRoot != "" {
		system.FS = doctor.WithDriverFiles(system.FS, os.DirFS(driverRoot))
	}
	server := inspectServerConfig(ctx, o.Config)
	report := doctor.Examine(ctx, doctor.Options{
		System:   system,
		Hardware: probeGPUs,
		Data:     data,
		Listen:   o.Config.Server.Listen,
		Server:   serverCheck(o, &server),
		Journal:  readJournal,
		Redis:    redisCheck(o.Config.Journal),

		ExcludedGPUs: o.Config.NVIDIA.Exclude,
	})
	report.AddServer(server)
	return report, nil
}

// inspectServerConfig probes the OIDC issuer, if any, and reads the certificate.
func inspectServerConfig(ctx context.Context, c config.Config) doctor.Server {
	s := doctor.Server{Issuer: c.Auth.OIDC.Issuer}
	s.Namesake = namesake(c, "models")
	if pair, err := tls.LoadX509KeyPair(c.Server.TLS.Cert, c.Server.TLS.Key); err == nil && pair.Leaf != nil {
		s.CertificateExpires = pair.Leaf.NotAfter
	}
	if s.Issuer == "" {
		return s
	}
	issuer, err := auth.NewOIDC(auth.OIDCOptions{Issuer: s.Issuer, CA: c.Auth.OIDC.CA})
	s.IssuerErr = err
	if err == nil {
		provider, err := issuer.Provider(ctx)
		s.IssuerErr = err
		s.DeviceFlow = provider.DeviceURL != ""
	}
	return s
}

// serverCheck returns a health check for the named server, or else for the last server of the data directory, or else
// for the system-wide one. It returns nil if there is no server. The check stores in server what the answer says of
// the clock and the certificate.
func serverCheck(o admin.DoctorOptions, server *doctor.Server) func(context.Context) (string, error) {
	url, tlsFiles := cmp.Or(o.Server, os.Getenv("GPUPOOL_SERVER")), o.TLS
	socket := ""
	if path, ok := strings.CutPrefix(url, client.SocketPrefix); ok {
		socket = path
	}
	if url == "" {
		info, err := datadir.Find(o.Config.Server.Data)
		if err != nil && !o.OnlyItsServer {
			info = datadir.Server{URL: cmdenv.DefaultServer, Socket: datadir.FindSystemSocket()}
		}
		if err != nil && info.Socket == "" {
			return nil
		}
		url, socket = info.URL, info.Socket
		if tlsFiles.CA == "" {
			tlsFiles.CA, tlsFiles.Name = info.CA, info.Name
		}
	}
	return func(ctx context.Context) (string, error) {
		config, err := tlsFiles.Config()
		if err != nil {
			return url, err
		}
		transport := &http.Transport{Proxy: http.ProxyFromEnvironment, TLSClientConfig: config, DisableKeepAlives: true}
		target := url
		if socket != "" {
			transport.Proxy = nil
			transport.DialContext = client.BySocket(socket)
			target = "http://localhost"
		}
		ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
		defer cancel()
		if err := checkHealth(ctx, &http.Client{Transport: transport}, target, server); err != nil {
			return url, err
		}
		if o.FloorProblem != nil {
			server.FloorProblem = o.FloorProblem(ctx)
		}
		return url, nil
	}
}

// checkHealth requests /healthz from target, and stores in server what the answer's headers say.
func checkHealth(ctx context.Context, httpClient *http.Client, target string, server *doctor.Server) error {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, strings.TrimSuffix(target, "/")+"/healthz", nil) //nolint:gosec // the address is the caller's own
	if err != nil {
		return err
	}
	resp, err := httpClient.Do(req) //nolint:gosec // as above
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	server.CredentialsRefused = resp.Header.Get(apitype.HeaderCredentialsRefused) != ""
	if at, err := time.Parse(time.RFC3339, resp.Header.Get(apitype.HeaderCertificateExpires)); err == nil {
		server.CertificateExpires = at
	}
	body, err := io.ReadAll(io.LimitReader(resp.Body, 64))
	switch {
	case err != nil:
		return err
	case resp.StatusCode != http.StatusOK || strings.TrimSpace(string(body)) != "ok":
		return fmt.Errorf("expected ok, got %s: is it gpupool?", resp.Status)
	}
	return nil
}

// redisCheck returns a check of the shared journal's durability, or nil if the journal is a file.
func redisCheck(c config.Journal) func(context.Context) (string, []string, error) {
	if !c.Shared() {
		return nil
	}
	return func(ctx context.Context) (address string, risks []string, err error) {
		ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
		defer cancel()
		address = redis.Redact(c.URL)
		o := storage.RedisOptions(c)
		o.RefuseOpen = true
		j, err := redis.Open(ctx, o)
		if err != nil {
			return address, nil, explainUnfit(err)
		}
		defer j.Close()
		if err := redis.Check(ctx, o); redis.IsUnfit(err) { // Open lets pass what stops no server.
			return address, nil, explainUnfit(err)
		}
		risks, err = j.Risks(ctx)
		return address, risks, err
	}
}

// explainUnfit converts a verdict on Redis for doctor, and leaves any other error as it is.
func explainUnfit(err error) error {
	if !redis.IsUnfit(err) {
		return err
	}
	fix := []string{"redis-cli config set requirepass PASSWORD"}
	if errors.Is(err, redis.ErrForgetful) {
		fix = []string{"redis-cli config set appendonly yes maxmemory-policy noeviction", "redis-cli config rewrite"}
	}
	return doctor.UnfitRedisError{Reason: err.Error(), Fix: fix, Tolerated: errors.Is(err, redis.ErrTolerated)}
}

// readJournal checks that a whole journal can be read. It changes nothing.
func readJournal(ctx context.Context, path string) error {
	if _, err := os.Stat(path); err != nil {
		return err
	}
	j, err := bolt.Open(path, bolt.Options{ReadOnly: true})
	if err != nil {
		return err
	}
	defer j.Close()
	discard := func(uint64, []byte) error { return nil }
	return j.Load(ctx, discard, discard)
}
