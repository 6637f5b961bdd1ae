package kubernetes

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/internal/site/kubernetes/nodetest"
	"github.com/gpupool/gpupool/test/harness"
)

// TestKubernetesRay runs a local driver with workers in pods. Ray must retry a preempted worker's tasks without
// counting a failure, and an idle worker must be released before the driver ends.
func TestKubernetesRay(t *testing.T) {
	t.Parallel()
	ray := hosttest.Ray(t)
	c := newNodeCluster(t, nodetest.Options{Nodes: 1, GPUs: 1, Mounts: pythonMounts(t, filepath.Join(ray, "python3"))})
	pool := c.install("queue: {min_runtime: 0s}")
	c.awaitGPUs(pool, 1)
	dir := c.real.Scratch
	stubborn, err := os.ReadFile("../../../testdata/ray/stubborn.py")
	harness.Must(t, err)
	script := strings.Replace(string(stubborn), "raise SystemExit", "while ray.cluster_resources().get('GPU'):\n    time.sleep(0.1)\nraise SystemExit", 1)
	harness.Must(t, os.WriteFile(filepath.Join(dir, "script.py"), []byte(script), 0o600))
	// On a busy machine Ray names a deadline that is a moment later than the one it keeps.
	late := "import time\nnow = time.time\ntime.time = lambda: now() + 0.3\n"
	harness.Must(t, os.WriteFile(filepath.Join(dir, "sitecustomize.py"), []byte(late), 0o600))

	path := "PATH=" + ray + string(os.PathListSeparator) + os.Getenv("PATH")
	argv := append(c.real.Enter(), harness.Binary(t), "--data", c.Data, "ray", "run", "--image", nodetest.Python, "-e", "PATH="+ray+":/usr/bin:/bin",
		"-e", "PYTHONPATH="+dir, "-e", "RAY_GRACEFUL_SHUTDOWN_DRAIN_TIMEOUT_S=8", "--grace", "1m", "--idle", "10s", "python3", "script.py")
	cmd := exec.CommandContext(c.ctx, argv[0], argv[1:]...)
	said := &harness.Buffer{}
	cmd.Dir, cmd.Stdout, cmd.Stderr = dir, said, said
	cmd.Env = append(os.Environ(), path, "RAY_ADDRESS=", "RAY_AUTH_TOKEN=", "RAY_USAGE_STATS_ENABLED=0")
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("the script said:\n%s", said.String())
		}
	})
	harness.Must(t, cmd.Start())
	ended := make(chan error, 1)
	go func() { ended <- cmd.Wait() }()
	c.until("the task has begun", func() bool {
		_, err := os.Stat(filepath.Join(dir, "began"))
		return err == nil || len(ended) > 0
	})
	for x, err := range pool.Tasks(c.ctx, client.TaskQuery{States: []string{"running"}}) {
		harness.Must(t, err)
		_, err = pool.Act(c.ctx, x.ID, "preempt")
		harness.Must(t, err)
	}
	if err := <-ended; err == nil || err.Error() != "exit status 7" || !strings.Contains(said.String(), "all done") {
		t.Errorf("the script ended with %v", err)
	}
	c.until("nothing is left", func() bool {
		active, err := client.All(pool.Tasks(c.ctx, client.TaskQuery{States: []string{"active"}}))
		harness.Must(t, err)
		return len(active) == 0
	})
}
