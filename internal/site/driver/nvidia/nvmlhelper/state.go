//go:build cgo && linux

package nvmlhelper

import (
	"encoding/binary"
	"slices"
	"time"

	"github.com/NVIDIA/go-nvml/pkg/nvml"
	"github.com/gpupool/gpupool/internal/site/driver/nvidia/protocol"
)

// state reads everything about a GPU that can change. It fails if the MIG state cannot be read,
// because instances would seem to be gone. The other queries are optional, and an unknown number is -1.
func (s *server) state(d nvml.Device, hasMIG bool) (*protocol.GPUState, *protocol.Error) {
	state := &protocol.GPUState{Minor: -1, UsedMiB: -1, UncorrectedECCErrors: -1, RecoveryAction: -1}
	if minor, ret := d.GetMinorNumber(); ret == nvml.SUCCESS {
		state.Minor = minor
	}
	if hasMIG {
		current, pending, ret := d.GetMigMode()
		if failure := callError("nvmlDeviceGetMigMode", ret); failure != nil && !failure.Unavailable() {
			return nil, failure
		}
		state.MIG = ret == nvml.SUCCESS && current == nvml.DEVICE_MIG_ENABLE
		state.MIGPending = ret == nvml.SUCCESS && pending == nvml.DEVICE_MIG_ENABLE
	}
	if failure := s.readUsage(d, state); failure != nil {
		return nil, failure
	}
	if state.MIG {
		if failure := s.readInstances(d, state); failure != nil {
			return nil, failure
		}
		state.Procs = withoutInstanceProcesses(state.Procs, state.GIs)
	}
	state.UtilizationError = s.whyNoUtilization(d, state.MIG)
	s.readHealth(d, state)
	return state, nil
}

// readUsage reads the processes and the memory in use. Either query may fail, but if both fail with
// real errors, the GPU does not work.
func (s *server) readUsage(d nvml.Device, state *protocol.GPUState) *protocol.Error {
	var procsErr, memoryErr *protocol.Error
	state.Procs, procsErr = s.processes(d)
	_, state.UsedMiB, memoryErr = s.memory(d)
	switch {
	case procsErr.Fatal(): // The GPU is lost or needs a reset.
		return procsErr
	case memoryErr.Fatal(),
		// Both queries failed, and not merely because they are unsupported or not permitted.
		memoryErr != nil && procsErr != nil && !memoryErr.Unavailable() && !procsErr.Unavailable():
		return memoryErr
	}
	// In MIG mode only a privileged caller gets the totals, but each instance has its own (nvml.h).
	// NoPermission is therefore not recorded as an error in that mode.
	if procsErr != nil && (!state.MIG || procsErr.Code != protocol.NoPermission) {
		state.ProcsError = procsErr.Error()
	}
	if memoryErr != nil && (!state.MIG || memoryErr.Code != protocol.NoPermission) {
		state.MemoryUsageError = memoryErr.Error()
	}
	return nil
}

// whyNoUtilization returns why the compute utilization of a GPU or of its instances cannot be read, or "".
func (s *server) whyNoUtilization(d nvml.Device, mig bool) string {
	if mig {
		if s.hasGPM(d) {
			return ""
		}
		return "NVML reports the utilization of MIG instances only on Hopper and later: set nvidia.dcgm"
	}
	failure := s.requireAnySymbol("nvmlDeviceGetUtilizationRates")
	if failure == nil {
		_, ret := d.GetUtilizationRates()
		failure = callError("nvmlDeviceGetUtilizationRates", ret)
	}
	if failure != nil {
		return failure.Error()
	}
	return ""
}

// withoutInstanceProcesses drops the processes that run on one of the GPU instances.
func withoutInstanceProcesses(procs []protocol.Process, gis []protocol.GPUInstance) []protocol.Process {
	for _, g := range gis {
		procs = slices.DeleteFunc(procs, func(p protocol.Process) bool { return hasPID(g.Procs, p.PID) })
	}
	return procs
}

func hasPID(procs []protocol.Process, pid int) bool {
	return slices.ContainsFunc(procs, func(p protocol.Process) bool { return p.PID == pid })
}

// memory returns the total and used memory of a device in MiB, or 0 and -1. The used memory
// excludes the driver's reservation, if the driver reports that.
func (s *server) memory(d nvml.Device) (total, used int64, failure *protocol.Error) {
	if s.hasSymbol("nvmlDeviceGetMemoryInfo_v2") {
		if m, ret := d.GetMemoryInfo_v2(); ret == nvml.SUCCESS {
			return int64(m.Total >> 20), int64(m.Used >> 20), nil
		}
	}
	m, ret := d.GetMemoryInfo()
	if ret != nvml.SUCCESS {
		return 0, -1, callError("nvmlDeviceGetMemoryInfo", ret)
	}
	return int64(m.Total >> 20), int64(m.Used >> 20), nil
}

