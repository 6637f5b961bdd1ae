//go:build cgo && linux

package nvidia

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/site/driver"
	"github.com/gpupool/gpupool/internal/site/driver/nvidia/protocol"
	"github.com/gpupool/gpupool/internal/site/hosttest"
)

// observed returns the GPUs, and fails the test if one of them is out of service.
func observed(t *testing.T, d *Driver) []gpu.GPUInfo {
	t.Helper()
	inv, err := d.Observe(t.Context())
	if err != nil || len(inv.Verdicts) > 0 {
		t.Fatalf("got verdicts %+v, %v", inv.Verdicts, err)
	}
	return inv.Hosts[0].GPUs
}

func mustFree(t *testing.T, d *Driver, task int) {
	t.Helper()
	if err := d.Free(t.Context(), d.host.Name, ownerOf(task)); err != nil {
		t.Fatal(err)
	}
}

// TestOptionalQueries fails each query that a whole GPU can do without, in each way.
func TestOptionalQueries(t *testing.T) {
	calls := []string{
		"nvmlDeviceGetMemoryInfo", "nvmlDeviceGetComputeRunningProcesses", "nvmlDeviceGetMinorNumber", "nvmlDeviceGetPciInfo", "nvmlDeviceGetMigMode",
		"nvmlDeviceGetGpuInstanceProfileInfo", "nvmlDeviceGetGpuInstancePossiblePlacements", "nvmlDeviceGetUtilizationRates", "nvmlDeviceGetP2PStatus",
		"nvmlDeviceGetArchitecture", "nvmlDeviceGetFieldValues", "nvmlDeviceGetTotalEccErrors", "nvmlDeviceGetRemappedRows", "nvmlEventSetCreate",
	}
	var all []string
	for _, call := range calls {
		all = append(all, "fail "+call+" NOT_SUPPORTED")
	}
	cases := [][]string{all}
	for _, call := range calls {
		for _, code := range []string{"NOT_SUPPORTED", "NO_PERMISSION", "UNKNOWN"} {
			if !testing.Short() || code == "UNKNOWN" && strings.Contains(call, "Memory") {
				cases = append(cases, []string{"fail " + call + " " + code})
			}
		}
	}
	for _, lines := range cases {
		t.Run(strings.Join(lines, ","), func(t *testing.T) {
			m := newMock(t, append([]string{"gpu 2 H100-80GB"}, lines...)...)
			d := m.open(m.options("one"))
			if g := observed(t, d); g[0].Model != "H100-80GB" {
				t.Errorf("the model is %s", g[0].Model)
			}
			mustCarve(t, d, partOf(d, 1, d.whole(0), d.whole(1)))
			if a, err := d.Access(t.Context(), "one", ownerOf(1)); err != nil || a.GPUs[1].Index != 1 {
				t.Errorf("got %+v, %v", a, err)
			}
			mustFree(t, d, 1)
		})
	}
}

