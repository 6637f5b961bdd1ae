//go:build cgo && linux

package nvidia

import (
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/user"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/driver"
	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/internal/site/proc"
)

// TestForeignProcessCordonsGPU checks that a process started outside gpupool cordons its GPU until a minute after it exits. A
// task's own processes do not, even if they clear their environment.
func TestForeignProcessCordonsGPU(t *testing.T) {
	m := newMock(t, "gpu 2 H100-80GB", fmt.Sprint("seed ", os.Getpid()), "scan-proc yes")
	o := m.options("one")
	o.Root = fakeTree(t)
	d := m.open(o)
	me, err := user.Current()
	if err != nil {
		t.Fatal(err)
	}
	verdict := func(i int) string {
		t.Helper()
		inv, err := d.Observe(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		for _, v := range inv.Verdicts {
			if v.GPUID == d.gpuID(i) && v.Action == gpu.VerdictCordon {
				return v.Reason
			}
		}
		return ""
	}
	mustCarve(t, d, partOf(d, 1, simShare(d, 0, 300, 1000)))
	access, err := d.Access(t.Context(), "one", ownerOf(1))
	if err != nil {
		t.Fatal(err)
	}
	// The shell is the task's, and starts its program with another environment.
	own, endOwn := startProcess(t, exec.Command("sh", "-c", "env -i CUDA_VISIBLE_DEVICES="+d.gpuID(0)+" cat; true"), access.Env...)
	waitFor(t, "the task's program is seen", func() bool {
		l, err := d.queryState(t.Context(), d.card(d.gpuID(0)))
		return err == nil && len(l.Procs) > 0
	})
	if why := verdict(0); why != "" {
		t.Errorf("a task's own process is reported as foreign: %s", why)
	}
	other, endOther := startProcess(t, exec.Command("cat"), "CUDA_VISIBLE_DEVICES="+d.gpuID(0)+","+d.gpuID(1))
	for i := range 2 {
		waitFor(t, "the program is seen", func() bool { return verdict(i) != "" })
		if why := verdict(i); !strings.HasPrefix(why, me.Username+" runs cat on it (pid ") {
			t.Errorf("GPU %d: %s", i, why)
		}
	}
	if err := errors.Join(endOther.Close(), other.Wait(), endOwn.Close(), own.Wait()); err != nil {
		t.Fatal(err)
	}
	if verdict(1) == "" {
		t.Error("the GPU was uncordoned immediately, so a foreign program run in a loop would lose it")
	}
	if why := verdict(1); why != foreignEnded {
		t.Errorf("just after its end: %s", why)
	}
	c := d.card(d.gpuID(1))
	c.foreignUntil = time.Now()
	if why := verdict(1); why != "" {
		t.Errorf("long after its end: %s", why)
	}
	if err := d.Free(t.Context(), "one", ownerOf(1)); err != nil {
		t.Error(err)
	}
	wantNoLeaks(t, d)
}

// TestStray: a process of task 2 on task 1's GPU is reported as task 2's, is not counted as task 1's use,
// and does not keep task 1 from releasing the GPU.
func TestStray(t *testing.T) {
	m := newMock(t, "gpu 2 H100-80GB", fmt.Sprint("seed ", os.Getpid()), "scan-proc yes")
	d := m.open(m.options("one"))
	mustCarve(t, d, partOf(d, 1, d.whole(0)))
	mustCarve(t, d, partOf(d, 2, d.whole(1)))
	stray, end := startProcess(t, exec.Command("cat"), "CUDA_VISIBLE_DEVICES="+d.gpuID(0), "GPUPOOL_TASK=2", "GPUPOOL_EPOCH=1", partVar+"=2.1.0")
	defer stray.Wait() //nolint:errcheck // it ends with its input
	defer end.Close()
	waitFor(t, "the process is seen", func() bool { return len(rawState(t, d, d.gpuID(0)).Procs) == 1 })
	want := []driver.Stray{{Owner: work.Owner{Task: 2, Epoch: 1}, PID: stray.Process.Pid}}
	samples, err := d.Usage(t.Context())
	if err != nil || !slices.Equal(samples[0].Strays, want) || samples[0].MemMiB != 0 || samples[0].Procs != 0 || samples[1].Strays != nil {
		t.Errorf("got %+v, %v", samples, err)
	}
	if err := d.Free(t.Context(), "one", ownerOf(1)); err != nil {
		t.Fatal(err)
	}
	inv, err := d.Observe(t.Context())
	if err != nil || len(inv.Verdicts) != 1 || !strings.HasPrefix(inv.Verdicts[0].Reason, "task 2 runs cat on it") {
		t.Errorf("once it is released: got %+v, %v", inv.Verdicts, err)
	}
	if samples, err = d.Usage(t.Context()); err != nil || !slices.Equal(samples[0].Strays, want) {
		t.Errorf("once it is released: got %+v, %v", samples, err)
	}
}

// startProcess starts a program that ends with its input.
func startProcess(t *testing.T, c *exec.Cmd, env ...string) (*exec.Cmd, io.Closer) {
	t.Helper()
	c.Env = append(os.Environ(), env...)
	in, err := c.StdinPipe()
	if err == nil {
		err = c.Start()
	}
	if err != nil {
		t.Fatal(err)
	}
	return c, in
}

// TestOwnProgramSurvives: a program that a task's user started by hand keeps the GPU out of the pool, and is never killed.
func TestOwnProgramSurvives(t *testing.T) {
	hosttest.RequireRoot(t, "become another user")
	m := newMock(t, "gpu 1 H100-80GB", fmt.Sprint("seed ", os.Getpid()), "scan-proc yes")
	d := m.open(m.options("one"))
	p := partOf(d, 1, d.whole(0))
	p.User = &work.User{UID: 3001, GID: 3001}
	mustCarve(t, d, p)
	run := func(uid uint32) (*exec.Cmd, io.Closer) {
		c := exec.Command("cat")
		c.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: uid, Gid: uid}}
		return startProcess(t, c, "CUDA_VISIBLE_DEVICES="+d.gpuID(0))
	}
	hers, endHers := run(3001)
	defer endHers.Close()
	if _, err := os.ReadFile(fmt.Sprintf("/proc/%d/environ", hers.Process.Pid)); err != nil {
		hosttest.Skip(t, "the environment of another user's program cannot be read, which takes CAP_SYS_PTRACE")
	}
	his, endHis := run(3002)
	waitFor(t, "both programs are seen", func() bool { return len(rawState(t, d, d.gpuID(0)).Procs) == 2 })
	for range 10 {
		wantCode(t, d.Free(t.Context(), "one", p.Owner), driver.ErrInUse)
	}
	if err := errors.Join(endHers.Close(), hers.Wait(), endHis.Close(), his.Wait()); err != nil {
		t.Errorf("a program that gpupool did not start was ended: %v", err)
	}
	if err := d.Free(t.Context(), "one", p.Owner); err != nil {
		t.Error(err)
	}
	wantNoLeaks(t, d)
}

