//go:build cgo && linux

package nvmlhelper

import (
	"cmp"
	"time"

	"github.com/NVIDIA/go-nvml/pkg/nvml"
	"github.com/gpupool/gpupool/internal/site/driver/nvidia/protocol"
)

// setMIG switches the MIG mode. NVML returns two codes: whether it accepted the mode, and whether
// the mode is in force.
func (s *server) setMIG(d nvml.Device, on bool) *protocol.Error {
	if failure := s.requireAnySymbol("nvmlDeviceSetMigMode"); failure != nil {
		return failure
	}
	mode := nvml.DEVICE_MIG_DISABLE
	if on {
		mode = nvml.DEVICE_MIG_ENABLE
	}
	activation, ret := d.SetMigMode(mode)
	return cmp.Or(callError("nvmlDeviceSetMigMode", ret), callError("nvmlDeviceSetMigMode (activation)", activation))
}

// maxProfiles bounds the search for profiles; the nvml.h of 2026 defines 18.
const maxProfiles = 64

// eachProfile calls visit for each GPU instance profile that the GPU supports.
// enum is the profile's GPU_INSTANCE_PROFILE_* constant, which differs from its ID in info.
func (s *server) eachProfile(d nvml.Device, visit func(enum int, info nvml.GpuInstanceProfileInfo) *protocol.Error) *protocol.Error {
	if failure := s.requireAnySymbol("nvmlDeviceGetGpuInstanceProfileInfo"); failure != nil {
		return failure
	}
	for enum := range maxProfiles {
		info, ret := d.GetGpuInstanceProfileInfo(enum)
		switch ret {
		case nvml.SUCCESS:
			if failure := visit(enum, info); failure != nil {
				return failure
			}
		case nvml.ERROR_NOT_SUPPORTED: // This GPU lacks the profile.
		case nvml.ERROR_INVALID_ARGUMENT: // The driver knows no further profiles.
			return nil
		default:
			return callError("nvmlDeviceGetGpuInstanceProfileInfo", ret)
		}
	}
	return nil
}

// profiles lists the MIG profiles of a GPU. Their placements are missing where NVML does not give them:
// without privileges, and on some drivers while MIG is off.
func (s *server) profiles(d nvml.Device) (out []protocol.Profile, unprivileged bool, failure *protocol.Error) {
	if failure := s.requireAnySymbol("nvmlDeviceGetGpuInstancePossiblePlacements_v2", "nvmlDeviceGetGpuInstancePossiblePlacements"); failure != nil {
		return nil, false, failure
	}
	failure = s.eachProfile(d, func(enum int, info nvml.GpuInstanceProfileInfo) *protocol.Error {
		p := protocol.Profile{
			ID:           int(info.Id),
			Compute:      int(info.SliceCount),
			MaxInstances: int(info.InstanceCount),
			SMs:          int(info.MultiprocessorCount),
			MemoryMiB:    int64(info.MemorySizeMB),
			Attr:         profileVariants[enum],
		}
		if s.hasSymbol("nvmlDeviceGetGpuInstanceProfileInfoV") {
			if v2, ret := d.GetGpuInstanceProfileInfoV(enum).V2(); ret == nvml.SUCCESS {
				p.Name = cString(v2.Name[:])
			}
		}
		places, ret := d.GetGpuInstancePossiblePlacements(&info)
		if failure := callError("nvmlDeviceGetGpuInstancePossiblePlacements", ret); failure != nil && !failure.Unavailable() {
			return failure
		}
		unprivileged = unprivileged || ret == nvml.ERROR_NO_PERMISSION
		for _, x := range places {
			p.Placements = append(p.Placements, protocol.Placement{Start: int(x.Start), Size: int(x.Size)})
		}
		out = append(out, p)
		return nil
	})
	if len(out) == 0 { // Test for privileges with profile ID 0, which every MIG GPU has.
		_, ret := d.GetGpuInstancePossiblePlacements(&nvml.GpuInstanceProfileInfo{})
		unprivileged = ret == nvml.ERROR_NO_PERMISSION
	}
	return out, unprivileged, failure
}

// profileVariants holds the suffixes of profile names, by NVML's profile number.
var profileVariants = map[int]string{
	nvml.GPU_INSTANCE_PROFILE_1_SLICE_REV1:   "me",
	nvml.GPU_INSTANCE_PROFILE_2_SLICE_REV1:   "me",
	nvml.GPU_INSTANCE_PROFILE_1_SLICE_GFX:    "gfx",
	nvml.GPU_INSTANCE_PROFILE_2_SLICE_GFX:    "gfx",
	nvml.GPU_INSTANCE_PROFILE_4_SLICE_GFX:    "gfx",
	gfx3:                                     "gfx",
	nvml.GPU_INSTANCE_PROFILE_1_SLICE_NO_ME:  "no_me",
	nvml.GPU_INSTANCE_PROFILE_2_SLICE_NO_ME:  "no_me",
	nvml.GPU_INSTANCE_PROFILE_1_SLICE_ALL_ME: "me.all",
	nvml.GPU_INSTANCE_PROFILE_2_SLICE_ALL_ME: "me.all",
}

const gfx3 = 17 // 3_SLICE_GFX

// createGI creates a GPU instance at the requested placement, and returns its ID.
func (s *server) createGI(d nvml.Device, r protocol.Request) (int, *protocol.Error) {
	if failure := s.requireAll("nvmlDeviceCreateGpuInstanceWithPlacement", "nvmlGpuInstanceGetInfo"); failure != nil {
		return 0, failure
	}
	gi, ret := d.CreateGpuInstanceWithPlacement(&nvml.GpuInstanceProfileInfo{Id: uint32(r.Profile)}, &nvml.GpuInstancePlacement{
		Start: uint32(r.Start),
		Size:  uint32(r.Size),
	})
	if failure := callError("nvmlDeviceCreateGpuInstanceWithPlacement", ret); failure != nil {
		return 0, failure
	}
	info, ret := gi.GetInfo()
	return int(info.Id), callError("nvmlGpuInstanceGetInfo", ret)
}

