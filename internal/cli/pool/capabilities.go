package pool

import (
	"fmt"
	"io"
	"strings"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/cli/format"
	"github.com/gpupool/gpupool/internal/core/work"
)

// feature is a capability under the name that gpus -o wide gives it.
type feature struct {
	name string
	apitype.Capability
}

func features(c apitype.GPUCapabilities) []feature {
	return []feature{
		{"whole", c.Whole}, {"multi-gpu", c.MultiGPU}, {"mig-change", c.MIGChange}, {"mps", c.MPS}, {"checkpoint", c.Checkpoint},
		{"memory", c.MemoryQuery}, {"processes", c.ProcessQuery}, {"utilization", c.Utilization}, {"nvlink", c.NVLink},
	}
}

func migColumn(c apitype.GPUCapabilities) string {
	if len(c.MIGInstances) > 0 {
		return c.MIGMode + ":" + strings.Join(c.MIGInstances, ",")
	}
	return c.MIGMode
}

func capabilitiesColumn(c apitype.GPUCapabilities) string {
	var names []string
	for _, f := range features(c) {
		if f.Available {
			names = append(names, f.name)
		}
	}
	text := strings.Join(names, ",")
	if len(c.NVLinkPeers) > 0 { // nvlink is the last name
		text += "(" + numberRanges(c.NVLinkPeers) + ")"
	}
	return text
}

// writeLimitations writes one line for each reason why GPUs lack a capability.
func writeLimitations(w io.Writer, gpus []apitype.GPU) {
	var lines []string
	affected := map[string][]int{}
	for _, g := range gpus {
		for _, f := range features(g.Capabilities) {
			if f.Why == "" {
				continue
			}
			line := "no " + f.name + ": " + format.Printable(f.Why)
			if affected[line] == nil {
				lines = append(lines, line)
			}
			affected[line] = append(affected[line], g.GPU)
		}
	}
	if len(lines) > 0 {
		fmt.Fprintln(w)
	}
	for _, line := range lines {
		fmt.Fprintf(w, "GPU %s: %s\n", numberRanges(affected[line]), line)
	}
}

// numberRanges writes numbers as in 0-3,6.
func numberRanges(numbers []int) string { return strings.Join(work.FormatRanges(numbers), ",") }
