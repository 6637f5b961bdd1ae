package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/server/config"
	"github.com/gpupool/gpupool/internal/server/storage"
	"github.com/gpupool/gpupool/test/harness"
)

// A second replica needs shared settings, and advertises its pod's address.
func TestReplica(t *testing.T) {
	secret := t.TempDir()
	t.Setenv("CREDENTIALS_DIRECTORY", secret)
	t.Setenv("KUBERNETES_SERVICE_HOST", "10.43.0.1")
	t.Setenv("POD_IP", "fd00::7")
	var c config.Config
	c.Kubernetes.Serve, c.Server.Listen = true, "0.0.0.0:8470"
	t.Setenv("HOSTNAME", "gpupool-0")
	harness.Must(t, configureReplica(&c))

	t.Setenv("HOSTNAME", "gpupool-1")
	refused := func(why string) {
		t.Helper()
		if err := configureReplica(&c); err == nil || !strings.Contains(err.Error(), why) {
			t.Errorf("wanted %q, got %v", why, err)
		}
	}
	give := func(name, text string) {
		harness.Must(t, os.WriteFile(filepath.Join(secret, name), []byte(text), 0o600))
	}
	refused("lacks journal.url")
	c.Journal.URL = "redis://redis:6379"
	refused("lacks the file installation")
	give("installation", "our pool")
	refused("letters and digits")
	give("installation", "0a1b2c3d\n")
	refused("lacks the file admin.token")
	give("admin.token", "0123")
	refused("must begin with gpa_")
	give("admin.token", "gpa_0123456789abcdef")
	harness.Must(t, configureReplica(&c))
	if c.Journal.Advertise != "http://[fd00::7]:8470" {
		t.Errorf("advertised address = %q", c.Journal.Advertise)
	}

	c.Server.Data = t.TempDir()
	if site, err := storage.SiteID(c); err != nil || site != "kubernetes:0a1b2c3d" {
		t.Errorf("SiteID = %q, %v", site, err)
	}
	c.Kubernetes.SharedHome = true
	if site, _ := storage.SiteID(c); strings.HasPrefix(site, "kubernetes:") {
		t.Error("with shared homes, a server without the tasks' environments can become leader")
	}
}
