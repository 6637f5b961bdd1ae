package doctor

import (
	"fmt"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/internal/core/gpu"
)

// probed reports whether the GPUs' capabilities are known. Only NVML tells them.
func (e *exam) probed() bool { return e.asked.Source == "NVML" && len(e.gpus) > 0 }

func (g GPU) usable() bool { return g.Problem == "" && g.Capabilities.Layout != gpu.NoInstances }

// byGPU groups the GPUs by what describe says of them, as in "GPU 0, 1: text; GPU 2: other text". GPUs
// of which it says nothing, and those that do not respond, are left out.
func (e *exam) byGPU(describe func(GPU) string) string {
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
func (e *exam) indicesWhere(separator string, match func(GPU) bool) string {
	var indices []string
	for _, g := range e.gpus {
		if match(g) {
			indices = append(indices, fmt.Sprint(g.Index))
		}
	}
	return strings.Join(indices, separator)
}

// allocation checks that GPUs can be allocated whole, and several to one task.
func (e *exam) allocation() Result {
	if !e.probed() {
		return skip("only NVML reports how GPUs can be allocated")
	}
	limits := e.byGPU(func(g GPU) string {
		switch can := g.Capabilities; {
		case can.NoWhole != "":
			return "not available whole: " + can.NoWhole
		case can.NoMultiGPU != "" && len(e.gpus) > 1:
			return "not available to multi-GPU tasks: " + can.NoMultiGPU
		case can.MIG == gpu.MIGOn && can.NoMIGChange != "":
			return "MIG is on, so a whole GPU is its largest instance, on which NCCL is not supported"
		}
		return ""
	})
	if limits == "" {
		return ok("every GPU can be allocated whole")
	}
	r := warn("%s", limits)
	if !slices.ContainsFunc(e.gpus, GPU.usable) {
		r = fail(MIG, "%s", limits)
	}
	return r.fix("sudo nvidia-smi -i " + e.indicesWhere(",", func(g GPU) bool { return g.Capabilities.MIG == gpu.MIGOn }) + " -mig 0    # on the host, for whole GPUs")
}

// queries checks the optional NVML queries.
func (e *exam) queries() Result {
	if !e.probed() {
		return skip("NVML does not respond")
	}
	missing := e.byGPU(func(g GPU) string {
		var effects []string
		for _, q := range []struct{ why, effect string }{
			{g.Capabilities.NoMemoryQuery, fmt.Sprintf("no memory query, so %d MiB are assumed", g.MemoryMiB)},
			{g.Capabilities.NoProcessQuery, "no process list, so use outside gpupool is not detected"},
			{g.Capabilities.NoUtilization, "no utilization, so idle tasks are not detected"},
		} {
			if q.why != "" {
				effects = append(effects, fmt.Sprintf("%s (%s)", q.effect, q.why))
			}
		}
		return strings.Join(effects, ", and ")
	})
	if missing != "" {
		return warn("%s", missing)
	}
	return ok("NVML reports memory, processes and utilization")
}

// nvlink reports the NVLink domains.
func (e *exam) nvlink() Result {
	if !e.probed() || len(e.gpus) == 1 {
		return skip("NVLink needs NVML and several GPUs")
	}
	return ok("%s", e.byGPU(func(g GPU) string {
		if len(g.NVLinkPeers) == 0 {
			return "no peers (" + g.Capabilities.NoNVLink + ")"
		}
		return fmt.Sprintf("in the NVLink domain of GPU %d", min(g.Index, g.NVLinkPeers[0]))
	}))
}

// mig reports what a fraction of each GPU becomes.
func (e *exam) mig() Result {
	var lines, fixes []string
	for _, g := range e.gpus {
		if g.MIG == "" || g.Problem != "" {
			continue
		}
		lines = append(lines, fmt.Sprintf("GPU %d: MIG %s, %s", g.Index, g.MIG, plural(g.Instances, "instance")))
		if g.pending() {
			fixes = append(fixes, resetFix(g.Index))
		}
	}
	if len(lines) == 0 {
		return skip("the MIG mode of the GPUs is unknown")
	}
	text := e.byGPU(e.describeMIG)
	if len(fixes) > 0 {
		return warn("%s", text).fix(fixes...).with(lines...)
	}
	return ok("%s", text).with(lines...)
}

func (g GPU) pending() bool { return g.MIGPending != "" && g.MIGPending != g.MIG }

func (e *exam) describeMIG(g GPU) string {
	switch can := g.Capabilities; {
	case g.MIG == "":
		return ""
	case g.MIG == "none":
		return "no MIG, so fractions are shares"
	case g.pending():
		return fmt.Sprintf("MIG is %s, and will be %s after the next reset", g.MIG, g.MIGPending)
	case !e.probed():
		return "MIG is " + g.MIG
	case can.NoMIGChange == "":
		return "MIG is " + g.MIG + ", and gpupool changes that as tasks need it"
	case can.Layout != "":
		return fmt.Sprintf("MIG stays on with the existing instances (%s), because %s", can.Layout, can.NoMIGChange)
	case g.MIG == "on":
		return "MIG stays on, so fractions are MIG instances (" + can.NoMIGChange + ")"
	default:
		return "MIG stays off, so fractions are shares (" + can.NoMIGChange + ")"
	}
}
