//go:build linux && cgo

package local

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/cli/doctor"
	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/test/harness"
)

// machineKind is a row of the support matrix in docs/nvidia.md.
type machineKind struct {
	name    string
	short   bool     // runs with -short too
	mock    []string // configuration of the NVML mock
	wsl     bool     // /dev and /proc are those of WSL2
	oldCUDA bool     // libcuda lacks the checkpoint calls
	desktop string   // a program outside gpupool that NVML lists on GPU 0

	doctor   string // part of doctor's output
	whole    string // prefix of the UUID of a whole GPU
	fraction string // mode of the GPU under --gpus 1/7
	noPark   string // why parking is refused; empty if it works
}

func machineKinds() []machineKind {
	const ampere, onMIG = "changing the MIG mode needs a GPU reset", "cannot checkpoint a process on a MIG instance"
	return []machineKind{
		// Ampere changes its MIG mode only with a reset, so NVIDIA's DRA driver offers instances only if
		// MIG is on (kubernetes-sigs/dra-driver-nvidia-gpu, cmd/gpu-kubelet-plugin/nvlib.go). A process
		// on an instance cannot be checkpointed (NVIDIA/cuda-checkpoint, issue 42).
		{name: "A100 MIG off", mock: []string{"gpu 2 A100-80GB"}, doctor: ampere, whole: "GPU-", fraction: "shared"},
		{name: "A100 MIG on", short: true, mock: []string{"gpu 2 A100-80GB", "mig all on"}, doctor: ampere, whole: "MIG-", fraction: "mig", noPark: onMIG},
		{name: "A30 MIG off", mock: []string{"gpu 2 A30"}, doctor: ampere, whole: "GPU-", fraction: "shared"},
		{name: "A30 MIG on", mock: []string{"gpu 2 A30", "mig all on"}, doctor: ampere, whole: "MIG-", fraction: "mig", noPark: onMIG},
		// Driver 535 lists no profiles while MIG is off (nvml.h of CUDA 12.2), and checkpointing needs
		// 580 (NVIDIA/cuda-checkpoint, issue 24).
		{
			name: "H100 driver 535", mock: []string{"gpu 2 H100-80GB", "driver 535.216.01", "cuda 12020"}, oldCUDA: true,
			doctor: "gpupool changes that as tasks need it", whole: "GPU-", fraction: "mig", noPark: "needs driver 580",
		},
		// Published nvidia-smi output shows this program with type C+G, that is, as a compute process.
		{
			name: "RTX with a desktop", mock: []string{"gpu 1 RTX-4090"}, desktop: "gnome-remote-desktop-daemon",
			doctor: "no MIG, so fractions are shares", whole: "GPU-", fraction: "shared",
		},
		// With unified memory the memory query is NOT_SUPPORTED (nvml.h; NVIDIA/k8s-device-plugin, issue 1482).
		{name: "GB10", mock: []string{"gpu 1 GB10"}, doctor: "no memory query", whole: "GPU-", fraction: "shared", noPark: "its memory is the host's"},
		// WSL2 has only /dev/dxg, and no minor numbers (NVIDIA/k8s-device-plugin, issue 332).
		{
			name: "WSL2", mock: []string{"gpu 1 RTX-4090", "fail nvmlDeviceGetMinorNumber NOT_SUPPORTED"}, wsl: true,
			doctor: "this is WSL2", whole: "GPU-", fraction: "shared", noPark: "WSL2 does not support it",
		},
		// nvml.h marks the MIG calls, including the query for placements, "Requires privileged user".
		{name: "unprivileged container", mock: []string{"gpu 2 H100-80GB", "root no"}, doctor: "may not manage MIG", whole: "GPU-", fraction: "shared"},
		// The board reports 95830 MiB (NVIDIA/k8s-test-infra's mock), and is bridged in pairs (its product brief).
		{name: "H100 NVL", mock: []string{"gpu 2 H100-NVL"}, doctor: "in the NVLink domain of GPU 0", whole: "GPU-", fraction: "mig"},
	}
}

// TestMachines does a first user's steps with the real server on each kind of machine. The CDI path of
// NVIDIA Container Toolkit 1.18 is covered by TestFindToolkit in internal/site/runner/cdi.
func TestMachines(t *testing.T) {
	t.Parallel()
	for _, kind := range machineKinds() {
		t.Run(kind.name, func(t *testing.T) {
			if !kind.short {
				hosttest.Long(t)
			}
			t.Parallel()
			ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
			defer cancel()
			m := newMockMachine(t, kind)
			m.checkDoctor(ctx)
			m.serve(ctx)
			m.checkWholeGPUs(1)
			m.checkFraction(ctx)
			if len(m.gpus(ctx)) > 1 {
				m.checkWholeGPUs(2)
			}
			m.checkParking(ctx)
			m.checkWholeGPUs(len(m.gpus(ctx))) // the cancelled tasks have released every GPU
		})
	}
}

