package metrics

import (
	"bytes"
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/server/lifecycle"
	"github.com/gpupool/gpupool/internal/site/hosttest"
)

const rulesDir = "../../../deploy/prometheus/"

// promtool runs promtool, or skips the test if it is not installed.
func promtool(t *testing.T, stdin string, args ...string) {
	t.Helper()
	hosttest.RequirePrograms(t, "promtool")
	cmd := exec.CommandContext(t.Context(), "promtool", args...)
	cmd.Stdin = strings.NewReader(stdin)
	cmd.Dir = rulesDir
	if out, err := cmd.CombinedOutput(); err != nil || bytes.Contains(out, []byte("FAILED")) {
		t.Errorf("promtool %s: %v\n%s", strings.Join(args, " "), err, out)
	}
}

func TestPromtool(t *testing.T) {
	t.Run("config", func(t *testing.T) { promtool(t, "", "check", "config", "prometheus.example.yml") })
	t.Run("check rules", func(t *testing.T) { promtool(t, "", "check", "rules", "gpupool.rules.yml") })
	t.Run("test rules", func(t *testing.T) { promtool(t, "", "test", "rules", "gpupool.rules.test.yml") })
	t.Run("metrics", func(t *testing.T) {
		w := newWorld(t, 8, 8, 1)
		w.submit(spec(0, "1"))
		w.answer(all)
		w.exit(1, 0)
		w.tell(engine.Cancel{Task: 1, By: "ann"})
		w.show(0.5)
		promtool(t, w.read().scrape(t, ""), "check", "metrics")
	})
}

// Every alert has a runbook and tests, and rules and dashboards refer only to existing metrics.
func TestRulesAreComplete(t *testing.T) {
	rules := read(t, rulesDir+"gpupool.rules.yml")
	tests := read(t, rulesDir+"gpupool.rules.test.yml")
	runbooks := read(t, "../../../docs/monitoring.md")
	alerts := regexp.MustCompile(`- alert: (\w+)`).FindAllStringSubmatch(rules, -1)
	if len(alerts) < 10 {
		t.Errorf("only %d alerts were found", len(alerts))
	}
	for _, a := range alerts {
		if !strings.Contains(runbooks, "\n## "+a[1]+"\n") {
			t.Errorf("docs/monitoring.md has no runbook for %s", a[1])
		}
		if !strings.Contains(rules, "docs/monitoring.md#"+strings.ToLower(a[1])+"\n") {
			t.Errorf("%s does not link to its runbook", a[1])
		}
		if !regexp.MustCompile(`alertname: `+a[1]+`\n\s+eval_time: \w+\n\s+exp_alerts:\n`).MatchString(tests) || !regexp.MustCompile(`alertname: `+a[1]+`, eval_time: \w+, exp_alerts: \[\]`).MatchString(tests) {
			t.Errorf("%s needs both a firing and a non-firing rule test", a[1])
		}
	}
	known := map[string]bool{}
	for _, d := range New(Options{}, lifecycle.NewTracker()).Defs() {
		known[d.Name] = true
	}
	texts := []string{rules, runbooks}
	boards, err := filepath.Glob("../../../deploy/grafana/*.json")
	if err != nil || len(boards) == 0 {
		t.Fatalf("there are no dashboards: %v", err)
	}
	for _, file := range boards {
		board := read(t, file)
		if !json.Valid([]byte(board)) {
			t.Errorf("%s is not JSON", file)
		}
		texts = append(texts, board)
	}
	for _, text := range texts {
		for _, name := range regexp.MustCompile(`\bgpupool_[a-z0-9_]+\b`).FindAllString(text, -1) {
			base := name
			for _, suffix := range []string{"_bucket", "_sum", "_count"} {
				base = strings.TrimSuffix(base, suffix)
			}
			if !known[name] && !known[base] {
				t.Errorf("there is no metric %s", name)
			}
		}
	}
}

func read(t *testing.T, path string) string {
	t.Helper()
	b, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return string(b)
}
