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
	info := c.Info(n)
	host := c.Hosts[c.GPUs[n].Host]
	caps := info.Capabilities
	out := apitype.GPUCapabilities{MIGMode: string(caps.MIG)}
	switch {
	case caps.MIG != "":
	case !c.Board(n).Model.HasMIG():
		out.MIGMode = "none"
		caps.NoMIGChange = "this model has no MIG"
	case c.Board(n).Model.BaseKey != "":
		out.MIGMode = "on"
		caps.NoMIGChange = "the cluster manages its MIG layout"
		caps.NoWhole = "the cluster has partitioned it"
		caps.NoMultiGPU = caps.NoWhole
	case c.GPUs[n].Mode == gpu.ModeMIG:
		out.MIGMode = "on"
	default:
		out.MIGMode = "off"
	}
	if caps.Layout != "" && caps.Layout != gpu.NoInstances {
		for placed := range strings.SplitSeq(string(caps.Layout), ",") {
			profile, _, _ := strings.Cut(placed, "@")
			out.MIGInstances = append(out.MIGInstances, profile)
		}
	}
	if host.Info.Sharing != gpu.SharingMPS {
		caps.NoMPS = cmp.Or(caps.NoMPS, "its driver does not use MPS")
	}
	for i, other := range host.Info.GPUs {
		if info.NVLink != "" && other.NVLink == info.NVLink && other.ID != info.ID {
			out.NVLinkPeers = append(out.NVLinkPeers, host.GPUs[i])
		}
	}
	noPeers := ""
	if len(out.NVLinkPeers) == 0 {
		noPeers = cmp.Or(caps.NoNVLink, "its driver reports no peers")
	}
	has := func(whyNot string) apitype.Capability {
		return apitype.Capability{Available: whyNot == "", Why: whyNot}
	}
	out.MIGChange = has(caps.NoMIGChange)
	out.Whole = has(caps.NoWhole)
	out.MultiGPU = has(caps.NoMultiGPU)
	out.MPS = has(caps.NoMPS)
	out.Checkpoint = has(caps.NoCheckpoint)
	out.NVLink = has(noPeers)
	out.MemoryQuery = has(caps.NoMemoryQuery)
	out.ProcessQuery = has(caps.NoProcessQuery)
	out.Utilization = has(caps.NoUtilization)
	return out
}
