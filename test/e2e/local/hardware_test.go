package local

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/gpupool/gpupool/test/harness"
)

// The script is a wrapper around doctor --report. It writes the report even where doctor finds no GPU.
func TestHardwareReport(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	out := filepath.Join(dir, "report")
	cmd := exec.CommandContext(t.Context(), "../../../scripts/hardware-report.sh", out)
	cmd.Env = append(os.Environ(), "PATH="+filepath.Dir(harness.Binary(t))+":"+os.Getenv("PATH"), "GPUPOOL_DATA="+filepath.Join(dir, "data"))
	output, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%v\n%s", err, output)
	}
	if report, err := os.ReadFile(filepath.Join(out, "report.txt")); err != nil || len(report) == 0 {
		t.Errorf("no report was written (%v)\n%s", err, output)
	}
}
