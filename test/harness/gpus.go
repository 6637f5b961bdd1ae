package harness

import (
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/site/driver/nvidia"
	"github.com/gpupool/gpupool/internal/site/hosttest"
)

// MockGPUs configures the NVML mock (testdata/nvml), one line for each argument. It returns the directory of the
// mock's state, and the environment in which a program sees those GPUs.
func MockGPUs(t testing.TB, config ...string) (dir string, env []string) {
	t.Helper()
	if !nvidia.Built {
		hosttest.Skip(t, "gpupool was built without cgo, and so without NVIDIA GPUs")
	}
	lib, dir := hosttest.BuildMock(t, "nvml"), t.TempDir()
	Must(t, os.WriteFile(filepath.Join(dir, "config"), []byte(strings.Join(config, "\n")+"\n"), 0o600))
	return dir, []string{"LD_LIBRARY_PATH=" + lib, "MOCK_NVML_STATE=" + filepath.Join(dir, "state"), "GPUPOOL_NVIDIA_ROOT=" + filepath.Join(lib, "root")}
}

// ProbeGPUs returns the GPUs that the binary's NVML helper finds in an environment from MockGPUs.
func ProbeGPUs(t testing.TB, env []string) []nvidia.ProbedGPU {
	t.Helper()
	found, err := nvidia.Probe(t.Context(), nvidia.Options{Helper: []string{Binary(t), "__nvml", ""}, Env: env, Log: slog.New(slog.DiscardHandler)})
	Must(t, err)
	return found.GPUs
}
