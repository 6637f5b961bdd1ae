//go:build cgo && linux

package nvmlhelper

import (
	"fmt"
	"strconv"

	"github.com/NVIDIA/go-nvml/pkg/nvml"
	"github.com/gpupool/gpupool/internal/site/driver/nvidia/protocol"
)

// queryLog collects the results of raw queries.
type queryLog struct {
	s       *server
	queries []protocol.RawQuery
}

// record runs a query and records its result, if the library has the function.
func (l *queryLog) record(call, arg string, query func() (any, nvml.Return)) {
	a := protocol.RawQuery{Call: call, Arg: arg, Code: protocol.FunctionNotFound}
	if l.s.hasSymbol(call) {
		value, ret := query()
		a.Code = int(ret)
		if ret == nvml.SUCCESS {
			a.Value = fmt.Sprintf("%+v", value)
		}
	}
	l.queries = append(l.queries, a)
}

// rawQueries runs every read-only query that the driver depends on. It omits identifying data: UUIDs, serial
// numbers and process IDs.
func (s *server) rawQueries(d nvml.Device) []protocol.RawQuery {
	r := &queryLog{s: s}
	r.record("nvmlDeviceGetName", "", func() (any, nvml.Return) { return d.GetName() })
	r.record("nvmlDeviceGetArchitecture", "", func() (any, nvml.Return) { return d.GetArchitecture() })
	r.record("nvmlDeviceGetMinorNumber", "", func() (any, nvml.Return) { return d.GetMinorNumber() })
	r.record("nvmlDeviceGetPciInfo", "", func() (any, nvml.Return) {
		pci, ret := d.GetPciInfo()
		return fmt.Sprintf("%s device %#x", cString(pci.BusId[:]), pci.PciDeviceId), ret
	})
	r.record("nvmlDeviceGetMaxPcieLinkGeneration", "", func() (any, nvml.Return) { return d.GetMaxPcieLinkGeneration() })
	r.record("nvmlDeviceGetCurrPcieLinkWidth", "", func() (any, nvml.Return) { return d.GetCurrPcieLinkWidth() })
	r.record("nvmlDeviceGetVirtualizationMode", "", func() (any, nvml.Return) { return d.GetVirtualizationMode() })
	r.record("nvmlDeviceGetComputeMode", "", func() (any, nvml.Return) { return d.GetComputeMode() })
	r.record("nvmlDeviceGetPersistenceMode", "", func() (any, nvml.Return) { return d.GetPersistenceMode() })
	r.record("nvmlDeviceGetMemoryInfo", "", func() (any, nvml.Return) { return d.GetMemoryInfo() })
	r.record("nvmlDeviceGetMemoryInfo_v2", "", func() (any, nvml.Return) { return d.GetMemoryInfo_v2() })
	r.record("nvmlDeviceGetUtilizationRates", "", func() (any, nvml.Return) { return d.GetUtilizationRates() })
	r.record("nvmlDeviceGetComputeRunningProcesses", "", func() (any, nvml.Return) {
		procs, ret := d.GetComputeRunningProcesses()
		return fmt.Sprint(len(procs), " processes"), ret
	})
	r.record("nvmlGpmQueryDeviceSupport", "", func() (any, nvml.Return) { return d.GpmQueryDeviceSupport() })
	r.record("nvmlDeviceGetTotalEccErrors", "", func() (any, nvml.Return) {
		return d.GetTotalEccErrors(nvml.MEMORY_ERROR_TYPE_UNCORRECTED, nvml.VOLATILE_ECC)
	})
	r.record("nvmlDeviceGetRemappedRows", "", func() (any, nvml.Return) {
		corrected, uncorrected, pending, failed, ret := d.GetRemappedRows()
		return []any{corrected, uncorrected, pending, failed}, ret
	})
	r.record("nvmlDeviceGetFieldValues", "recovery action", func() (any, nvml.Return) { return recoveryAction(d) })
	r.record("nvmlDeviceGetP2PStatus", "", func() (any, nvml.Return) { return d.GetP2PStatus(d, nvml.P2P_CAPS_INDEX_READ) })
	r.recordMIG(d)
	return r.queries
}

func (l *queryLog) recordMIG(d nvml.Device) {
	l.record("nvmlDeviceGetMigMode", "", func() (any, nvml.Return) {
		current, pending, ret := d.GetMigMode()
		return fmt.Sprintf("current %d, pending %d", current, pending), ret
	})
	if l.queries[len(l.queries)-1].Code != 0 { // The MIG mode query failed, as it does on a GPU without MIG.
		return
	}
	for enum := range nvml.GPU_INSTANCE_PROFILE_COUNT {
		var info nvml.GpuInstanceProfileInfo
		arg := strconv.Itoa(enum)
		l.record("nvmlDeviceGetGpuInstanceProfileInfo", arg, func() (_ any, ret nvml.Return) {
			info, ret = d.GetGpuInstanceProfileInfo(enum)
			return info, ret
		})
		if info.InstanceCount == 0 {
			continue
		}
		l.record("nvmlDeviceGetGpuInstancePossiblePlacements", arg, func() (any, nvml.Return) {
			return d.GetGpuInstancePossiblePlacements(&info)
		})
		l.record("nvmlDeviceGetGpuInstances", arg, func() (any, nvml.Return) {
			gis, ret := d.GetGpuInstances(&info)
			return fmt.Sprint(len(gis), " instances"), ret
		})
	}
}
