package query

import (
	"cmp"
	"strings"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/placement"
)

// capabilities lists a GPU's features. If its driver does not probe them, as the fake one does not, they are
// derived from the model and the host.
func capabilities(c *placement.Cluster, n int) apitype.GPUCapabilities {
	info, host := c.Info(n), c.Hosts[c.GPUs[n].Host]
	can := info.Capabilities
	out := apitype.GPUCapabilities{MIGMode: string(can.MIG)}
	switch {
	case can.MIG != "":
	case !c.Board(n).Model.HasMIG():
		out.MIGMode, can.NoMIGChange = "none", "this model has no MIG"
	case c.Board(n).Model.Cut != "":
		out.MIGMode, can.NoMIGChange, can.NoWhole = "on", "the cluster manages its MIG layout", "the cluster has partitioned it"
		can.NoMultiGPU = can.NoWhole
	case c.GPUs[n].Mode == gpu.ModeMIG:
		out.MIGMode = "on"
	default:
		out.MIGMode = "off"
	}
	if can.Layout != "" && can.Layout != gpu.NoInstances {
		for placed := range strings.SplitSeq(string(can.Layout), ",") {
			profile, _, _ := strings.Cut(placed, "@")
			out.MIGInstances = append(out.MIGInstances, profile)
		}
	}
	if host.Info.Sharing != gpu.SharingMPS {
		can.NoMPS = cmp.Or(can.NoMPS, "its driver does not use MPS")
	}
	for i, other := range host.Info.GPUs {
		if info.NVLink != "" && other.NVLink == info.NVLink && other.ID != info.ID {
			out.NVLinkPeers = append(out.NVLinkPeers, host.GPUs[i])
		}
	}
	noPeers := ""
	if len(out.NVLinkPeers) == 0 {
		noPeers = cmp.Or(can.NoNVLink, "its driver reports no peers")
	}
	has := func(whyNot string) apitype.Capability {
		return apitype.Capability{Available: whyNot == "", Why: whyNot}
	}
	out.MIGChange, out.Whole, out.MultiGPU = has(can.NoMIGChange), has(can.NoWhole), has(can.NoMultiGPU)
	out.MPS, out.Checkpoint, out.NVLink = has(can.NoMPS), has(can.NoCheckpoint), has(noPeers)
	out.MemoryQuery, out.ProcessQuery, out.Utilization = has(can.NoMemoryQuery), has(can.NoProcessQuery), has(can.NoUtilization)
	return out
}
