// Package hostmem reads how much host memory a process may use, from /proc/meminfo and the limits
// of its cgroups (v2). A call reads a few small files, whatever the size of the pool.
package hostmem

import (
	"errors"
	"fmt"
	"io/fs"
	"path"
	"strconv"
	"strings"
	"syscall"

	"github.com/gpupool/gpupool/internal/site/proc"
)

// Available returns how many more MiB a process may allocate, and a sentence that explains the
// figure. It is the least of what the machine and the process's cgroups have left.
func Available(root fs.FS, pid int) (mib int64, explanation string, err error) {
	info, err := readNumbers(root, "proc/meminfo")
	if err != nil {
		return 0, "", err
	}
	available, ok := info["MemAvailable:"]
	if !ok {
		return 0, "", errors.New("/proc/meminfo has no MemAvailable, so whether GPU memory would fit into host memory is not known")
	}
	available /= 1024
	reserve := reserveMiB(info)
	mib = available - reserve
	explanation = fmt.Sprintf("%d MiB of it is available, of which %d MiB stays free", available, reserve)
	b, err := fs.ReadFile(root, fmt.Sprintf("proc/%d/cgroup", pid))
	if err != nil {
		return 0, "", fmt.Errorf("the cgroup of process %d cannot be read: %w", pid, err)
	}
	for _, group := range cgroupAndAncestors(b) {
		if left, limit, limited := cgroupAvailable(root, group); limited && left < mib {
			mib = left
			explanation = fmt.Sprintf("Its cgroup %s has %d MiB left of its limit of %d MiB", group, left, limit)
		}
	}
	return mib, explanation, nil
}

// Capacity returns the total host memory, in MiB, that a process may share with the others under the same limit,
// regardless of current usage. That is the machine's memory minus a reserve, or the process's lowest cgroup limit if
// that is smaller. limitID identifies the limiting cgroup on this machine, and is "" if there is none.
func Capacity(root fs.FS, pid int) (mib int64, limitID string, err error) {
	info, err := readNumbers(root, "proc/meminfo")
	if err != nil {
		return 0, "", err
	}
	mib = max(info["MemTotal:"]/1024-reserveMiB(info), 0)
	b, _ := fs.ReadFile(root, fmt.Sprintf("proc/%d/cgroup", pid)) // Without a cgroup there is no limit.
	for _, group := range cgroupAndAncestors(b) {
		if _, limit, limited := cgroupAvailable(root, group); limited && limit <= mib {
			mib = limit
			limitID = cgroupID(root, group)
		}
	}
	return mib, limitID, nil
}

// cgroupAndAncestors reads /proc/PID/cgroup, whose line for cgroup v2 is "0::PATH". The root is included, because in a
// container it has a limit too.
func cgroupAndAncestors(file []byte) (groups []string) {
	for line := range strings.Lines(string(file)) {
		for group, more := strings.CutPrefix(strings.TrimSpace(line), "0::"); more; group = path.Dir(group) {
			groups = append(groups, group)
			more = group != path.Dir(group)
		}
	}
	return groups
}

// cgroupID identifies a cgroup by its inode. The path is ambiguous, because every container sees its own cgroup as "/".
func cgroupID(root fs.FS, group string) string {
	if info, err := fs.Stat(root, path.Join("sys/fs/cgroup", group)); err == nil {
		if stat, ok := info.Sys().(*syscall.Stat_t); ok {
			return fmt.Sprint(stat.Ino)
		}
	}
	return group
}

// reserveMiB is the host memory that is left to the system: 5 %, and at least 2 GiB.
func reserveMiB(meminfo map[string]int64) int64 { return max(meminfo["MemTotal:"]/1024/20, 2048) }

// cgroupAvailable returns what a cgroup has left of its own limit, in MiB. Inactive page cache
// counts as free.
func cgroupAvailable(root fs.FS, group string) (left, limit int64, limited bool) {
	dir := path.Join("sys/fs/cgroup", group)
	readInt := func(name string) (int64, bool) {
		b, err := fs.ReadFile(root, path.Join(dir, name))
		n, parseErr := strconv.ParseInt(strings.TrimSpace(string(b)), 10, 64)
		return n, err == nil && parseErr == nil
	}
	limit, limited = readInt("memory.max") // "max" fails to parse, and means unlimited.
	used, known := readInt("memory.current")
	if !limited || !known {
		return 0, 0, false
	}
	if stat, err := readNumbers(root, path.Join(dir, "memory.stat")); err == nil {
		used -= stat["inactive_file"]
	}
	return (limit - used) >> 20, limit >> 20, true
}

// readNumbers parses a file whose lines each hold a name and a number.
func readNumbers(root fs.FS, name string) (map[string]int64, error) {
	b, err := fs.ReadFile(root, name)
	if err != nil {
		return nil, fmt.Errorf("/%s cannot be read, so whether GPU memory would fit into host memory is not known: %w", name, err)
	}
	return proc.ParseCounters(string(b)), nil
}
