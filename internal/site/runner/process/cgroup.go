package process

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"time"
)

// Limits are enforced with cgroup v2. make test-server runs this code under real kernels and systemd.

const (
	mountPoint   = "/sys/fs/cgroup"
	cgroupPeriod = 100_000 // µs, the kernel's default

	// protectedPercent of the host's memory is the most that memory.low protects for all tasks together.
	// The kernel hands protection that is not used to whoever exceeds theirs, so it must be less than all.
	// The systemd units have the same figure, because protection is limited by that of each ancestor.
	protectedPercent = 80
)

// DefaultParent makes the group above those of members, or says why there is none.
func DefaultParent() (path, why string) {
	if runtime.GOOS != "linux" {
		return "", "control groups need Linux"
	}
	self, err := os.ReadFile("/proc/self/cgroup")
	if err != nil {
		return "", err.Error()
	}
	return findParent(mountPoint, string(self))
}

// serverGroup is the one below that of its service in which systemd starts a server (254 and later;
// DelegateSubgroup= of the unit). Only where no process is in the service's own group may that be
// divided, and only there could systemd start the server again while tasks run.
const serverGroup = "server"

// findParent looks for a group that may be divided: what systemd gave to the service, else a new one
// at the top, which takes root.
func findParent(root, self string) (path, why string) {
	b, err := os.ReadFile(filepath.Join(root, "cgroup.controllers"))
	if err != nil {
		return "", "this machine has no control groups of version 2 at " + root
	}
	for _, c := range []string{"cpu", "memory"} {
		if !strings.Contains(" "+strings.TrimSpace(string(b))+" ", " "+c+" ") {
			return "", "the control group controller " + c + " is not available"
		}
	}
	_, own, _ := strings.Cut("\n"+self, "\n0::")
	own, _, _ = strings.Cut(own, "\n")
	service, group := filepath.Split(own)
	if group == serverGroup {
		path = filepath.Join(root, service, "tasks")
		if prepareParent(filepath.Join(root, service), path) == nil {
			return path, ""
		}
	}
	path = filepath.Join(root, "gpupool")
	err = prepareParent(root, path)
	switch {
	case err == nil:
		return path, ""
	case strings.HasSuffix(own, ".service"):
		return "", "systemd gave it no group of its own to divide, which takes systemd 254 or later where the server is not root"
	}
	return "", "control groups are root's here, and systemd gives a part of them to a service (gpupool service install): " + err.Error()
}

// prepareParent makes a group whose children can be limited.
func prepareParent(parent, path string) error {
	if err := os.MkdirAll(path, 0o755); err != nil { //nolint:gosec // as the kernel makes them
		return err
	}
	for _, p := range []string{parent, path} {
		if err := write(p, "cgroup.subtree_control", "+cpu +memory"); err != nil {
			return err
		}
	}
	for _, p := range []string{parent, path} {
		enableOptionalControllers(p)
	}
	return write(path, "memory.low", strconv.FormatInt(HostMemoryMiB()<<20/100*protectedPercent, 10))
}

// enableOptionalControllers enables those that the kernel has, and that systemd has delegated.
func enableOptionalControllers(group string) {
	available, _ := os.ReadFile(filepath.Join(group, "cgroup.controllers")) //nolint:gosec // The path is the server's own cgroup.
	for _, c := range []string{"cpuset", "pids"} {
		if slices.Contains(strings.Fields(string(available)), c) {
			_ = write(group, "cgroup.subtree_control", "+"+c) // Tasks run without it.
		}
	}
}

// RemoveCgroups removes the group that a server running as root has made outside systemd's tree, unless
// tasks still run in it.
func RemoveCgroups() {
	if path := filepath.Join(mountPoint, "gpupool"); !populated(path) {
		Remove(path)
	}
}

