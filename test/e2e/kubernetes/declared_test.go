package kubernetes

import (
	"net/http"
	"os"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"testing"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/runtime"

	"github.com/gpupool/gpupool/internal/site/kubernetes/nodetest"
	"github.com/gpupool/gpupool/test/harness"
)

// TestKubernetesDeclaredModelProblem checks the event and the chart's test. The cluster has no kubelet, so the command of
// the test's pod runs beside the server, under the same account.
func TestKubernetesDeclaredModelProblem(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 1)
	c.Ready(c.ctx)
	chart, err := exec.CommandContext(c.ctx, nodetest.Tool(t, "helm"), "template", "gpupool", deployDir, "-n", "gpupool").Output()
	harness.Must(t, err)
	rendered := map[string]object{}
	objects(t, string(chart), rendered)
	_, err = c.Call(c.ctx, http.MethodPost, "/api/v1/namespaces/gpupool/pods?dryRun=All&fieldValidation=Strict", rendered["Pod gpupool-test"])
	harness.Must(t, err)
	var pod corev1.Pod
	harness.Must(t, runtime.DefaultUnstructuredConverter.FromUnstructured(rendered["Pod gpupool-test"], &pod))
	env := slices.Clone(c.Env)
	for _, variable := range pod.Spec.Containers[0].Env {
		env = append(env, variable.Name+"="+variable.Value)
	}
	settings := c.Flags[slices.Index(c.Flags, "--config")+1]
	upgradeAndTest := func(models string) harness.Result {
		harness.Must(t, os.WriteFile(settings, []byte("models: "+models+"\n"), 0o600))
		c.Signal(syscall.SIGHUP)
		return c.RunEnv(env, pod.Spec.Containers[0].Args[0], settings)
	}

	got := upgradeAndTest("[{name: locked, image: vllm, command: [serve], secrets: [ABSENT]}]")
	if got.Code != 1 || !strings.Contains(got.Stderr, "model locked: ") || !strings.Contains(got.Stderr, "ABSENT") {
		t.Errorf("a model lacks its secret, and the test says: %s", got)
	}
	t.Log(got)
	c.until("an event names the problem", func() bool {
		text, err := c.Call(c.ctx, http.MethodGet, "/api/v1/namespaces/gpupool/events?fieldSelector=type=Warning", nil)
		harness.Must(t, err)
		return strings.Contains(string(text), "model locked: ")
	})
	if got := upgradeAndTest("[]"); got.Code != 0 {
		t.Errorf("the model was removed, and the test says: %s", got)
	}
}
