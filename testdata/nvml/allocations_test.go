//go:build cgo && linux

package nvml

import (
	"bufio"
	"fmt"
	"io"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/NVIDIA/go-nvml/pkg/nvml"

	"github.com/gpupool/gpupool/internal/site/hosttest"
)

type gpuProcess struct {
	*exec.Cmd
	requests io.Writer
	replies  *bufio.Reader
}

func (m *machine) check(err error) {
	m.Helper()
	if err != nil {
		m.Fatal(err)
	}
}

func (m *machine) startProcesses(count int) (gpu nvml.Device, all []gpuProcess) {
	m.Helper()
	gpu, ret := m.DeviceGetHandleByIndex(0)
	m.want(ret, nvml.SUCCESS)
	uuid, ret := gpu.GetUUID()
	m.want(ret, nvml.SUCCESS)
	program := filepath.Join(hosttest.BuildMock(m.T, "nvml"), "gpu-process")
	for range count {
		cmd := exec.Command(program, uuid)
		in, err := cmd.StdinPipe()
		m.check(err)
		out, err := cmd.StdoutPipe()
		m.check(err)
		m.check(cmd.Start())
		m.Cleanup(func() { _, _ = cmd.Process.Kill(), cmd.Wait() }) // it may be gone
		all = append(all, gpuProcess{cmd, in, bufio.NewReader(out)})
	}
	return gpu, all
}

// claim has the processes request mib concurrently, and returns how many succeed.
func (m *machine) claim(mib int, all ...gpuProcess) (granted int) {
	m.Helper()
	for _, p := range all {
		_, err := fmt.Fprintln(p.requests, mib)
		m.check(err)
	}
	for _, p := range all {
		var verdict string
		var free, total int
		_, err := fmt.Fscanln(p.replies, &verdict, &free, &total)
		m.check(err)
		if verdict == "ok" {
			granted++
		}
	}
	return granted
}

func TestMemoryIsHeldUntilTheProcessDies(t *testing.T) {
	m := on(t, "gpu 1 H100-80GB")
	gpu, all := m.startProcesses(2)
	m.equal(m.claim(50_000, all[0]), 1)
	listed, ret := gpu.GetComputeRunningProcesses()
	m.want(ret, nvml.SUCCESS)
	used := map[int]uint64{}
	for _, p := range listed {
		used[int(p.Pid)] = p.UsedGpuMemory >> 20
	}
	m.equal(used[all[0].Process.Pid], uint64(50_000))

	m.check(all[0].Process.Signal(syscall.SIGSTOP))
	m.equal(m.claim(50_000, all[1]), 0)
	m.check(all[0].Process.Kill())
	_ = all[0].Wait() // killed
	m.equal(m.claim(50_000, all[1]), 1)
}

func TestRacingClaimsNeverExceedTheGPU(t *testing.T) {
	m := on(t, "gpu 1 H100-80GB")
	_, all := m.startProcesses(8)
	for range 100 {
		if granted := m.claim(30_000, all...); granted > 2 {
			t.Fatalf("%d processes hold 30,000 MiB each of 81,079", granted)
		}
		// Racing claims may all back off. Repeated one at a time, exactly two must succeed.
		holders := 0
		for _, p := range all {
			holders += m.claim(30_000, p)
		}
		m.equal(holders, 2)
		m.equal(m.claim(0, all...), len(all))
	}
}
