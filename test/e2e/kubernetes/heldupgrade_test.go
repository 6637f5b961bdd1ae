package kubernetes

import (
	"slices"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/site/kubernetes/controlplane"
	"github.com/gpupool/gpupool/internal/site/kubernetes/nodetest"
	"github.com/gpupool/gpupool/test/harness"
)

// release014 is the commit of 0.14.0.
const release014 = "49776399"

// TestKubernetesChartUpgradeWithSuspendedJobs upgrades the chart under Jobs that 0.14.0 has suspended, and rolls it back under
// Jobs that this release has held.
func TestKubernetesChartUpgradeWithSuspendedJobs(t *testing.T) {
	t.Parallel()
	const guide = "## Upgrade and roll back"
	c := newGuideCluster(t, controlplane.DefaultVersion())
	c.real.AddVolume(c.real.Nodes[0])
	c.helm("install", "gpupool", c.buildRelease(release014), "--create-namespace", "--set", "image="+nodetest.OldGpupool)
	c.connect()
	c.manageNamespace("research")
	apply := func(name string, suspend bool) error {
		pod, labels := template(4, "sleep", "9999"), object{"app": name}
		if pod["restartPolicy"] = "Never"; suspend {
			labels[kueuePrefix+"queue-name"] = "main"
		}
		_, err := c.Call(c.ctx, "PATCH", "/apis/batch/v1/namespaces/research/jobs/"+name+"?fieldManager=gitops&force=false", object{
			"apiVersion": "batch/v1", "kind": "Job", "metadata": object{"name": name, "labels": labels},
			"spec": object{"suspend": suspend, "activeDeadlineSeconds": 3600, "template": object{"spec": pod}},
		})
		return err
	}
	x := &team{realCluster: c.realCluster, name: "research"}
	harness.Must(t, apply("running", true))
	x.awaitRunning("running", 1)
	for _, job := range []string{"old", "kept"} {
		harness.Must(t, apply(job, false))
		x.awaitSuspended(job)
	}
	c.kubectl("-n", "research", "annotate", "job", "kept", "gpupool.dev/suspended-")
	if err := apply("old", false); err == nil || !strings.Contains(err.Error(), "conflict") {
		t.Fatalf("0.14.0 was expected to own the suspend field: %v", err)
	}
	before := []int64{x.read("running").Generation, x.read("old").Generation}

	c.follow(guide, 0)
	c.helm("upgrade", "gpupool", deployDir, "--set", "image="+nodetest.Gpupool, "--wait")
	c.until("the syncs succeed", func() bool { return apply("old", false) == nil && apply("running", true) == nil })
	for _, job := range []string{"held", "paused"} {
		harness.Must(t, apply(job, false))
		x.awaitSuspended(job)
	}
	c.kubectl("-n", "research", "annotate", "job", "paused", "gpupool.dev/paused=true")

	c.follow(guide, 1, "OLD_IMAGE="+nodetest.OldGpupool)
	c.awaitImage(nodetest.OldGpupool)
	if after := []int64{x.read("running").Generation, x.read("old").Generation}; !slices.Equal(after, before) {
		t.Errorf("the running and the queued Job have changed from generations %v to %v", before, after)
	}
	for _, turn := range [][2]string{{"running", "old"}, {"old", "held"}} {
		x.remove(x.path(turn[0]))
		x.awaitRunning(turn[1], 1)
	}
	if !x.isSuspended("kept") || !x.isSuspended("paused") {
		t.Error("a Job that its user has paused was resumed")
	}
}
