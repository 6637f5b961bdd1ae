//go:build cgo && linux

package nvmlhelper

import (
	"encoding/binary"
	"fmt"
	"strconv"

	"github.com/NVIDIA/go-nvml/pkg/nvml"
	"github.com/gpupool/gpupool/internal/site/driver/nvidia/protocol"
)

// recorder collects raw answers.
type recorder struct {
	t       *translator
	answers []protocol.RawQuery
}

// ask records the answer to a query, if the library has the function.
func (r *recorder) ask(call, arg string, query func() (any, nvml.Return)) {
	a := protocol.RawQuery{Call: call, Arg: arg, Code: protocol.FunctionNotFound}
	if r.t.has(call) {
		value, ret := query()
		a.Code = int(ret)
		if ret == nvml.SUCCESS {
			a.Value = fmt.Sprintf("%+v", value)
		}
	}
	r.answers = append(r.answers, a)
}

// answers makes every read-only query on which the driver depends. It leaves out what identifies a
// machine or a user: UUIDs, serial numbers and process ids.
func (t *translator) answers(d nvml.Device) []protocol.RawQuery {
	r := &recorder{t: t}
	r.ask("nvmlDeviceGetName", "", func() (any, nvml.Return) { return d.GetName() })
	r.ask("nvmlDeviceGetArchitecture", "", func() (any, nvml.Return) { return d.GetArchitecture() })
	r.ask("nvmlDeviceGetMinorNumber", "", func() (any, nvml.Return) { return d.GetMinorNumber() })
	r.ask("nvmlDeviceGetPciInfo", "", func() (any, nvml.Return) {
		pci, ret := d.GetPciInfo()
		return fmt.Sprintf("%s device %#x", text(pci.BusId[:]), pci.PciDeviceId), ret
	})
	r.ask("nvmlDeviceGetVirtualizationMode", "", func() (any, nvml.Return) { return d.GetVirtualizationMode() })
	r.ask("nvmlDeviceGetComputeMode", "", func() (any, nvml.Return) { return d.GetComputeMode() })
	r.ask("nvmlDeviceGetPersistenceMode", "", func() (any, nvml.Return) { return d.GetPersistenceMode() })
	r.ask("nvmlDeviceGetMemoryInfo", "", func() (any, nvml.Return) { return d.GetMemoryInfo() })
	r.ask("nvmlDeviceGetMemoryInfo_v2", "", func() (any, nvml.Return) { return d.GetMemoryInfo_v2() })
	r.ask("nvmlDeviceGetUtilizationRates", "", func() (any, nvml.Return) { return d.GetUtilizationRates() })
	r.ask("nvmlDeviceGetComputeRunningProcesses", "", func() (any, nvml.Return) {
		procs, ret := d.GetComputeRunningProcesses()
		return fmt.Sprint(len(procs), " processes"), ret
	})
	r.ask("nvmlGpmQueryDeviceSupport", "", func() (any, nvml.Return) { return d.GpmQueryDeviceSupport() })
	r.ask("nvmlDeviceGetTotalEccErrors", "", func() (any, nvml.Return) {
		return d.GetTotalEccErrors(nvml.MEMORY_ERROR_TYPE_UNCORRECTED, nvml.VOLATILE_ECC)
	})
	r.ask("nvmlDeviceGetRemappedRows", "", func() (any, nvml.Return) {
		corrected, uncorrected, pending, failed, ret := d.GetRemappedRows()
		return []any{corrected, uncorrected, pending, failed}, ret
	})
	r.ask("nvmlDeviceGetFieldValues", "recovery action", func() (any, nvml.Return) {
		v := []nvml.FieldValue{{FieldId: nvml.FI_DEV_GET_GPU_RECOVERY_ACTION}}
		if ret := d.GetFieldValues(v); ret != nvml.SUCCESS {
			return nil, ret
		}
		return binary.NativeEndian.Uint32(v[0].Value[:4]), nvml.Return(v[0].NvmlReturn)
	})
	r.ask("nvmlDeviceGetP2PStatus", "", func() (any, nvml.Return) { return d.GetP2PStatus(d, nvml.P2P_CAPS_INDEX_READ) })
	r.askMIG(d)
	return r.answers
}

func (r *recorder) askMIG(d nvml.Device) {
	r.ask("nvmlDeviceGetMigMode", "", func() (any, nvml.Return) {
		current, pending, ret := d.GetMigMode()
		return fmt.Sprintf("current %d, pending %d", current, pending), ret
	})
	if r.answers[len(r.answers)-1].Code != 0 {
		return
	}
	for enum := range nvml.GPU_INSTANCE_PROFILE_COUNT {
		var info nvml.GpuInstanceProfileInfo
		arg := strconv.Itoa(enum)
		r.ask("nvmlDeviceGetGpuInstanceProfileInfo", arg, func() (_ any, ret nvml.Return) {
			info, ret = d.GetGpuInstanceProfileInfo(enum)
			return info, ret
		})
		if info.InstanceCount == 0 {
			continue
		}
		r.ask("nvmlDeviceGetGpuInstancePossiblePlacements", arg, func() (any, nvml.Return) { return d.GetGpuInstancePossiblePlacements(&info) })
		r.ask("nvmlDeviceGetGpuInstances", arg, func() (any, nvml.Return) {
			gis, ret := d.GetGpuInstances(&info)
			return fmt.Sprint(len(gis), " instances"), ret
		})
	}
}
