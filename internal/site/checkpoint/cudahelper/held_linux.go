//go:build linux && cgo

package cudahelper

import (
	"slices"

	"github.com/NVIDIA/go-nvml/pkg/nvml"
)

// usedMemory asks NVML how much GPU memory a process holds, which libcuda does not report for another process. In a container,
// NVML may list it under another PID. The result is then all that is in use on the named GPUs, and not exact. It is negative if
// NVML cannot tell.
func usedMemory(pid int, devices []string) (mib int64, isExact bool) {
	lib := nvml.New()
	if lib.Init() != nvml.SUCCESS {
		return -1, false
	}
	defer lib.Shutdown() //nolint:errcheck // The process ends soon.
	count, ret := lib.DeviceGetCount()
	var own, onNamed, onAll uint64
	found := 0
	for i := 0; i < count && ret == nvml.SUCCESS; i++ {
		var d nvml.Device
		var memory nvml.Memory
		if d, ret = lib.DeviceGetHandleByIndex(i); ret != nvml.SUCCESS {
			break
		}
		memory, ret = d.GetMemoryInfo()
		onAll += memory.Used
		if uuid, _ := d.GetUUID(); slices.Contains(devices, uuid) {
			onNamed += memory.Used
			found++
		}
		processes, _ := d.GetComputeRunningProcesses()
		for _, p := range processes {
			if int(p.Pid) == pid && int64(p.UsedGpuMemory) >= 0 { // NVML sets all bits if the value is not available.
				own += p.UsedGpuMemory
			}
		}
	}
	switch {
	case ret != nvml.SUCCESS || count == 0:
		return -1, false
	case own > 0:
		return int64(own >> 20), true
	case len(devices) > 0 && found == len(devices):
		return int64(onNamed >> 20), false
	}
	return int64(onAll >> 20), false
}
