// Package fence keeps a task from opening the device nodes of GPUs that it does not hold, with a device
// cgroup, as Slurm's ConstrainDevices does. It denies single devices and allows all others. CUDA and NVML
// skip a GPU that they cannot open, so a fenced task sees its GPUs numbered from 0.
//
// A fence costs one cgroup for each task. It guards against mistakes such as a launcher that drops
// CUDA_VISIBLE_DEVICES; a task that runs as root can leave its cgroup.
package fence

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
)

// Device is a character device.
type Device struct {
	Major, Minor uint32
}

// Group is a cgroup directory. The zero value is no group.
type Group struct {
	Dir string `json:"dir"`
	V1  bool   `json:"v1,omitempty"` // in the devices hierarchy of cgroup v1; otherwise in the unified hierarchy
}

// Child returns a group below g.
func (g Group) Child(name string) Group { return Group{filepath.Join(g.Dir, name), g.V1} }

// Deny creates the group if need be, and denies its processes the devices.
func (g Group) Deny(devices []Device) error {
	if err := os.Mkdir(g.Dir, 0o755); err != nil && !errors.Is(err, os.ErrExist) { //nolint:gosec // as the kernel makes them
		return err
	}
	if !g.V1 {
		return attachFilter(g.Dir, devices)
	}
	// If the parent has an allowlist, a deny rule has no effect unless it matches an entry exactly.
	if list, err := os.ReadFile(filepath.Join(g.Dir, "devices.list")); err != nil || strings.TrimSpace(string(list)) != "a *:* rwm" {
		return errors.Join(fmt.Errorf("the parent of cgroup %s already restricts devices", g.Dir), err)
	}
	return g.writeRules("devices.deny", devices)
}

// JoinThread moves the calling thread into a v1 group, for a program that it is about to execute. Moving
// one thread, unlike moving a process, does not wait for an RCU grace period. A process enters a v2 group
// when it is created, by CLONE_INTO_CGROUP.
func (g Group) JoinThread() error {
	return os.WriteFile(filepath.Join(g.Dir, "tasks"), []byte("0"), 0o600)
}

// Probe tries to set up a fence below g, and returns why that is not possible.
func (g Group) Probe() error {
	dir, err := os.MkdirTemp(g.Dir, "gpupool-probe-")
	if err != nil {
		return err
	}
	return errors.Join(Group{dir, g.V1}.Deny(nil), os.Remove(dir))
}

// OwnV1 returns this process's group in the v1 devices hierarchy, if the machine has that.
func OwnV1() (g Group, ok bool) {
	self, _ := os.ReadFile("/proc/self/cgroup") // The file exists only on Linux.
	for line := range strings.Lines(string(self)) {
		if _, path, found := strings.Cut(strings.TrimSpace(line), ":devices:"); found {
			return Group{filepath.Clean("/sys/fs/cgroup/devices" + path), true}, true
		}
	}
	return Group{}, false
}
