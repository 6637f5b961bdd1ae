//go:build linux

package nvidia

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"testing"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/driver"
	"github.com/gpupool/gpupool/internal/site/hosttest"
)

func simShare(d *Driver, i, milli int, mem int64) driver.Slice {
	return driver.Slice{GPUID: d.host.GPUs[i].UUID, Slice: work.Slice{Mode: gpu.ModeShared, Milli: milli, Share: &work.Share{Milli: milli, MemMiB: mem}}}
}

// mpsOptions enables MPS with the stand-in control program in testdata.
func mpsOptions(t *testing.T) Options {
	t.Helper()
	program, err := filepath.Abs("testdata/nvidia-cuda-mps-control")
	if err != nil {
		t.Fatal(err)
	}
	short, err := os.MkdirTemp("", "mps") //nolint:usetesting // t.TempDir is too long for a socket path.
	if err != nil {
		t.Fatal(err)
	}
	o := options(t, "one")
	o.MPS = MPS{Program: program, Dir: short}
	t.Cleanup(func() {
		left, _ := filepath.Glob(filepath.Join(short, "*", "daemon.json"))
		for _, name := range left {
			var p mpsDaemon
			if readJSON(name, &p) == nil && p.alive() {
				_ = syscall.Kill(p.PID, syscall.SIGKILL)
			}
		}
		_ = os.RemoveAll(short)
	})
	return o
}

func TestMPSLifecycle(t *testing.T) { mpsLifecycle(t, mpsOptions(t)) }

// TestRealMPS runs the same with NVIDIA's own control daemon, which needs no GPU until a client connects.
func TestRealMPS(t *testing.T) {
	hosttest.Long(t)
	for _, version := range []string{"535", "550"} {
		t.Run(version, func(t *testing.T) {
			dir := realNVIDIA(t, version)
			t.Setenv("LD_LIBRARY_PATH", filepath.Join(dir, "lib"))
			o := mpsOptions(t)
			o.MPS.Program = filepath.Join(dir, "bin", "nvidia-cuda-mps-control")
			mpsLifecycle(t, o)
		})
	}
}

// TestMPSPrivateShm: where all clients are containers, they get the daemon's /dev/shm, which is not the host's.
func TestMPSPrivateShm(t *testing.T) {
	hosttest.RequireRoot(t, "give a daemon a mount namespace")
	hosttest.RequireNetNamespaces(t)
	o := mpsOptions(t)
	o.Root, o.MPS.PrivateShm = fakeTree(t), true
	d := openSim(t, newSim("H100-80GB", 1), o)
	p := simPart(d, 1, simShare(d, 0, 300, 20000))
	if _, err := d.CreateSlices(t.Context(), p); err != nil {
		t.Fatal(err)
	}
	var granted driver.Access
	d.mps.grant(&granted, d.parts.get(p.Owner))
	mps := granted.MPS
	forClients, err1 := os.Stat(mps.Shm)
	ofDaemon, err2 := os.Stat(fmt.Sprintf("/proc/%d/root/dev/shm", d.mps.get(d.host.GPUs[0].UUID).PID))
	if err1 != nil || err2 != nil || mps.Shm == "/dev/shm" || !os.SameFile(forClients, ofDaemon) {
		t.Errorf("clients get %s, which is not the daemon's private /dev/shm: %v, %v", mps.Shm, err1, err2)
	}
	if err := d.Free(t.Context(), "one", p.Owner); err != nil || exists("", mps.Shm) {
		t.Errorf("%s is left: %v", mps.Shm, err)
	}
}

func mpsLifecycle(t *testing.T, o Options) {
	s := newSim("H100-80GB", 2)
	o.Root = fakeTree(t)
	d := openSim(t, s, o)
	id := d.host.GPUs[0].UUID
	a, b := simPart(d, 1, simShare(d, 0, 300, 20000)), simPart(d, 2, simShare(d, 0, 500, 30000))
	for _, p := range []driver.Part{a, b} {
		if _, err := d.CreateSlices(t.Context(), p); err != nil {
			t.Fatal(err)
		}
	}
	first := d.mps.get(id)
	if !first.alive() || d.mps.get(d.host.GPUs[1].UUID).PID != 0 {
		t.Fatalf("one daemon should run, for the shared GPU: %+v", d.mps.running)
	}
	if got := processEnv(first.PID, "CUDA_VISIBLE_DEVICES"); got != id {
		t.Errorf("the daemon was started for %q, want %s", got, id)
	}
	access, err := d.Access(t.Context(), "one", a.Owner)
	if err != nil || !slices.Contains(access.Env, "CUDA_MPS_ACTIVE_THREAD_PERCENTAGE=30") || !slices.Contains(access.Env, "CUDA_MPS_PINNED_DEVICE_MEM_LIMIT=0=20000M") ||
		!slices.Contains(access.Env, "CUDA_MPS_PIPE_DIRECTORY="+d.mps.pipeDir(id)) || !slices.Equal(access.Mounts, []string{d.mps.pipeDir(id)}) {
		t.Errorf("Access returns %+v, %v", access, err)
	}
	if inv, err := d.Observe(t.Context()); err != nil || inv.Hosts[0].Sharing != gpu.SharingMPS {
		t.Errorf("got hosts %+v, %v; want MPS sharing", inv.Hosts, err)
	}

	a.Slices = []driver.Slice{simShare(d, 0, 400, 10000)} // New processes get the new limits.
	if _, err := d.CreateSlices(t.Context(), a); err != nil {
		t.Fatal(err)
	}
	if access, err = d.Access(t.Context(), "one", a.Owner); err != nil || !slices.Contains(access.Env, "CUDA_MPS_ACTIVE_THREAD_PERCENTAGE=40") {
		t.Errorf("resized, Access returns %+v, %v", access, err)
	}

	mustClose(t, d) // The daemon survives a restart and is adopted.
	d = openSim(t, s, o)
	if d.mps.get(id) != first {
		t.Fatalf("after a restart the daemon is %+v, was %+v", d.mps.get(id), first)
	}
	if err := d.Free(t.Context(), "one", a.Owner); err != nil || !first.alive() {
		t.Fatalf("one share is left, and its daemon is gone: %v", err)
	}

	_ = syscall.Kill(first.PID, syscall.SIGKILL)
	waitFor(t, "the daemon dies", func() bool { return !first.alive() })
	if _, err := d.Observe(t.Context()); err != nil || !d.mps.get(id).alive() {
		t.Fatalf("a daemon that died is not started again: %v", err)
	}
	last := d.mps.get(id)
	_ = os.Remove(filepath.Join(d.mps.daemonDir(id), "daemon.json")) // as after a crash just before it was written
	mustClose(t, d)
	d = openSim(t, s, o)
	if _, err := d.Observe(t.Context()); err != nil || d.mps.get(id) != last {
		t.Fatalf("an orphan is not taken over: %+v, want %+v, %v", d.mps.get(id), last, err)
	}

	if err := d.Free(t.Context(), "one", b.Owner); err != nil {
		t.Fatal(err)
	}
	if last.alive() {
		t.Error("the last share is gone, and the daemon runs")
	}
	if left, _ := os.ReadDir(o.MPS.Dir); len(left) != 0 {
		t.Errorf("left: %v", left)
	}
}

