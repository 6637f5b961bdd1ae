//go:build cgo && linux

package nvmlhelper

import (
	"cmp"
	"fmt"
	"io"
	"maps"
	"os"
	"sync"
	"time"

	"github.com/NVIDIA/go-nvml/pkg/nvml"
	"github.com/gpupool/gpupool/internal/site/driver/nvidia/protocol"
)

// Main serves requests until standard input ends, and returns the exit code. library is the path of
// libnvidia-ml.so, or "" for the one that the dynamic linker finds.
//
// Calling a function that the installed library lacks ends the process, so each is looked up first.
func Main(library string) int {
	// The parent reads responses from file descriptor 3.
	out := os.NewFile(3, "answers")
	var opts []nvml.LibraryOption
	if library != "" {
		opts = append(opts, nvml.WithLibraryPath(library))
	}
	s := &server{lib: nvml.New(opts...), devices: map[string]nvml.Device{}, samples: map[sampleKey]*sample{}, symbols: map[string]bool{}}
	var writeMu sync.Mutex
	for {
		var r protocol.Request
		if err := protocol.ReadFrame(os.Stdin, &r); err != nil {
			if err != io.EOF { //nolint:errorlint // A wrapped EOF is a truncated message.
				fmt.Fprintln(os.Stderr, err)
			}
			return 0 // Do not wait for calls that hang.
		}
		go func() {
			resp := s.dispatch(r)
			resp.ID = r.ID
			writeMu.Lock()
			defer writeMu.Unlock()
			if protocol.WriteFrame(out, resp) != nil {
				os.Exit(1)
			}
		}()
	}
}

// server holds the NVML library and the caches that requests share.
type server struct {
	lib nvml.Interface

	initMu  sync.Mutex
	ready   bool
	version protocol.Versions

	mu      sync.Mutex
	devices map[string]nvml.Device // by UUID
	samples map[sampleKey]*sample
	symbols map[string]bool // caches hasSymbol
	events  []protocol.Event
}

func (s *server) dispatch(r protocol.Request) (out protocol.Response) {
	out.Err = s.initialize()
	if out.Err != nil {
		return out
	}
	switch r.Op {
	case protocol.OpHello:
		out.Versions = &s.version
		return out
	case protocol.OpCount:
		out.Count, out.Err = s.count()
		return out
	case protocol.OpDescribe:
		out.GPU, out.Err = s.describe(r.Index)
		return out
	case protocol.OpEvents:
		s.mu.Lock()
		out.Events, s.events = s.events, nil
		s.mu.Unlock()
		return out
	}

	// The remaining operations act on one GPU. GI is a MIG GPU instance, and CI is a compute instance.
	d, failure := s.deviceByUUID(r.GPU)
	if failure != nil {
		out.Err = failure
		return out
	}
	switch r.Op {
	case protocol.OpState:
		out.State, out.Err = s.state(d, r.MIG /* hasMIG */)
	case protocol.OpProfiles:
		out.Profiles, out.Unprivileged, out.Err = s.profiles(d)
	case protocol.OpPeers:
		out.Peers, out.Err = s.peers(d, r.GPU)
	case protocol.OpRawQueries:
		out.Queries = s.rawQueries(d)
	case protocol.OpSetMIG:
		out.Err = s.setMIG(d, r.MIG)
	case protocol.OpCreateGI:
		out.GI, out.Err = s.createGI(d, r)
	case protocol.OpCreateCI:
		out.CI, out.UUID, out.Err = s.createCI(d, r.GI)
	case protocol.OpDestroyCI:
		out.Err = s.destroyCI(d, r.GI, r.CI)
	case protocol.OpDestroyGI:
		out.Err = s.destroyGI(d, r.GI)
	case protocol.OpUtilization:
		out.Utilization, out.Err = s.utilization(d, r.GPU, r.GIs)
	default:
		out.Err = &protocol.Error{Call: r.Op, Code: protocol.FunctionNotFound, Text: "the helper does not know this operation"}
	}
	return out
}

// callError converts an NVML return code. It is nil for success.
func callError(call string, ret nvml.Return) *protocol.Error {
	if ret == nvml.SUCCESS {
		return nil
	}
	return &protocol.Error{Call: call, Code: int(ret), Text: ret.Error()}
}

// hasSymbol reports whether the library has any of these versions of a function.
func (s *server) hasSymbol(symbols ...string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, name := range symbols {
		found, seen := s.symbols[name]
		if !seen {
			found = s.lib.Extensions().LookupSymbol(name) == nil
			s.symbols[name] = found
		}
		if found {
			return true
		}
	}
	return false
}

