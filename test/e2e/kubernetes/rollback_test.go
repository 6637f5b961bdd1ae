package kubernetes

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/site/kubernetes/controlplane"
	"github.com/gpupool/gpupool/internal/site/kubernetes/nodetest"
	"github.com/gpupool/gpupool/test/harness"
)

// TestKubernetesRestore runs the guide's commands for a backup, and for going back to it after an upgrade.
func TestKubernetesRestore(t *testing.T) {
	t.Parallel()
	c := newGuideCluster(t, controlplane.DefaultVersion())
	page, err := os.ReadFile("../../../docs/kubernetes.md")
	harness.Must(t, err)
	_, section, _ := strings.Cut(string(page), "\n## Upgrade and roll back\n")
	blocks := regexp.MustCompile("(?s)```sh\n(.*?)```").FindAllStringSubmatch(section, 2)
	dir := t.TempDir()
	follow := func(block int) {
		cmd := exec.CommandContext(c.ctx, "bash", "-ec", blocks[block][1])
		cmd.Dir, cmd.Env = dir, c.real.Helm().Env
		cmd.Env = append(cmd.Env, "OLD_IMAGE=gpupool", "PATH="+filepath.Dir(nodetest.Tool(t, "helm"))+":"+os.Getenv("PATH"))
		t.Log(harness.Run(cmd).OK(t))
	}
	addTenant := func(name string) {
		_, err := c.Client("http://"+c.Addr).PutTenant(c.ctx, name, apitype.TenantSpec{})
		harness.Must(t, err)
	}
	c.real.AddVolume(c.real.Nodes[0])
	c.helm("install", "gpupool", deployDir, "--create-namespace", "--set", "image=gpupool")
	c.connect()
	addTenant("earlier")
	follow(0)
	c.helm("upgrade", "gpupool", deployDir, "--set", "image=gpupool:2")
	c.kubectl("-n", "gpupool", "rollout", "status", "statefulset/gpupool")
	addTenant("later")
	follow(1)
	c.awaitImage("gpupool")
	c.until("the server is back", func() bool { return c.serverAddress(c.ctx) != "" })
	if tenants := c.MustRun("quota"); !strings.Contains(tenants, "earlier") || strings.Contains(tenants, "later") {
		t.Errorf("after the restore, the tenants are:\n%s", tenants)
	}
}
