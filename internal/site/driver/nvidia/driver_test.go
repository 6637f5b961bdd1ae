//go:build cgo && linux

package nvidia

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/site/driver"
	"github.com/gpupool/gpupool/internal/site/driver/nvidia/protocol"
)

// noSuchPID is above the kernel's PID_MAX_LIMIT.
const noSuchPID = 1 << 23

// failOp makes every call of an operation fail.
func (s *sim) failOp(op string, err error) {
	s.inject = func(r protocol.Request) (bool, error) {
		if r.Op == op {
			return true, err
		}
		return false, nil
	}
}

// withNewDir lets the cases of a table share a fake root, which is slow to create.
func withNewDir(t *testing.T, o Options) Options {
	o.Dir = t.TempDir()
	return o
}

func TestOpenErrors(t *testing.T) {
	base := options(t, "one")
	for want, change := range map[string]func(*sim, *Options){
		ErrNoGPU.Error():                func(s *sim, _ *Options) { s.gpus = nil },
		ErrNoGPU.Error() + ": nvmlInit": func(s *sim, _ *Options) { s.initErr = nvmlError("nvmlInit", protocol.DriverNotLoaded) },
		"cannot identify any":           func(s *sim, _ *Options) { s.gpus[0].lost = true },
		`there is no GPU "3"`:           func(_ *sim, o *Options) { o.Exclude = []string{"3"} },
		"machine.json":                  func(_ *sim, o *Options) { _ = writeJSON(filepath.Join(o.Dir, "machine.json"), "damaged") },
		"health.json":                   func(_ *sim, o *Options) { _ = writeJSON(filepath.Join(o.Dir, "health.json"), "damaged") },
	} {
		s, o := newSim("H100-80GB", 1), withNewDir(t, base)
		change(s, &o)
		if _, err := open(t.Context(), o, s); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("got %v, want %s", err, want)
		}
	}
}

func TestHostDefaults(t *testing.T) {
	d := openSim(t, newSim("H100-80GB", 2), options(t, ""))
	inv, err1 := d.Observe(t.Context())
	hostname, err2 := os.Hostname()
	if err := errors.Join(err1, err2); err != nil {
		t.Fatal(err)
	}
	h := inv.Hosts[0]
	if h.Name != hostname || h.MemMiB != 2064 || h.GPUs[0].NVLink != "" || h.GPUs[0].Capabilities.NoNVLinkReason == "" {
		t.Errorf("got %+v", h)
	}
}

func TestWSL(t *testing.T) {
	o := options(t, "one")
	if err := os.Rename(hostPath(o.Root, "/dev/nvidiactl"), hostPath(o.Root, wslNode)); err != nil {
		t.Fatal(err)
	}
	s := newSim("H100-80GB", 1)
	d := openSim(t, s, o)
	if caps := observed(t, d)[0].Capabilities; caps.NoMPSReason != whyWSL || caps.NoProcessQueryReason != whyWSL || caps.NoCheckpointReason != whyWSL {
		t.Errorf("got %+v", caps)
	}
	mustCarve(t, d, partOf(d, 1, d.whole(0)))
	if a, err := d.Access(t.Context(), "one", ownerOf(1)); err != nil || !slices.Equal(a.DeviceNodes, []string{wslNode}) || a.GPUs[0].Minor != -1 {
		t.Errorf("got %+v, %v", a, err)
	}
}

