package nvidia

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"

	"github.com/gpupool/gpupool/internal/site/proc"
)

// below is a file of the machine whose root is root; "" = this one.
func below(root, name string) string { return filepath.Clean(root + "/" + name) }

// bootID names the run of the machine since it was started.
func bootID(root string) (string, error) {
	b, err := os.ReadFile(below(root, "/proc/sys/kernel/random/boot_id"))
	if err != nil {
		return "", fmt.Errorf("cannot read the boot ID, which tells whether MIG instances still exist: %w", err)
	}
	return strings.TrimSpace(string(b)), nil
}

// resources are the machine's processors, in thousandths, and its memory.
func resources(root string) (cpuMilli, memMiB int64, err error) {
	info, _ := os.ReadFile(below(root, "/proc/cpuinfo")) // It lists all, not only those that this process may use.
	cpus := int64(max(runtime.NumCPU(), strings.Count("\n"+string(info), "\nprocessor\t")))
	total, err := procValue(root, "/proc/meminfo", "MemTotal:")
	if err != nil {
		return 0, 0, fmt.Errorf("cannot read the size of host memory: %w", err)
	}
	if total == "" {
		return 0, 0, errors.New("/proc/meminfo has no MemTotal")
	}
	kib, err := strconv.ParseInt(total, 10, 64)
	return cpus * 1000, kib >> 10, err
}

// procValue returns the second word of the line that starts with a key, or "" if there is none.
func procValue(root, file, key string) (string, error) {
	b, err := os.ReadFile(below(root, file))
	for line := range strings.Lines(string(b)) {
		if f := strings.Fields(line); len(f) >= 2 && f[0] == key {
			return f[1], nil
		}
	}
	return "", err
}

// lacksSysAdmin reports whether this process is known to lack CAP_SYS_ADMIN, which a change of MIG mode needs.
func lacksSysAdmin(root string) bool {
	const capSysAdmin = 21
	hex, _ := procValue(root, "/proc/self/status", "CapEff:") // without it nothing is known
	caps, err := strconv.ParseUint(hex, 16, 64)
	return err == nil && caps>>capSysAdmin&1 == 0
}

// environ reads one variable that a process was started with; "" = none, or not ours to read.
func environ(pid int, name string) string {
	for _, kv := range proc.Environ(pid) {
		if v, is := strings.CutPrefix(kv, name+"="); is {
			return v
		}
	}
	return ""
}

// started is when a process began, in ticks since the machine did; 0 = there is none.
func started(pid int) uint64 {
	f := proc.Stat(pid)
	if len(f) < 20 || f[0] == "Z" {
		return 0
	}
	t, _ := strconv.ParseUint(f[19], 10, 64) // The kernel writes a number.
	return t
}
