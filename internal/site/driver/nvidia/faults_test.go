//go:build cgo && linux

package nvidia

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/driver"
	"github.com/gpupool/gpupool/internal/site/driver/nvidia/protocol"
	"github.com/gpupool/gpupool/internal/site/hosttest"
)

func ownerOf(n int) work.Owner { return work.Owner{Task: work.TaskID(n), Epoch: 1} }

func partOf(d *Driver, n int, slices ...driver.Slice) driver.Part {
	return driver.Part{Owner: ownerOf(n), Tenant: "a", Host: d.host.Name, Slices: slices}
}

func (d *Driver) gpuID(i int) string { return d.host.GPUs[i].UUID }

func (d *Driver) mig(i int, profile string, start int) driver.Slice {
	return driver.Slice{GPUID: d.gpuID(i), Slice: work.Slice{Mode: gpu.ModeMIG, Profile: profile, Start: start}}
}

func (d *Driver) whole(i int) driver.Slice {
	return driver.Slice{GPUID: d.gpuID(i), Slice: work.Slice{Mode: gpu.ModeWhole, Milli: 1000}}
}

func mustCarve(t testing.TB, d *Driver, p driver.Part) []string {
	t.Helper()
	devices, err := d.CreateSlices(t.Context(), p)
	if err != nil {
		t.Fatal(err)
	}
	return devices
}

func wantCode(t testing.TB, err error, codes ...driver.Code) {
	t.Helper()
	e, ok := errors.AsType[*driver.Error](err)
	if !ok || !slices.Contains(codes, e.Code) {
		t.Fatalf("got %v, want an error of %v", err, codes)
	}
}

