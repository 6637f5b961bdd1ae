package kubernetes

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/site/kubernetes/controlplane"
	"github.com/gpupool/gpupool/test/harness"
)

// TestKubernetesRenderedChart applies the output of helm template, in which the uninstall hook is an ordinary Job.
// TestKubernetesHelm checks that the same Job does its work after helm uninstall.
func TestKubernetesRenderedChart(t *testing.T) {
	t.Parallel()
	c := newGuideCluster(t, controlplane.DefaultVersion())
	rendered := filepath.Join(t.TempDir(), "gpupool.yaml")
	text := c.helm("template", "gpupool", deployDir, "--set", "image=gpupool", "--set-json", `settings.tenants=[{"name": "research", "limit_gpus": 1}]`)
	harness.Must(t, os.WriteFile(rendered, []byte(text), 0o600))
	apply := func(flags ...string) {
		c.kubectl(append([]string{"apply", "-f", rendered}, flags...)...)
		c.until("the hook has run", func() bool { return c.jobHas("gpupool", "gpupool-cleanup", "Complete") })
		if !strings.Contains(c.kubectl("get", "mutatingwebhookconfigurations"), "zz-gpupool") {
			t.Fatalf("kubectl apply %v has removed the webhook", flags)
		}
	}
	c.real.AddVolume(c.real.Nodes[0])
	c.kubectl("create", "namespace", "gpupool")
	apply("--server-side")
	pool := c.connect()
	c.manageNamespace("research")
	stillRuns := c.startJob("first")
	c.job("research", "second", 1, 1, "true")
	c.until("the second Job is at the limit", func() bool { return c.task(pool, "Job/second").State == "queued" })

	for _, flags := range [][]string{{"--server-side"}, nil} {
		c.kubectl("-n", "gpupool", "delete", "job", "gpupool-cleanup") // It then runs again.
		apply(flags...)
		if _, gated := c.countPods("research"); gated != 1 || !stillRuns() {
			t.Fatalf("after kubectl apply %v, %d pods are gated, want 1; the first Job runs: %t", flags, gated, stillRuns())
		}
	}

	if said, code := c.gpupool("service", "remove", "--kubernetes", "--kubeconfig", c.Kubeconfig); code != 0 {
		t.Fatalf("service remove exited with %d: %s", code, said)
	}
	c.kubectl("delete", "-f", rendered, "--ignore-not-found")
	c.until("the second Job has run", func() bool { return c.jobHas("research", "second", "Complete") })
	c.checkNothingIsLeft()
}
