//go:build cgo && linux

package nvmlhelper

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/NVIDIA/go-nvml/pkg/nvml"
	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"github.com/gpupool/gpupool/internal/site/driver/nvidia/protocol"
	"github.com/gpupool/gpupool/internal/site/hosttest"
)

// TestMain lets the test binary act as the helper process.
func TestMain(m *testing.M) {
	if len(os.Args) == 3 && os.Args[1] == "__nvml" {
		os.Exit(Main(os.Args[2]))
	}
	os.Exit(m.Run())
}

// Configurations of the mock (testdata/nvml/README.md), with semicolons for line breaks.
const (
	h100 = "gpu 2 H100-80GB;"
	mig  = h100 + "mig 0 on;instance 0 19 0;" // GPU instance 7, a 1g.10gb
)

func mockLibrary(t *testing.T) string {
	return filepath.Join(hosttest.BuildMock(t, "nvml"), "libnvidia-ml.so.1")
}

// configure points the mock at a new machine, and returns a function that replaces its faults.
func configure(t *testing.T, config string) (inject func(string)) {
	dir := t.TempDir()
	t.Setenv("MOCK_NVML_STATE", filepath.Join(dir, "state"))
	write := func(name, lines string) {
		temp := filepath.Join(dir, "temp")
		err := os.WriteFile(temp, []byte(strings.ReplaceAll(lines+";", ";", "\n")), 0o600)
		if err := errors.Join(err, os.Rename(temp, filepath.Join(dir, name))); err != nil {
			t.Fatal(err)
		}
	}
	write("config", config)
	return func(lines string) { write("faults", lines) }
}

// machine is an in-process server over the mock. It does not watch XIDs, because that goroutine never ends.
type machine struct {
	*server
	uuid   string
	inject func(string)
}

func newMachine(t *testing.T, library, config string) machine {
	inject := configure(t, config)
	s := &server{
		lib: nvml.New(nvml.WithLibraryPath(library)), ready: true,
		devices: map[string]nvml.Device{}, samples: map[sampleKey]*sample{}, symbols: map[string]bool{},
	}
	if ret := s.lib.Init(); ret != nvml.SUCCESS {
		t.Fatal(ret)
	}
	t.Cleanup(func() { _ = s.lib.Shutdown() })
	_, uuid, failure := s.deviceByIndex(0)
	if failure != nil {
		t.Fatal(failure)
	}
	return machine{s, uuid, inject}
}

// call sends a request for GPU 0, with arguments that are valid under the mig configuration.
func (m machine) call(op string) protocol.Response {
	return m.dispatch(protocol.Request{Op: op, GPU: m.uuid, MIG: true, GI: 7, Profile: 19, Start: 1, Size: 1})
}

func wantEqual[T any](t *testing.T, got, want T, opts ...cmp.Option) {
	t.Helper()
	if diff := cmp.Diff(want, got, append(opts, cmpopts.EquateEmpty())...); diff != "" {
		t.Errorf("(-want +got):\n%s", diff)
	}
}

