package published

// These placement rules give each host a score, and the highest wins. They score only GPUs, so for a CPU-only task all
// hosts tie and the first that fits wins.
const (
	// GPUPacking uses GPUs that are in use before idle ones, and hosts in use before idle hosts
	// (Weng et al., "MLaaS in the Wild", NSDI '22). Its score, in whole numbers, divisions rounded down, is
	//
	//	the task fits on GPUs in use:  100 − (free percentage of the GPU)/10
	//	it needs n idle GPUs:          50 − n, at least 33
	//	all n GPUs are idle:           33 − n, at least n
	//
	// A fractional task gets the fullest GPU that fits.
	GPUPacking Rule = "gpu-packing"

	// GPUClustering keeps tasks of one kind together: fractional tasks, and tasks of the same number of whole GPUs
	// (Xiao et al., Gandiva, OSDI '18). With full = 25·(8 − free GPUs of the host)/8 its score is, in whole numbers,
	// divisions rounded down,
	//
	//	the host runs this kind and no other:  75 + full
	//	this kind and others:                  50 + full
	//	no GPU task at all:                    25 + full
	//	other kinds only:                      full
	//
	// A fractional task gets the fullest GPU that fits.
	GPUClustering Rule = "gpu-clustering"
)

// packing implements GPUPacking. The embedded tightest provides the method gpu, which picks the fullest GPU that fits.
type packing struct{ tightest }

func (p packing) score(h *host, t *Task) int {
	if t.GPUs == 0 {
		return 0
	}
	idleGPUs := h.gpusWithFree(milliGPU)
	if idleGPUs == h.GPUs {
		return max(33-idleGPUs, idleGPUs)
	}
	// Only a fractional task fits on a GPU in use.
	if !t.fractional() {
		return max(50-t.GPUs, 33)
	}
	free := h.free[p.gpu(h, t)]
	if free == milliGPU {
		return 50 - 1 // It needs one idle GPU.
	}
	return 100 - free*100/milliGPU/10
}

// clustering implements GPUClustering.
type clustering struct{ tightest }

func (clustering) score(h *host, t *Task) int {
	if t.GPUs == 0 {
		return 0
	}
	kinds := 0
	for _, runs := range h.kinds {
		if runs {
			kinds++
		}
	}
	full := 25 * (maxHostMilliGPU - h.totalFree) / maxHostMilliGPU
	switch {
	case kinds == 0:
		return 25 + full
	case !h.kinds[t.kind()]:
		return full
	case kinds == 1:
		return 75 + full
	default:
		return 50 + full
	}
}
