package query

import (
	"cmp"
	"strings"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/placement"
)

// capabilities lists a GPU's features. If its driver does not probe them (the fake driver does not), they are derived
// from the model and the host. A feature is available if its reason is empty.
func capabilities(c *placement.Cluster, n int) apitype.GPUCapabilities {
	info := c.Info(n)
	host := c.Hosts[c.GPUs[n].Host]
	caps := info.Capabilities
	out := apitype.GPUCapabilities{MIGMode: string(caps.MIG)}
	switch {
	case caps.MIG != "": // The driver has reported the mode.
	case !c.BaseGeometry(n).Model.HasMIG():
		out.MIGMode = "none"
		caps.NoMIGChangeReason = "this model has no MIG"
	case c.BaseGeometry(n).Model.MIGOnlyBaseKey != "": // The cluster advertises this GPU as fixed MIG instances.
		out.MIGMode = "on"
		caps.NoMIGChangeReason = "the cluster manages its MIG layout"
		caps.NoWholeReason = "the cluster has partitioned it"
		caps.NoMultiGPUReason = caps.NoWholeReason
	case c.GPUs[n].Mode == gpu.ModeMIG:
		out.MIGMode = "on"
	default:
		out.MIGMode = "off"
	}
	if caps.Layout != "" && caps.Layout != gpu.NoInstances {
		for placed := range strings.SplitSeq(string(caps.Layout), ",") { // Each instance has the form PROFILE@START.
			profile, _, _ := strings.Cut(placed, "@")
			out.MIGInstances = append(out.MIGInstances, profile)
		}
	}

	if host.Info.Sharing != gpu.SharingMPS {
		caps.NoMPSReason = cmp.Or(caps.NoMPSReason, "its driver does not use MPS")
	}
	for i, other := range host.Info.GPUs {
		if info.NVLink != "" && other.NVLink == info.NVLink && other.ID != info.ID {
			out.NVLinkPeers = append(out.NVLinkPeers, host.GPUs[i])
		}
	}
	noNVLink := ""
	if len(out.NVLinkPeers) == 0 {
		noNVLink = cmp.Or(caps.NoNVLinkReason, "its driver reports no peers")
	}

	capability := func(unavailableReason string) apitype.Capability {
		return apitype.Capability{Available: unavailableReason == "", Why: unavailableReason}
	}
	out.MIGChange = capability(caps.NoMIGChangeReason)
	out.Whole = capability(caps.NoWholeReason)
	out.MultiGPU = capability(caps.NoMultiGPUReason)
	out.MPS = capability(caps.NoMPSReason)
	out.Checkpoint = capability(caps.NoCheckpointReason)
	out.NVLink = capability(noNVLink)
	out.MemoryQuery = capability(caps.NoMemoryQueryReason)
	out.ProcessQuery = capability(caps.NoProcessQueryReason)
	out.Utilization = capability(caps.NoUtilizationReason)
	return out
}