// TestFailedModeChange: the mode counts as fixed for a while, on all GPUs of the model.
func TestFailedModeChange(t *testing.T) {
	m := newMock(t, "gpu 2 H100-80GB", "fail nvmlDeviceSetMigMode IN_USE")
	d := m.open(m.options("one"))
	_, err := d.CreateSlices(t.Context(), partOf(d, 1, d.mig(0, "1g.10gb", 0)))
	wantCode(t, err, driver.ErrMode)
	for _, g := range observed(t, d) {
		if can := g.Capabilities; can.MIG != gpu.MIGOff || !strings.Contains(can.NoMIGChangeReason, "another program has the GPU open") {
			t.Errorf("got %+v", can)
		}
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if _, why := d.migMode(d.cards[d.gpuID(0)], time.Now().Add(maxMIGBackoff)); why != "" {
		t.Errorf("the MIG mode is still locked after the backoff: %s", why)
	}
}

// TestStaticLayout lends out existing instances, with and without privileges, and across a restart.
func TestStaticLayout(t *testing.T) {
	for _, root := range []string{"root yes", "root no"} {
		t.Run(root, func(t *testing.T) {
			m := newMock(t, "gpu 1 A100-80GB", "mig all on", "instance 0 9 4", "instance 0 14 0", root)
			o := m.options("one")
			d := m.open(o)
			if can := observed(t, d)[0].Capabilities; can.Layout != "2g.20gb@0,3g.40gb@4" || can.NoWholeReason != "" {
				t.Fatalf("got %+v", can)
			}
			small := mustCarve(t, d, partOf(d, 1, d.mig(0, "2g.20gb", 0)))
			_, err := d.CreateSlices(t.Context(), partOf(d, 2, d.mig(0, "2g.20gb", 0)))
			wantCode(t, err, driver.ErrOverlap)
			mustClose(t, d)
			d = m.open(o)
			observed(t, d)
			if again := mustCarve(t, d, partOf(d, 1, d.mig(0, "2g.20gb", 0))); !slices.Equal(again, small) {
				t.Errorf("after a restart the device is %v, not %v", again, small)
			}
			mustFree(t, d, 1)
			whole := mustCarve(t, d, partOf(d, 3, d.whole(0)))
			if again := mustCarve(t, d, partOf(d, 3, d.whole(0))); !slices.Equal(again, whole) || whole[0] == small[0] || !strings.HasPrefix(whole[0], "MIG-") {
				t.Errorf("the whole GPU is %v, then %v; the small instance is %v", whole, again, small)
			}
			mustFree(t, d, 3)
			if l := rawState(t, d, d.gpuID(0)); len(l.GIs) != 2 {
				t.Errorf("the instances are now %+v", l.GIs)
			}
		})
	}
}

// TestInstancesStandInOnlyAsLastResort: a machine with real whole GPUs offers no instance as one.
func TestInstancesStandInOnlyAsLastResort(t *testing.T) {
	m := newMock(t, "gpu 4 A100-80GB", "mig 0 on", "instance 0 19 0", "mig 1 on")
	var got []string
	for _, g := range observed(t, m.open(m.options("one"))) {
		got = append(got, fmt.Sprint(g.Capabilities.NoWholeReason == "", g.Capabilities.NoMultiGPUReason == ""))
	}
	if want := []string{"false false", "true false", "true true", "true true"}; !slices.Equal(got, want) {
		t.Errorf("whole and multi-GPU: got %q, want %q", got, want)
	}
}

// TestModeChangedByAdministrator: driver 535 lists the profiles of an A30, which is in no table, only
// once MIG is on.
func TestModeChangedByAdministrator(t *testing.T) {
	m := newMock(t, "gpu 1 A30", "driver 535.216.01")
	d := m.open(m.options("one"))
	observed(t, d)
	m.inject("mig 0 on")
	if can := observed(t, d)[0].Capabilities; can.MIG != gpu.MIGOn || can.NoMIGChangeReason == "" || can.Layout != "" {
		t.Errorf("got %+v", can)
	}
	mustCarve(t, d, partOf(d, 1, d.mig(0, "1g.6gb", 3)))
}

// TestDefaultPlacements derives the placements of every seven-slice board in the table.
func TestDefaultPlacements(t *testing.T) {
	for _, want := range gpu.Builtin() {
		if want.ComputeSlices != 7 {
			continue
		}
		var ps []protocol.Profile
		for _, p := range want.Profiles {
			ps = append(ps, protocol.Profile{Compute: p.ComputeSlices, MemoryMiB: p.MemoryMiB})
		}
		for i, got := range withDefaultPlacements(ps) {
			p := want.Profiles[i]
			if !slices.EqualFunc(got.Placements, p.Starts, func(at protocol.Placement, start int) bool {
				return at == protocol.Placement{Start: start, Size: p.MemoryUnits}
			}) {
				t.Errorf("%s %s: got %v, want size %d at %v", want.Key, p.Name, got.Placements, p.MemoryUnits, p.Starts)
			}
		}
	}
}

func TestNVLinkDomains(t *testing.T) {
	m := newMock(t, "gpu 4 H100-NVL", "gpu 1 T4")
	var got []string
	for _, g := range observed(t, m.open(m.options("one"))) {
		got = append(got, g.NVLink)
	}
	if want := []string{"nvlink-0", "nvlink-0", "nvlink-2", "nvlink-2", "nvlink-4"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

// TestIgnoredPrograms: a desktop's process neither cordons a GPU nor counts as a task's memory.
func TestIgnoredPrograms(t *testing.T) {
	cat, err := exec.LookPath("cat")
	if err != nil {
		t.Fatal(err)
	}
	for program, ignored := range map[string]bool{
		"zed-editor 300 0 graphics": true, "ibus-x11 5 0": true, "my-monitor2 300 0": true, "python3 300 0": false, "blender 3000 0 graphics": false,
	} {
		name, use, _ := strings.Cut(program, " ")
		link := filepath.Join(t.TempDir(), name)
		if err := os.Symlink(cat, link); err != nil {
			t.Fatal(err)
		}
		cmd := exec.Command(link)
		cmd.Args[0] = "cat" // only the kernel's truncated name gives it away
		process, end := startProcess(t, cmd)
		m := newMock(t, "gpu 1 RTX-4090", fmt.Sprintf("process %d 0 - - %s", process.Process.Pid, use))
		o := m.options("one")
		o.Ignore = []string{"my-monitor*"}
		d := m.open(o)
		if v := verdicts(t, d); (len(v) == 0) != ignored {
			t.Errorf("%s: the verdicts are %+v", name, v)
		}
		if ignored {
			mustCarve(t, d, partOf(d, 1, d.whole(0)))
			if use, err := d.Usage(t.Context()); err != nil || use[0].MemMiB != 0 || use[0].Procs != 0 {
				t.Errorf("%s: the task uses %+v, %v", name, use, err)
			}
			mustFree(t, d, 1)
		}
		end.Close()    //nolint:errcheck // it ends the process
		process.Wait() //nolint:errcheck // as above
	}
	if _, err := New(t.Context(), Options{Helper: []string{"x"}, Ignore: []string{"[a"}}); err == nil || !strings.Contains(err.Error(), "nvidia.ignore_processes") {
		t.Errorf("an invalid pattern: got %v", err)
	}
}

// TestXID109 is an application's fault, also on a driver that reports no recovery action.
func TestXID109(t *testing.T) {
	s := newSim("H100-80GB", 1)
	s.gpus[0].RecoveryAction = -1
	d := openSim(t, s, options(t, "one"))
	s.events = []protocol.Event{{GPU: s.gpus[0].UUID, XID: 109, GI: protocol.WholeGPU, At: time.Now()}}
	if inv, err := d.Observe(t.Context()); err != nil || len(inv.Verdicts) != 0 || len(inv.Faults) != 1 {
		t.Errorf("got %+v and %+v, %v", inv.Verdicts, inv.Faults, err)
	}
}

// TestReportRoundTrip loads the report of a machine into the mock, which must then be that machine.
func TestReportRoundTrip(t *testing.T) {
	for i, lines := range [][]string{
		{"gpu 2 A100-80GB", "gpu 1 T4", "mig 0 on", "instance 0 9 4", "instance 0 15 0", "root no"},
		{"gpu 4 H100-NVL", "driver 535.216.01", "mig 3 on", "mig-pending 1"},
		{"gpu 1 GB10"},
		{"gpu 2 RTX-PRO-6000", "recovery 1 4", "fail nvmlDeviceGetComputeRunningProcesses NOT_SUPPORTED 0 0"},
		{"gpu 2 A30", "driver 535.216.01"},
		{"gpu 8 B200-180GB", "root no"},
	} {
		t.Run(strings.Join(lines, ","), func(t *testing.T) {
			if i > 1 {
				hosttest.Long(t)
			}
			probeOf := func(config ...string) ProbeResult {
				p, err := Probe(t.Context(), newMock(t, config...).options("secret-host"))
				if err != nil {
					t.Fatal(err)
				}
				return p
			}
			first := probeOf(lines...)
			second := probeOf(first.Report)
			if d := cmp.Diff(first, second, cmpopts.IgnoreFields(ProbedGPU{}, "UUID"), cmpopts.IgnoreFields(ProbeResult{}, "Report")); d != "" {
				t.Errorf("(-reported +loaded):\n%s\nthe report:\n%s", d, first.Report)
			}
			if strings.Contains(first.Report, first.GPUs[0].UUID[4:12]) || strings.Contains(first.Report, "secret-host") || !strings.Contains(first.Report, "nvmlDeviceGetName() = SUCCESS") {
				t.Errorf("the report has a UUID or the host name, or no raw answers:\n%s", first.Report)
			}
		})
	}
}
