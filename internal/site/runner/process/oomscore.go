package process

import (
	"cmp"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/gpupool/gpupool/internal/site/proc"
	"github.com/gpupool/gpupool/internal/site/runner"
)

// When the host runs out of memory, the kernel kills the process with the highest sum of its own memory
// and oom_score_adj thousandths of the host's. A task's adjustment is 1000 minus the thousandths that it
// is entitled to, as for Kubernetes' Burstable pods. So tasks go before the system's processes, and the
// first to go is the one furthest above its entitlement.
const MaxOOMScoreAdj = 1000

// memoryCheckInterval is how often a shim compares its task's memory with the entitlement.
const memoryCheckInterval = 2 * time.Second

// EntitledMiB is the host memory that a member may count on. The host of fake GPUs claims more memory than the
// machine has, and a share of that entitles to nothing.
func EntitledMiB(s runner.Spec, hostMiB int64) int64 {
	if s.MemoryShare > hostMiB {
		return s.MemoryMiB
	}
	return cmp.Or(s.MemoryShare, s.MemoryMiB)
}

// oomScoreAdj returns the adjustment that a member starts with, or 0 to leave it as inherited.
func oomScoreAdj(s runner.Spec, hostMiB int64) int {
	if hostMiB <= 0 || s.ID.Program != 0 && EntitledMiB(s, hostMiB) == 0 { // A model's engine is covered by its worker's budget.
		return 0
	}
	return int(max(1, MaxOOMScoreAdj-EntitledMiB(s, hostMiB)*MaxOOMScoreAdj/hostMiB))
}

// HostMemoryMiB is 0 where there is no /proc.
func HostMemoryMiB() int64 { return ReadCounters("/proc/meminfo")["MemTotal:"] >> 10 }

// ReadCounters reads a file of the kernel's whose lines start with a name and a number.
func ReadCounters(path string) map[string]int64 {
	b, _ := os.ReadFile(path) // A missing file has no counters.
	counters := map[string]int64{}
	for line := range strings.Lines(string(b)) {
		if f := strings.Fields(line); len(f) > 1 {
			counters[f[0]], _ = strconv.ParseInt(f[1], 10, 64)
		}
	}
	return counters
}

func setOOMScoreAdj(pid, adj int) {
	_ = os.WriteFile("/proc/"+strconv.Itoa(pid)+"/oom_score_adj", []byte(strconv.Itoa(adj)), 0o600) // The process may have ended.
}

// rankForOOM makes the task the first victim while it is over its entitlement. The kernel compares single
// processes, so the initial adjustment does not catch a task that spreads its memory over many.
func (s *shim) rankForOOM() {
	root := os.Getpid()
	if s.launch.Container != nil {
		if root = ReadInt(s.launch.Container.PIDFile); root == 0 {
			return
		}
	}
	usedMiB, known := s.cgroup.ResidentMiB()
	if !known {
		var kib int64
		for _, pid := range proc.Descendants(root) {
			kib += proc.OwnKiB(pid)
		}
		usedMiB = kib >> 10
	}
	over := usedMiB > EntitledMiB(s.launch.Spec, HostMemoryMiB())
	if over == s.overEntitlement {
		return
	}
	s.overEntitlement = over
	adj := s.launch.OOMScoreAdj
	if over {
		adj = MaxOOMScoreAdj
	}
	for _, pid := range proc.Descendants(root) {
		setOOMScoreAdj(pid, adj)
	}
}
