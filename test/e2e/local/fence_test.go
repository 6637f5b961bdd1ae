//go:build linux

package local

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/internal/site/runner/fence"
	"github.com/gpupool/gpupool/test/harness"
)

// fenceableGPUs is MockGPUs with device nodes that are numbered like NVIDIA's, if this host can make them
// and has cgroup v1. Their major is reserved for local use and has no driver, so opening one fails with
// ENXIO if it is allowed, and with EPERM if it is fenced.
func fenceableGPUs(t testing.TB, n int) (env []string, fenced bool) {
	_, env = harness.MockGPUs(t, fmt.Sprint("gpu ", n, " H100-80GB"), "mig all off")
	if g, v1 := fence.OwnV1(); !v1 || g.Probe() != nil {
		return env, false
	}
	root := t.TempDir()
	harness.Must(t, os.Symlink(filepath.Join(hosttest.BuildMock(t, "nvml"), "root", "proc"), filepath.Join(root, "proc")))
	harness.Must(t, os.Mkdir(filepath.Join(root, "dev"), 0o755))
	minors := map[string]uint32{"nvidiactl": 255, "nvidia-uvm": 254}
	for i := range n {
		minors[fmt.Sprint("nvidia", i)] = uint32(i)
	}
	for name, minor := range minors {
		if unix.Mknod(filepath.Join(root, "dev", name), unix.S_IFCHR|0o666, int(unix.Mkdev(60, minor))) != nil {
			return env, false
		}
	}
	_, err := os.ReadFile(filepath.Join(root, "dev", "nvidiactl"))
	return append(env, "GPUPOOL_NVIDIA_ROOT="+root), errors.Is(err, unix.ENXIO)
}

// A server that runs as root fences tasks and their exec commands by default.
func TestTasksAreFenced(t *testing.T) {
	hosttest.Long(t)
	env, fenced := fenceableGPUs(t, 2)
	if !fenced {
		hosttest.SkipOptional(t, "device nodes and v1 device cgroups cannot be made")
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	s := &harness.Server{T: t, Data: t.TempDir(), Env: env}
	s.Start()
	defer s.StopWith(syscall.SIGTERM)
	api := s.Ready(ctx)
	_, err := api.JudgeGPU(ctx, "0", "cordon", "the task shall get GPU 1")
	harness.Must(t, err)
	_, root, _ := strings.Cut(env[len(env)-1], "=")
	open := []string{"sh", "-c", `cd "$0/dev"; echo "visible: $CUDA_VISIBLE_DEVICES"; LC_ALL=C cat nvidia0 nvidia1`, root}
	output := map[string]string{"run": s.Run(append([]string{"run", "--"}, open...)...).Output()}
	s.MustRun("run", "-d", "sleep", "1000")
	defer s.Run("cancel", "--wait", "2")
	harness.Until(ctx, t, "task 2 runs", func() bool {
		task, err := api.Task(ctx, 2)
		harness.Must(t, err)
		return task.State == "running"
	})
	output["exec"] = s.Run(append([]string{"exec", "2"}, open...)...).Output()
	for command, got := range output {
		t.Logf("%s:\n%s", command, got)
		for _, want := range []string{"visible: 0\n", "nvidia0: Operation not permitted", "nvidia1: No such device or address"} {
			if !strings.Contains(got, want) {
				t.Errorf("%s did not say %q", command, want)
			}
		}
	}
}