// processes lists the compute processes of a device. Pure graphics processes are not among them.
func (s *server) processes(d nvml.Device) (out []protocol.Process, failure *protocol.Error) {
	if failure := s.requireAnySymbol("nvmlDeviceGetComputeRunningProcesses_v3", "nvmlDeviceGetComputeRunningProcesses_v2", "nvmlDeviceGetComputeRunningProcesses"); failure != nil {
		return nil, failure
	}
	infos, ret := d.GetComputeRunningProcesses()
	if failure := callError("nvmlDeviceGetComputeRunningProcesses", ret); failure != nil {
		return nil, failure
	}
	if s.hasSymbol("nvmlDeviceGetMPSComputeRunningProcesses_v3", "nvmlDeviceGetMPSComputeRunningProcesses_v2", "nvmlDeviceGetMPSComputeRunningProcesses") {
		if clients, ret := d.GetMPSComputeRunningProcesses(); ret == nvml.SUCCESS {
			infos = append(infos, clients...)
		}
	}
	var graphics []nvml.ProcessInfo
	if len(infos) > 0 && s.hasSymbol("nvmlDeviceGetGraphicsRunningProcesses") {
		graphics, _ = d.GetGraphicsRunningProcesses() // On an error, no process is marked as a graphics process.
	}
	for _, p := range infos {
		x := protocol.Process{PID: int(p.Pid), UsedMiB: -1}
		x.Graphics = slices.ContainsFunc(graphics, func(g nvml.ProcessInfo) bool { return g.Pid == p.Pid })
		if int64(p.UsedGpuMemory) >= 0 { // NVML sets all bits if the value is not available.
			x.UsedMiB = int64(p.UsedGpuMemory >> 20)
		}
		if !hasPID(out, x.PID) {
			out = append(out, x)
		}
	}
	return out, nil
}

// readHealth reads ECC errors, row remapping, the recovery action, the fabric state and clock
// throttling. A query that fails leaves its field unknown.
func (s *server) readHealth(d nvml.Device, state *protocol.GPUState) {
	if s.hasSymbol("nvmlDeviceGetTotalEccErrors") {
		if n, ret := d.GetTotalEccErrors(nvml.MEMORY_ERROR_TYPE_UNCORRECTED, nvml.VOLATILE_ECC); ret == nvml.SUCCESS {
			state.UncorrectedECCErrors = int64(n)
		}
	}
	if s.hasSymbol("nvmlDeviceGetRemappedRows") {
		if _, _, pending, failed, ret := d.GetRemappedRows(); ret == nvml.SUCCESS {
			state.RemapPending = pending
			state.RemapFailed = failed
		}
	}
	if s.hasSymbol("nvmlDeviceGetFieldValues") {
		if action, ret := recoveryAction(d); ret == nvml.SUCCESS {
			state.RecoveryAction = action
		}
	}
	if s.hasSymbol("nvmlDeviceGetGpuFabricInfo") {
		if info, ret := d.GetGpuFabricInfo(); ret == nvml.SUCCESS {
			state.FabricProblem = fabricProblem(info)
		}
	}
	switch {
	case s.hasSymbol("nvmlDeviceGetCurrentClocksEventReasons"):
		if bits, ret := d.GetCurrentClocksEventReasons(); ret == nvml.SUCCESS {
			state.ThrottleReasons = bits
		}
	case s.hasSymbol("nvmlDeviceGetCurrentClocksThrottleReasons"):
		if bits, ret := d.GetCurrentClocksThrottleReasons(); ret == nvml.SUCCESS { // the name in older drivers
			state.ThrottleReasons = bits
		}
	}
}

func recoveryAction(d nvml.Device) (int, nvml.Return) {
	fields := []nvml.FieldValue{{FieldId: nvml.FI_DEV_GET_GPU_RECOVERY_ACTION}}
	if ret := d.GetFieldValues(fields); ret != nvml.SUCCESS {
		return 0, ret
	}
	return int(binary.NativeEndian.Uint32(fields[0].Value[:4])), nvml.Return(fields[0].NvmlReturn)
}

