//go:build cgo && linux

package nvmlhelper

import (
	"encoding/binary"
	"time"

	"github.com/NVIDIA/go-nvml/pkg/nvml"
	"github.com/gpupool/gpupool/internal/site/driver/nvidia/protocol"
)

// look reads all of a GPU that changes. It fails if the MIG state cannot be read, because instances
// would seem to be gone. The other queries are optional.
func (t *translator) look(d nvml.Device, hasMIG bool) (*protocol.GPUState, *protocol.Error) {
	l := &protocol.GPUState{Minor: -1, UsedMiB: -1, ECC: -1, Recovery: -1}
	if minor, ret := d.GetMinorNumber(); ret == nvml.SUCCESS {
		l.Minor = minor
	}
	if hasMIG {
		now, then, ret := d.GetMigMode()
		if f := t.failed("nvmlDeviceGetMigMode", ret); f != nil && !f.Unavailable() {
			return nil, f
		}
		l.MIG, l.MIGPending = ret == nvml.SUCCESS && now == nvml.DEVICE_MIG_ENABLE, ret == nvml.SUCCESS && then == nvml.DEVICE_MIG_ENABLE
	}
	if f := t.users(d, l); f != nil {
		return nil, f
	}
	if l.MIG {
		if f := t.instances(d, l); f != nil {
			return nil, f
		}
		l.Procs = outside(l.Procs, l.GIs)
	}
	l.NoUse = t.whyNoUse(d, l.MIG)
	t.health(d, l)
	return l, nil
}

// users reads the processes and the memory in use. One of the two may fail in any way; a GPU on which
// both go wrong does not work.
func (t *translator) users(d nvml.Device, l *protocol.GPUState) *protocol.Error {
	var noProcs, noMemory *protocol.Error
	l.Procs, noProcs = t.processes(d)
	_, l.UsedMiB, noMemory = t.memory(d)
	switch {
	case noProcs != nil && noProcs.Fatal():
		return noProcs
	case noMemory != nil && noMemory.Fatal(), noMemory != nil && noProcs != nil && !noMemory.Unavailable() && !noProcs.Unavailable():
		return noMemory
	}
	// In MIG mode only a privileged caller gets the totals, but each instance has its own (nvml.h).
	if noProcs != nil && (!l.MIG || noProcs.Code != protocol.NoPermission) {
		l.NoProcs = noProcs.Error()
	}
	if noMemory != nil && (!l.MIG || noMemory.Code != protocol.NoPermission) {
		l.NoMemory = noMemory.Error()
	}
	return nil
}

// whyNoUse returns why the compute utilization of a GPU or of its instances cannot be read, or "".
func (t *translator) whyNoUse(d nvml.Device, mig bool) string {
	if mig {
		if t.hasGPM(d) {
			return ""
		}
		return "NVML reports the utilization of MIG instances only on Hopper and later: set nvidia.dcgm"
	}
	f := t.need("nvmlDeviceGetUtilizationRates")
	if f == nil {
		_, ret := d.GetUtilizationRates()
		f = t.failed("nvmlDeviceGetUtilizationRates", ret)
	}
	if f != nil {
		return f.Error()
	}
	return ""
}

// outside drops the processes that were found on instances already.
func outside(procs []protocol.Process, gis []protocol.GPUInstance) (out []protocol.Process) {
	inside := map[int]bool{}
	for _, g := range gis {
		for _, p := range g.Procs {
			inside[p.PID] = true
		}
	}
	for _, p := range procs {
		if !inside[p.PID] {
			out = append(out, p)
		}
	}
	return out
}

// memory returns the memory of a device in MiB, or 0 and -1. What is in use does not include what the
// driver reserves, if the driver says how much that is.
func (t *translator) memory(d nvml.Device) (total, used int64, f *protocol.Error) {
	if t.has("nvmlDeviceGetMemoryInfo_v2") {
		if m, ret := d.GetMemoryInfo_v2(); ret == nvml.SUCCESS {
			return int64(m.Total >> 20), int64(m.Used >> 20), nil
		}
	}
	m, ret := d.GetMemoryInfo()
	if ret != nvml.SUCCESS {
		return 0, -1, t.failed("nvmlDeviceGetMemoryInfo", ret)
	}
	return int64(m.Total >> 20), int64(m.Used >> 20), nil
}

// processes lists the compute processes of a device. Pure graphics processes are not among them.
func (t *translator) processes(d nvml.Device) (out []protocol.Process, f *protocol.Error) {
	if f := t.need("nvmlDeviceGetComputeRunningProcesses_v3", "nvmlDeviceGetComputeRunningProcesses_v2", "nvmlDeviceGetComputeRunningProcesses"); f != nil {
		return nil, f
	}
	infos, ret := d.GetComputeRunningProcesses()
	seen := map[int]bool{}
	add := func(infos []nvml.ProcessInfo) {
		for _, p := range infos {
			if seen[int(p.Pid)] {
				continue
			}
			seen[int(p.Pid)] = true
			x := protocol.Process{PID: int(p.Pid), UsedMiB: -1}
			if int64(p.UsedGpuMemory) >= 0 { // else not available: all bits set
				x.UsedMiB = int64(p.UsedGpuMemory >> 20)
			}
			out = append(out, x)
		}
	}
	if f := t.failed("nvmlDeviceGetComputeRunningProcesses", ret); f != nil {
		return nil, f
	}
	add(infos)
	if t.has("nvmlDeviceGetMPSComputeRunningProcesses_v3", "nvmlDeviceGetMPSComputeRunningProcesses_v2", "nvmlDeviceGetMPSComputeRunningProcesses") {
		if infos, ret := d.GetMPSComputeRunningProcesses(); ret == nvml.SUCCESS {
			add(infos)
		}
	}
	return out, nil
}

