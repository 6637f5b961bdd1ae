package hostmem

import (
	"fmt"
	"io/fs"
	"strconv"
	"strings"

	"github.com/gpupool/gpupool/internal/site/proc"
)

// process is what /proc/PID/status says of one.
type process struct {
	name        string
	children    []int
	mappedBytes int64 // of files, and resident
}

// mappedByEngines returns about how many bytes of files the engines of all visible model workers have mapped. worker is
// one of those. A cgroup's own figure does not tell llama.cpp's layers from a data set that a job has mapped.
//
// Pages that engines share count for each, so the figure errs upwards. It reads a file for every process.
func mappedByEngines(root fs.FS, worker int) (bytes int64, known bool) {
	all := readProcesses(root)
	self, known := all[worker]
	if !known {
		return 0, false
	}
	for pid, p := range all { // map order is irrelevant: a sum
		// The name is compared first, because reading the command of a job can block while that waits for a disk.
		if pid != worker && (p.name != self.name || !isWorker(root, pid)) {
			continue
		}
		bytes += p.mappedBytes
		for _, engine := range p.children {
			bytes += mostMapped(all, engine)
		}
	}
	return bytes, true
}

// mostMapped returns the most that a process or one of its descendants has mapped. An engine's ranks map the same files.
func mostMapped(all map[int]*process, pid int) int64 {
	bytes := all[pid].mappedBytes
	for _, child := range all[pid].children {
		bytes = max(bytes, mostMapped(all, child))
	}
	return bytes
}

func isWorker(root fs.FS, pid int) bool {
	command, _ := fs.ReadFile(root, fmt.Sprintf("proc/%d/cmdline", pid)) // It may have exited.
	args := strings.Split(string(command), "\x00")
	return len(args) > 1 && args[1] == "__worker"
}

// readProcesses leaves out those that exit meanwhile, or that this user may not see.
func readProcesses(root fs.FS) map[int]*process {
	all, parents := map[int]*process{}, map[int]int{}
	entries, _ := fs.ReadDir(root, "proc")
	for _, entry := range entries {
		pid, err := strconv.Atoi(entry.Name())
		if err != nil {
			continue
		}
		if file, err := fs.ReadFile(root, "proc/"+entry.Name()+"/status"); err == nil {
			name, _, _ := strings.Cut(string(file), "\n")
			status := proc.ParseCounters(string(file))
			all[pid], parents[pid] = &process{name: name, mappedBytes: status["RssFile:"] << 10}, int(status["PPid:"])
		}
	}
	for pid, parent := range parents { // map order is irrelevant: children are only summed or compared
		if p := all[parent]; p != nil {
			p.children = append(p.children, pid)
		}
	}
	return all
}
