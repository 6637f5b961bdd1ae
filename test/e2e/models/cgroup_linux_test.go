package models

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/internal/site/proc"
	"github.com/gpupool/gpupool/test/harness"
)

// newMemoryCgroup returns a new cgroup's directory, and the file of its limit. It is removed after the test.
func newMemoryCgroup(t *testing.T) (dir, limitFile string) {
	parent, limitFile := "/sys/fs/cgroup/memory", "memory.limit_in_bytes"
	if _, err := os.Stat(parent); err != nil {
		parent, limitFile = "/sys/fs/cgroup", "memory.max"
	}
	dir, err := os.MkdirTemp(parent, "gpupool-test-") //nolint:usetesting // It is a cgroup.
	if err != nil {
		hosttest.SkipOptional(t, "a memory cgroup cannot be made, which needs root and a writable /sys/fs/cgroup")
	}
	t.Cleanup(func() { // A killed process leaves its cgroup a moment later.
		harness.Until(context.Background(), t, "the cgroup is empty", func() bool { return os.Remove(dir) == nil })
	})
	if _, err := os.Stat(filepath.Join(dir, limitFile)); err != nil {
		hosttest.SkipOptional(t, "new cgroups have no memory controller")
	}
	return dir, filepath.Join(dir, limitFile)
}

// TestModelsInACgroup runs the server as in a container with a memory limit. Its engines take real memory, and the real
// kernel accounts for it. testdata/vllm/hostmemory.py has the steps.
func TestModelsInACgroup(t *testing.T) {
	hosttest.Long(t)
	hosttest.RequirePrograms(t, "python3", "pgrep", "unshare")
	t.Parallel()
	cgroup, limitFile := newMemoryCgroup(t)
	llama, gguf := hosttest.LanguageModel(t)
	weights := t.TempDir()
	var fs syscall.Statfs_t
	if harness.Must(t, syscall.Statfs(weights, &fs)); fs.Type == unix.TMPFS_MAGIC {
		hosttest.SkipOptional(t, "the temporary directory is in RAM, where weights are not page cache")
	}
	if proc.ReadCounters("/proc/meminfo")["MemAvailable:"] < 6<<20 {
		hosttest.SkipOptional(t, "less than 6 GiB of RAM is available")
	}

	h := newGPUHost(t, 1, "0.36.0")
	h.watchdog.Stop() // The script has deadlines of its own.
	// Docker mounts the cgroups read-only too. Otherwise a server on cgroup v2 would move its tasks out of the limit.
	const enter = `echo $$ >"$0/cgroup.procs" && mount -o remount,bind,ro /sys/fs/cgroup && exec "$@"`
	server := &harness.Server{T: t, Data: t.TempDir(), Env: h.env, Wrapper: []string{"unshare", "--mount", "sh", "-c", enter, cgroup}}
	harness.Must(t, os.WriteFile(limitFile, fmt.Append(nil, 1400<<20), 0o600))
	server.Start()
	server.Ready(h.ctx)

	script := exec.CommandContext(h.ctx, "python3", "../../../testdata/vllm/hostmemory.py", "--gpupool", harness.Binary(t),
		"--url", server.WaitURL(h.ctx), "--token="+server.Token(), "--vllm", h.vllm, "--llama", llama, "--gguf", gguf, "--dir", weights,
		"--cgroup", cgroup, "--set-limit", "echo $1 >"+limitFile, "--restart", "echo restart; read -r done")
	script.Env = append(append(os.Environ(), h.env...), "GPUPOOL_DATA="+server.Data)
	var problems strings.Builder
	script.Stderr = &problems
	in, inErr := script.StdinPipe()
	out, outErr := script.StdoutPipe()
	harness.Must(t, errors.Join(inErr, outErr, script.Start()))
	for lines := bufio.NewScanner(out); lines.Scan(); {
		t.Log(lines.Text())
		if lines.Text() == "restart" {
			server.StopWith(syscall.SIGTERM)
			server.Start()
			server.Ready(h.ctx)
			fmt.Fprintln(in)
		}
	}
	if err := script.Wait(); err != nil {
		t.Errorf("%v: %s", err, &problems)
	}
}
