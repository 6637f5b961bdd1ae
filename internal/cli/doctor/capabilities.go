package doctor

import (
	"fmt"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/internal/core/gpu"
)

// In gpu.Capabilities, a field such as NoMIGChangeReason is empty if the feature is available. A "share" is a
// fractional GPU without MIG: it uses MPS or time-slicing.

// nvmlListsGPUs reports whether the GPUs' capabilities are known, which requires NVML.
func (e *hostChecker) nvmlListsGPUs() bool { return e.hardware.Source == "NVML" && len(e.gpus) > 0 }

// usable reports whether a GPU can run a task: it responds, and is not stuck in MIG mode without instances.
func (g GPU) usable() bool { return g.Problem == "" && g.Capabilities.Layout != gpu.NoInstances }

// byGPU groups GPUs that have the same description, as in "GPU 0, 1: text; GPU 2: other text". It omits
// unresponsive GPUs and empty descriptions.
func (e *hostChecker) byGPU(describe func(GPU) string) string {
	var texts []string
	indices := map[string][]string{}
	for _, g := range e.gpus {
		text := describe(g)
		if text == "" || g.Problem != "" {
			continue
		}
		if indices[text] == nil {
			texts = append(texts, text)
		}
		indices[text] = append(indices[text], fmt.Sprint(g.Index))
	}
	for i, text := range texts {
		texts[i] = fmt.Sprintf("GPU %s: %s", strings.Join(indices[text], ", "), text)
	}
	return strings.Join(texts, "; ")
}

// indicesWhere lists the indices of the GPUs that match.
func (e *hostChecker) indicesWhere(separator string, match func(GPU) bool) string {
	var indices []string
	for _, g := range e.gpus {
		if match(g) {
			indices = append(indices, fmt.Sprint(g.Index))
		}
	}
	return strings.Join(indices, separator)
}

// checkAllocation checks that GPUs can be allocated whole, and several to one task.
func (e *hostChecker) checkAllocation() Result {
	if !e.nvmlListsGPUs() {
		return skip("only NVML reports how GPUs can be allocated")
	}
	limits := e.byGPU(func(g GPU) string {
		switch caps := g.Capabilities; {
		case caps.NoWholeReason != "":
			return "not available whole: " + caps.NoWholeReason
		case caps.NoMultiGPUReason != "" && len(e.gpus) > 1:
			return "not available to multi-GPU tasks: " + caps.NoMultiGPUReason
		case caps.MIG == gpu.MIGOn && caps.NoMIGChangeReason != "":
			return "MIG is on, so a whole GPU is its largest instance, on which NCCL is not supported"
		}
		return ""
	})
	if limits == "" {
		return ok("every GPU can be allocated whole")
	}
	r := warn("%s", limits)
	if !slices.ContainsFunc(e.gpus, GPU.usable) {
		r = fail(BlocksMIG, "%s", limits)
	}
	return r.withFix("sudo nvidia-smi -i " + e.indicesWhere(",", func(g GPU) bool {
		return g.Capabilities.MIG == gpu.MIGOn
	}) + " -mig 0    # on the host, for whole GPUs")
}

// checkQueries checks the optional NVML queries.
func (e *hostChecker) checkQueries() Result {
	if !e.nvmlListsGPUs() {
		return skip("NVML does not respond")
	}
	missing := e.byGPU(func(g GPU) string {
		var effects []string
		for _, q := range []struct{ reason, effect string }{
			{g.Capabilities.NoMemoryQueryReason, fmt.Sprintf("no memory query, so %d MiB are assumed", g.MemoryMiB)},
			{g.Capabilities.NoProcessQueryReason, "no process list, so use outside gpupool is not detected"},
			{g.Capabilities.NoUtilizationReason, "no utilization, so idle tasks are not detected"},
		} {
			if q.reason != "" {
				effects = append(effects, fmt.Sprintf("%s (%s)", q.effect, q.reason))
			}
		}
		return strings.Join(effects, ", and ")
	})
	if missing != "" {
		return warn("%s", missing)
	}
	return ok("NVML reports memory, processes and utilization")
}

// checkNVLink reports the NVLink domains.
func (e *hostChecker) checkNVLink() Result {
	if !e.nvmlListsGPUs() || len(e.gpus) == 1 {
		return skip("NVLink needs NVML and several GPUs")
	}
	return ok("%s", e.byGPU(func(g GPU) string {
		if len(g.NVLinkPeers) == 0 {
			return "no peers (" + g.Capabilities.NoNVLinkReason + ")"
		}
		// Name each domain by its lowest GPU index, so that byGPU groups its members. The peers are in index order.
		return fmt.Sprintf("in the NVLink domain of GPU %d", min(g.Index, g.NVLinkPeers[0]))
	}))
}

// checkMIG reports whether fractional requests get MIG instances or shares on each GPU.
func (e *hostChecker) checkMIG() Result {
	var lines, fixes []string
	for _, g := range e.gpus {
		if g.MIG == "" || g.Problem != "" {
			continue
		}
		lines = append(lines, fmt.Sprintf("GPU %d: MIG %s, %s", g.Index, g.MIG, plural(g.Instances, "instance")))
		if g.migChangePending() {
			fixes = append(fixes, resetFix(g.Index))
		}
	}
	if len(lines) == 0 {
		return skip("the MIG mode of the GPUs is unknown")
	}
	text := e.byGPU(e.describeMIG)
	if len(fixes) > 0 {
		return warn("%s", text).withFix(fixes...).withDetail(lines...)
	}
	return ok("%s", text).withDetail(lines...)
}

func (g GPU) migChangePending() bool { return g.MIGPending != "" && g.MIGPending != g.MIG }

func (e *hostChecker) describeMIG(g GPU) string {
	switch caps := g.Capabilities; {
	case g.MIG == "":
		return ""
	case g.MIG == "none":
		return "no MIG, so fractions are shares"
	case g.migChangePending():
		return fmt.Sprintf("MIG is %s, and will be %s after the next reset", g.MIG, g.MIGPending)
	case !e.nvmlListsGPUs():
		return "MIG is " + g.MIG
	case caps.NoMIGChangeReason == "":
		return "MIG is " + g.MIG + ", and gpupool changes that as tasks need it"
	case caps.Layout != "":
		return fmt.Sprintf("MIG stays on with the existing instances (%s), because %s", caps.Layout, caps.NoMIGChangeReason)
	case g.MIG == "on":
		return "MIG stays on, so fractions are MIG instances (" + caps.NoMIGChangeReason + ")"
	default:
		return "MIG stays off, so fractions are shares (" + caps.NoMIGChangeReason + ")"
	}
}