// TestFailedCalls makes each NVML function fail that an operation depends on. Functions marked with ? are also
// hidden, as in an old driver. The response must name the function.
func TestFailedCalls(t *testing.T) {
	library := mockLibrary(t)
	for op, calls := range map[string]string{
		protocol.OpCount:       "DeviceGetCount?",
		protocol.OpDescribe:    "DeviceGetHandleByIndex DeviceGetUUID DeviceGetName DeviceGetMemoryInfo",
		protocol.OpProfiles:    "DeviceGetHandleByUUID DeviceGetGpuInstanceProfileInfo? DeviceGetGpuInstancePossiblePlacements?",
		protocol.OpPeers:       "DeviceGetP2PStatus?",
		protocol.OpUtilization: "DeviceGetUtilizationRates",
		protocol.OpSetMIG:      "DeviceSetMigMode?",
		protocol.OpCreateGI:    "DeviceCreateGpuInstanceWithPlacement? GpuInstanceGetInfo?",
		protocol.OpDestroyCI:   "DeviceGetGpuInstanceById? GpuInstanceGetComputeInstanceById? ComputeInstanceDestroy?",
		protocol.OpDestroyGI:   "GpuInstanceDestroy?",
		protocol.OpCreateCI: `GpuInstanceGetComputeInstanceProfileInfo? GpuInstanceCreateComputeInstance? ComputeInstanceGetInfo
			DeviceGetMaxMigDeviceCount`,
		protocol.OpState: `DeviceGetMigMode DeviceGetComputeRunningProcesses DeviceGetMemoryInfo DeviceGetMaxMigDeviceCount?
			DeviceGetMigDeviceHandleByIndex DeviceGetGpuInstanceId DeviceGetGpuInstances GpuInstanceGetInfo
			GpuInstanceGetComputeInstanceProfileInfo GpuInstanceGetComputeInstances ComputeInstanceGetInfo`,
	} {
		for call := range strings.FieldsSeq(calls) {
			call, optional := strings.CutSuffix("nvml"+call, "?")
			t.Run(op+"/"+call, func(t *testing.T) {
				m := newMachine(t, library, mig)
				m.dispatch(protocol.Request{Op: protocol.OpDescribe, Index: 1})
				if op == protocol.OpCreateCI {
					m.call(protocol.OpDestroyCI)
				}
				delete(m.devices, m.uuid)
				m.inject("fail " + call + " GPU_IS_LOST")
				if err := m.call(op).Err; err == nil || err.Call != call {
					t.Errorf("when it fails: got %v", err)
				}
				if !optional {
					return
				}
				m.symbols = map[string]bool{call: false, call + "_v2": false}
				if err := m.call(op).Err; err == nil || !strings.HasPrefix(err.Call, call) || err.Code != protocol.FunctionNotFound {
					t.Errorf("when it is missing: got %v", err)
				}
			})
		}
	}
}

func TestDescribe(t *testing.T) {
	m := newMachine(t, mockLibrary(t), h100+"gpu 1 GB10")
	describe := func(index int) protocol.GPUInfo {
		return *m.dispatch(protocol.Request{Op: protocol.OpDescribe, Index: index}).GPU
	}
	second := describe(1)
	wantEqual(t, second, protocol.GPUInfo{
		Index: 1, UUID: second.UUID, Name: "NVIDIA H100 80GB HBM3", PCI: "00000000:2B:00.0", Minor: 1, Arch: "Hopper", MemoryMiB: 81559, ReservedMiB: 480, HasMIG: true,
	})
	if g := describe(2); !g.Unified || g.HasMIG || g.MemoryError == "" {
		t.Errorf("GB10: got %+v", g)
	}
	wantEqual(t, m.call(protocol.OpPeers), protocol.Response{Peers: []string{second.UUID}})
}

func TestMockHasTheProfilesOfARealH200(t *testing.T) {
	report, err := os.ReadFile(filepath.Join(hosttest.RepoRoot(t), "testdata", "nvml", "machines", "h200.txt"))
	if err != nil {
		t.Fatal(err)
	}
	m := newMachine(t, mockLibrary(t), strings.ReplaceAll(string(report), ";", ",")+";gpu 1 H200-141GB")
	profilesOf := func(index int) []protocol.Profile {
		uuid := m.dispatch(protocol.Request{Op: protocol.OpDescribe, Index: index}).GPU.UUID
		return m.dispatch(protocol.Request{Op: protocol.OpProfiles, GPU: uuid}).Profiles
	}
	wantEqual(t, len(profilesOf(0)), 7)
	wantEqual(t, profilesOf(1), profilesOf(0))
}