// TestOwnerByDescent: a process without gpupool's variables, as after setproctitle, belongs to the task of its shim.
func TestOwnerByDescent(t *testing.T) {
	shim, end := startProcess(t, exec.Command("sh", "-c", "env -i cat; true", "__shim", "/data/run/7.2.1"))
	defer shim.Wait() //nolint:errcheck // It ends with its input.
	defer end.Close()
	waitFor(t, "the program runs", func() bool { return len(proc.ScanDescendants(shim.Process.Pid)) == 1 })
	if got, ours := ownerOfProcess(proc.ScanDescendants(shim.Process.Pid)[0]); !ours || got != (work.Owner{Task: 7, Epoch: 2, Member: 1}) {
		t.Errorf("the owner is %v, %t", got, ours)
	}
}

func TestModelsGetAndReleaseAGPUBesideAForeignProcess(t *testing.T) {
	other, _ := startProcess(t, exec.Command("cat"))
	m := newMock(t, "gpu 1 RTX-4090", fmt.Sprintf("process %d 0 - - 300 0", other.Process.Pid))
	d := m.open(m.options("one"))
	if inv, err := d.Observe(t.Context()); err != nil || len(inv.Verdicts) != 1 || inv.Verdicts[0].ForeignMiB != 512 {
		t.Fatalf("got %+v, %v", inv.Verdicts, err)
	}
	part := partOf(d, 1, driver.Slice{GPUID: d.gpuID(0), Slice: work.Slice{Mode: gpu.ModeWhole, Milli: 1000}})
	if _, err := d.CreateSlices(t.Context(), part); err == nil || !strings.Contains(err.Error(), "did not start") {
		t.Fatalf("a job got %v", err)
	}
	part.Tenant = work.ModelsTenant
	mustCarve(t, d, part)
	if err := d.Free(t.Context(), "one", part.Owner); err != nil || !proc.Alive(other.Process.Pid) {
		t.Errorf("the release failed (%v), or ended the other program", err)
	}
}