func TestMPSThatDoesNotStart(t *testing.T) {
	o := mpsOptions(t)
	program := filepath.Join(t.TempDir(), "nvidia-cuda-mps-control")
	if err := os.WriteFile(program, []byte("#!/bin/sh\necho no GPU for you >&2\nexit 1\n"), 0o700); err != nil {
		t.Fatal(err)
	}
	o.MPS.Program = program
	d := openSim(t, newSim("H100-80GB", 1), o)
	_, err := d.CreateSlices(t.Context(), simPart(d, 1, simShare(d, 0, 300, 20000)))
	simCode(t, err, driver.ErrHardware)
	if got := recordFiles(t, d.opts.Dir); len(got) != 0 {
		t.Errorf("left: %v", got)
	}
	o.MPS.Program = "no-such-program" // time slices
	d = openSim(t, newSim("H100-80GB", 1), o)
	if _, err := d.CreateSlices(t.Context(), simPart(d, 1, simShare(d, 0, 300, 20000))); err != nil {
		t.Error(err)
	}
	if inv, err := d.Observe(t.Context()); err != nil || inv.Hosts[0].Sharing != "" {
		t.Errorf("without MPS: got hosts %+v, %v", inv.Hosts, err)
	}
}

// TestManyGPUsNoMPS checks that a multi-GPU part is time-sliced, since a process has only one daemon.
func TestManyGPUsNoMPS(t *testing.T) {
	o := mpsOptions(t)
	o.Root = fakeTree(t)
	d := openSim(t, newSim("H100-80GB", 2), o)
	p := simPart(d, 1, simShare(d, 0, 300, 20000), simShare(d, 1, 300, 20000))
	if _, err := d.CreateSlices(t.Context(), p); err != nil {
		t.Fatal(err)
	}
	if a, err := d.Access(t.Context(), "one", p.Owner); err != nil || len(a.Mounts) != 0 {
		t.Errorf("got %+v, %v", a, err)
	}
	if err := d.Free(t.Context(), "one", p.Owner); err != nil {
		t.Error(err)
	}
}

// TestTimeSlicingAlongsideMPS mixes time-sliced shares and MPS clients on one GPU.
func TestTimeSlicingAlongsideMPS(t *testing.T) {
	o := mpsOptions(t)
	o.Root = fakeTree(t)
	d := openSim(t, newSim("H100-80GB", 1), o)
	id := d.host.GPUs[0].UUID
	mine, theirs := simPart(d, 1, simShare(d, 0, 300, 20000)), simPart(d, 2, simShare(d, 0, 300, 20000))
	theirs.TimeSliced = true
	carve := func(p driver.Part) {
		t.Helper()
		if _, err := d.CreateSlices(t.Context(), p); err != nil {
			t.Fatal(err)
		}
	}
	carve(theirs)
	if d.mps.get(id).PID != 0 {
		t.Error("an MPS daemon runs for a time-sliced share")
	}
	if a, err := d.Access(t.Context(), "one", theirs.Owner); err != nil || len(a.Mounts) != 0 {
		t.Errorf("a time-sliced share gets %+v, %v", a, err)
	}
	carve(mine)
	if !d.mps.get(id).alive() {
		t.Error("no MPS daemon runs")
	}
	other := simPart(d, 3, simShare(d, 0, 300, 20000))
	other.User = &work.User{UID: 1234}
	carve(other)
	if a, err := d.Access(t.Context(), "one", other.Owner); err != nil || len(a.Mounts) != 0 {
		t.Errorf("another Unix user of the same tenant would wait for the first: %+v, %v", a, err)
	}
	if err := d.Free(t.Context(), "one", mine.Owner); err != nil || d.mps.get(id).PID != 0 {
		t.Errorf("the MPS daemon runs without clients: %v", err)
	}
}