func TestState(t *testing.T) {
	library := mockLibrary(t)
	procs := []protocol.Process{{PID: 70, UsedMiB: 500}}
	cis := []protocol.ComputeInstance{{}}
	unsupported := func(call string) string { return call + ": Not Supported (NVML error 3)" }
	for config, want := range map[string]protocol.GPUState{
		h100 + "process 70 0 - - 500 1 graphics": {UsedMiB: 500, Procs: []protocol.Process{{PID: 70, UsedMiB: 500, Graphics: true}}},
		h100 + "ecc 0 1 2;remapped 0 0 1 1 1;recovery 0 4;clocks 0 0x40;fabric 0 2 0;mig-pending 0": {
			UncorrectedECCErrors: 2, RemapPending: true, RemapFailed: true, RecoveryAction: 4, ThrottleReasons: 0x40, MIGPending: true,
			FabricProblem: "its registration with the NVLink fabric is in progress",
		},
		h100 + "fail nvmlDeviceGetMemoryInfo 3;fail nvmlDeviceGetComputeRunningProcesses 3;fail nvmlDeviceGetUtilizationRates 3": {
			UsedMiB: -1, MemoryUsageError: unsupported("nvmlDeviceGetMemoryInfo"),
			ProcsError: unsupported("nvmlDeviceGetComputeRunningProcesses"), UtilizationError: unsupported("nvmlDeviceGetUtilizationRates"),
		},
		"gpu 1 A100-80GB;mig 0 on": {
			MIG: true, MIGPending: true, UtilizationError: "NVML reports the utilization of MIG instances only on Hopper and later: set nvidia.dcgm",
		},
		mig + "process 70 0 7 0 500 1": {
			MIG: true, MIGPending: true, UsedMiB: 500,
			GIs: []protocol.GPUInstance{{ID: 7, Profile: 19, Size: 1, CIs: cis, Procs: procs, UsedMiB: 500}},
		},
		mig + "fail nvmlDeviceGetGpuInstances NOT_SUPPORTED": {
			MIG: true, MIGPending: true, GIs: []protocol.GPUInstance{{ID: 7, Profile: 19, Size: 1, CIs: cis}},
		},
		mig + "root no": {
			MIG: true, MIGPending: true, UsedMiB: -1, Unprivileged: true,
			GIs: []protocol.GPUInstance{{ID: 7, Profile: protocol.UnknownProfile, Start: -1, CIs: cis, Slices: 1, MemoryMiB: 9984}},
		},
	} {
		t.Run("", func(t *testing.T) {
			t.Log(config)
			got := newMachine(t, library, config).call(protocol.OpState)
			wantEqual(t, got, protocol.Response{State: &want}, cmpopts.IgnoreFields(protocol.ComputeInstance{}, "UUID"))
		})
	}
}

func TestMIGLifecycle(t *testing.T) {
	m := newMachine(t, mockLibrary(t), h100)
	wantEqual(t, m.call(protocol.OpSetMIG).Err, nil)
	profile := m.call(protocol.OpProfiles).Profiles[0]
	if profile.Name != "1g.10gb" || len(profile.Placements) != 7 {
		t.Errorf("the first profile is %+v", profile)
	}
	wantEqual(t, m.dispatch(protocol.Request{Op: protocol.OpCreateGI, GPU: m.uuid, Profile: profile.ID, Size: 1}), protocol.Response{GI: 7})
	created := m.call(protocol.OpCreateCI)
	wantEqual(t, m.call(protocol.OpState).State.GIs[0].CIs, []protocol.ComputeInstance{{UUID: created.UUID}})

	// A compute instance must be listed even before its MIG device appears, or it could not be destroyed.
	m.inject("fail nvmlDeviceGetMigDeviceHandleByIndex NOT_FOUND")
	wantEqual(t, m.call(protocol.OpState).State.GIs[0].CIs, []protocol.ComputeInstance{{}})
	wantEqual(t, m.call(protocol.OpDestroyCI).Err, nil)
	wantEqual(t, m.call(protocol.OpDestroyGI).Err, nil)
	wantEqual(t, m.call(protocol.OpState).State.GIs, nil)
}

func TestUnprivilegedWithoutProfiles(t *testing.T) {
	m := newMachine(t, mockLibrary(t), h100+"driver 535.216.01;root no")
	wantEqual(t, m.call(protocol.OpProfiles), protocol.Response{Unprivileged: true})
}

func TestGPUUtilization(t *testing.T) {
	m := newMachine(t, mockLibrary(t), h100+"process 70 0 - - 500 40")
	wantEqual(t, m.call(protocol.OpUtilization).Utilization, []protocol.Utilization{{GI: protocol.WholeGPU, Compute: 0.4}})
}