// health reads what the driver says about the GPU's state. What it does not say is
// not known, which is no fault.
func (t *translator) health(d nvml.Device, l *protocol.GPUState) {
	if t.has("nvmlDeviceGetTotalEccErrors") {
		if n, ret := d.GetTotalEccErrors(nvml.MEMORY_ERROR_TYPE_UNCORRECTED, nvml.VOLATILE_ECC); ret == nvml.SUCCESS {
			l.ECC = int64(n)
		}
	}
	if t.has("nvmlDeviceGetRemappedRows") {
		if _, _, waits, failed, ret := d.GetRemappedRows(); ret == nvml.SUCCESS {
			l.RemapWaits, l.RemapFailed = waits, failed
		}
	}
	if t.has("nvmlDeviceGetFieldValues") {
		v := []nvml.FieldValue{{FieldId: nvml.FI_DEV_GET_GPU_RECOVERY_ACTION}}
		if d.GetFieldValues(v) == nvml.SUCCESS && nvml.Return(v[0].NvmlReturn) == nvml.SUCCESS {
			l.Recovery = int(binary.NativeEndian.Uint32(v[0].Value[:4]))
		}
	}
	if t.has("nvmlDeviceGetGpuFabricInfo") {
		if info, ret := d.GetGpuFabricInfo(); ret == nvml.SUCCESS {
			l.Fabric = fabricProblem(info)
		}
	}
	switch {
	case t.has("nvmlDeviceGetCurrentClocksEventReasons"):
		if bits, ret := d.GetCurrentClocksEventReasons(); ret == nvml.SUCCESS {
			l.Clocks = bits
		}
	case t.has("nvmlDeviceGetCurrentClocksThrottleReasons"):
		if bits, ret := d.GetCurrentClocksThrottleReasons(); ret == nvml.SUCCESS { // the older name of it
			l.Clocks = bits
		}
	}
}

// fabricProblem reads a GPU's registration with its NVLink fabric. nvml.h: it becomes part of the fabric once that has
// completed with success.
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

// sampled is what a GPM sample is of.
type sampled struct {
	gpu string
	gi  int
}

// sample is the last one, with which the next is compared.
type sample struct {
	at   time.Time
	from nvml.GpmSample
}

// The least time between two samples that NVIDIA asks for, and the most after which
// the mean of what lies between says little about now.
const (
	gpmLeast = 100 * time.Millisecond
	gpmMost  = time.Minute
)

// use says how busy a GPU is, or its instances.
func (t *translator) use(d nvml.Device, uuid string, gis []int) ([]protocol.Utilization, *protocol.Error) {
	if len(gis) == 0 {
		u := protocol.Utilization{GI: protocol.WholeGPU, Compute: -1}
		if t.has("nvmlDeviceGetUtilizationRates") {
			rates, ret := d.GetUtilizationRates()
			if ret == nvml.SUCCESS {
				u.Compute = float64(rates.Gpu) / 100
			}
			if ret == nvml.ERROR_GPU_IS_LOST {
				return nil, t.failed("nvmlDeviceGetUtilizationRates", ret)
			}
		}
		return []protocol.Utilization{u}, nil
	}
	t.forget(uuid, gis)
	var out []protocol.Utilization
	for _, gi := range gis {
		out = append(out, protocol.Utilization{GI: gi, Compute: t.gpm(d, sampled{uuid, gi})})
	}
	return out, nil
}

// forget drops samples of instances that are not asked about any more.
func (t *translator) forget(uuid string, gis []int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for k, s := range t.samples {
		wanted := k.gpu != uuid
		for _, gi := range gis {
			wanted = wanted || k.gi == gi
		}
		if !wanted || time.Since(s.at) > gpmMost {
			_ = s.from.Free()
			delete(t.samples, k)
		}
	}
}

// hasGPM reports whether a GPU has GPU performance monitoring, which came with Hopper.
func (t *translator) hasGPM(d nvml.Device) bool {
	for _, s := range []string{"nvmlGpmQueryDeviceSupport", "nvmlGpmSampleAlloc", "nvmlGpmSampleFree", "nvmlGpmMigSampleGet", "nvmlGpmMetricsGet"} {
		if !t.has(s) {
			return false
		}
	}
	s, ret := d.GpmQueryDeviceSupport()
	return ret == nvml.SUCCESS && s.IsSupportedDevice != 0
}

// gpm is how busy an instance was since the last time it was asked, or -1.
func (t *translator) gpm(d nvml.Device, key sampled) float64 {
	if !t.hasGPM(d) {
		return -1
	}
	t.mu.Lock()
	old := t.samples[key]
	t.mu.Unlock()
	if old != nil && time.Since(old.at) < gpmLeast {
		return -1
	}
	fresh, ret := t.lib.GpmSampleAlloc()
	if ret != nvml.SUCCESS {
		return -1
	}
	if fresh.MigGet(d, key.gi) != nvml.SUCCESS {
		_ = fresh.Free()
		return -1
	}
	t.mu.Lock()
	t.samples[key] = &sample{time.Now(), fresh}
	t.mu.Unlock()
	if old == nil {
		return -1
	}
	defer old.from.Free() //nolint:errcheck // it is not used again, whatever is said
	m := nvml.GpmMetricsGetType{NumMetrics: 1, Sample1: old.from, Sample2: fresh}
	m.Metrics[0].MetricId = uint32(nvml.GPM_METRIC_GRAPHICS_UTIL)
	if t.lib.GpmMetricsGet(&m) != nvml.SUCCESS || nvml.Return(m.Metrics[0].NvmlReturn) != nvml.SUCCESS {
		return -1
	}
	return min(max(m.Metrics[0].Value/100, 0), 1)
}