func write(group, file, value string) error {
	if err := os.WriteFile(filepath.Join(group, file), []byte(value), 0o644); err != nil { //nolint:gosec // as the kernel makes them
		return fmt.Errorf("control group: %w", err)
	}
	return nil
}

// Group is the control group of one member; nil when it has none.
type Group struct {
	path string
	dir  *os.File

	container bool // conmon is in it too, and must live to report the exit
}

// Create makes the group with its limits.
func Create(l Launch) (*Group, error) {
	if l.Cgroup == "" {
		return nil, nil //nolint:nilnil // no group is a group without effect
	}
	if err := os.MkdirAll(l.Cgroup, 0o755); err != nil { //nolint:gosec // as the kernel makes them
		return nil, err
	}
	required, optional := cgroupLimits(l)
	for file, value := range required { // order: they are independent
		if err := write(l.Cgroup, file, value); err != nil {
			return nil, errors.Join(err, os.Remove(l.Cgroup))
		}
	}
	for file, value := range optional { // order: as above
		_ = write(l.Cgroup, file, value)
	}
	dir, err := os.Open(l.Cgroup)
	if err != nil {
		return nil, err
	}
	return &Group{l.Cgroup, dir, l.Container != nil}, nil
}

// cgroupLimits returns the files of a member's group with their values. The optional ones are missing in
// a kernel without swap accounting, or where their controller was not delegated.
func cgroupLimits(l Launch) (required, optional map[string]string) {
	required = map[string]string{}
	optional = map[string]string{"memory.low": strconv.FormatInt(EntitledMiB(l.Spec, HostMemoryMiB())<<20, 10)}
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
		if n := ReadInt(file); n > 0 {
			limit = min(limit, n*15/100)
		}
	}
	return limit
}

// FD is what clone3 needs to start a process inside; -1 without a group.
func (c *Group) FD() int {
	if c == nil {
		return -1
	}
	return int(c.dir.Fd())
}

func (c *Group) Kill() {
	if c != nil && !c.container {
		Kill(c.path)
	}
}

// Kill kills everything in a group. Before Linux 5.14 that is left to signals.
func Kill(path string) { _ = write(path, "cgroup.kill", "1") }

// OOMKilled reports whether the kernel killed a process of the group for lack of memory.
func (c *Group) OOMKilled() bool {
	return c != nil && ReadCounters(filepath.Join(c.path, "memory.events"))["oom_kill"] > 0
}

// ResidentMiB is the group's memory without the page cache, which the kernel can drop.
func (c *Group) ResidentMiB() (mib int64, known bool) {
	if c == nil {
		return 0, false
	}
	stat := ReadCounters(filepath.Join(c.path, "memory.stat"))
	return (stat["anon"] + stat["shmem"]) >> 20, len(stat) > 0
}

// Destroy returns when the group is empty, however long that takes: a process that hangs in the driver still
// holds its GPU.
func (c *Group) Destroy() {
	if c == nil {
		return
	}
	c.dir.Close() //nolint:errcheck // only held open
	for !Destroy(c.path) {
		time.Sleep(time.Second)
	}
}

// Destroy kills what is in a group and removes it. It is false if processes are left after a second.
func Destroy(path string) bool {
	Kill(path)
	Remove(path)
	return !populated(path)
}

func populated(path string) bool {
	return ReadCounters(filepath.Join(path, "cgroup.events"))["populated"] != 0
}

// Remove removes an empty group and those below it. The kernel releases the last process a moment
// after that exits.
func Remove(path string) {
	for range 100 {
		if err := removeDirs(path); err == nil || errors.Is(err, os.ErrNotExist) {
			return
		}
		time.Sleep(10 * time.Millisecond)
	}
}

func removeDirs(path string) error {
	entries, _ := os.ReadDir(path) // Remove reports the same error.
	for _, e := range entries {
		if e.IsDir() {
			_ = removeDirs(filepath.Join(path, e.Name())) // As above.
		}
	}
	return os.Remove(path)
}