func TestGPUMissingAfterRestart(t *testing.T) {
	s := newSim("H100-80GB", 2)
	d := openSim(t, s, options(t, "one"))
	mustCarve(t, d, partOf(d, 1, d.whole(0)))
	mustCarve(t, d, partOf(d, 2, d.whole(1)))
	s.gpus[0].lost = true
	d = openSim(t, s, d.opts)
	if v := verdicts(t, d)[d.gpuID(0)]; v.Action != gpu.VerdictBroken || v.Reason != "NVML no longer lists it" {
		t.Errorf("got %+v", v)
	}
	if got := d.card(d.gpuID(0)).Model.Key; got != "H100-80GB" {
		t.Errorf("its model became %s", got)
	}
	s.gpus[1].GPUState.Minor = 0
	if a, err := d.Access(t.Context(), "one", ownerOf(2)); err != nil || a.GPUs[0].Index != -1 || a.GPUs[0].Minor != 0 {
		t.Errorf("the other GPU must have no index, and its new minor number: %+v, %v", a, err)
	}
	s.gpus = s.gpus[1:]
	mustFree(t, d, 1)
}

func TestUnresponsiveGPUBacksOff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSim("H100-80GB", 1)
		d := openSim(t, s, options(t, "one"))
		s.failOp(protocol.OpState, &noResponseError{hung: true})
		_, err := d.CreateSlices(t.Context(), partOf(d, 1, d.whole(0)))
		wantCode(t, err, driver.ErrHardware)
		for i := 1; i <= maxQueryFailures; i++ {
			if cordoned := len(verdicts(t, d)) > 0; cordoned != (i == maxQueryFailures) {
				t.Errorf("after %d failures, cordoned = %t", i, cordoned)
			}
		}
		s.inject = nil
		if len(verdicts(t, d)) == 0 {
			t.Error("the GPU was queried during its backoff")
		}
		time.Sleep(queryBackoff)
		observed(t, d)
	})
}

func TestCarveAfterInstancesDisappear(t *testing.T) {
	s := newSim("H100-80GB", 1)
	d := openSim(t, s, options(t, "one"))
	p := partOf(d, 1, d.mig(0, "1g.10gb", 0), d.mig(0, "1g.10gb", 1))
	mustCarve(t, d, p)
	s.gpus[0].GIs = s.gpus[0].GIs[:1]
	_, err := d.Access(t.Context(), "one", p.Owner)
	wantCode(t, err, driver.ErrNoDevice)
	_, err = d.CreateSlices(t.Context(), p)
	wantCode(t, err, driver.ErrPartiallyApplied)
	s.gpus[0].GIs = nil
	mustCarve(t, d, p)
	if got := s.gpus[0].GIs; len(got) != 2 {
		t.Errorf("want both instances recreated, got %+v", got)
	}
}

func TestUnsupportedInstancesDisableMIG(t *testing.T) {
	s := newSim("H100-80GB", 1)
	d := openSim(t, s, options(t, "one"))
	s.failOp(protocol.OpCreateGI, nvmlError("create", protocol.NotSupported))
	_, err := d.CreateSlices(t.Context(), partOf(d, 1, d.mig(0, "1g.10gb", 0)))
	wantCode(t, err, driver.ErrHardware)
	if caps := observed(t, d)[0].Capabilities; caps.MIG != gpu.MIGOff || !strings.HasPrefix(caps.NoMIGChangeReason, "creating a MIG instance failed") {
		t.Errorf("got %+v", caps)
	}
}

func TestCordonReasons(t *testing.T) {
	base := options(t, "one")
	for want, change := range map[string]func(*simGPU){
		"it has no usable instance": func(g *simGPU) { g.MIG, g.Unprivileged = true, true },
		", 2 more not through":      func(g *simGPU) { g.Procs = slices.Repeat([]protocol.Process{{PID: noSuchPID}}, 5) },
		"someone runs a program":    func(g *simGPU) { g.Procs = []protocol.Process{{PID: noSuchPID}} },
		"profiles differ":           func(g *simGPU) { g.model.Profiles = g.model.Profiles[1:] },
	} {
		s := newSim("H100-80GB", 2)
		change(s.gpus[1])
		d := openSim(t, s, withNewDir(t, base))
		if v := verdicts(t, d); len(v) != 1 || !strings.Contains(v[d.gpuID(1)].Reason, want) {
			t.Errorf("got %+v, want %q", v, want)
		}
		if _, err := d.CreateSlices(t.Context(), partOf(d, 1, d.whole(1))); err == nil && !s.gpus[1].Unprivileged {
			t.Errorf("%s: the GPU was allocated", want)
		}
	}
}

