//go:build cgo && linux

package nvidia

import (
	"slices"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/site/driver"
)

// forbidChanges makes each call that changes MIG end the helper, which the returned function reports.
func forbidChanges(m *mock, d *Driver) (check func()) {
	for _, call := range []string{
		"nvmlDeviceSetMigMode", "nvmlDeviceCreateGpuInstanceWithPlacement", "nvmlGpuInstanceCreateComputeInstance",
		"nvmlComputeInstanceDestroy", "nvmlGpuInstanceDestroy",
	} {
		m.inject("abort " + call + " 1")
	}
	return func() {
		m.t.Helper()
		rawState(m.t, d, d.gpuID(0))
		if starts := d.nvml.(*helper).starts.Load(); starts != 1 {
			m.t.Errorf("a changing call was made: the helper has started %d times", starts)
		}
	}
}

func TestKeepMIGMakesNoChangingCall(t *testing.T) {
	m := newMock(t, "gpu 3 H100-80GB", "mig 1 on", "instance 1 9 4", "mig 2 on")
	o := m.options("one")
	o.KeepMIG = true
	d := m.open(o)
	defer forbidChanges(m, d)()

	inv, err := d.Observe(t.Context())
	if err != nil || len(inv.Verdicts) != 1 || inv.Verdicts[0].GPUID != d.gpuID(2) {
		t.Fatalf("want only the GPU without instances cordoned, got %+v, %v", inv.Verdicts, err)
	}
	for i, want := range []gpu.MIGMode{gpu.MIGOff, gpu.MIGOn, gpu.MIGOn} {
		if can := inv.Hosts[0].GPUs[i].Capabilities; can.MIG != want || can.NoMIGChangeReason != whyKept {
			t.Errorf("GPU %d: got %+v", i, can)
		}
	}
	mustCarve(t, d, partOf(d, 1, d.whole(0)))
	mustCarve(t, d, partOf(d, 2, d.mig(1, "3g.40gb", 4)))
	mustFree(t, d, 1)
	mustFree(t, d, 2)
	// Each of these would take a change: of the mode, of a layout, and of an empty GPU.
	for i, slice := range []driver.Slice{d.mig(0, "1g.10gb", 0), d.mig(1, "1g.10gb", 0), d.mig(2, "1g.10gb", 0), d.whole(2)} {
		if _, err := d.CreateSlices(t.Context(), partOf(d, 3+i, slice)); err == nil {
			t.Errorf("%+v was created", slice)
		}
	}
	for i, instances := range []int{0, 1, 0} {
		if state := rawState(t, d, d.gpuID(i)); state.MIG != (i > 0) || len(state.GIs) != instances {
			t.Errorf("GPU %d is now %+v", i, state)
		}
	}
}

func TestKeepMIGSetUnderARunningTask(t *testing.T) {
	m := newMock(t, "gpu 1 H100-80GB")
	o := m.options("one")
	d := m.open(o)
	device := mustCarve(t, d, partOf(d, 1, d.mig(0, "1g.10gb", 0)))
	mustClose(t, d)

	o.KeepMIG = true
	d = m.open(o)
	defer forbidChanges(m, d)()
	_, err := d.CreateSlices(t.Context(), partOf(d, 2, d.mig(0, "1g.10gb", 0)))
	wantCode(t, err, driver.ErrOverlap)
	mustFree(t, d, 1)
	if layout := observed(t, d)[0].Capabilities.Layout; layout != "1g.10gb@0" {
		t.Errorf("the layout is %q", layout)
	}
	if again := mustCarve(t, d, partOf(d, 3, d.mig(0, "1g.10gb", 0))); !slices.Equal(again, device) {
		t.Errorf("the next task got %v, not %v", again, device)
	}
}

func TestKeepMIGExcludesAdopt(t *testing.T) {
	o := newMock(t, "gpu 1 H100-80GB", "mig 0 on", "instance 0 9 4").options("one")
	o.KeepMIG, o.Adopt = true, []string{"0"}
	if _, err := New(t.Context(), o); err == nil || !strings.Contains(err.Error(), "nvidia.keep_mig") {
		t.Errorf("got %v", err)
	}
}
