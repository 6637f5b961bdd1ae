package worker

import (
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/gpupool/gpupool/internal/models/worker/protocol"
	"github.com/gpupool/gpupool/internal/site/program"
)

const visibleDevices = "CUDA_VISIBLE_DEVICES"

// selectDevices takes a list with one entry per GPU of the worker, and returns the entries for the GPUs in p.
func selectDevices[T any](all []T, p protocol.Placement) []T {
	if p.DeviceCount == 0 || p.FirstDevice+p.DeviceCount > len(all) {
		return all
	}
	return all[p.FirstDevice:][:p.DeviceCount]
}

// isOn reports whether a placement includes d, which is one of all.
func isOn(d Device, all []Device, p protocol.Placement) bool {
	return slices.ContainsFunc(selectDevices(all, p), func(x Device) bool { return x.ID == d.ID })
}

// deviceEnv returns the variables that confine an engine to its GPUs.
func deviceEnv(p protocol.Placement) (env []string) {
	if p.DeviceCount == 0 {
		return nil
	}
	if os.Getenv(visibleDevices) == "" { // A pod sees only its own GPUs, and NVML lists them in the order of the bus.
		var numbers []string
		for i := range p.DeviceCount {
			numbers = append(numbers, strconv.Itoa(p.FirstDevice+i))
		}
		return []string{"CUDA_DEVICE_ORDER=PCI_BUS_ID", visibleDevices + "=" + strings.Join(numbers, ",")}
	}
	for _, name := range []string{visibleDevices, "NVIDIA_VISIBLE_DEVICES", program.UUIDsVariable} {
		env = append(env, name+"="+strings.Join(selectDevices(strings.Split(os.Getenv(name), ","), p), ","))
	}
	return env
}