func TestUsageFallbacks(t *testing.T) {
	s := newSim("H100-80GB", 2)
	d := openSim(t, s, options(t, "one"))
	mustCarve(t, d, partOf(d, 1, simShare(d, 0, 500, 1000), d.whole(1)))
	process := func(mib int64) []protocol.Process { return []protocol.Process{{PID: noSuchPID, UsedMiB: mib}} }
	for _, tc := range []struct {
		state              protocol.GPUState
		shareMiB, wholeMiB int64
		procs              int
	}{
		{protocol.GPUState{UsedMiB: 900, Procs: process(700)}, 700, 900, 1},
		{protocol.GPUState{UsedMiB: 900, Procs: process(-1)}, 900, 900, 1},
		{protocol.GPUState{UsedMiB: -1, Procs: process(700), MemoryUsageError: "unsupported"}, 700, 700, 1},
		{protocol.GPUState{UsedMiB: 900, ProcsError: "unsupported"}, 900, 900, -1},
	} {
		s.gpus[0].GPUState, s.gpus[1].GPUState = tc.state, tc.state
		got, err := d.Usage(t.Context())
		if err != nil || got[0].MemMiB != tc.shareMiB || got[1].MemMiB != tc.wholeMiB || got[0].Procs != tc.procs || got[0].Compute != 0.5 {
			t.Errorf("%+v: got %+v, %v", tc, got, err)
		}
	}
}

func TestStandbyReloadsState(t *testing.T) {
	s := newSim("H100-80GB", 1)
	s.gpus[0].alwaysListPlacements = false
	leader := openSim(t, s, options(t, "one"))
	standby := openSim(t, s, leader.opts)
	p := partOf(leader, 1, leader.mig(0, "1g.10gb", 0))
	want := mustCarve(t, leader, p)
	if err := standby.Reload(); err != nil || !standby.card(standby.gpuID(0)).GeometryFromNVML {
		t.Errorf("the learned geometry was not reloaded: %v", err)
	}
	if got := mustCarve(t, standby, p); !slices.Equal(got, want) {
		t.Errorf("got devices %v, want %v", got, want)
	}
}

func TestReportLines(t *testing.T) {
	m := newMock(t, "gpu 3 H100-80GB", "driver 535.216.01", "ecc 0 0 2", "remapped 0 0 1 1 0", "lost 2",
		"fail nvmlDeviceGetComputeMode NOT_SUPPORTED")
	p, err := Probe(t.Context(), m.options("one"))
	if err != nil || !slices.Equal(p.GPUs[0].Peers, []int{1}) {
		t.Fatalf("got %+v, %v", p.GPUs, err)
	}
	for _, line := range []string{
		"driver 535.216.01", "nvlink 1 0", "ecc 0 0 2", "remapped 0 0 1 1 0", "lost 2",
		"fail nvmlDeviceGetComputeMode NOT_SUPPORTED 0 1", "# NVML listed no placements", "profile H100-80GB/reported 9 15 1g.20gb",
	} {
		if strings.Count(p.Report, "\n"+line) != 1 {
			t.Errorf("want %q once in:\n%s", line, p.Report)
		}
	}
}

func TestHelperExitIsReported(t *testing.T) {
	o := options(t, "one")
	o.Timeout = waitTimeout
	o.Helper = []string{"sh", "-c", `head -c1 >/dev/null; printf '%05000d crashed' 0; exit 3`}
	_, err := New(t.Context(), o)
	if want := "it exited with exit status 3: " + strings.Repeat("0", 4096-8) + " crashed"; !strings.HasSuffix(fmt.Sprint(err), want) {
		t.Errorf("got %v, want its exit status and the end of its output", err)
	}
}
