package process

import (
	"errors"
	"os"

	"github.com/gpupool/gpupool/internal/site/runner/fence"
	"github.com/gpupool/gpupool/internal/site/shim/protocol"
)

// Fence configures the device cgroups that keep processes to their own GPUs.
type Fence struct {
	Root   string      // prefixed to /dev and /proc/driver; for tests
	Parent fence.Group // parent of the tasks' cgroups; default: the server's v1 devices cgroup, or Options.Cgroup
}

// probeFence returns the fence with its parent group filled in, or why tasks cannot be fenced.
func probeFence(f Fence, limitsCgroup string) (*Fence, error) {
	if os.Geteuid() != 0 {
		return nil, errors.New("the server is not root (sudo gpupool service install)")
	}
	if _, err := fence.OtherGPUs(f.Root, nil); err != nil { // This only checks that the GPUs have device nodes.
		return nil, err
	}
	if f.Parent.Dir == "" {
		var hasV1 bool
		f.Parent, hasV1 = fence.OwnV1()
		if !hasV1 {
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

// planFence adds the device cgroup to a launch. In cgroup v2 the same cgroup also holds the CPU and memory limits.
func (r *Runner) planFence(l *protocol.Launch) {
	f := r.opts.Fence
	if f == nil || // Fencing is off.
		(len(l.Spec.Devices) > 0 && !l.Spec.HasOwnDeviceNodes()) { // Its GPUs cannot be told from others by device node.
		return
	}
	l.Fence = &protocol.DeviceFence{Group: f.Parent.Child(r.groupName(l.Spec.ID)), Root: f.Root}
	if !f.Parent.V1 {
		l.Cgroup = l.Fence.Dir
	}
}
