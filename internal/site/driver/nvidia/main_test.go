package nvidia

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/gpupool/gpupool/internal/site/driver/nvidia/nvmlhelper"
	"github.com/gpupool/gpupool/internal/site/hosttest"
)

// TestMain lets this test program be the helper too.
func TestMain(m *testing.M) {
	if len(os.Args) > 1 && os.Args[1] == "__nvml" {
		os.Exit(nvmlhelper.Main(os.Args[2]))
	}
	os.Exit(m.Run())
}

// realNVIDIA returns the directory with the real lib/ and bin/ of an NVIDIA driver branch, "535" or
// "550". It skips the test if scripts/setup-nvidia.sh has not fetched them.
func realNVIDIA(t testing.TB, branch string) string {
	t.Helper()
	dir, err := os.Getwd()
	if err != nil {
		t.Fatal(err)
	}
	for ; dir != filepath.Dir(dir); dir = filepath.Dir(dir) {
		found := filepath.Join(dir, "bin", "nvidia", branch)
		if _, err := os.Stat(found); err == nil {
			return found
		}
	}
	hosttest.Skip(t, "NVIDIA's real libraries are missing: scripts/setup-nvidia.sh fetches them")
	return ""
}
