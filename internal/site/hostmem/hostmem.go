// Package hostmem reads how much host memory a process may use, from /proc/meminfo and the limits
// of its cgroups (v1 or v2). A call reads a few small files, whatever the size of the pool.
package hostmem

import (
	"errors"
	"fmt"
	"io/fs"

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
		if left, limit, limited := group.available(root); limited && left < mib {
			mib = left
			explanation = fmt.Sprintf("Its cgroup %s has %d MiB left of its limit of %d MiB", group.name, left, limit)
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
		if _, limit, limited := group.available(root); limited && limit <= mib {
			mib = limit
			limitID = group.id(root)
		}
	}
	return mib, limitID, nil
}

// reserveMiB is the host memory that is left to the system: 5 %, and at least 2 GiB.
func reserveMiB(meminfo map[string]int64) int64 { return max(meminfo["MemTotal:"]/1024/20, 2048) }

// readNumbers parses a file whose lines each hold a name and a number.
func readNumbers(root fs.FS, name string) (map[string]int64, error) {
	b, err := fs.ReadFile(root, name)
	if err != nil {
		return nil, fmt.Errorf("/%s cannot be read, so whether GPU memory would fit into host memory is not known: %w", name, err)
	}
	return proc.ParseCounters(string(b)), nil
}
