//go:build linux && cgo

package cudahelper

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/site/hosttest"
)

// A GPU may have more memory than its host has free. What counts is how much of it the process holds.
func TestOnlyUsedMemoryMustFitTheHost(t *testing.T) {
	for name, c := range map[string]struct {
		nvml    string // with the process's PID
		refusal string
	}{
		"it holds little":                   {"process %s 0 - - 21868 0\nprocess 1 0 - - 50000 0", ""},
		"it holds too much":                 {"process %s 0 - - 40000 0", "holds 40000 MiB"},
		"in a container, little is in use":  {"process 9%s 0 - - 21868 0", ""},
		"in a container, much is in use":    {"process 9%s 0 - - 21868 0\nprocess 1 0 - - 50000 0", "holds up to 7"},
		"NVML does not know what is in use": {"process 9%s 0 - - 1 0\nfail nvmlDeviceGetMemoryInfo 3", "holds up to 81559 MiB"},
	} {
		t.Run(name, func(t *testing.T) {
			m := newMachine(t)
			m.write("gpus", gpuA+" 81559\n")
			pid := m.program("CUDA_VISIBLE_DEVICES=" + gpuA)
			t.Setenv("LD_LIBRARY_PATH", hosttest.BuildMock(t, "cuda")+":"+hosttest.BuildMock(t, "nvml"))
			t.Setenv("MOCK_NVML_STATE", filepath.Join(m.dir, "state"))
			m.write("config", "gpu 1 H100-80GB\n"+fmt.Sprintf(c.nvml, pid)+"\n")
			m.run("--action", "lock", "--pid", pid)
			code, printed := m.run("--action", "checkpoint", "--pid", pid)
			if (code == 0) != (c.refusal == "") || !strings.Contains(printed, c.refusal) {
				t.Errorf("got exit %d and %q, want the refusal %q", code, printed, c.refusal)
			}
		})
	}
}
