// Package cgroup creates and removes the cgroups (v2) that limit the CPU and memory of tasks. The server prepares the
// parent group. Each member of a task has a supervisor process, the shim, which creates the member's group under that
// parent.
//
// Server and shim run this code as the server's user, who must be root or have a delegated cgroup from systemd.
// make test-server runs it under real kernels and systemd.
package cgroup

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

	"github.com/gpupool/gpupool/internal/site/proc"
)

const (
	mountPoint = "/sys/fs/cgroup"

	// protectedPercent is the share of host memory that memory.low protects for all tasks together. It must be
	// below 100, because the kernel redistributes unused protection to groups that exceed their own. The systemd
	// units use the same value, because each ancestor caps the protection.
	protectedPercent = 80

	// reservedMiB plus reservedPercent of the host's memory is withheld from tasks, but at most half of it.
	reservedMiB     = 512
	reservedPercent = 1
)

// DefaultParent creates the parent of the members' groups. If it cannot, path is "" and reason explains why.
func DefaultParent() (path, reason string) {
	if runtime.GOOS != "linux" {
		return "", "control groups need Linux"
	}
	self, err := os.ReadFile("/proc/self/cgroup")
	if err != nil {
		return "", err.Error()
	}
	return findParent(mountPoint, string(self))
}

// serverGroup is the subgroup of the service's cgroup in which systemd starts the server (DelegateSubgroup=, from
// systemd 254). This keeps processes out of the service's own cgroup, which cgroup v2 requires of a group whose
// children have limits. It also lets systemd restart the server while tasks run.
const serverGroup = "server"

// findParent uses the group that systemd has delegated to the service, or else a new one at the top,
// which only root can create. self is the content of /proc/self/cgroup.
func findParent(root, self string) (path, reason string) {
	b, err := os.ReadFile(filepath.Join(root, "cgroup.controllers"))
	if err != nil {
		return "", "cgroup v2 is not mounted at " + root
	}
	for _, c := range []string{"cpu", "memory"} {
		if !slices.Contains(strings.Fields(string(b)), c) {
			return "", "the control group controller " + c + " is not available"
		}
	}
	// The line "0::PATH" names this process's own cgroup v2 group.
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
		return "", "systemd has not delegated a cgroup to the server; without root, that needs systemd 254 or later"
	}
	return "", "creating cgroups needs root, or delegation to a systemd service (gpupool service install): " + err.Error()
}

// prepareParent creates the group at path, which will hold the members' groups. It enables the controllers both there
// and in the enclosing group.
func prepareParent(enclosing, path string) error {
	if err := os.MkdirAll(path, 0o755); err != nil { //nolint:gosec // as the kernel makes them
		return err
	}
	for _, p := range []string{enclosing, path} {
		if err := write(p, "cgroup.subtree_control", "+cpu +memory"); err != nil {
			return err
		}
		enableOptionalControllers(p)
	}
	return limitMemory(path, proc.HostMemoryMiB())
}

// limitMemory protects and limits the memory of all tasks together. Without the limit, the kernel evicts the
// code of sshd and the server before it kills a runaway task, and the host can thrash for many minutes.
func limitMemory(path string, hostMiB int64) error {
	if hostMiB <= 0 {
		return nil
	}
	limitMiB := hostMiB - min(reservedMiB+hostMiB*reservedPercent/100, hostMiB/2)
	return errors.Join(
		write(path, "memory.low", strconv.FormatInt((hostMiB<<20)/100*protectedPercent, 10)),
		write(path, "memory.max", strconv.FormatInt(limitMiB<<20, 10)),
	)
}

// enableOptionalControllers enables cpuset and pids, if the kernel has them and systemd has delegated them.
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

// Group is the open cgroup of one member. The methods of a nil Group do nothing.
type Group struct {
	path string
	dir  *os.File
}

// Create makes a member's group and writes its limits. Both maps go from a cgroup file name to its value. Errors in
// writing the optional limits are ignored.
func Create(path string, required, optional map[string]string) (*Group, error) {
	if err := os.MkdirAll(path, 0o755); err != nil { //nolint:gosec // This is the kernel's own mode.
		return nil, err
	}
	for file, value := range required {
		if err := write(path, file, value); err != nil {
			return nil, errors.Join(err, os.Remove(path))
		}
	}
	for file, value := range optional {
		_ = write(path, file, value)
	}
	dir, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	return &Group{path, dir}, nil
}

// FD returns the descriptor with which clone3 starts a process in the group, or -1.
func (c *Group) FD() int {
	if c == nil {
		return -1
	}
	return int(c.dir.Fd())
}

// Kill kills the group's processes.
func (c *Group) Kill() {
	if c != nil {
		Kill(c.path)
	}
}

// Kill kills the processes of the group at path. Before Linux 5.14 it has no effect.
func Kill(path string) { _ = write(path, "cgroup.kill", "1") }

// OOMKilled reports whether the kernel killed a process of the group for lack of memory.
func (c *Group) OOMKilled() bool {
	return c != nil && proc.ReadCounters(filepath.Join(c.path, "memory.events"))["oom_kill"] > 0
}

// ResidentMiB is the group's memory without the page cache, which the kernel can drop.
func (c *Group) ResidentMiB() (mib int64, known bool) {
	if c == nil {
		return 0, false
	}
	stat := proc.ReadCounters(filepath.Join(c.path, "memory.stat"))
	return (stat["anon"] + stat["shmem"]) >> 20, len(stat) > 0
}

// Destroy kills the group's processes and removes it. It waits however long that takes, because a
// process that hangs in the driver still holds its GPU.
func (c *Group) Destroy() {
	if c == nil {
		return
	}
	_ = c.dir.Close()
	for !Destroy(c.path) {
		time.Sleep(time.Second)
	}
}

// Destroy kills the processes of the group at path and removes it. It reports false if some are left after a second.
func Destroy(path string) bool {
	Kill(path)
	Remove(path)
	return !populated(path)
}

func populated(path string) bool {
	return proc.ReadCounters(filepath.Join(path, "cgroup.events"))["populated"] != 0
}

// Remove removes an empty group and its subgroups. It retries for a second, because a group stays busy for a moment
// after its last process exits.
func Remove(path string) {
	for range 100 {
		if err := removeDirs(path); err == nil || errors.Is(err, os.ErrNotExist) {
			return
		}
		time.Sleep(10 * time.Millisecond)
	}
}

func removeDirs(path string) error {
	entries, _ := os.ReadDir(path) // If this fails, os.Remove below reports the problem.
	for _, e := range entries {
		if e.IsDir() {
			_ = removeDirs(filepath.Join(path, e.Name())) // A subgroup that remains makes os.Remove fail.
		}
	}
	return os.Remove(path)
}