// requireAnySymbol returns an error unless the library has one of these versions of a function.
func (s *server) requireAnySymbol(symbols ...string) *protocol.Error {
	if s.hasSymbol(symbols...) {
		return nil
	}
	return &protocol.Error{
		Call: symbols[0],
		Code: protocol.FunctionNotFound,
		Text: "the installed NVIDIA driver is too old to have this function",
	}
}

// requireAll returns the error of the first of these functions that the library lacks.
func (s *server) requireAll(symbols ...string) *protocol.Error {
	for _, name := range symbols {
		if failure := s.requireAnySymbol(name); failure != nil {
			return failure
		}
	}
	return nil
}

// initialize initializes NVML. After a failure, the next request tries again.
func (s *server) initialize() *protocol.Error {
	s.initMu.Lock()
	defer s.initMu.Unlock()
	if s.ready {
		return nil
	}
	if failure := callError("nvmlInit", s.lib.Init()); failure != nil {
		return failure
	}
	s.ready = true
	if s.hasSymbol("nvmlSystemGetDriverVersion") {
		s.version.Driver, _ = s.lib.SystemGetDriverVersion()
	}
	if s.hasSymbol("nvmlSystemGetNVMLVersion") {
		s.version.NVML, _ = s.lib.SystemGetNVMLVersion()
	}
	if s.hasSymbol("nvmlSystemGetCudaDriverVersion") {
		s.version.CUDA, _ = s.lib.SystemGetCudaDriverVersion()
	}
	go s.watchXIDs() // Subscribing can block on a hung GPU.
	return nil
}

func (s *server) count() (int, *protocol.Error) {
	if failure := s.requireAnySymbol("nvmlDeviceGetCount_v2", "nvmlDeviceGetCount"); failure != nil {
		return 0, failure
	}
	n, ret := s.lib.DeviceGetCount()
	return n, callError("nvmlDeviceGetCount", ret)
}

