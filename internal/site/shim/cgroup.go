package shim

import (
	"fmt"
	"os"
	"slices"
	"strconv"
	"time"

	"github.com/gpupool/gpupool/internal/site/proc"
	"github.com/gpupool/gpupool/internal/site/program"
	"github.com/gpupool/gpupool/internal/site/runner/cgroup"
	"github.com/gpupool/gpupool/internal/site/runner/fence"
	"github.com/gpupool/gpupool/internal/site/shim/protocol"
)

// cgroupPeriod is the kernel's default period of cpu.max, in µs.
const cgroupPeriod = 100_000

// createCgroup makes the cgroup of the task member that this shim supervises. It returns nil if l names no cgroup.
func createCgroup(l protocol.Launch) (*cgroup.Group, error) {
	if l.Cgroup == "" {
		return nil, nil // A nil Group is valid, and has no effect.
	}
	required, optional := cgroupLimits(l)
	return cgroup.Create(l.Cgroup, required, optional)
}

// cgroupLimits returns the files of a member's group with their values. The optional ones are missing in
// a kernel without swap accounting, or where their controller was not delegated.
func cgroupLimits(l protocol.Launch) (required, optional map[string]string) {
	required = map[string]string{}
	optional = map[string]string{"memory.low": strconv.FormatInt(protocol.EntitledMiB(l.Spec, proc.HostMemoryMiB())<<20, 10)}
	if l.Container != nil { // podman sets the limits on the container's own group, below this one.
		return required, optional
	}
	if !slices.Contains(l.Spec.Command, "__worker") { // A model worker cleans up a killed engine, and keeps the others.
		optional["memory.oom.group"] = "1"
	}
	optional["pids.max"] = strconv.Itoa(proc.PIDLimit())
	if l.Spec.CPUMilli > 0 {
		quota := max(l.Spec.CPUMilli*cgroupPeriod/1000, 1000) // µs of each period; the kernel wants 1 ms at least
		required["cpu.max"] = fmt.Sprintf("%d %d", quota, cgroupPeriod)
	}
	if len(l.Cores) > 0 {
		optional["cpuset.cpus"] = l.Cores.String()
	}
	if l.Spec.MemoryMiB > 0 {
		required["memory.max"] = strconv.FormatInt(l.Spec.MemoryMiB<<20, 10)
		optional["memory.swap.max"] = "0"
	}
	return required, optional
}

// setUpFence blocks the member's access to other tasks' GPUs with a device cgroup (the fence), and returns that cgroup.
// On failure it logs a warning and returns nil, and the member runs unrestricted.
func (s *shim) setUpFence() *fence.Group {
	f := s.launch.Fence
	if f == nil || // Fencing is off.
		(!f.V1 && s.cgroup == nil) { // In cgroup v2 the fence is attached to the member's cgroup, which is missing.
		return nil
	}
	deny, err := fence.OtherGPUs(f.Root, s.launch.Spec.DeviceNodes)
	if err == nil {
		err = f.Deny(deny)
	}
	if err != nil {
		s.log.Printf("this task is not fenced from other tasks' GPUs: %s", err)
		return nil
	}
	return &f.Group
}

// deviceEnv returns the variables that name a member's GPUs. fenced is set if the member cannot open any other GPU,
// which changes how CUDA numbers them.
func deviceEnv(l protocol.Launch, fenced bool) []string {
	s := l.Spec
	if l.UseDeviceUUIDs {
		return program.DeviceEnv(s.Devices, nil)
	}
	return program.DeviceEnv(s.CUDADevices(fenced))
}

// memoryCheckInterval is how often the task's host memory use is compared with its entitlement: the share of host
// memory that it was allocated (see protocol.EntitledMiB).
const memoryCheckInterval = 2 * time.Second

func setOOMScoreAdj(pid, adj int) {
	_ = os.WriteFile(proc.Path(pid, "oom_score_adj"), []byte(strconv.Itoa(adj)), 0o600) // The process may have ended.
}

// updateOOMScore makes the task the OOM killer's first choice while its total memory exceeds its entitlement. The
// kernel scores each process separately, so the initial oom_score_adj does not catch a task that spreads its memory
// over many processes.
func (s *shim) updateOOMScore() {
	root := os.Getpid()
	if s.inContainer() {
		root = proc.ReadInt(s.launch.Container.PIDFile)
		if root == 0 {
			return
		}
	}
	usedMiB, known := s.cgroup.ResidentMiB()
	if !known {
		var kib int64
		for _, pid := range proc.Descendants(root) {
			kib += proc.ResidentKiB(pid)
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
