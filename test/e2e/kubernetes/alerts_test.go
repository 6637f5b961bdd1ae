package kubernetes

import (
	"encoding/json"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/deploy/prometheus"
	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/internal/site/kubernetes/nodetest"
	"github.com/gpupool/gpupool/test/harness"
)

// TestKubernetesAlerts has a real Prometheus watch a model that must keep a copy. Maintenance must not even make an
// alert pending, and each fault must fire its own.
func TestKubernetesAlerts(t *testing.T) {
	t.Parallel()
	hosttest.RequirePrograms(t, "prometheus")
	c := prepareSourceCluster(t, 2, 1, object{"hostPath": object{"path": "/var/lib/models"}})
	model := object{"name": "a", "source": c.sources["b"], "image": nodetest.Python, "min_copies": 1}
	c.sources, c.more = nil, []object{model}
	c.deploy("")
	c.pool = c.connect()
	c.awaitAwake("a")
	alerts := c.startPrometheus()
	roll := func(image string) {
		model["image"] = image
		c.deploy("")
	}

	roll(nodetest.NextPython)
	c.until("the rollout is over", func() bool {
		m, err := c.pool.Model(c.ctx, "a")
		return err == nil && m.Spec.Image == nodetest.NextPython && m.Revision == nil && !slices.Contains(c.workers(".spec.containers[0].image"), nodetest.Python)
	})
	c.sources = map[string]string{"a": ""}
	c.drain("--pod-selector=gpupool.dev/worker")
	c.sources = nil
	cordoned := func() bool {
		return c.countGPUs(c.pool, func(g apitype.GPU) bool { return g.Health == "cordoned" }) > 0
	}
	c.until("the drained node is back", func() bool { return !cordoned() })
	c.job("default", "unmanaged", 1, 1, "sleep", "9999")
	c.until("an unmanaged pod takes a GPU", cordoned)
	c.kubectl("cordon", "node1", "node2")
	c.until("Prometheus has seen both cordons", func() bool { return alerts.count(`sum(gpupool_gpu_verdicts{by="external"} offset 5s) == 2`) > 0 })
	c.kubectl("uncordon", "node1", "node2")
	c.kubectl("delete", "job", "unmanaged")
	const watched = `ALERTS{alertname=~"Gpupool(ConfigRefused|RestartNeeded|ModelLacksCopies|RolloutFailed|GPUSetAside|GPUUnhealthy)"}`
	if names := alerts.names("last_over_time(" + watched + "[1h])"); len(names) > 0 {
		t.Errorf("a rollout, a drain, an unmanaged pod and a cordon raised %v", names)
	}

	fires := func(name string) {
		c.until(name+" fires", func() bool { return slices.Contains(alerts.names(`ALERTS{alertstate="firing"}`), name) })
		t.Logf("%s fires; active are %v", name, alerts.names(watched))
	}
	c.values["settings"].(object)["tenants"] = []object{{"name": "bad", "namespaces": []string{"ml-*"}}}
	c.deploy("", "--no-hooks")
	fires("GpupoolConfigRefused")
	delete(c.values["settings"].(object), "tenants")
	roll(nodetest.MissingImage)
	fires("GpupoolRolloutFailed")
	c.MustRun("models", "add", "down", "--copies", "1..1", "--image", nodetest.MissingImage, "--", "serve", "$PORT")
	fires("GpupoolModelLacksCopies")
}

type prometheusServer struct {
	*nodeCluster
	address string
}

// startPrometheus scrapes the server each second, with the shipped rules, whose durations it shortens to a second.
func (c *nodeCluster) startPrometheus() prometheusServer {
	dir, p := c.T.TempDir(), prometheusServer{c, hosttest.FreeAddress(c.T)}
	for name, text := range map[string]string{
		"rules.yml": regexp.MustCompile(`for: \d+[mh]`).ReplaceAllString(prometheus.Rules, "for: 1s"),
		"prometheus.yml": `{global: {scrape_interval: 1s, evaluation_interval: 1s}, rule_files: [rules.yml], scrape_configs: [{job_name: gpupool,
			static_configs: [{targets: ["` + c.Addr + `"]}], authorization: {credentials: "` + c.Token() + `"}}]}`,
	} {
		harness.Must(c.T, os.WriteFile(filepath.Join(dir, name), []byte(strings.ReplaceAll(text, "\t", " ")), 0o600))
	}
	cmd := exec.CommandContext(c.ctx, "prometheus", "--config.file=prometheus.yml", "--storage.tsdb.path=data", "--web.listen-address="+p.address)
	cmd.Dir = dir
	harness.Must(c.T, cmd.Start())
	c.T.Cleanup(func() { _, _ = cmd.Process.Kill(), cmd.Wait() })
	c.until("Prometheus scrapes the server", func() bool { return p.count("gpupool_leader") > 0 })
	return p
}

func (p prometheusServer) count(query string) int { return len(p.names(query)) }

// names returns the label alertname of each series in a query's result. It is empty while Prometheus starts.
func (p prometheusServer) names(query string) (names []string) {
	r, err := http.NewRequestWithContext(p.ctx, http.MethodGet, "http://"+p.address+"/api/v1/query?query="+url.QueryEscape(query), http.NoBody)
	harness.Must(p.T, err)
	answer, err := http.DefaultClient.Do(r)
	if err != nil {
		return nil
	}
	defer answer.Body.Close()
	var out struct {
		Error string
		Data  struct {
			Result []struct{ Metric struct{ Alertname string } }
		}
	}
	if json.NewDecoder(answer.Body).Decode(&out) == nil && out.Error != "" {
		p.T.Fatalf("%s: %s", query, out.Error)
	}
	for _, series := range out.Data.Result {
		names = append(names, series.Metric.Alertname)
	}
	return names
}