func (s *server) gpuInstance(d nvml.Device, gi int) (nvml.GpuInstance, *protocol.Error) {
	if failure := s.requireAnySymbol("nvmlDeviceGetGpuInstanceById"); failure != nil {
		return nil, failure
	}
	g, ret := d.GetGpuInstanceById(gi)
	return g, callError("nvmlDeviceGetGpuInstanceById", ret)
}

// A new compute instance's UUID comes from its MIG device, which may appear with a delay. These constants bound the
// wait.
const (
	uuidTries = 20
	uuidPause = 50 * time.Millisecond
)

// createCI creates a compute instance that spans a GPU instance, and returns its ID and UUID.
func (s *server) createCI(d nvml.Device, gi int) (int, string, *protocol.Error) {
	g, failure := s.gpuInstance(d, gi)
	if failure := cmp.Or(failure, s.requireAll("nvmlGpuInstanceGetComputeInstanceProfileInfo", "nvmlGpuInstanceCreateComputeInstance")); failure != nil {
		return 0, "", failure
	}
	// Pick the profile with the most SMs. The slice count is not enough, because two profiles can have the same one, as
	// in 1g.20gb on an H100 (NVIDIA/go-nvlib, pull request 85).
	var whole nvml.ComputeInstanceProfileInfo
	for p := range nvml.COMPUTE_INSTANCE_PROFILE_COUNT {
		info, ret := g.GetComputeInstanceProfileInfo(p, nvml.COMPUTE_INSTANCE_ENGINE_PROFILE_SHARED)
		if ret == nvml.SUCCESS && info.MultiprocessorCount > whole.MultiprocessorCount {
			whole = info
		}
	}
	if whole.SliceCount == 0 { // No profile was found.
		return 0, "", &protocol.Error{
			Call: "nvmlGpuInstanceGetComputeInstanceProfileInfo",
			Code: protocol.NotSupported,
			Text: "the GPU instance has no profile for a compute instance",
		}
	}
	ci, ret := g.CreateComputeInstance(&whole)
	if failure := callError("nvmlGpuInstanceCreateComputeInstance", ret); failure != nil {
		return 0, "", failure
	}
	info, ret := ci.GetInfo()
	if failure := callError("nvmlComputeInstanceGetInfo", ret); failure != nil {
		return 0, "", failure
	}
	for range uuidTries {
		migs, failure := s.migDevices(d)
		if failure != nil {
			return 0, "", failure
		}
		for _, m := range migs {
			if m.gi == gi && m.ci == int(info.Id) {
				return m.ci, m.uuid, nil
			}
		}
		time.Sleep(uuidPause)
	}
	return 0, "", &protocol.Error{
		Call: "nvmlDeviceGetMigDeviceHandleByIndex",
		Code: protocol.NotFound,
		Text: "the compute instance was created, but no MIG device appeared",
	}
}

func (s *server) destroyCI(d nvml.Device, gi, ci int) *protocol.Error {
	g, failure := s.gpuInstance(d, gi)
	if failure := cmp.Or(failure, s.requireAll("nvmlGpuInstanceGetComputeInstanceById", "nvmlComputeInstanceDestroy")); failure != nil {
		return failure
	}
	c, ret := g.GetComputeInstanceById(ci)
	if failure := callError("nvmlGpuInstanceGetComputeInstanceById", ret); failure != nil {
		return failure
	}
	return callError("nvmlComputeInstanceDestroy", c.Destroy())
}

func (s *server) destroyGI(d nvml.Device, gi int) *protocol.Error {
	g, failure := s.gpuInstance(d, gi)
	if failure := cmp.Or(failure, s.requireAnySymbol("nvmlGpuInstanceDestroy")); failure != nil {
		return failure
	}
	return callError("nvmlGpuInstanceDestroy", g.Destroy())
}

// migDevice is a MIG device: one compute instance.
type migDevice struct {
	gi, ci int
	uuid   string
	handle nvml.Device
}

func (s *server) migDevices(d nvml.Device) (out []migDevice, failure *protocol.Error) {
	if failure := s.requireAll("nvmlDeviceGetMaxMigDeviceCount", "nvmlDeviceGetMigDeviceHandleByIndex",
		"nvmlDeviceGetGpuInstanceId", "nvmlDeviceGetComputeInstanceId"); failure != nil {
		return nil, failure
	}
	n, ret := d.GetMaxMigDeviceCount()
	if failure := callError("nvmlDeviceGetMaxMigDeviceCount", ret); failure != nil {
		return nil, failure
	}
	for i := range n {
		h, ret := d.GetMigDeviceHandleByIndex(i)
		if ret == nvml.ERROR_NOT_FOUND || ret == nvml.ERROR_INVALID_ARGUMENT { // No MIG device has this index.
			continue
		}
		if failure := callError("nvmlDeviceGetMigDeviceHandleByIndex", ret); failure != nil {
			return nil, failure
		}
		gi, giRet := h.GetGpuInstanceId()
		ci, ciRet := h.GetComputeInstanceId()
		uuid, ret := h.GetUUID()
		if failure := cmp.Or(callError("nvmlDeviceGetGpuInstanceId", giRet), callError("nvmlDeviceGetComputeInstanceId", ciRet),
			callError("nvmlDeviceGetUUID", ret)); failure != nil {
			return nil, failure
		}
		out = append(out, migDevice{gi: gi, ci: ci, uuid: uuid, handle: h})
	}
	return out, nil
}