// fabricProblem returns why a GPU has not joined its NVLink fabric, or "". According to nvml.h, a GPU joins once its
// registration has completed successfully.
func fabricProblem(info nvml.GpuFabricInfo) string {
	switch {
	case info.State == nvml.GPU_FABRIC_STATE_NOT_STARTED:
		return "its registration with the NVLink fabric has not started"
	case info.State == nvml.GPU_FABRIC_STATE_IN_PROGRESS:
		return "its registration with the NVLink fabric is in progress"
	case info.State == nvml.GPU_FABRIC_STATE_COMPLETED && nvml.Return(info.Status) != nvml.SUCCESS:
		return "its registration with the NVLink fabric has failed"
	}
	return ""
}

// sampleKey identifies the MIG GPU instance of a GPM (GPU performance monitoring) sample.
type sampleKey struct {
	gpu string
	gi  int
}

// sample is the latest GPM sample of an instance. A metric is computed from two consecutive samples.
type sample struct {
	at   time.Time
	data nvml.GpmSample
}

// NVIDIA requires gpmMinInterval between two samples. A sample older than gpmMaxAge is dropped, because an average over
// so long a period says little about the current utilization.
const (
	gpmMinInterval = 100 * time.Millisecond
	gpmMaxAge      = time.Minute
)

// utilization returns the compute utilization of the GPU instances gis, or of the whole GPU if gis is empty.
func (s *server) utilization(d nvml.Device, uuid string, gis []int) ([]protocol.Utilization, *protocol.Error) {
	if len(gis) == 0 {
		u := protocol.Utilization{GI: protocol.WholeGPU, Compute: -1}
		if s.hasSymbol("nvmlDeviceGetUtilizationRates") {
			rates, ret := d.GetUtilizationRates()
			if ret == nvml.SUCCESS {
				u.Compute = float64(rates.Gpu) / 100
			}
			if ret == nvml.ERROR_GPU_IS_LOST {
				return nil, callError("nvmlDeviceGetUtilizationRates", ret)
			}
		}
		return []protocol.Utilization{u}, nil
	}
	s.dropSamples(uuid, gis)
	var out []protocol.Utilization
	for _, gi := range gis {
		out = append(out, protocol.Utilization{GI: gi, Compute: s.gpmUtilization(d, sampleKey{uuid, gi})})
	}
	return out, nil
}

// dropSamples frees the samples that are too old, and those of this GPU's instances that are not in gis.
func (s *server) dropSamples(uuid string, gis []int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for k, old := range s.samples {
		if k.gpu == uuid && !slices.Contains(gis, k.gi) || time.Since(old.at) > gpmMaxAge {
			_ = old.data.Free()
			delete(s.samples, k)
		}
	}
}

// hasGPM reports whether a GPU has GPU performance monitoring, which came with Hopper.
func (s *server) hasGPM(d nvml.Device) bool {
	if s.requireAll("nvmlGpmQueryDeviceSupport", "nvmlGpmSampleAlloc", "nvmlGpmSampleFree", "nvmlGpmMigSampleGet", "nvmlGpmMetricsGet") != nil {
		return false
	}
	support, ret := d.GpmQueryDeviceSupport()
	return ret == nvml.SUCCESS && support.IsSupportedDevice != 0
}

// gpmUtilization returns the utilization of an instance since the previous call, or -1.
func (s *server) gpmUtilization(d nvml.Device, key sampleKey) float64 {
	if !s.hasGPM(d) {
		return -1
	}
	s.mu.Lock()
	old := s.samples[key]
	s.mu.Unlock()
	if old != nil && time.Since(old.at) < gpmMinInterval {
		return -1
	}
	fresh, ret := s.lib.GpmSampleAlloc()
	if ret != nvml.SUCCESS {
		return -1
	}
	if fresh.MigGet(d, key.gi) != nvml.SUCCESS {
		_ = fresh.Free()
		return -1
	}
	s.mu.Lock()
	old = s.samples[key] // A concurrent call may have freed or replaced the sample that was read above.
	s.samples[key] = &sample{time.Now(), fresh}
	s.mu.Unlock()
	if old == nil {
		return -1
	}
	defer old.data.Free() //nolint:errcheck // It is not used again.
	m := nvml.GpmMetricsGetType{NumMetrics: 1, Sample1: old.data, Sample2: fresh}
	m.Metrics[0].MetricId = uint32(nvml.GPM_METRIC_GRAPHICS_UTIL)
	if s.lib.GpmMetricsGet(&m) != nvml.SUCCESS || nvml.Return(m.Metrics[0].NvmlReturn) != nvml.SUCCESS {
		return -1
	}
	return min(max(m.Metrics[0].Value/100, 0), 1)
}
