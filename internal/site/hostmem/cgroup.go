package hostmem

import (
	"fmt"
	"io/fs"
	"path"
	"slices"
	"strconv"
	"strings"
	"syscall"
)

// cgroup is a control group, with the names that its version gives to the files of its memory controller.
type cgroup struct {
	name, mount          string
	limitFile, usageFile string
	inactiveKey          string // in memory.stat; it includes the descendants
}

// cgroupAndAncestors reads /proc/PID/cgroup, whose lines are ID:CONTROLLERS:PATH. That of v2 names no controller. The root
// is included, because in a container it is the container's own cgroup, even where PATH is the host's name for that.
func cgroupAndAncestors(file []byte) (groups []cgroup) {
	for line := range strings.Lines(string(file)) {
		fields := strings.SplitN(strings.TrimSpace(line), ":", 3)
		var g cgroup
		switch {
		case len(fields) < 3:
			continue
		case fields[1] == "":
			g = cgroup{fields[2], "sys/fs/cgroup", "memory.max", "memory.current", "inactive_file"}
		case slices.Contains(strings.Split(fields[1], ","), "memory"):
			g = cgroup{fields[2], "sys/fs/cgroup/memory", "memory.limit_in_bytes", "memory.usage_in_bytes", "total_inactive_file"}
		default:
			continue
		}
		groups = append(groups, g)
		for g.name != path.Dir(g.name) {
			g.name = path.Dir(g.name)
			groups = append(groups, g)
		}
	}
	return groups
}

// id identifies a cgroup by its inode. Its name is ambiguous, because every container sees its own cgroup as "/".
func (g cgroup) id(root fs.FS) string {
	if info, err := fs.Stat(root, path.Join(g.mount, g.name)); err == nil {
		if stat, ok := info.Sys().(*syscall.Stat_t); ok {
			return fmt.Sprint(stat.Ino)
		}
	}
	return g.name
}

// available returns what a cgroup has left of its limit, in MiB. Inactive page cache counts as free.
func (g cgroup) available(root fs.FS) (left, limit int64, limited bool) {
	dir := path.Join(g.mount, g.name)
	readInt := func(name string) (int64, bool) {
		b, err := fs.ReadFile(root, path.Join(dir, name))
		n, parseErr := strconv.ParseInt(strings.TrimSpace(string(b)), 10, 64)
		return n, err == nil && parseErr == nil
	}
	limit, limited = readInt(g.limitFile) // Without a limit, v2 has "max", and v1 a number above any machine's memory.
	used, known := readInt(g.usageFile)
	if !limited || !known {
		return 0, 0, false
	}
	stat, _ := readNumbers(root, path.Join(dir, "memory.stat")) // Without it, the page cache counts as used.
	// v1 also shows the lowest limit of the ancestors, which a container cannot see.
	if inherited := stat["hierarchical_memory_limit"]; inherited > 0 {
		limit = min(limit, inherited)
	}
	used = max(used-stat[g.inactiveKey], 0) // v1's usage is approximate.
	return (limit - used) >> 20, limit >> 20, true
}