func verdicts(t testing.TB, d *Driver) map[string]driver.Verdict {
	t.Helper()
	inv, err := d.Observe(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	out := map[string]driver.Verdict{}
	for _, v := range inv.Verdicts {
		out[v.GPUID] = v
	}
	return out
}

// wantNoLeaks fails the test if any instance or record remains.
func wantNoLeaks(t testing.TB, d *Driver) {
	t.Helper()
	if got := recordFiles(t, d.opts.Dir); len(got) > 0 {
		t.Errorf("files are left: %v", got)
	}
	for _, k := range d.host.GPUs {
		if l := rawState(t, d, k.UUID); len(l.GIs) > 0 {
			t.Errorf("instances are left on %s: %+v", k.UUID, l.GIs)
		}
	}
}

func TestDestroyInUse(t *testing.T) {
	m := newMock(t, "gpu 1 H100-80GB")
	d := m.open(m.options("one"))
	mustCarve(t, d, partOf(d, 1, d.mig(0, "1g.10gb", 0), d.mig(0, "2g.20gb", 2)))
	for _, call := range []string{"nvmlComputeInstanceDestroy", "nvmlGpuInstanceDestroy"} {
		m.inject("fail " + call + " IN_USE 2")
		wantCode(t, d.Free(t.Context(), "one", ownerOf(1)), driver.ErrInUse, driver.ErrPartiallyApplied)
		if inv, err := d.Observe(t.Context()); err != nil || len(inv.Parts) != 1 {
			t.Fatalf("a partly freed allocation must still be listed: %+v, %v", inv.Parts, err)
		}
		if v := verdicts(t, d)[d.gpuID(0)]; v.Action != gpu.VerdictCordon || !strings.Contains(v.Reason, "MIG instance") {
			t.Errorf("the GPU's health does not show the cause: %+v", v)
		}
		_, err := d.CreateSlices(t.Context(), partOf(d, 1, d.mig(0, "1g.10gb", 0), d.mig(0, "2g.20gb", 2)))
		wantCode(t, err, driver.ErrPartiallyApplied)
		m.clearFaults()
	}
	if err := d.Free(t.Context(), "one", ownerOf(1)); err != nil {
		t.Fatal(err)
	}
	if v := verdicts(t, d); len(v) > 0 {
		t.Errorf("the GPU stays cordoned: %+v", v)
	}
	wantNoLeaks(t, d)
}

func TestMIGIsDisabledAfterTheLastSlice(t *testing.T) {
	m := newMock(t, "gpu 1 H100-80GB")
	d := m.open(m.options("one"))
	enabledAfter := func(wait time.Duration) bool {
		c := d.card(d.gpuID(0))
		c.migLastUsed = c.migLastUsed.Add(-wait)
		verdicts(t, d)
		return rawState(t, d, c.UUID).MIG
	}
	mustCarve(t, d, partOf(d, 1, d.mig(0, "1g.10gb", 0)))
	if !enabledAfter(time.Hour) {
		t.Fatal("MIG was disabled under a slice")
	}
	if err := d.Free(t.Context(), "one", ownerOf(1)); err != nil {
		t.Fatal(err)
	}
	if !enabledAfter(0) || enabledAfter(migLinger) {
		t.Errorf("MIG must stay on for %s, and no longer", migLinger)
	}
}

func TestProcessesKeepSlices(t *testing.T) {
	m := newMock(t, "gpu 2 H100-80GB")
	d := m.open(m.options("one"))
	mustCarve(t, d, partOf(d, 1, d.mig(0, "1g.10gb", 0)))
	mustCarve(t, d, partOf(d, 2, d.whole(1)))
	gi := d.parts.get(ownerOf(1)).Slices[0].GI
	// The driver reads a process's owner from /proc. These PIDs exceed Linux's limit of 2^22, so no other test's task has them.
	m.inject(fmt.Sprintf("process 5000001 0 %d 0 700 40", gi), "process 5000002 1 - - 900 60")
	for n := 1; n <= 2; n++ {
		wantCode(t, d.Free(t.Context(), "one", ownerOf(n)), driver.ErrInUse)
	}
	use, err := d.Usage(t.Context())
	if err != nil || len(use) != 2 || use[0].Procs != 1 || use[1].Procs != 1 || use[1].Compute < 0.5 || use[0].MemMiB < 700 {
		t.Errorf("got samples %+v, %v", use, err)
	}
	waitFor(t, "two samples of the instance", func() bool {
		use, err := d.Usage(t.Context())
		return err == nil && use[0].Compute > 0
	})
	m.clearFaults()
	for n := 1; n <= 2; n++ {
		if err := d.Free(t.Context(), "one", ownerOf(n)); err != nil {
			t.Error(err)
		}
	}
	wantNoLeaks(t, d)
}

// TestSharedProcessAttribution checks that processes on a shared GPU are attributed by their environment.
func TestSharedProcessAttribution(t *testing.T) {
	m := newMock(t, "gpu 1 H100-80GB", fmt.Sprint("seed ", os.Getpid()), "scan-proc yes")
	o := m.options("one")
	o.Root = fakeTree(t)
	d := m.open(o)
	mustCarve(t, d, partOf(d, 1, simShare(d, 0, 300, 1000)))
	mustCarve(t, d, partOf(d, 2, simShare(d, 0, 300, 1000)))
	access, err := d.Access(t.Context(), "one", ownerOf(1))
	if err != nil {
		t.Fatal(err)
	}
	program := exec.Command("cat")
	program.Env = append(os.Environ(), append(access.Env, "CUDA_VISIBLE_DEVICES="+d.gpuID(0))...)
	in, err := program.StdinPipe()
	if err == nil {
		err = program.Start()
	}
	if err != nil {
		t.Fatal(err)
	}
	waitFor(t, "the program is seen", func() bool {
		use, err := d.Usage(t.Context())
		return err == nil && len(use) == 2 && use[0].Procs == 1 && use[1].Procs == 0 && use[0].MemMiB == 512 && use[0].Compute < 0
	})
	wantCode(t, d.Free(t.Context(), "one", ownerOf(1)), driver.ErrInUse)
	if err := d.Free(t.Context(), "one", ownerOf(2)); err != nil {
		t.Errorf("the other task's share cannot be freed: %v", err)
	}
	if err := errors.Join(in.Close(), program.Wait()); err != nil {
		t.Fatal(err)
	}
	if err := d.Free(t.Context(), "one", ownerOf(1)); err != nil {
		t.Error(err)
	}
	wantNoLeaks(t, d)
}

// TestOldDriver uses the library of driver 470. Calling a function that it lacks would crash the helper.
func TestOldDriver(t *testing.T) {
	m := newMock(t, "gpu 1 A100-40GB", "mig all on").withOldDriver()
	d := m.open(m.options("one"))
	mustCarve(t, d, partOf(d, 1, d.mig(0, "1g.5gb", 0)))
	if _, err := d.Observe(t.Context()); err != nil {
		t.Error(err)
	}
	for range 2 {
		use, err := d.Usage(t.Context())
		if err != nil || len(use) != 1 || use[0].Compute != -1 {
			t.Errorf("without GPM, utilization must be unknown: %+v, %v", use, err)
		}
	}
	if err := d.Free(t.Context(), "one", ownerOf(1)); err != nil {
		t.Error(err)
	}
	wantNoLeaks(t, d)
	if n := d.Restarts(); n != 0 {
		t.Errorf("the helper ended %d times", n)
	}
}

// TestModeNeedsReset checks that the driver does not change the MIG mode on Ampere, which needs a reset.
func TestModeNeedsReset(t *testing.T) {
	m := newMock(t, "gpu 1 A100-80GB")
	d := m.open(m.options("one"))
	_, err := d.CreateSlices(t.Context(), partOf(d, 1, d.mig(0, "1g.10gb", 0)))
	wantCode(t, err, driver.ErrMode)
	if !strings.Contains(err.Error(), "nvidia-smi") {
		t.Errorf("the error does not say what to do: %v", err)
	}
	if l := rawState(t, d, d.gpuID(0)); l.MIGPending {
		t.Error("a mode was set that waits for a reset")
	}
	wantNoLeaks(t, d)
}

func TestXIDs(t *testing.T) {
	m := newMock(t, "gpu 2 H100-80GB")
	d := m.open(m.options("one"))
	mustCarve(t, d, partOf(d, 1, d.mig(0, "1g.10gb", 0)))
	mustCarve(t, d, partOf(d, 2, d.mig(0, "1g.10gb", 1)))
	if v := verdicts(t, d); len(v) != 0 {
		t.Fatalf("healthy GPUs have verdicts: %+v", v)
	}
	hit := d.parts.get(ownerOf(2)).Slices[0].GI
	m.inject(fmt.Sprintf("xid 31 0 %d 0", hit))
	var faults []driver.Fault
	waitFor(t, "XID 31", func() bool {
		inv, err := d.Observe(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		faults = inv.Faults
		return len(faults) > 0
	})
	if faults[0].Owner != ownerOf(2) || faults[0].Code != "XID 31" || len(verdicts(t, d)) != 0 {
		t.Errorf("a program's fault is %+v", faults[0])
	}
	m.inject(fmt.Sprintf("xid 94 0 %d 0", hit))
	waitFor(t, "XID 94", func() bool { return verdicts(t, d)[d.gpuID(0)].Action == gpu.VerdictCordon })
	m.inject("xid 79 1", "lost 1")
	waitFor(t, "XID 79", func() bool { return verdicts(t, d)[d.gpuID(1)].Action == gpu.VerdictBroken })
	inv, err := d.Observe(t.Context())
	if err != nil || len(inv.Hosts[0].GPUs) != 2 || len(inv.Faults) != 2 {
		t.Errorf("a lost GPU stays listed, and each fault once: %+v, %v", inv, err)
	}
	// Verdicts survive a restart.
	o := d.opts
	mustClose(t, d)
	d = m.open(o)
	if v := verdicts(t, d); v[d.gpuID(0)].Action != gpu.VerdictCordon || v[d.gpuID(1)].Action != gpu.VerdictBroken {
		t.Errorf("after a restart the verdicts are %+v", v)
	}
}

func TestHealthReadings(t *testing.T) {
	for line, want := range map[string]gpu.Verdict{
		"fabric 0 2 0": gpu.VerdictCordon, "fabric 0 3 999": gpu.VerdictCordon,
		"recovery 0 1": gpu.VerdictDrain, "recovery 0 4": gpu.VerdictCordon, "recovery 0 2": gpu.VerdictDrain, "remapped 0 0 1 1 0": gpu.VerdictCordon, "remapped 0 0 1 0 1": gpu.VerdictCordon,
		"clocks 0 4": gpu.VerdictNone, "lost 0": gpu.VerdictBroken, "clocks 0 0x40": gpu.VerdictNone, // A brief slowdown is ignored.
	} {
		m := newMock(t, "gpu 1 H100-80GB")
		d := m.open(m.options("one"))
		m.inject(line)
		v := verdicts(t, d)[d.gpuID(0)]
		if v.Action != want {
			t.Errorf("%s: the verdict is %+v, want %q", line, v, want)
		}
		m.clearFaults()
		if v := verdicts(t, d)[d.gpuID(0)]; v.Action != gpu.VerdictNone {
			t.Errorf("after %s: the verdict is still %+v", line, v)
		}
	}
}

// TestLostGPU frees a part that has a slice on a lost GPU.
func TestLostGPU(t *testing.T) {
	m := newMock(t, "gpu 2 H100-80GB")
	d := m.open(m.options("one"))
	mustCarve(t, d, partOf(d, 1, d.mig(0, "1g.10gb", 0), d.mig(1, "1g.10gb", 0)))
	m.inject("lost 0")
	_, err := d.CreateSlices(t.Context(), partOf(d, 2, d.mig(0, "1g.10gb", 1)))
	wantCode(t, err, driver.ErrLost)
	if err := d.Free(t.Context(), "one", ownerOf(1)); err != nil {
		t.Fatal(err)
	}
	if len(recordFiles(t, d.opts.Dir)) > 0 {
		t.Error("the allocation's record file was not removed")
	}
}

// TestHangs makes a query and a MIG call hang. The helper is restarted, and partial changes are rolled back.
func TestHangs(t *testing.T) {
	hosttest.Long(t)
	m := newMock(t, "gpu 2 H100-80GB")
	o := m.options("one")
	o.Timeout = 5 * time.Second // Enough for the helper to start on a busy machine, and well below the hang.
	d := m.open(o)
	mustCarve(t, d, partOf(d, 1, d.mig(1, "1g.10gb", 0)))
	m.inject("hang nvmlGpuInstanceCreateComputeInstance 60 1")
	_, err := d.CreateSlices(t.Context(), partOf(d, 2, d.mig(0, "1g.10gb", 0)))
	wantCode(t, err, driver.ErrHardware)
	if d.Restarts() < 1 {
		t.Errorf("the helper was started again %d times", d.Restarts())
	}
	if l := rawState(t, d, d.gpuID(0)); len(l.GIs) != 0 {
		t.Errorf("a partial allocation leaked instances: %+v", l.GIs)
	}
	m.clearFaults()
	m.inject("hang nvmlDeviceGetMigMode 60 0 0")
	waitFor(t, "a GPU that hangs is cordoned", func() bool { return verdicts(t, d)[d.gpuID(0)].Action == gpu.VerdictCordon })
	if v := verdicts(t, d); v[d.gpuID(1)].Action != gpu.VerdictNone {
		t.Errorf("the other GPU is reported unhealthy: %+v", v)
	}
	if err := d.Free(t.Context(), "one", ownerOf(1)); err != nil {
		t.Errorf("the neighbouring allocation cannot be freed: %v", err)
	}
}

// TestForeignInstances are never destroyed unless their GPU is adopted, and none is created beside them.
func TestForeignInstances(t *testing.T) {
	m := newMock(t, "gpu 2 H100-80GB", "mig 0 on", "instance 0 14 0")
	o := m.options("one")
	d := m.open(o)
	if v := verdicts(t, d); len(v) != 0 {
		t.Errorf("the verdicts are %+v", v)
	}
	_, err := d.CreateSlices(t.Context(), partOf(d, 1, d.mig(0, "1g.10gb", 4)))
	wantCode(t, err, driver.ErrIllegal)
	mustCarve(t, d, partOf(d, 2, d.mig(1, "1g.10gb", 0)))
	m.inject("instance 1 9 4") // A foreign instance appears next to ours.
	waitFor(t, "the GPU with a foreign instance is cordoned", func() bool { return verdicts(t, d)[d.gpuID(1)].Action == gpu.VerdictCordon })
	_, err = d.CreateSlices(t.Context(), partOf(d, 3, d.mig(1, "3g.40gb", 4)))
	wantCode(t, err, driver.ErrOverlap)
	if err := d.Free(t.Context(), "one", ownerOf(2)); err != nil {
		t.Fatal(err)
	}
	if l := rawState(t, d, d.gpuID(1)); len(l.GIs) != 1 {
		t.Errorf("got %+v, want only the foreign instance", l.GIs)
	}
	mustClose(t, d)

	o.Adopt = []string{"0"}
	d = m.open(o)
	if l := rawState(t, d, d.gpuID(0)); len(l.GIs) != 0 {
		t.Errorf("an adopted GPU keeps its idle instance: %+v", l.GIs)
	}
	mustCarve(t, d, partOf(d, 4, d.whole(0)))
	mustClose(t, d)

	o.Adopt, o.Exclude = nil, []string{"1"}
	d = m.open(o)
	if v := verdicts(t, d); v[d.gpuID(1)].Action != gpu.VerdictCordon || !strings.Contains(v[d.gpuID(1)].Reason, "exclude") {
		t.Errorf("an excluded GPU has the verdict %+v", v)
	}
}

// TestRestart recovers parts, except after a GPU reset or a reboot.
func TestRestart(t *testing.T) {
	m := newMock(t, "gpu 2 H100-80GB")
	o := m.options("one")
	o.Root = fakeRoot(t, "boot-1")
	d := m.open(o)
	p := partOf(d, 1, d.mig(0, "1g.10gb", 3))
	first := mustCarve(t, d, p)
	mustCarve(t, d, partOf(d, 2, d.whole(1)))
	mustClose(t, d)
	d = m.open(o)
	if again := mustCarve(t, d, p); !slices.Equal(first, again) {
		t.Errorf("after a restart the devices are %v, were %v", again, first)
	}
	m.inject("reset 0")
	if inv, err := d.Observe(t.Context()); err != nil || len(inv.Parts) != 1 {
		t.Errorf("parts after a reset: %+v, %v", inv.Parts, err)
	}
	mustCarve(t, d, p)
	mustClose(t, d)
	m.inject("reboot")
	o.Root = fakeRoot(t, "boot-2")
	d = m.open(o)
	if inv, err := d.Observe(t.Context()); err != nil || len(inv.Parts) != 0 {
		t.Errorf("parts after a reboot: %+v, %v", inv.Parts, err)
	}
	wantNoLeaks(t, d)
}

// TestHelperKilled repeatedly kills the helper during allocations. Each kill waits for progress, so the test ends
// on a machine of any speed.
func TestHelperKilled(t *testing.T) {
	m := newMock(t, "gpu 2 H100-80GB")
	d := m.open(m.options("one"))
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	progress := make(chan struct{}, 1)
	step := func() {
		select {
		case progress <- struct{}{}:
		default:
		}
	}
	killed := 0
	var side, all sync.WaitGroup
	side.Go(func() {
		h := d.nvml.(*helper)
		for {
			select {
			case <-progress:
			case <-ctx.Done():
				return
			}
			time.Sleep(time.Duration(killed*7%30) * time.Millisecond) // in the midst of another step
			h.mu.Lock()
			s := h.current
			h.mu.Unlock()
			if s != nil && !isClosed(s.done) {
				s.cmd.Process.Signal(syscall.SIGKILL) //nolint:errcheck // it may have ended
				killed++
			}
		}
	})
	side.Go(func() {
		for ctx.Err() == nil {
			d.Observe(ctx) //nolint:errcheck // the helper dies all the time
			d.Usage(ctx)   //nolint:errcheck // likewise
		}
	})
	for w := range 4 {
		all.Go(func() {
			for n, made := 1, 0; made < 5 && ctx.Err() == nil; n++ {
				p := partOf(d, w*100000+n, d.mig(w%2, "1g.10gb", w))
				if _, err := d.CreateSlices(ctx, p); err == nil {
					made++
					step()
				}
				for d.Free(ctx, "one", p.Owner) != nil && ctx.Err() == nil {
				}
				step()
			}
		})
	}
	all.Wait()
	cancel()
	side.Wait()
	inv, err := d.Observe(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	for _, p := range inv.Parts {
		if err := d.Free(t.Context(), "one", p.Owner); err != nil {
			t.Errorf("free %s: %v", p.Owner, err)
		}
	}
	wantNoLeaks(t, d)
	if killed < 5 {
		t.Errorf("killed %d times: nothing was shown", killed)
	}
	if d.Restarts() == 0 {
		t.Error("no restart was counted")
	}
	t.Logf("killed %d times, %d restarts", killed, d.Restarts())
	pid := d.nvml.(*helper).current.cmd.Process.Pid
	mustClose(t, d)
	waitFor(t, "the helper ends with the driver", func() bool { return processStartTime(pid) == 0 })
}

// TestDiscoveryRetries checks that one failed query at start-up does not lose a GPU.
func TestDiscoveryRetries(t *testing.T) {
	s, failed := newSim("H100-80GB", 2), false
	s.inject = func(r protocol.Request) (bool, error) {
		if r.Op != protocol.OpDescribe || r.Index != 1 || failed {
			return false, nil
		}
		failed = true
		return true, nvmlError("nvmlDeviceGetHandleByIndex", protocol.InUse)
	}
	if d := openSim(t, s, Options{Dir: t.TempDir(), Root: fakeTree(t), Log: slog.New(slog.DiscardHandler)}); len(d.cards) != 2 {
		t.Errorf("%d GPUs are known, want 2", len(d.cards))
	}
}

// TestXIDWithoutRecoveryAction covers drivers before 565, which do not report a reset. Only a reboot clears an XID there, so
// that is the advice.
func TestXIDWithoutRecoveryAction(t *testing.T) {
	now, file := time.Now(), filepath.Join(t.TempDir(), "health.json")
	d := &Driver{health: health{Boot: "a", Active: map[string]activeXID{"a": {XID: 119, At: now.Add(-time.Hour)}}}}
	if err := writeJSON(file, d.health); err != nil {
		t.Fatal(err)
	}
	c := &card{gpuRecord: gpuRecord{UUID: "a"}, state: &protocol.GPUState{RecoveryAction: -1}}
	for boot, mend := range map[string]string{"a": "reboot the machine", "b": ""} {
		d.health = health{}
		if err := d.health.load(file, boot); err != nil {
			t.Fatal(err)
		}
		if a, over := d.health.diagnose(c, now); over || a.Remedy != mend {
			t.Errorf("boot %s: %+v, over: %v", boot, a, over)
		}
	}
}

// Restarts returns how often the NVML helper has been restarted.
func (d *Driver) Restarts() int64 { return d.nvml.(*helper).starts.Load() - 1 }

// TestFailedQueriesOnlyCordon: an error other than GPU_IS_LOST evicts no task, also if the server starts during it.
func TestFailedQueriesOnlyCordon(t *testing.T) {
	m := newMock(t, "gpu 2 H100-80GB")
	o := m.options("one")
	d := m.open(o)
	id := d.gpuID(0)
	m.inject("fail * UNKNOWN 0 0")
	waitFor(t, "the GPU is out of service", func() bool { return verdicts(t, d)[id].Action != gpu.VerdictNone })
	running := verdicts(t, d)[id]
	mustClose(t, d)
	if restarted := verdicts(t, m.open(o))[id]; running.Action != gpu.VerdictCordon || restarted.Action != gpu.VerdictCordon {
		t.Errorf("the verdict is %+v, and after a restart %+v", running, restarted)
	}
}
