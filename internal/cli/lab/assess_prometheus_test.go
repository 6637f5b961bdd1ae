package lab

import (
	"bytes"
	"encoding/json"
	"fmt"
	"math"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/cli"
	"github.com/gpupool/gpupool/internal/cli/cmdenv"
	"github.com/gpupool/gpupool/internal/lab/assess"
	"github.com/gpupool/gpupool/internal/site/hosttest"
)

// startPrometheus loads a file of samples into a real Prometheus, and returns its address. config is added to its own.
func startPrometheus(t *testing.T, openMetrics string, config ...string) string {
	t.Helper()
	hosttest.RequirePrograms(t, "prometheus", "promtool")
	dir := t.TempDir()
	data, settings := filepath.Join(dir, "data"), filepath.Join(dir, "prometheus.yml")
	if err := os.WriteFile(settings, []byte("global: {}\n"+strings.Join(config, "\n")), 0o600); err != nil {
		t.Fatal(err)
	}
	// One block for the week: promtool reads the whole file again for each.
	load := exec.CommandContext(t.Context(), "promtool", "tsdb", "create-blocks-from", "--max-block-duration=168h", "openmetrics", "--quiet", openMetrics, data)
	if out, err := load.CombinedOutput(); err != nil {
		t.Fatalf("promtool: %v: %s", err, out)
	}
	address := hosttest.FreeAddress(t)
	var log bytes.Buffer
	run := exec.CommandContext(t.Context(), "prometheus", "--config.file="+settings, "--storage.tsdb.path="+data, "--storage.tsdb.retention.time=100y", "--web.listen-address="+address)
	run.Stderr = &log
	if err := run.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = run.Process.Kill()
		_ = run.Wait()
		if t.Failed() {
			t.Logf("Prometheus printed:\n%s", log.String())
		}
	})
	for deadline := time.Now().Add(time.Minute); time.Now().Before(deadline); time.Sleep(50 * time.Millisecond) { // a process of its own: there is nothing to wait on
		resp, err := http.Get("http://" + address + "/-/ready")
		if err == nil {
			resp.Body.Close()
			if resp.StatusCode == http.StatusOK {
				return "http://" + address
			}
		}
	}
	t.Fatal("Prometheus was not ready within a minute")
	return ""
}

func assessed(t *testing.T, args ...string) (out, errs string, code int) {
	t.Helper()
	var o, e bytes.Buffer
	a := &cmdenv.Env{Version: "v1", Out: &o, Err: &e, In: strings.NewReader("")}
	code = cli.Main(t.Context(), a, append([]string{"assess"}, args...), Commands)
	return o.String(), e.String(), code
}

// TestAssessPrometheus assesses a week of a site whose figures are known, in a real Prometheus.
func TestAssessPrometheus(t *testing.T) {
	hosttest.Long(t)
	s := makeSite(1)
	url := startPrometheus(t, s.openMetrics(t))
	page := filepath.Join(t.TempDir(), "assess.html")
	args := []string{"--prometheus", url, "--until", s.from.Add(siteMinutes * time.Minute).Format(time.RFC3339), "--price", "2.50"}
	began := time.Now()
	out, errs, code := assessed(t, append(args, "-o", "json", "--report", page)...)
	t.Logf("assessed in %s", time.Since(began))
	if code != 0 {
		t.Fatalf("exit code %d: %s", code, errs)
	}
	var r assess.Result
	if err := json.Unmarshal([]byte(out), &r); err != nil {
		t.Fatal(err)
	}
	compareSite(t, s.truth(), &r)
	if text, _, _ := assessed(t, args...); true {
		t.Logf("\n%s", text)
	}
	b, err := os.ReadFile(page)
	if err != nil || !bytes.Contains(b, []byte("<svg")) || bytes.Contains(b, []byte(`src="http`)) {
		t.Errorf("the page has no plot, or is not self-contained: %v, %d bytes", err, len(b))
	}
	if keep := os.Getenv("ASSESS_PAGE"); keep != "" {
		_ = os.WriteFile(keep, b, 0o600)
	}
	// A period without samples.
	if _, errs, code := assessed(t, "--prometheus", url, "--until", "2020-01-01T00:00:00Z"); code != cmdenv.ExitFailure || !strings.Contains(errs, "nothing of dcgm-exporter") || !strings.Contains(errs, "install dcgm-exporter") {
		t.Errorf("exit code %d: %s", code, errs)
	}
}

// compareSite compares an assessment with the site's ground truth.
func compareSite(t *testing.T, want truth, r *assess.Result) {
	t.Helper()
	for _, x := range []struct {
		what      string
		got, want float64
	}{
		{"GPUs", float64(r.GPUs), siteGPUs},
		{"hosts", float64(r.Hosts), 8},
		{"unallocated", r.Hours.Free, float64(want.free) / 60},
		{"idle", r.Hours.Idle, float64(want.idle) / 60},
		{"in use", r.Hours.Busy, float64(want.busy) / 60},
		{"no data", r.Hours.NoData, float64(want.missing) / 60},
		{"unknown", r.Hours.Unknown, 0},
		{"profiled GPUs", float64(r.Models[0].Profiled), 56},
		{"held now", float64(r.Strategies[1].Optimistic.GPUs), float64(slices.Max(want.held))},
		{"pods parked", float64(r.Strategies[2].Optimistic.Pods), 16 + 8},
		{"pods on slices", float64(r.Strategies[3].Optimistic.Pods), 16},
	} {
		if math.Abs(x.got-x.want) > 1e-6 {
			t.Errorf("%s: got %g, want %g", x.what, x.got, x.want)
		}
	}
	// Pods wake on the host where they were parked, so more GPUs are needed than are busy at once.
	if least, most := r.RequiredGPUs(); least < p99(want.needed) || most < least || most >= r.Strategies[1].Optimistic.GPUs {
		t.Errorf("required GPUs = %d to %d, with %d allocated and at most %d busy 99 %% of the time", least, most, r.Strategies[1].Optimistic.GPUs, p99(want.needed))
	}
	if n := r.Namespaces[0]; n.Name != "vision" {
		t.Errorf("the namespace with most idle hours: %+v", n)
	}
	if h := r.LongestIdle[0]; h.Namespace != "old" || h.IdleFor != "7d" || h.MemoryMiB != 1024 {
		t.Errorf("longest idle: %+v", h)
	}
	if got := fmt.Sprint(r.Metrics); !strings.HasPrefix(got, "[DCGM_FI_PROF_GR_ENGINE_ACTIVE DCGM_FI_DEV_GPU_UTIL") {
		t.Errorf("metrics read: %s", got)
	}
}

func p99(xs []int) int {
	sorted := slices.Sorted(slices.Values(xs))
	return sorted[int(math.Ceil(0.99*float64(len(sorted))))-1]
}
