package process

import (
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/gpupool/gpupool/internal/site/driver"
	"github.com/gpupool/gpupool/internal/site/runner"
	"github.com/gpupool/gpupool/internal/site/shim/protocol"
)

func TestTaskOverItsShareIsTheFirstVictim(t *testing.T) {
	const hostMiB = 1000 << 10
	badness := func(s runner.Spec, usedGiB int64) int64 { // as oom_badness in mm/oom_kill.c
		return usedGiB<<10 + int64(oomScoreAdj(s, hostMiB))*hostMiB/1000
	}
	hog := badness(runner.Spec{HostMemoryShareMiB: 125 << 10}, 130)
	for what, other := range map[string]int64{
		"a larger task within its share": badness(runner.Spec{HostMemoryShareMiB: 500 << 10}, 499),
		"a larger task within its limit": badness(runner.Spec{MemoryMiB: 300 << 10}, 300),
	} {
		if other >= hog {
			t.Errorf("%s has badness %d, and the task over its share only %d", what, other, hog)
		}
	}
	if fake, modest := badness(runner.Spec{HostMemoryShareMiB: 2 * hostMiB}, 70), badness(runner.Spec{MemoryMiB: 300 << 10}, 300); fake <= modest {
		t.Errorf("a hog on fake GPUs has badness %d, and a task within its limit %d", fake, modest)
	}
}

func TestPickCores(t *testing.T) {
	sysfs := t.TempDir()
	write := func(path, text string) {
		path = filepath.Join(sysfs, path)
		if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, []byte(text+"\n"), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	// Two sockets of two cores with two threads, numbered as on x86 (Documentation/admin-guide/cputopology.rst).
	for cpu, siblings := range []string{"0,4", "1,5", "2,6", "3,7", "0,4", "1,5", "2,6", "3,7"} {
		write("devices/system/cpu/cpu"+protocol.Cores{cpu}.String()+"/topology/thread_siblings_list", siblings)
	}
	write("bus/pci/devices/0000:ca:00.0/local_cpulist", "2-3,6-7")
	all := orderCores(sysfs, protocol.Cores{0, 1, 2, 3, 4, 5, 6, 7})
	near := nearCores(sysfs, runner.Spec{GPUs: []driver.Device{{PCI: "00000000:CA:00.0"}, {}}})
	for _, c := range []struct {
		what  string
		load  map[int]int64
		milli int64
		want  protocol.Cores
	}{
		{"both threads of a core near the GPU", nil, 2000, protocol.Cores{2, 6}},
		{"a free core before a near one", map[int]int64{2: 1000, 6: 1000, 3: 1000}, 2000, protocol.Cores{0, 7}},
		{"fractions share a core", map[int]int64{7: 500}, 500, protocol.Cores{7}},
		{"a fraction rounds up", nil, 1500, protocol.Cores{2, 6}},
		{"all cores need no pinning", nil, 8000, nil},
	} {
		if got := pickCores(all, near, c.load, c.milli); !slices.Equal(got, c.want) {
			t.Errorf("%s: got %v, want %v", c.what, got, c.want)
		}
	}
}
