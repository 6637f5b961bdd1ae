package process

import (
	"errors"
	"os"

	"github.com/gpupool/gpupool/internal/site/runner"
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

// CloseFence implements runner.Supervisor. The server changes the cgroup itself, so it works under a shim of any release.
func (r *Runner) CloseFence(id runner.ID) error {
	dir := r.dir(id)
	group, own, err := fenceOf(dir)
	if err != nil || len(own) == 0 {
		return err
	}
	// The file comes first, so that no crash leaves a closed fence that Resume does not know of.
	if err := os.WriteFile(dir.Path(protocol.FileFenceClosed), nil, 0o600); err != nil {
		return err
	}
	if err := group.Close(own); err != nil {
		_ = group.Open(own) // A fence that could not be closed must not fail the resume.
		return errors.Join(err, os.Remove(dir.Path(protocol.FileFenceClosed)))
	}
	return nil
}

// openFence undoes CloseFence, if that was called.
func openFence(dir protocol.Dir) error {
	if !dir.Has(protocol.FileFenceClosed) {
		return nil
	}
	group, own, err := fenceOf(dir)
	if err != nil {
		return err
	}
	if err := group.Open(own); err != nil {
		return err
	}
	return os.Remove(dir.Path(protocol.FileFenceClosed))
}

// fenceOf returns a member's fence and the GPUs inside it. There are none if it is not fenced.
func fenceOf(dir protocol.Dir) (fence.Group, []fence.Device, error) {
	var l protocol.Launch
	if err := dir.Read(protocol.FileSpec, &l); err != nil || l.Fence == nil {
		return fence.Group{}, nil, err
	}
	own, err := fence.OwnGPUs(l.Fence.Root, l.Spec.DeviceNodes)
	return l.Fence.Group, own, err
}
