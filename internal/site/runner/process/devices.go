package process

import (
	"errors"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/gpupool/gpupool/internal/site/driver"
	"github.com/gpupool/gpupool/internal/site/program"
	"github.com/gpupool/gpupool/internal/site/runner"
	"github.com/gpupool/gpupool/internal/site/runner/fence"
)

// Fence configures the device cgroups that keep processes to their own GPUs.
type Fence struct {
	Root   string      // prefixed to /dev and /proc/driver; for tests
	Parent fence.Group // of the members' groups; default the server's v1 devices group, or Options.Cgroup
}

// DeviceFence is the fence of one member, in spec.json.
type DeviceFence struct {
	fence.Group
	Root string `json:"root,omitempty"`
}

// probeFence returns the fence with its parent group filled in, or why tasks cannot be fenced.
func probeFence(f Fence, limitsCgroup string) (*Fence, error) {
	if os.Geteuid() != 0 {
		return nil, errors.New("the server is not root (sudo gpupool service install)")
	}
	if _, err := fence.OtherGPUs(f.Root, nil); err != nil {
		return nil, err
	}
	if f.Parent.Dir == "" {
		var v1 bool
		if f.Parent, v1 = fence.OwnV1(); !v1 {
			f.Parent.Dir = limitsCgroup
		}
	}
	if f.Parent.Dir == "" {
		return nil, errors.New("the server cannot create cgroups")
	}
	if err := f.Parent.Probe(); err != nil {
		return nil, err
	}
	return &f, nil
}

// planFence gives a process its fence. In cgroup v2 that is also the group of its limits.
func (r *Runner) planFence(l *Launch) {
	f := r.o.Fence
	if f == nil || len(l.Spec.Devices) > 0 && !hasOwnNodes(l.Spec) {
		return
	}
	l.Fence = &DeviceFence{f.Parent.Child(r.groupName(l.Spec.ID)), f.Root}
	if !f.Parent.V1 {
		l.Cgroup = l.Fence.Dir
	}
}

// hasOwnNodes reports whether a member has the device nodes that tell its GPUs and MIG instances from
// others. That is not so for fake GPUs, in WSL2, or where a node could not be created.
func hasOwnNodes(s runner.Spec) bool {
	capabilities := 0
	for _, node := range s.Nodes {
		if strings.HasPrefix(node, "/dev/nvidia-caps/") {
			capabilities++
		}
	}
	return len(s.GPUs) > 0 && !slices.ContainsFunc(s.GPUs, func(g driver.Device) bool {
		return !slices.Contains(s.Nodes, "/dev/nvidia"+strconv.Itoa(g.Minor)) || g.MIG && capabilities < 2 // the GPU and the compute instance
	})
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

// RemoveFence removes a member's v1 group. A v2 group goes with the member's limits.
func RemoveFence(l Launch) {
	if l.Fence != nil && l.Fence.V1 {
		Remove(l.Fence.Dir)
	}
}

// deviceEnv returns the variables that name a member's GPUs. fenced says that it can open no others.
func deviceEnv(l Launch, fenced bool) []string {
	s := l.Spec
	if l.UUIDs {
		return program.DeviceEnv(s.Devices, nil)
	}
	return program.DeviceEnv(s.Numbered(fenced))
}