// mockMachine is a server over the mocks of NVML and libcuda.
type mockMachine struct {
	machineKind
	t      *testing.T
	server *harness.Server
	api    *client.Client
	dir    string // state of both mocks
}

func newMockMachine(t *testing.T, kind machineKind) *mockMachine {
	// The mock finds a GPU's processes by its UUID in their environment, so no two machines may share one.
	seed := fmt.Sprintf("seed %d-%s", os.Getpid(), strings.ReplaceAll(kind.name, " ", "-"))
	config := append([]string{seed, "scan-proc yes"}, kind.mock...)
	if kind.desktop != "" {
		desktop := exec.Command("sleep", "1000")
		desktop.Args[0] = kind.desktop
		harness.Must(t, desktop.Start())
		t.Cleanup(func() {
			desktop.Process.Kill() //nolint:errcheck // it may have ended
			desktop.Wait()         //nolint:errcheck // killed
		})
		config = append(config, fmt.Sprintf("process %d 0 - - 300 0 graphics", desktop.Process.Pid))
	}
	dir, env := harness.MockGPUs(t, config...)
	nvml, cuda := hosttest.BuildMock(t, "nvml"), hosttest.BuildMock(t, "cuda")
	if kind.oldCUDA {
		cuda = filepath.Join(cuda, "old")
	}
	env = append(env, "LD_LIBRARY_PATH="+cuda+":"+nvml, "FAKE_CUDA="+dir)
	if kind.wsl {
		env = append(env, "GPUPOOL_NVIDIA_ROOT="+filepath.Join(nvml, "root-wsl"))
	}
	serverConfig := filepath.Join(dir, "gpupool.yaml")
	harness.Must(t, os.WriteFile(serverConfig, []byte("elastic: {scan_every: 300ms}\n"), 0o600))
	server := &harness.Server{T: t, Data: t.TempDir(), Env: env, Flags: []string{"--config", serverConfig}}
	return &mockMachine{machineKind: kind, t: t, dir: dir, server: server}
}

// checkDoctor ignores failures of checks that depend on the host that runs the test, such as its disk.
func (m *mockMachine) checkDoctor(ctx context.Context) {
	cmd := exec.CommandContext(ctx, harness.Binary(m.t), "doctor", "-o", "json", "--data", m.server.Data, "--listen", "127.0.0.1:0")
	cmd.Env = append(os.Environ(), m.server.Env...)
	out, runErr := cmd.Output()
	var report doctor.Report
	if err := json.Unmarshal(out, &report); err != nil {
		m.t.Fatalf("doctor: %v, %v\n%s", runErr, err, out)
	}
	results := map[string]doctor.Result{}
	for _, r := range report.Results {
		results[r.Check] = r
	}
	for _, check := range []string{"library", "driver", "health", "allocation", "queries", "mig", "park"} {
		if r, found := results[check]; !found || r.Level == doctor.Fail {
			m.t.Errorf("doctor's check %s is missing or fails: %s", check, r.Text)
		}
	}
	if !strings.Contains(string(out), m.doctor) || !strings.Contains(results["park"].Text, m.noPark) {
		m.t.Errorf("doctor does not say both %q and %q:\n%s", m.doctor, m.noPark, out)
	}
}

func (m *mockMachine) serve(ctx context.Context) {
	m.server.Start()
	m.t.Cleanup(func() { m.server.StopWith(syscall.SIGTERM) })
	m.api = m.server.Ready(ctx)
	// A checkpoint needs as much free host memory as libcuda says the GPU has, so its mock says 64 MiB.
	var devices strings.Builder
	for _, g := range m.gpus(ctx) {
		fmt.Fprintln(&devices, g.ID, 64)
	}
	harness.Must(m.t, os.WriteFile(filepath.Join(m.dir, "gpus"), []byte(devices.String()), 0o600))
}

// gpus lists the GPUs, and fails the test if one is out of service.
func (m *mockMachine) gpus(ctx context.Context) []apitype.GPU {
	m.t.Helper()
	var gpus []apitype.GPU
	for g, err := range m.api.GPUs(ctx, client.GPUQuery{}) {
		harness.Must(m.t, err)
		gpus = append(gpus, g)
		// A task's process that is reaped between NVML's answer and its attribution looks like one of another PID
		// namespace. That cordon lifts by itself.
		reaped := m.desktop == "" && strings.Contains(g.Why, "runs a program on it")
		if g.Health != "ok" && !reaped {
			m.t.Fatalf("GPU %d is %s: %s", g.GPU, g.Health, g.Why)
		}
	}
	return gpus
}

