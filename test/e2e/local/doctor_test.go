package local

import (
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/cli/doctor"
	"github.com/gpupool/gpupool/test/harness"
)

// TestDoctorOverMock runs the real binary on the NVML mock, with one H100 in MIG mode and one that needs a reset.
func TestDoctorOverMock(t *testing.T) {
	t.Parallel()
	dir, env := harness.MockGPUs(t, "gpu 2 H100-80GB", "driver 570.124.06", "mig 0 on", "recovery 1 4")
	cmd := exec.CommandContext(t.Context(), harness.Binary(t), "doctor", "-o", "json", "--data", filepath.Join(dir, "data"), "--listen", "127.0.0.1:0")
	cmd.Env = append(os.Environ(), env...)
	out, _ := cmd.Output() // The exit code is checked below.
	var r doctor.Report
	if err := json.Unmarshal(out, &r); err != nil || cmd.ProcessState.ExitCode() != 1 {
		t.Fatalf("%v, %v\n%s", err, cmd.ProcessState, out)
	}
	results := map[string]doctor.Result{}
	for _, x := range r.Results {
		results[x.Check] = x
	}
	for check, want := range map[string]struct {
		level doctor.Level
		text  string
	}{
		"library": {doctor.OK, "NVML answers: driver 570.124.06, 2 GPUs"},
		"driver":  {doctor.Warn, "driver 570.124.06 runs 2 GPUs, but engines must be built for CUDA 12"},
		"health":  {doctor.Fail, "GPU 1 needs drain and reset"},
		"mig":     {doctor.OK, "GPU 1: MIG is off, and gpupool changes that"},
	} {
		if got := results[check]; got.Level != want.level || !strings.Contains(got.Text, want.text) {
			t.Errorf("%s: %s %q, want %s %q", check, got.Level, got.Text, want.level, want.text)
		}
	}
	if !strings.Contains(strings.Join(results["mig"].Detail, "\n"), "GPU 0: MIG on, ") {
		t.Errorf("the mode of GPU 0 is not seen: %q", results["mig"].Detail)
	}

	cmd = exec.CommandContext(t.Context(), harness.Binary(t), "service", "remove", "--dry-run")
	cmd.Env = append(os.Environ(), env...)
	if out, err := cmd.Output(); err != nil || !strings.Contains(string(out), "sudo nvidia-smi -i 0 -mig 0\n") {
		t.Errorf("service remove does not warn that GPU 0 is left in MIG mode: %v\n%s", err, out)
	}
}