// deviceByIndex returns the handle and the UUID of a GPU.
func (s *server) deviceByIndex(index int) (nvml.Device, string, *protocol.Error) {
	d, ret := s.lib.DeviceGetHandleByIndex(index)
	if failure := callError("nvmlDeviceGetHandleByIndex", ret); failure != nil {
		return nil, "", failure
	}
	uuid, ret := d.GetUUID()
	if failure := callError("nvmlDeviceGetUUID", ret); failure != nil {
		return nil, "", failure
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.devices[uuid] = d
	return d, uuid, nil
}

func (s *server) describe(index int) (*protocol.GPUInfo, *protocol.Error) {
	d, uuid, failure := s.deviceByIndex(index)
	if failure != nil {
		return nil, failure
	}
	g := &protocol.GPUInfo{Index: index, UUID: uuid, Minor: -1}
	name, ret := d.GetName()
	if failure := callError("nvmlDeviceGetName", ret); failure != nil && !failure.Unavailable() {
		return nil, failure
	}
	g.Name = name
	if minor, ret := d.GetMinorNumber(); ret == nvml.SUCCESS {
		g.Minor = minor
	}
	if pci, ret := d.GetPciInfo(); ret == nvml.SUCCESS {
		g.PCI = cString(pci.BusId[:])
	}
	if s.hasSymbol("nvmlDeviceGetArchitecture") {
		if arch, ret := d.GetArchitecture(); ret == nvml.SUCCESS {
			g.Arch = archName(arch)
		}
	}
	if s.hasSymbol("nvmlDeviceGetMigMode") {
		_, _, ret := d.GetMigMode()
		g.HasMIG = ret == nvml.SUCCESS
	}
	if s.hasSymbol("nvmlDeviceGetMemoryInfo_v2") {
		m, _ := d.GetMemoryInfo_v2() // If it fails, the older call counts the reservation as used.
		g.ReservedMiB = int64(m.Reserved >> 20)
	}
	g.MemoryMiB, _, failure = s.memory(d)
	if failure.Fatal() {
		return nil, failure
	}
	if failure != nil {
		g.MemoryError = failure.Error()
		// A GPU that shares the host's memory does not support nvmlDeviceGetMemoryInfo (nvml.h).
		g.Unified = failure.Code == protocol.NotSupported && !g.HasMIG
	}
	return g, nil
}

// peers lists the GPUs that a GPU reaches over NVLink, directly or through an NVSwitch.
func (s *server) peers(d nvml.Device, uuid string) (peers []string, failure *protocol.Error) {
	if failure := s.requireAnySymbol("nvmlDeviceGetP2PStatus"); failure != nil {
		return nil, failure
	}
	s.mu.Lock()
	others := maps.Clone(s.devices)
	s.mu.Unlock()
	delete(others, uuid)
	for id, other := range others {
		status, ret := d.GetP2PStatus(other, nvml.P2P_CAPS_INDEX_NVLINK)
		if ret == nvml.SUCCESS && status == nvml.P2P_STATUS_OK {
			peers = append(peers, id)
		}
		failure = cmp.Or(failure, callError("nvmlDeviceGetP2PStatus", ret))
	}
	if len(peers) > 0 {
		return peers, nil
	}
	return nil, failure
}

// deviceByUUID returns the handle of a GPU without querying any other, which might hang.
func (s *server) deviceByUUID(uuid string) (nvml.Device, *protocol.Error) {
	s.mu.Lock()
	d := s.devices[uuid]
	s.mu.Unlock()
	if d != nil {
		return d, nil
	}
	d, ret := s.lib.DeviceGetHandleByUUID(uuid)
	if failure := callError("nvmlDeviceGetHandleByUUID", ret); failure != nil {
		return nil, failure
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.devices[uuid] = d
	return d, nil
}

// watchXIDs subscribes to the XIDs of all GPUs that support it.
func (s *server) watchXIDs() {
	if !s.hasSymbol("nvmlEventSetCreate") ||
		!s.hasSymbol("nvmlDeviceRegisterEvents") ||
		!s.hasSymbol("nvmlEventSetWait_v2", "nvmlEventSetWait") {
		return
	}
	n, failure := s.count()
	if failure != nil {
		return
	}
	set, ret := s.lib.EventSetCreate()
	if ret != nvml.SUCCESS {
		return
	}
	subscribed := false
	for i := range n {
		if d, _, failure := s.deviceByIndex(i); failure == nil {
			if d.RegisterEvents(nvml.EventTypeXidCriticalError, set) == nvml.SUCCESS {
				subscribed = true
			}
		}
	}
	if subscribed {
		s.collectXIDs(set)
	}
}

const (
	waitMillis = 1000
	maxEvents  = 1000
)

// collectXIDs collects XIDs until the process ends.
func (s *server) collectXIDs(set nvml.EventSet) {
	hasInstanceID := s.hasSymbol("nvmlEventSetWait_v2") // Version 1 does not report the MIG instance.
	for {
		e, ret := set.Wait(waitMillis)
		if ret != nvml.SUCCESS && ret != nvml.ERROR_TIMEOUT { // A GPU may be lost, which OpState reports.
			time.Sleep(waitMillis * time.Millisecond)
		}
		if ret != nvml.SUCCESS || e.EventType != nvml.EventTypeXidCriticalError {
			continue
		}
		s.mu.Lock()
		ev := protocol.Event{XID: int(e.EventData), GI: protocol.WholeGPU, At: time.Now()}
		for uuid, d := range s.devices {
			if d == e.Device {
				ev.GPU = uuid
			}
		}
		if hasInstanceID && int32(e.GpuInstanceId) >= 0 { // It is 0xFFFFFFFF for the whole GPU.
			ev.GI = int(e.GpuInstanceId)
		}
		if len(s.events) < maxEvents {
			s.events = append(s.events, ev)
		}
		s.mu.Unlock()
	}
}

func archName(a nvml.DeviceArchitecture) string {
	return map[nvml.DeviceArchitecture]string{
		nvml.DEVICE_ARCH_PASCAL:    "Pascal",
		nvml.DEVICE_ARCH_VOLTA:     "Volta",
		nvml.DEVICE_ARCH_TURING:    "Turing",
		nvml.DEVICE_ARCH_AMPERE:    "Ampere",
		nvml.DEVICE_ARCH_ADA:       "Ada",
		nvml.DEVICE_ARCH_HOPPER:    "Hopper",
		nvml.DEVICE_ARCH_BLACKWELL: "Blackwell",
		nvml.DEVICE_ARCH_RUBIN:     "Rubin",
	}[a]
}

// cString converts a NUL-terminated C array.
func cString(b []int8) string {
	out := make([]byte, 0, len(b))
	for _, c := range b {
		if c == 0 {
			break
		}
		out = append(out, byte(c))
	}
	return string(out)
}
