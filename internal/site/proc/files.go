package proc

import (
	"bytes"
	"os"
	"strconv"
	"strings"
)

// ReadInt reads a file that holds a pid; 0 when there is none.
func ReadInt(path string) int {
	b, err := os.ReadFile(path)
	if err != nil {
		return 0
	}
	pid, err := strconv.Atoi(strings.TrimSpace(string(b)))
	if err != nil {
		return 0
	}
	return pid
}

// ReadCounters reads a file of the kernel's whose lines start with a name and a number.
func ReadCounters(path string) map[string]int64 {
	b, _ := os.ReadFile(path) // A missing file has no counters.
	counters := map[string]int64{}
	for line := range strings.Lines(string(b)) {
		if f := strings.Fields(line); len(f) > 1 {
			counters[f[0]], _ = strconv.ParseInt(f[1], 10, 64)
		}
	}
	return counters
}

// HostMemoryMiB is 0 where there is no /proc.
func HostMemoryMiB() int64 { return ReadCounters("/proc/meminfo")["MemTotal:"] >> 10 }

// WithEnv lists the living processes that have a variable in their environment.
func WithEnv(variable, value string) (out []int) {
	mark := []byte(variable + "=" + value)
	for _, pid := range All() {
		b, err := os.ReadFile("/proc/" + strconv.Itoa(pid) + "/environ")
		if err != nil || pid == os.Getpid() {
			continue
		}
		for kv := range bytes.SplitSeq(b, []byte{0}) {
			if bytes.Equal(kv, mark) {
				if f := Stat(pid); len(f) > 0 && f[0] != "Z" {
					out = append(out, pid)
				}
				break
			}
		}
	}
	return out
}

// BootID names the time in which the ids of processes mean something: it is another one after a
// reboot, and after a restart of the container in which all of this runs.
func BootID() string {
	b, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	if err != nil {
		return ""
	}
	return strings.TrimSpace(string(b)) + "." + strconv.FormatUint(StartTime(1), 10)
}
