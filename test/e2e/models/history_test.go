package models

import (
	"encoding/json"
	"fmt"
	"math"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/lab/modelplan"
	"github.com/gpupool/gpupool/internal/models/slo"
	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/test/harness"
)

// planLast exports the server's last requests and its models, and plans them for so many GPUs.
func (s *modelServer) planLast(requests, gpus int) (p modelplan.Plan, csv string) {
	s.t.Helper()
	lines := slices.Collect(strings.Lines(s.mustRun("models", "requests", "-o", "csv")))
	csv = lines[0] + strings.Join(lines[len(lines)-requests:], "")
	var specs []*apitype.ModelSpec
	for _, m := range s.list().Data {
		specs = append(specs, m.Spec)
	}
	text, err := json.Marshal(map[string]any{"models": specs})
	harness.Must(s.t, err)
	log, config := filepath.Join(s.dir, "requests.csv"), filepath.Join(s.dir, "models.json")
	harness.Must(s.t, os.WriteFile(log, []byte(csv), 0o600))
	harness.Must(s.t, os.WriteFile(config, text, 0o600))
	harness.Must(s.t, json.Unmarshal([]byte(s.mustRun("lab", "plan", log, "--config", config, "--hosts", fmt.Sprintf("%dxH100-80GB", gpus), "--json")), &p))
	return p, csv
}

// wantRoundTrip compares what clients have just measured with the plan of the server's own log.
func (s *modelServer) wantRoundTrip(measured slo.Summary, gpus int) {
	s.t.Helper()
	p, csv := s.planLast(measured.Requests, gpus)
	s.t.Logf("the log has %d good requests\nplanned   %v\n%s\n%s", strings.Count(csv, ",ok,good,"), p.AllHostsRun.Cells(), strings.Join(p.Summary, "\n"), s.mustRun("report"))
	for line := range strings.Lines(csv) {
		if !strings.Contains(line, ",ok,good,") {
			s.t.Log(strings.TrimSpace(line))
		}
	}
	if math.Abs(measured.Good-p.AllHostsRun.Good) > 0.03 {
		s.t.Error("want good requests within 3 points of the plan")
	}
}

func TestRequestLogAndSavings(t *testing.T) {
	hosttest.Long(t)
	t.Parallel()
	s := newModelServer(t, 1, vllmTakesAll)
	const formula = `=1+"<b>",x`
	ann := s.api
	ann.key = strings.TrimSpace(s.mustRun("tenants", "create", "ann"))
	s.mustRun(s.addCommand(formula, s.writeModel("private", unrelatedModel(4)), "--for", "default")...)
	names := s.addUnrelatedModels(2) // Nobody uses the second.
	harness.Must(t, s.api.stream(s.ctx, formula, "private", 5, func() {}))
	harness.Must(t, ann.stream(s.ctx, names[0], names[0], 5, func() {}))
	s.waitFor("both are logged", func() bool { return strings.Count(s.mustRun("models", "requests"), "\n") == 3 })

	var activity json.RawMessage
	harness.Must(t, ann.call(s.ctx, http.MethodGet, "/v1/model-activity", nil, &activity))
	asAnn := func(args ...string) string {
		return s.server.RunEnv([]string{"GPUPOOL_TOKEN=" + ann.key}, args...).OK(t)
	}
	for _, seen := range []string{string(activity), asAnn("models", "requests", "--json")} {
		if !strings.Contains(seen, names[0]) || strings.Contains(seen, "=1+") {
			t.Errorf("a tenant sees %s", seen)
		}
	}
	if seen := asAnn("report", "--json"); strings.Contains(seen, `"models"`) {
		t.Errorf("a tenant sees %s", seen)
	}

	s.mustRun("report") // It takes a sample.
	s.server.StopWith(syscall.SIGTERM)
	s.server.Start()
	s.server.Ready(s.ctx)
	s.waitFor("the stored days are back", func() bool { return strings.Contains(s.mustRun("report"), "of 2 streamed") })
	var report apitype.Report
	harness.Must(t, json.Unmarshal([]byte(s.mustRun("report", "--json")), &report))
	if m := report.Models; m.HeldHours == 0 || m.DedicatedHours == 0 || m.DedicatedHours > 2.001*m.Hours {
		t.Errorf("want the hours of two models, got %+v", m)
	}
	if p, csv := s.planLast(2, 1); !strings.Contains(csv, `,"'=1+""<b>"",x",default,`) || strings.Contains(csv, "#0") || p.AllHostsRun.Requests != 2 {
		t.Errorf("the log is\n%s\nand its plan %+v", csv, p)
	}
}
