//go:build cgo && linux

package nvmlhelper

import (
	"slices"

	"github.com/NVIDIA/go-nvml/pkg/nvml"
	"github.com/gpupool/gpupool/internal/site/driver/nvidia/protocol"
)

// readInstances reads the GPU instances of a device in MIG mode, and the processes on them. Listing GPU instances needs
// privileges, but listing MIG devices does not, so missing instances are reconstructed from their MIG devices.
func (s *server) readInstances(d nvml.Device, state *protocol.GPUState) *protocol.Error {
	migs, failure := s.migDevices(d)
	if failure != nil {
		return failure
	}
	state.GIs, failure = s.listInstances(d)
	// Unavailable means that the call is unsupported or not permitted.
	if failure != nil && !failure.Unavailable() {
		return failure
	}
	state.Unprivileged = failure != nil && failure.Code == protocol.NoPermission
	for _, m := range migs {
		i := slices.IndexFunc(state.GIs, func(g protocol.GPUInstance) bool { return g.ID == m.gi })
		if i < 0 {
			i = len(state.GIs)
			state.GIs = append(state.GIs, s.instanceOf(d, m))
		}
		g := &state.GIs[i]
		// Replace the listed compute instance, if any, because only its MIG device has the UUID.
		g.CIs = append(slices.DeleteFunc(g.CIs, func(c protocol.ComputeInstance) bool {
			return c.ID == m.ci
		}), protocol.ComputeInstance{ID: m.ci, UUID: m.uuid})
		procs, failure := s.processes(m.handle)
		if failure.Fatal() { // The GPU is lost or needs a reset.
			return failure
		}
		g.Procs = append(g.Procs, procs...)
		_, g.UsedMiB, _ = s.memory(m.handle) // -1 if it fails
	}
	return nil
}

// instanceOf describes the GPU instance of a MIG device: by its placement if NVML gives that, else by
// its size.
func (s *server) instanceOf(d nvml.Device, m migDevice) protocol.GPUInstance {
	if g, failure := s.gpuInstance(d, m.gi); failure == nil && s.hasSymbol("nvmlGpuInstanceGetInfo") {
		if info, ret := g.GetInfo(); ret == nvml.SUCCESS {
			return protocol.GPUInstance{
				ID:      m.gi,
				Profile: int(info.ProfileId),
				Start:   int(info.Placement.Start),
				Size:    int(info.Placement.Size),
			}
		}
	}
	x := protocol.GPUInstance{ID: m.gi, Profile: protocol.UnknownProfile, Start: -1}
	if s.hasSymbol("nvmlDeviceGetAttributes_v2", "nvmlDeviceGetAttributes") {
		if a, ret := m.handle.GetAttributes(); ret == nvml.SUCCESS {
			x.Slices = int(a.GpuInstanceSliceCount)
			x.MemoryMiB = int64(a.MemorySizeMB)
		}
	}
	return x
}

// listInstances lists the GPU instances of a device with their compute instances. It needs privileges.
func (s *server) listInstances(d nvml.Device) (out []protocol.GPUInstance, failure *protocol.Error) {
	if failure := s.requireAll("nvmlDeviceGetGpuInstances", "nvmlGpuInstanceGetInfo", "nvmlGpuInstanceGetComputeInstanceProfileInfo", "nvmlGpuInstanceGetComputeInstances"); failure != nil {
		return nil, failure
	}
	if failure := s.requireAnySymbol("nvmlComputeInstanceGetInfo_v2", "nvmlComputeInstanceGetInfo"); failure != nil {
		return nil, failure
	}
	seen := map[uint32]bool{}
	failure = s.eachProfile(d, func(_ int, info nvml.GpuInstanceProfileInfo) *protocol.Error {
		if info.InstanceCount == 0 {
			return nil
		}
		gis, ret := d.GetGpuInstances(&info)
		if failure := callError("nvmlDeviceGetGpuInstances", ret); failure != nil {
			return failure
		}
		for _, g := range gis {
			gi, ret := g.GetInfo()
			if failure := callError("nvmlGpuInstanceGetInfo", ret); failure != nil {
				return failure
			}
			if seen[gi.Id] {
				continue
			}
			seen[gi.Id] = true
			x := protocol.GPUInstance{
				ID:      int(gi.Id),
				Profile: int(gi.ProfileId),
				Start:   int(gi.Placement.Start),
				Size:    int(gi.Placement.Size),
				UsedMiB: -1,
			}
			if failure := s.readComputeInstances(g, &x); failure != nil {
				return failure
			}
			out = append(out, x)
		}
		return nil
	})
	return out, failure
}

// readComputeInstances fills in the compute instances of a GPU instance.
func (s *server) readComputeInstances(g nvml.GpuInstance, x *protocol.GPUInstance) *protocol.Error {
	seen := map[uint32]bool{}
	for p := range nvml.COMPUTE_INSTANCE_PROFILE_COUNT {
		info, ret := g.GetComputeInstanceProfileInfo(p, nvml.COMPUTE_INSTANCE_ENGINE_PROFILE_SHARED)
		if ret == nvml.ERROR_NOT_SUPPORTED || ret == nvml.ERROR_INVALID_ARGUMENT {
			continue
		}
		if failure := callError("nvmlGpuInstanceGetComputeInstanceProfileInfo", ret); failure != nil {
			return failure
		}
		if info.InstanceCount == 0 {
			continue
		}
		cis, ret := g.GetComputeInstances(&info)
		if failure := callError("nvmlGpuInstanceGetComputeInstances", ret); failure != nil {
			return failure
		}
		for _, c := range cis {
			ci, ret := c.GetInfo()
			if failure := callError("nvmlComputeInstanceGetInfo", ret); failure != nil {
				return failure
			}
			if !seen[ci.Id] {
				seen[ci.Id] = true
				x.CIs = append(x.CIs, protocol.ComputeInstance{ID: int(ci.Id)})
			}
		}
	}
	return nil
}