func TestInstanceUtilization(t *testing.T) {
	m := newMachine(t, mockLibrary(t), mig+"process 70 0 7 0 500 40")
	synctest.Test(t, func(t *testing.T) {
		for i, step := range []struct {
			after time.Duration
			fault string
			want  float64
		}{
			{want: -1}, // A metric needs two samples.
			{after: time.Second, want: 0.4},
			{after: gpmMinInterval / 2, want: -1},
			{after: 2 * gpmMaxAge, want: -1},
			{after: time.Second, fault: "fail nvmlGpmQueryDeviceSupport UNKNOWN", want: -1},
			{after: time.Second, fault: "fail nvmlGpmMetricsGet UNKNOWN", want: -1},
			{after: time.Second, fault: "fail nvmlGpmMigSampleGet UNKNOWN", want: -1},
			{after: time.Second, want: 0.4},
		} {
			time.Sleep(step.after)
			m.inject(step.fault)
			got := m.dispatch(protocol.Request{Op: protocol.OpUtilization, GPU: m.uuid, GIs: []int{7}}).Utilization
			if !slices.Equal(got, []protocol.Utilization{{GI: 7, Compute: step.want}}) {
				t.Errorf("step %d: got %v, want %v", i, got, step.want)
			}
		}
	})
}

func TestRawQueries(t *testing.T) {
	m := newMachine(t, mockLibrary(t), mig+"fail nvmlDeviceGetFieldValues NOT_SUPPORTED")
	got := m.call(protocol.OpRawQueries).Queries
	for _, want := range []protocol.RawQuery{
		{Call: "nvmlDeviceGetGpuInstances", Arg: "0", Value: "1 instances"},
		{Call: "nvmlDeviceGetFieldValues", Arg: "recovery action", Code: protocol.NotSupported},
	} {
		if !slices.Contains(got, want) {
			t.Errorf("%+v is missing from %+v", want, got)
		}
	}
	m.inject("fail nvmlDeviceGetMigMode NOT_SUPPORTED")
	got = m.call(protocol.OpRawQueries).Queries
	wantEqual(t, got[len(got)-1], protocol.RawQuery{Call: "nvmlDeviceGetMigMode", Code: protocol.NotSupported})
}

// TestProcess covers initialization, XIDs and shutdown in a real helper process.
func TestProcess(t *testing.T) {
	inject := configure(t, mig+"driver 570.1;cuda 12080;fail nvmlInit DRIVER_NOT_LOADED 1")
	cmd := exec.Command(os.Args[0], "__nvml", mockLibrary(t))
	cmd.Env = append(os.Environ(), "GORACE=atexit_sleep_ms=0")
	requests, err1 := cmd.StdinPipe()
	responses, childEnd, err2 := os.Pipe()
	cmd.ExtraFiles = []*os.File{childEnd}
	if err := errors.Join(err1, err2, cmd.Start(), childEnd.Close()); err != nil {
		t.Fatal(err)
	}
	defer func() {
		if err := errors.Join(requests.Close(), cmd.Wait(), responses.Close()); err != nil {
			t.Error(err)
		}
	}()
	call := func(op string) (resp protocol.Response) {
		err := errors.Join(protocol.WriteFrame(requests, protocol.Request{ID: 9, Op: op}), protocol.ReadFrame(responses, &resp))
		if err != nil || resp.ID != 9 {
			t.Fatalf("%s: got %+v, %v", op, resp, err)
		}
		return resp
	}
	if err := call(protocol.OpHello).Err; err == nil || err.Code != protocol.DriverNotLoaded {
		t.Errorf("the first initialization returned %v", err)
	}
	wantEqual(t, call(protocol.OpHello).Versions, &protocol.Versions{Driver: "570.1", NVML: "12.570.1", CUDA: 12080})

	// The helper subscribes in the background, so raise new XIDs until one arrives.
	var events []protocol.Event
	for xid := 1; len(events) == 0; xid++ {
		if xid > 10_000 {
			t.Fatal("no XID was reported")
		}
		inject(fmt.Sprintf("xid %d 0 7 0", xid))
		time.Sleep(10 * time.Millisecond)
		events = call(protocol.OpEvents).Events
	}
	if e := events[0]; e.XID == 0 || e.GI != 7 || e.GPU != call(protocol.OpDescribe).GPU.UUID {
		t.Errorf("got %+v, want an XID of instance 7 on GPU 0", e)
	}
}
