package kubernetes

import (
	"net/http"
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/site/kubernetes/controlplane"
	"github.com/gpupool/gpupool/internal/site/kubernetes/nodetest"
	"github.com/gpupool/gpupool/test/harness"
)

// TestKubernetesHTTPRoute has an API server validate the chart's routes against the Gateway API's standard CRD. No
// gateway runs.
func TestKubernetesHTTPRoute(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 0)
	const crd, routes = "httproutes.yaml", "/apis/gateway.networking.k8s.io/v1/namespaces/gpupool/httproutes"
	dir, err := controlplane.InstallDir("controlplane", crd)
	nodetest.SkipUnlessInstalled(t, err)
	harness.Must(t, c.Apply(c.ctx, os.DirFS(dir), crd))
	c.until("the API server serves HTTPRoutes", func() bool {
		_, err := c.Call(c.ctx, http.MethodGet, routes, nil)
		return err == nil
	})

	for values, valid := range map[string]bool{
		"{parentRefs: [{name: public}]}": true,
		"{parentRefs: [{name: public, namespace: gateways, sectionName: https}], hostnames: ['*.example.com'], modelsOnly: true}": true,
		"{parentRefs: [{name: public}], hostnames: ['https://example.com']}":                                                      false,
		"{parentRefs: [{name: public, section: https}]}":                                                                          false,
	} {
		cmd := exec.CommandContext(c.ctx, nodetest.Tool(t, "helm"), "template", "gpupool", deployDir, "-n", "gpupool", "-f", "-")
		cmd.Stdin = strings.NewReader("httpRoute: " + values)
		rendered := map[string]object{}
		objects(t, harness.Run(cmd).OK(t), rendered)
		_, err := c.Call(c.ctx, http.MethodPost, routes+"?dryRun=All&fieldValidation=Strict", rendered["HTTPRoute gpupool"])
		if (err == nil) != valid {
			t.Errorf("httpRoute: %s: got %v, want valid = %t", values, err, valid)
		}
	}
}
