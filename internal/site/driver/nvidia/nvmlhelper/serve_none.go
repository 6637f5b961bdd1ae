//go:build !cgo || !linux

package nvmlhelper

import (
	"fmt"
	"os"

	"github.com/gpupool/gpupool/internal/site/driver/nvidia/protocol"
)

// Main fails, because this binary cannot load NVML.
func Main(string) int {
	fmt.Fprintln(os.Stderr, protocol.ErrNotBuilt)
	return 2
}
