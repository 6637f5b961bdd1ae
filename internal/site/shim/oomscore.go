package shim

import (
	"os"
	"strconv"
	"time"

	"github.com/gpupool/gpupool/internal/site/proc"
	"github.com/gpupool/gpupool/internal/site/shim/protocol"
)

// memoryCheckInterval is how often a shim compares its task's memory with the entitlement.
const memoryCheckInterval = 2 * time.Second

func setOOMScoreAdj(pid, adj int) {
	_ = os.WriteFile("/proc/"+strconv.Itoa(pid)+"/oom_score_adj", []byte(strconv.Itoa(adj)), 0o600) // The process may have ended.
}

// rankForOOM makes the task the first victim while it is over its entitlement. The kernel compares single
// processes, so the initial adjustment does not catch a task that spreads its memory over many.
func (s *shim) rankForOOM() {
	root := os.Getpid()
	if s.launch.Container != nil {
		if root = proc.ReadInt(s.launch.Container.PIDFile); root == 0 {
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
	over := usedMiB > protocol.EntitledMiB(s.launch.Spec, proc.HostMemoryMiB())
	if over == s.overEntitlement {
		return
	}
	s.overEntitlement = over
	adj := s.launch.OOMScoreAdj
	if over {
		adj = protocol.MaxOOMScoreAdj
	}
	for _, pid := range proc.Descendants(root) {
		setOOMScoreAdj(pid, adj)
	}
}
