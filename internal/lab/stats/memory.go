package stats

import (
	"fmt"
	"os"
	"strings"
)

// PeakResidentMiB returns the peak resident memory of a process, or 0 if /proc is unavailable.
func PeakResidentMiB(pid int) float64 {
	status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	_, value, _ := strings.Cut(string(status), "VmHWM:")
	var kib float64
	_, _ = fmt.Sscan(value, &kib)
	return kib / 1024
}
