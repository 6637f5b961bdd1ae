package kubernetes

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/site/kubernetes/controlplane"
	"github.com/gpupool/gpupool/internal/site/kubernetes/nodetest"
	"github.com/gpupool/gpupool/test/harness"
)

// follow runs a block of commands, counted from 0, of a section of the guide.
func (c guideCluster) follow(heading string, block int, env ...string) {
	c.T.Helper()
	page, err := os.ReadFile("../../../docs/kubernetes.md")
	harness.Must(c.T, err)
	_, section, _ := strings.Cut(string(page), "\n"+heading+"\n")
	commands := regexp.MustCompile("(?s)```sh\n(.*?)```").FindAllStringSubmatch(section, block+1)[block][1]
	chart, err := filepath.Abs(deployDir)
	harness.Must(c.T, err)
	cmd := exec.CommandContext(c.ctx, "bash", "-ec", strings.ReplaceAll(commands, "deploy/kubernetes", chart))
	cmd.Dir = c.T.TempDir()
	cmd.Env = slices.Concat(c.real.Helm().Env, env, []string{"PATH=" + filepath.Dir(nodetest.Tool(c.T, "helm")) + ":" + os.Getenv("PATH")})
	c.T.Log(harness.Run(cmd).OK(c.T))
}

// startJob starts a Job in the namespace research. The result reports whether it still runs in its first pod.
func (c guideCluster) startJob(name string) (stillRuns func() bool) {
	running := func() string {
		for _, p := range c.pods("research") {
			if strings.HasPrefix(p.Metadata.Name, name+"-") && p.Status.Phase == "Running" {
				return p.Metadata.UID
			}
		}
		return ""
	}
	c.job("research", name, 1, 1, "sleep", "9999")
	c.until("the Job "+name+" runs", func() bool { return running() != "" })
	uid := running()
	return func() bool { return running() == uid }
}

// TestKubernetesRestore runs the guide's commands for a backup, and for going back to it after an upgrade.
func TestKubernetesRestore(t *testing.T) {
	t.Parallel()
	c := newGuideCluster(t, controlplane.DefaultVersion())
	follow := func(block int) { c.follow("## Upgrade and roll back", block, "OLD_IMAGE=gpupool") }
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
	c.manageNamespace("research")
	stillRuns := c.startJob("later")
	follow(1)
	c.awaitImage("gpupool")
	c.until("the server is back", func() bool { return c.serverAddress(c.ctx) != "" })
	if tenants := c.MustRun("quota"); !strings.Contains(tenants, "earlier") || strings.Contains(tenants, "later") {
		t.Errorf("after the restore, the tenants are:\n%s", tenants)
	}
	c.until("the Job that is newer than the backup has a task", func() bool { return c.task(c.Client("http://"+c.Addr), "Job/later").State == "running" })
	if !stillRuns() {
		t.Error("the restore ended a Job that had started after the backup")
	}
}
