package shim

import (
	"fmt"
	"strconv"

	"github.com/gpupool/gpupool/internal/site/proc"
	"github.com/gpupool/gpupool/internal/site/program"
	"github.com/gpupool/gpupool/internal/site/runner/cgroup"
	"github.com/gpupool/gpupool/internal/site/runner/fence"
	"github.com/gpupool/gpupool/internal/site/shim/protocol"
)

// cgroupPeriod is the kernel's default period of cpu.max, in µs.
const cgroupPeriod = 100_000

// createCgroup makes the member's cgroup. It returns nil if the member is to have none.
func createCgroup(l protocol.Launch) (*cgroup.Group, error) {
	if l.Cgroup == "" {
		return nil, nil //nolint:nilnil // A nil Group is valid, and has no effect.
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
	optional["memory.oom.group"] = "1"
	optional["pids.max"] = strconv.Itoa(pidLimit())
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

// pidLimit bounds a task's processes and threads: 15 % of what the kernel allows, as systemd does for a
// service, and at most 65,536.
func pidLimit() int {
	limit := 1 << 16
	for _, file := range []string{"/proc/sys/kernel/pid_max", "/proc/sys/kernel/threads-max"} {
		if n := proc.ReadInt(file); n > 0 {
			limit = min(limit, n*15/100)
		}
	}
	return limit
}

// setUpFence sets up the member's fence, and returns it. If that fails, the member runs unfenced.
func (s *shim) setUpFence() *fence.Group {
	f := s.launch.Fence
	if f == nil || !f.V1 && s.cgroup == nil {
		return nil
	}
	deny, err := fence.OtherGPUs(f.Root, s.launch.Spec.Nodes)
	if err == nil {
		err = f.Deny(deny)
	}
	if err != nil {
		s.log.Printf("this task is not fenced from other tasks' GPUs: %s", err)
		return nil
	}
	return &f.Group
}

// deviceEnv returns the variables that name a member's GPUs. fenced says that it can open no others.
func deviceEnv(l protocol.Launch, fenced bool) []string {
	s := l.Spec
	if l.UUIDs {
		return program.DeviceEnv(s.Devices, nil)
	}
	return program.DeviceEnv(s.Numbered(fenced))
}
