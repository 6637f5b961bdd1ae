//go:build linux && cgo

package local

import (
	"cmp"
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/internal/cli/doctor"
	"github.com/gpupool/gpupool/internal/site/driver/nvidia"
	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/test/harness"
)

// TestDoctorRun breaks, in the mock of libcuda, what each step checks.
func TestDoctorRun(t *testing.T) {
	hosttest.Long(t)
	t.Parallel()
	for _, c := range []struct{ faults, failing, report string }{
		{"", "", "(assumed: 1.1 s each)"},
		{"uuid 1", "fractions kernel fence park", "not the one that the task was granted"},
		{"cap 1\nforget 1", "fractions park", "wrong result in GPU memory"},
		{"fence 1\ncheckpoint 801", "fence park", "CUDA sees 2 GPUs"},
		{"launch:4 700\nrestore 801 failed", "kernel park", "CUDA error 700"},
	} {
		t.Run(cmp.Or(c.failing, "healthy"), func(t *testing.T) {
			m := newMockMachine(t, machineKind{name: t.Name(), mock: []string{"gpu 2 H100-80GB"}})
			m.serve(t.Context())
			harness.Must(t, os.WriteFile(filepath.Join(m.dir, "fail"), []byte(c.faults+"\n"), 0o600))
			file := filepath.Join(t.TempDir(), "report")
			got := m.server.RunEnv(m.server.Env, "doctor", "--run", "-o", "json", "--report", file)
			var report doctor.Report
			if err := json.Unmarshal([]byte(got.Stdout), &report); err != nil {
				t.Fatal(err, got)
			}
			for _, step := range report.Results[len(report.Results)-5:][:4] { // The models' suite tests the last.
				want := doctor.OK
				if strings.Contains(c.failing, strings.TrimPrefix(step.Check, "run-")) {
					want = doctor.Fail
				}
				if t.Log(step.Check, step.Level, step.Text); step.Level != want {
					t.Errorf("%s is %s, want %s", step.Check, step.Level, want)
				}
			}
			if text, err := os.ReadFile(file); err != nil || !strings.Contains(string(text), c.report) {
				t.Errorf("the report lacks %q: %v\n%.3000s", c.report, err, text)
			}
			for g, err := range m.api.GPUs(t.Context(), client.GPUQuery{}) {
				if err != nil || g.Milli > 0 {
					t.Errorf("GPU %d is still held: %v", g.GPU, err)
				}
			}
			if c.faults == "" && slices.ContainsFunc(harness.ProbeGPUs(t, m.server.Env), func(g nvidia.ProbedGPU) bool { return g.MIG }) {
				t.Error("MIG was left on")
			}
		})
	}
}

func TestDoctorRunOnFakeGPUs(t *testing.T) {
	t.Parallel()
	if got := harness.Serve(t, "1xH100-80GB").Run("doctor", "--run"); !strings.Contains(got.Stdout, "proves nothing") {
		t.Error(got)
	}
}

func TestDoctorRunWritesItsFileWithoutAServer(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	file := filepath.Join(dir, "report")
	got := harness.Run(exec.CommandContext(t.Context(), harness.Binary(t), "doctor", "--run", "--data", dir, "--report", file))
	if text, err := os.ReadFile(file); err != nil || !strings.Contains(string(text), "not tested: no server") || got.Code == 0 {
		t.Errorf("want a failure, and a file that says why; got %v\n%s\n%s", err, got, text)
	}
}
