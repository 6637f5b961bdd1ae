package harness

import (
	"context"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/gpupool/gpupool/internal/site/proc"
)

// Process is a server, a shim or a process of a task.
type Process struct {
	PID     int
	Command string // the arguments, each followed by a space
}

// Kill sends SIGKILL, and reports whether the process still existed.
func (p Process) Kill() bool { return syscall.Kill(p.PID, syscall.SIGKILL) == nil }

// Processes lists the processes that belong to a data directory. It finds them only on Linux.
func Processes(data string) (found []Process) {
	dirs, _ := filepath.Glob("/proc/[0-9]*")
	for _, dir := range dirs {
		pid, _ := strconv.Atoi(filepath.Base(dir))
		cmdline, _ := os.ReadFile(filepath.Join(dir, "cmdline")) // The process may have exited.
		environ, _ := os.ReadFile(filepath.Join(dir, "environ"))
		command, env := strings.ReplaceAll(string(cmdline), "\x00", " "), string(environ)
		belongs := strings.Contains(command, data) || strings.Contains(env, "GPUPOOL_DIR="+data) || strings.Contains(env, "GPUPOOL_DATA="+data)
		if belongs && pid != os.Getpid() {
			found = append(found, Process{pid, command})
		}
	}
	return found
}

// KillAll kills the Processes of a data directory and their descendants, and waits until none is left.
func KillAll(t testing.TB, data string) {
	t.Helper()
	if !filepath.IsAbs(data) {
		t.Fatalf("expected the absolute path of a data directory, got %q, which other processes could match", data)
	}
	Until(context.Background(), t, "no process of "+data+" is left", func() bool {
		left := Processes(data)
		var pids []int
		for _, p := range left {
			// Processes misses a child that has overwritten its environment, as vLLM's do with setproctitle.
			pids = append(append(pids, p.PID), proc.Descendants(p.PID)...)
		}
		proc.Signal(syscall.SIGKILL, pids...)
		return len(left) == 0
	})
}
