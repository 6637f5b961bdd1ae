//go:build linux

package local

import (
	"os/exec"
	"slices"
	"syscall"
	"testing"

	"github.com/gpupool/gpupool/internal/site/runner/podman/podmantest"
	"github.com/gpupool/gpupool/test/harness"
)

// BenchmarkRun compares the overhead of gpupool run on a free GPU with that of podman run. It uses the NVIDIA
// driver on the NVML mock.
func BenchmarkRun(b *testing.B) {
	pod := podmantest.New(b)
	env, fenced := fenceableGPUs(b, 1)
	b.Log("tasks are fenced:", fenced)
	s := &harness.Server{T: b, Data: b.TempDir(), Env: env}
	s.Start()
	defer s.StopWith(syscall.SIGTERM)
	s.Ready(b.Context())
	for _, c := range []struct {
		name string
		args []string
	}{
		{"plain", []string{"true"}},
		{"gpupool", []string{harness.Binary(b), "run", "--data", s.Data, "true"}},
		{"podman", slices.Concat(pod.Command, []string{"run", "--rm", "--network", "none", podmantest.Image, "true"})},
	} {
		b.Run(c.name, func(b *testing.B) {
			for b.Loop() {
				harness.Run(exec.CommandContext(b.Context(), c.args[0], c.args[1:]...)).OK(b)
			}
		})
	}
}
