package protocol

import (
	"errors"
	"fmt"
	"os"
	"reflect"
	"runtime"
	"syscall"
	"testing"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/people"
	"github.com/gpupool/gpupool/internal/site/runner"
	"github.com/gpupool/gpupool/internal/site/runner/fence"
)

func TestBatchSetupOf(t *testing.T) {
	s := runner.Spec{
		ID: runner.ID{Task: 9, Epoch: 2}, Command: []string{"/bin/train"}, Tenant: "a", User: &work.User{Name: "user1"},
		Env: []string{"GPUPOOL_ARRAY_ID=7", "GPUPOOL_ARRAY_INDEX=2"},
	}
	if got := BatchSetupOf(s); !reflect.DeepEqual(got, BatchSetup{}) {
		t.Errorf("without an output file: got %+v", got)
	}
	s.OutputFile = "out"
	want := BatchSetup{Output: "out", Append: true, InArray: true, Names: work.OutputNames{Task: 9, Array: 7, Index: 2, Name: "train", User: "user1"}}
	if got := BatchSetupOf(s); !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, want %+v", got, want)
	}
}

func TestParseSignal(t *testing.T) {
	for name, want := range map[string]syscall.Signal{"": syscall.SIGTERM, "USR1": syscall.SIGUSR1, "SEGV": 0, "SIGTERM": 0} {
		if got, err := ParseSignal(name); got != want || (err != nil) != (want == 0) {
			t.Errorf("%q: got %v, %v; want %v", name, got, err, want)
		}
	}
}

func TestEntitledMiB(t *testing.T) {
	for share, want := range map[int64]int64{0: 10, 500: 500, 1001: 10} {
		if got := EntitledMiB(runner.Spec{HostMemoryShareMiB: share, MemoryMiB: 10}, 1000); got != want {
			t.Errorf("share %d: got %d, want %d", share, got, want)
		}
	}
}

func TestCleanUp(t *testing.T) {
	d := Dir(t.TempDir())
	if err := errors.Join(os.Mkdir(d.Path("work.run"), 0o700), os.Mkdir(d.Path("fence"), 0o700)); err != nil {
		t.Fatal(err)
	}
	Launch{User: &people.Account{}, WorkDir: d.Path("work"), Fence: &DeviceFence{Group: fence.Group{Dir: d.Path("fence"), V1: true}}}.CleanUp(d)
	if left, err := os.ReadDir(string(d)); err != nil || len(left) > 0 {
		t.Errorf("got %v, %v; want nothing left", left, err)
	}
}

func TestRefusedContainerNeedsNoCleanup(t *testing.T) {
	c := Container{RejectReason: "no"}
	_, exists := ContainerPID(c.PIDFile)
	if _, err := c.Destroy(); err != nil || exists {
		t.Errorf("got %v, exists %t", err, exists)
	}
}

func TestLock(t *testing.T) {
	d := Dir(t.TempDir())
	lock, err := d.Lock()
	if err != nil {
		t.Fatal(err)
	}
	defer lock.Close()
	if second, err := d.Lock(); second != nil || err != nil {
		t.Errorf("second lock: got %v, %v; want neither", second, err)
	}
	fmt.Fprint(lock, os.Getpid())
	if runtime.GOOS == "linux" && d.ShimPID() != 0 {
		t.Error("another process is mistaken for the shim")
	}
}

func TestClearKeepsTheClaim(t *testing.T) {
	d := Dir(t.TempDir())
	first, err := d.Claim()
	if err := errors.Join(err, d.Write(FileSpec, Launch{}), os.WriteFile(d.Path(FileShimLog), nil, 0o600), d.Clear()); err != nil {
		t.Fatal(err)
	}
	second, err := d.Claim()
	if left, _ := os.ReadDir(string(d)); !first || second || err != nil || len(left) != 1 {
		t.Errorf("got claims %t and %t, %v, and the files %v", first, second, err, left)
	}
	if err := os.MkdirAll(d.Path(FileSpec+"/child"), 0o700); err != nil || d.Clear() == nil {
		t.Errorf("Clear succeeded although the spec remains: %v", err)
	}
}
