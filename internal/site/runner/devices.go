package runner

import (
	"slices"
	"strconv"
	"strings"

	"github.com/gpupool/gpupool/internal/site/driver"
)

// CUDADevices returns the member's devices in PCI bus order, and their CUDA device numbers. numbers is nil if a number
// could select another task's device. fenced means that the member can open no other GPU or MIG instance: its own are
// then numbered from 0, as under Slurm's ConstrainDevices.
//
// A fenced MIG instance is device 0 too, as in a Kubernetes pod. vLLM needs that: up to 0.23 it rejects
// the UUID, and later versions take the instance's index within its GPU for the index of a GPU
// (NvmlCudaPlatform.device_control_id_to_physical_device_id in vllm/platforms/cuda.py).
func (s Spec) CUDADevices(fenced bool) (uuids []string, numbers []int) {
	mig := slices.ContainsFunc(s.GPUs, func(g driver.Device) bool { return g.MIG })
	unknown := slices.ContainsFunc(s.GPUs, func(g driver.Device) bool { return g.Index < 0 })
	switch {
	case len(s.GPUs) != len(s.Devices), mig && len(s.GPUs) > 1:
		return s.Devices, nil
	case !fenced && (mig || unknown || s.MPS != nil): // an MPS daemon renumbers the GPUs for its clients, but not for NVML
		return s.Devices, nil
	}
	order := make([]int, len(s.GPUs))
	for i := range order {
		order[i] = i
	}
	slices.SortStableFunc(order, func(a, b int) int { return s.GPUs[a].Index - s.GPUs[b].Index })
	for rank, i := range order {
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
	return len(s.GPUs) > 0 && !slices.ContainsFunc(s.GPUs, func(g driver.Device) bool {
		return !slices.Contains(s.DeviceNodes, "/dev/nvidia"+strconv.Itoa(g.Minor)) || g.MIG && migCapNodes < 2 // MIG needs one node for the GPU instance and one for the compute instance.
	})
}
