package program

import (
	"strconv"
	"strings"
)

// UUIDsVariable lists the UUIDs of a task's GPUs or MIG instances, in the order of CUDA_VISIBLE_DEVICES.
const UUIDsVariable = "GPUPOOL_GPU_UUIDS"

// DeviceEnv returns the variables that select a task's GPUs. CUDA_VISIBLE_DEVICES gets the CUDA device numbers, or the
// UUIDs if numbers is empty. Numbers are preferred, because DeepSpeed, and vLLM up to 0.23, do not accept UUIDs.
func DeviceEnv(uuids []string, numbers []int) []string {
	list := strings.Join(uuids, ",")
	switch {
	case len(uuids) == 0:
		return []string{"CUDA_VISIBLE_DEVICES=", "NVIDIA_VISIBLE_DEVICES=void", UUIDsVariable + "="} // void is the container toolkit's word for none
	case len(numbers) == 0:
		return []string{"CUDA_VISIBLE_DEVICES=" + list, "NVIDIA_VISIBLE_DEVICES=" + list, UUIDsVariable + "=" + list}
	}
	words := make([]string, len(numbers))
	for i, n := range numbers {
		words[i] = strconv.Itoa(n)
	}
	// By default CUDA numbers the fastest GPU first, and NVML goes by PCI bus.
	return []string{
		"CUDA_VISIBLE_DEVICES=" + strings.Join(words, ","),
		"CUDA_DEVICE_ORDER=PCI_BUS_ID",
		"NVIDIA_VISIBLE_DEVICES=" + list,
		UUIDsVariable + "=" + list,
	}
}
