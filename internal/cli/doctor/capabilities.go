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
func (hc *hostChecker) nvmlListsGPUs() bool { return hc.hardware.Source == "NVML" && len(hc.gpus) > 0 }

// usable reports whether a GPU can run a task: it responds, and is not stuck in MIG mode without instances.
func (g GPU) usable() bool { return g.Problem == "" && g.Capabilities.Layout != gpu.NoInstances }

// byGPU groups GPUs that have the same description, as in "GPU 0, 1: text; GPU 2: other text". It omits
// unresponsive GPUs and empty descriptions.
func (hc *hostChecker) byGPU(describe func(GPU) string) string {
	var texts []string
	indices := map[string][]string{}
	for _, g := range hc.gpus {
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
func (hc *hostChecker) indicesWhere(separator string, match func(GPU) bool) string {
	var indices []string
	for _, g := range hc.gpus {
		if match(g) {
			indices = append(indices, fmt.Sprint(g.Index))
		}
	}
	return strings.Join(indices, separator)
}

// checkAllocation checks that GPUs can be allocated whole, and several to one task.
func (hc *hostChecker) checkAllocation() Result {
	if !hc.nvmlListsGPUs() {
		return skip("only NVML reports how GPUs can be allocated")
	}
	limits := hc.byGPU(func(g GPU) string {
		switch caps := g.Capabilities; {
		case caps.NoWholeReason != "":
			return "not available whole: " + caps.NoWholeReason
		case caps.NoMultiGPUReason != "" && len(hc.gpus) > 1:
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
	if !slices.ContainsFunc(hc.gpus, GPU.usable) {
		r = fail(BlocksMIG, "%s", limits)
	}
	return r.withFix("sudo nvidia-smi -i " + hc.indicesWhere(",", func(g GPU) bool {
		return g.Capabilities.MIG == gpu.MIGOn
	}) + " -mig 0    # on the host, for whole GPUs")
}

// checkQueries checks the optional NVML queries.
func (hc *hostChecker) checkQueries() Result {
	if !hc.nvmlListsGPUs() {
		return skip("NVML does not respond")
	}
	missing := hc.byGPU(func(g GPU) string {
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
func (hc *hostChecker) checkNVLink() Result {
	if !hc.nvmlListsGPUs() || len(hc.gpus) == 1 {
		return skip("NVLink needs NVML and several GPUs")
	}
	return ok("%s", hc.byGPU(func(g GPU) string {
		if len(g.NVLinkPeers) == 0 {
			return "no peers (" + g.Capabilities.NoNVLinkReason + ")"
		}
		// Name each domain by its lowest GPU index, so that byGPU groups its members. The peers are in index order.
		return fmt.Sprintf("in the NVLink domain of GPU %d", min(g.Index, g.NVLinkPeers[0]))
	}))
}

// checkMIG reports whether fractional requests get MIG instances or shares on each GPU.
func (hc *hostChecker) checkMIG() Result {
	var lines, fixes []string
	for _, g := range hc.gpus {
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
	text := hc.byGPU(hc.describeMIG)
	if len(fixes) > 0 {
		return warn("%s", text).withFix(fixes...).withDetail(lines...)
	}
	return ok("%s", text).withDetail(lines...)
}

func (g GPU) migChangePending() bool { return g.MIGPending != "" && g.MIGPending != g.MIG }

func (hc *hostChecker) describeMIG(g GPU) string {
	switch caps := g.Capabilities; {
	case g.MIG == "":
		return ""
	case g.MIG == "none":
		return "no MIG, so fractions are shares"
	case g.migChangePending():
		return fmt.Sprintf("MIG is %s, and will be %s after the next reset", g.MIG, g.MIGPending)
	case !hc.nvmlListsGPUs():
		return "MIG is " + g.MIG
	case caps.NoMIGChangeReason == "":
		return "MIG is " + g.MIG + ", and gpupool changes that as tasks need it"
	case caps.Layout != "": // An administrator created the instances.
		return fmt.Sprintf("MIG stays on with the existing instances (%s), because %s", caps.Layout, caps.NoMIGChangeReason)
	case g.MIG == "on":
		return "MIG stays on, so fractions are MIG instances (" + caps.NoMIGChangeReason + ")"
	default:
		return "MIG stays off, so fractions are shares (" + caps.NoMIGChangeReason + ")"
	}
}