func (m *mockMachine) task(ctx context.Context, id string) apitype.Task {
	m.t.Helper()
	n, err := strconv.ParseUint(id, 10, 64)
	harness.Must(m.t, err)
	task, err := m.api.Task(ctx, n)
	harness.Must(m.t, err)
	return task
}

func (m *mockMachine) awaitState(ctx context.Context, id, state string) {
	m.t.Helper()
	harness.Until(ctx, m.t, "task "+id+" is "+state, func() bool { return m.task(ctx, id).State == state })
}

func (m *mockMachine) awaitFreeGPUs(ctx context.Context) {
	m.t.Helper()
	harness.Until(ctx, m.t, "all GPUs are free", func() bool {
		return !slices.ContainsFunc(m.gpus(ctx), func(g apitype.GPU) bool { return g.Milli > 0 })
	})
}

// startSleep starts a task that the libcuda mock takes for a CUDA process, and returns its ID.
func (m *mockMachine) startSleep(ctx context.Context, gpus string) string {
	m.t.Helper()
	id := strings.TrimSpace(m.server.MustRun("run", "-d", "--gpus", gpus, "--", "sh", "-c", `echo $$ > "$0/pid-$GPUPOOL_TASK"; exec sleep 1000`, m.dir))
	m.awaitState(ctx, id, "running")
	return id
}

func (m *mockMachine) cancel(ctx context.Context, id string) {
	m.t.Helper()
	m.server.MustRun("cancel", "--wait", id)
	m.awaitState(ctx, id, "cancelled")
}

func (m *mockMachine) checkWholeGPUs(n int) {
	m.t.Helper()
	out := strings.TrimSpace(m.server.MustRun("run", "--gpus", strconv.Itoa(n), "--", "sh", "-c", "echo $GPUPOOL_GPU_UUIDS"))
	uuids := slices.Compact(strings.Split(out, ","))
	if len(uuids) != n || strings.Count(out, m.whole) != n {
		m.t.Errorf("--gpus %d got %q, want distinct UUIDs that start with %s", n, out, m.whole)
	}
}

func (m *mockMachine) checkFraction(ctx context.Context) {
	id := m.startSleep(ctx, "1/7")
	gpus := m.gpus(ctx)
	if !slices.ContainsFunc(gpus, func(g apitype.GPU) bool { return g.Mode == m.fraction && g.Milli > 0 && g.Milli < 500 }) {
		m.t.Errorf("--gpus 1/7 is not a fraction in mode %s: %+v", m.fraction, gpus)
	}
	m.cancel(ctx, id)
}

func (m *mockMachine) checkParking(ctx context.Context) {
	m.awaitFreeGPUs(ctx)
	id := m.startSleep(ctx, "1")
	if m.noPark != "" {
		if got := m.server.Run("task", "park", id); got.Code == 0 || !strings.Contains(got.Output(), m.noPark) {
			m.t.Errorf("task park: %s; want a refusal with %q", got, m.noPark)
		}
	} else {
		m.awaitMeasurement(ctx, id)
		m.server.MustRun("task", "park", id)
		m.awaitState(ctx, id, "parked")
		m.awaitFreeGPUs(ctx)
		m.server.MustRun("task", "wake", id)
		m.awaitState(ctx, id, "running")
		calls, err := os.ReadFile(filepath.Join(m.dir, "calls"))
		if err != nil || !strings.Contains(string(calls), "checkpoint") || !strings.Contains(string(calls), "restore") {
			m.t.Errorf("libcuda did not checkpoint and restore the task: %v\n%s", err, calls)
		}
	}
	m.awaitState(ctx, id, "running")
	m.cancel(ctx, id)
}

// awaitMeasurement keeps a task's GPU busy until the server has measured its memory. Until then the
// server assumes a full GPU, which may be more than the host that runs the test could hold.
func (m *mockMachine) awaitMeasurement(ctx context.Context, id string) {
	var pid string
	harness.Until(ctx, m.t, "the task has started sleep", func() bool {
		written, _ := os.ReadFile(filepath.Join(m.dir, "pid-"+id)) // it may not exist yet
		pid = strings.TrimSpace(string(written))
		comm, _ := os.ReadFile("/proc/" + pid + "/comm")
		return string(comm) == "sleep\n"
	})
	index := slices.IndexFunc(m.gpus(ctx), func(g apitype.GPU) bool { return g.Milli == 1000 })
	faults := filepath.Join(m.dir, "faults")
	harness.Must(m.t, os.WriteFile(faults, fmt.Appendf(nil, "process %s %d - - 0 90\n", pid, index), 0o600))
	harness.Until(ctx, m.t, "the task's memory is measured", func() bool {
		usage := m.task(ctx, id).Usage
		return usage != nil && usage.MemoryMiB > 0
	})
	harness.Must(m.t, os.Remove(faults))
}
