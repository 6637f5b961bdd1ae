package nvidia

import (
	"os"
	"testing"

	"github.com/gpupool/gpupool/internal/site/driver/nvidia/nvmlhelper"
)

// TestMain lets this test program be the helper too.
func TestMain(m *testing.M) {
	if len(os.Args) > 1 && os.Args[1] == "__nvml" {
		os.Exit(nvmlhelper.Main(os.Args[2]))
	}
	os.Exit(m.Run())
}
