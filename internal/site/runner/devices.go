package runner

import (
	"slices"
	"strconv"
	"strings"

	"github.com/gpupool/gpupool/internal/site/driver"
)

// CUDADevices returns the UUIDs of a task member's devices in PCI bus order, unless KeepGPUOrder is set, and their
// numbers for CUDA_VISIBLE_DEVICES.
// If a number could select another task's device, numbers is nil and the UUIDs are not sorted.
//
// fenced means that a device cgroup or a container hides all other GPUs and MIG instances, as under Slurm's
// ConstrainDevices. For example, the host's GPUs 2 and 5 get the numbers 0,1 if fenced is set, and otherwise 2,5.
//
// A fenced MIG instance is device 0 too, as in a Kubernetes pod. vLLM needs that: up to 0.23 it rejects
// the UUID, and later versions take the instance's index within its GPU for the index of a GPU
// (NvmlCudaPlatform.device_control_id_to_physical_device_id in vllm/platforms/cuda.py).
func (s Spec) CUDADevices(fenced bool) (uuids []string, numbers []int) {
	hasMIG := slices.ContainsFunc(s.GPUs, func(g driver.Device) bool { return g.MIG })
	indexUnknown := slices.ContainsFunc(s.GPUs, func(g driver.Device) bool { return g.Index < 0 })
	switch {
	case len(s.GPUs) != len(s.Devices), // The physical GPU of some device is not known.
		hasMIG && len(s.GPUs) > 1: // A MIG instance gets a number only if it is the only device.
		return s.Devices, nil
	case !fenced && (hasMIG || indexUnknown || s.MPS != nil):
		// Without a fence, the number would be the GPU's index on the host. A MIG instance has no such index, and an
		// MPS daemon renumbers the GPUs for its clients, but not for NVML.
		return s.Devices, nil
	}
	order := make([]int, len(s.GPUs))
	for i := range order {
		order[i] = i
	}
	slices.SortStableFunc(order, func(a, b int) int { return s.GPUs[a].Index - s.GPUs[b].Index })
	for rank, i := range order {
		if s.KeepGPUOrder {
			i, rank = rank, slices.Index(order, rank)
		}
		number := s.GPUs[i].Index
		if fenced {
			number = rank
		}
		uuids = append(uuids, s.Devices[i])
		numbers = append(numbers, number)
	}
	return uuids, numbers
}

// HasOwnDeviceNodes reports whether each of a member's GPUs and MIG instances has its own device nodes. That is not the
// case for fake GPUs, in WSL2, or if a node could not be created.
func (s Spec) HasOwnDeviceNodes() bool {
	migCapNodes := 0
	for _, node := range s.DeviceNodes {
		if strings.HasPrefix(node, "/dev/nvidia-caps/") {
			migCapNodes++
		}
	}
	lacksNodes := func(g driver.Device) bool {
		hasGPUNode := slices.Contains(s.DeviceNodes, "/dev/nvidia"+strconv.Itoa(g.Minor))
		// MIG needs one node for the GPU instance and one for the compute instance.
		return !hasGPUNode || (g.MIG && migCapNodes < 2)
	}
	return len(s.GPUs) > 0 && !slices.ContainsFunc(s.GPUs, lacksNodes)
}
