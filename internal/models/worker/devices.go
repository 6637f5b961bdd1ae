package worker

import (
	"os"
	"strconv"
	"strings"

	"github.com/gpupool/gpupool/internal/models/worker/protocol"
	"github.com/gpupool/gpupool/internal/site/program"
)

const visibleDevices = "CUDA_VISIBLE_DEVICES"

// placed returns an engine's part of a list that has an entry for each of the worker's GPUs.
func placed[T any](all []T, p protocol.Placement) []T {
	if p.Devices == 0 || p.Device+p.Devices > len(all) {
		return all
	}
	return all[p.Device:][:p.Devices]
}

// deviceEnv returns the variables that confine an engine to its GPUs.
func deviceEnv(p protocol.Placement) (env []string) {
	if p.Devices == 0 {
		return nil
	}
	if os.Getenv(visibleDevices) == "" { // A pod sees only its own GPUs, and NVML lists them in the order of the bus.
		var numbers []string
		for i := range p.Devices {
			numbers = append(numbers, strconv.Itoa(p.Device+i))
		}
		return []string{"CUDA_DEVICE_ORDER=PCI_BUS_ID", visibleDevices + "=" + strings.Join(numbers, ",")}
	}
	for _, name := range []string{visibleDevices, "NVIDIA_VISIBLE_DEVICES", program.UUIDsVariable} {
		env = append(env, name+"="+strings.Join(placed(strings.Split(os.Getenv(name), ","), p), ","))
	}
	return env
}
