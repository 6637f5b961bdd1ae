package shim

import (
	"maps"
	"os"
	"path/filepath"
	"testing"

	"github.com/gpupool/gpupool/internal/site/runner"
	"github.com/gpupool/gpupool/internal/site/shim/protocol"
)

// This checks what is written where, on plain directories. make test-server checks the kernel's side.
func TestCgroupFiles(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "3.2.1")
	cg, err := createCgroup(protocol.Launch{Confinement: protocol.Confinement{Cgroup: dir, Cores: protocol.Cores{2, 3}}, Spec: runner.Spec{CPUMilli: 1500, MemoryMiB: 512}})
	if err != nil {
		t.Fatal(err)
	}
	cg.Kill()
	for file, want := range map[string]string{"cpu.max": "150000 100000", "memory.max": "536870912", "memory.oom.group": "1",
		"memory.swap.max": "0", "memory.low": "536870912", "cpuset.cpus": "2,3", "cgroup.kill": "1"} {
		if got, err := os.ReadFile(filepath.Join(dir, file)); string(got) != want {
			t.Errorf("%s holds %q, want %q: %v", file, got, want, err)
		}
	}
	if cg.FD() < 0 {
		t.Error("the group cannot be entered")
	}
	for text, want := range map[string]bool{"": false, "oom 0\noom_kill 0\n": false, "low 0\noom 1\noom_kill 2\n": true} {
		if err := os.WriteFile(filepath.Join(dir, "memory.events"), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		if got := cg.OOMKilled(); got != want {
			t.Errorf("after events %q out of memory is %v", text, got)
		}
	}
}

func TestNoCgroup(t *testing.T) {
	cg, err := createCgroup(protocol.Launch{Spec: runner.Spec{CPUMilli: 1000}})
	if err != nil || cg != nil {
		t.Fatalf("got %v, %v; want no group", cg, err)
	}
	cg.Kill()
	cg.Destroy()
	if cg.OOMKilled() || cg.FD() != -1 {
		t.Error("an absent cgroup reports an OOM kill or has a descriptor")
	}
}

func TestContainerLimitsAreLeftToPodman(t *testing.T) {
	required, optional := cgroupLimits(protocol.Launch{Container: &protocol.Container{}, Spec: runner.Spec{CPUMilli: 1000, MemoryMiB: 1}})
	if len(required) > 0 || !maps.Equal(optional, map[string]string{"memory.low": "1048576"}) {
		t.Errorf("got %v and %v, want only memory.low", required, optional)
	}
}

func TestWorkerIsNotKilledWithItsEngine(t *testing.T) {
	if _, optional := cgroupLimits(protocol.Launch{Spec: runner.Spec{Command: []string{"gpupool", "__worker"}}}); optional["memory.oom.group"] != "" {
		t.Errorf("got %v", optional)
	}
}
