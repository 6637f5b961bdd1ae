package kubernetes

import (
	"os/exec"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/internal/site/kubernetes/nodetest"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
	"github.com/gpupool/gpupool/internal/site/kubernetes/relay"
	"github.com/gpupool/gpupool/test/harness"
)

// TestKubernetesChartAdmitsOnlyTheServerToWorkers reads the manifests, because the tests' network plugin enforces no policy.
func TestKubernetesChartAdmitsOnlyTheServerToWorkers(t *testing.T) {
	hosttest.Long(t)
	t.Parallel()
	for values, selectsServer := range map[string]bool{"": true, "podOverlay: {spec: {hostNetwork: true}}": false} {
		cmd := exec.CommandContext(t.Context(), nodetest.Tool(t, "helm"), "template", "gpupool", deployDir, "-n", "gpupool", "-f", "-")
		cmd.Stdin = strings.NewReader(values)
		got := map[string]object{}
		objects(t, harness.Run(cmd).OK(t), got)

		const ambientPort = 15008 // istio.io/latest/docs/ambient/usage/networkpolicy
		rule := object{"ports": []any{object{"protocol": "TCP", "port": uint64(relay.Port)}, object{"protocol": "TCP", "port": uint64(ambientPort)}}}
		if selectsServer {
			server, _ := got["StatefulSet gpupool"]["spec"].(object)
			rule["from"] = []any{object{"podSelector": server["selector"]}}
		}
		want := object{
			"podSelector": object{"matchLabels": object{podinfo.LabelWorker: "true"}},
			"policyTypes": []any{"Ingress"},
			"ingress":     []any{rule},
		}
		if diff := cmp.Diff(want, got["NetworkPolicy gpupool-workers"]["spec"]); diff != "" {
			t.Errorf("values %q (-want +got):\n%s", values, diff)
		}
	}
}
