package doctor

import (
	"fmt"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/internal/core/gpu"
)

// client is a program that keeps GPUs open.
type client struct {
	what string
	stop string // the command that stops it; empty if it does not block a change of MIG mode
}

func clientOf(p proc) client {
	switch {
	case p.name == "nv-hostengine":
		return client{"DCGM host engine", "sudo systemctl stop nvidia-dcgm"}
	case p.name == "dcgm-exporter":
		return client{"DCGM exporter", "sudo systemctl stop dcgm-exporter"}
	case strings.HasPrefix(p.name, "nvsm"):
		return client{"NVIDIA System Management", "sudo systemctl stop nvsm"}
	case p.name == "nvidia-device-plugin":
		return client{"Kubernetes device plugin", `kubectl label node "$(hostname)" nvidia.com/gpu.deploy.device-plugin=false --overwrite`}
	case p.name == "nvidia-persistenced":
		return client{what: "persistence daemon, does not block"}
	case p.name == "nv-fabricmanager":
		return client{what: "Fabric Manager, does not block"}
	case strings.HasPrefix(p.name, "nvidia-cuda-mps"):
		return client{"MPS", "echo quit | sudo nvidia-cuda-mps-control"}
	case p.name == "gpupool":
		return client{what: "this server"}
	}
	return client{"unknown client", fmt.Sprintf("sudo kill %d    # %s, after asking its owner", p.pid, p.name)}
}

// clients: who holds GPUs open, and so stops MIG mode from changing?
func (e *exam) clients() Result {
	if e.loaded == "" {
		return skip("the kernel module is not loaded")
	}
	var block, lines, fixes []string
	for _, p := range e.procs {
		if len(p.nodes) == 0 {
			continue
		}
		c := clientOf(p)
		lines = append(lines, fmt.Sprintf("%s, %s: %s", p, c.what, strings.Join(p.nodes, " ")))
		if c.stop != "" {
			block = append(block, p.String())
			fixes = append(fixes, c.stop)
		}
	}
	slices.Sort(fixes)
	fixes = slices.Compact(fixes)

	blind := ""
	if !e.can(capPtrace) {
		blind = "; this user sees only its own processes"
	}
	hold := "hold"
	if len(block) == 1 {
		hold = "holds"
	}
	wanted := slices.ContainsFunc(e.gpus, func(g GPU) bool { return g.MIG == "off" && g.Capabilities.NoMIGChange == "" || g.pending() })
	switch {
	case len(block) > 0 && wanted:
		return warn("the MIG mode cannot change while %s %s GPUs open, so fractions are shares%s", strings.Join(block, ", "), hold, blind).fix(fixes...).with(lines...)
	case len(block) > 0:
		return ok("%s %s GPUs open, but the MIG mode need not change%s", strings.Join(block, ", "), hold, blind).with(lines...)
	}
	return ok("no process blocks a change of MIG mode%s", blind).with(lines...)
}

// caps checks the capability nodes that grant access to MIG.
func (e *exam) caps() Result {
	switch {
	case e.loaded == "":
		return skip("the kernel module is not loaded")
	case !slices.ContainsFunc(e.gpus, func(g GPU) bool { return g.MIG == "on" }):
		return skip("no GPU is in MIG mode")
	}
	minors := e.capMinors()
	if len(minors) == 0 {
		return warn("/proc/driver/nvidia-caps/mig-minors is missing: containers cannot be given MIG instances").fix("ls /proc/driver/nvidia/capabilities/mig")
	}
	var missing, fixes []string
	for _, name := range []string{"config", "monitor"} {
		n, is := minors[name]
		if node := "/dev/nvidia-caps/nvidia-cap" + n; !is || e.stat(node) == nil {
			missing = append(missing, "mig/"+name)
			fixes = append(fixes, "sudo nvidia-modprobe -f /proc/driver/nvidia/capabilities/mig/"+name)
		}
	}
	if len(missing) > 0 {
		return warn("the nodes in /dev/nvidia-caps for %s are missing", strings.Join(missing, ", ")).fix(fixes...)
	}
	return ok("the nodes in /dev/nvidia-caps exist").with(fmt.Sprintf("%d nodes", len(e.glob("dev/nvidia-caps/*"))))
}

// capMinors reads the minor numbers of capabilities by name, such as config, monitor, gpu0/gi1/access.
func (e *exam) capMinors() map[string]string {
	minors := map[string]string{}
	for line := range strings.Lines(e.text("proc/driver/nvidia-caps/mig-minors")) {
		if f := strings.Fields(line); len(f) == 2 {
			minors[f[0]] = f[1]
		}
	}
	return minors
}

// mps: can one tenant's tasks share a GPU, and does a daemon run that nobody asked for?
func (e *exam) mps() Result {
	if e.loaded == "" && !e.probed() {
		return skip("the kernel module is not loaded")
	}
	missing := e.byGPU(func(g GPU) string { return g.Capabilities.NoMPS })
	var stray []string
	for _, p := range e.procs {
		if strings.HasPrefix(p.name, "nvidia-cuda-mps") && !e.ours(p.pid) {
			stray = append(stray, p.String())
		}
	}
	switch {
	case len(stray) > 0:
		return warn("an MPS daemon that gpupool did not start is running: %s; a fault in one of its clients hits all", strings.Join(stray, ", ")).fix("echo quit | sudo nvidia-cuda-mps-control")
	case e.wsl():
		return warn("WSL2 has no MPS: shares are time-sliced, without memory limits")
	case len(e.gpus) > 0 && !slices.ContainsFunc(e.gpus, func(g GPU) bool { return g.Capabilities.MIG != gpu.MIGOn || g.Capabilities.NoMIGChange == "" }):
		return skip("MIG stays on, so fractions are MIG instances")
	case e.which("nvidia-cuda-mps-control") == "":
		return warn("nvidia-cuda-mps-control is not in PATH: shares are time-sliced, without memory limits").fix(e.install("nvidia-cuda-mps", "nvidia-driver-cuda"))
	case missing != "":
		return ok("MPS is installed, but not used on %s", missing)
	}
	return ok("MPS is available (%s)", e.which("nvidia-cuda-mps-control"))
}

// mpsRun is where gpupool puts the pipes of its MPS daemons where it may; else they are in the data directory.
const mpsRun = "/run/gpupool-mps/"

// ours tells whether gpupool started an MPS daemon: it gives each its own pipe folder.
func (e *exam) ours(pid int) bool {
	for v := range strings.SplitSeq(e.text(fmt.Sprintf("proc/%d/environ", pid)), "\x00") {
		if dir, is := strings.CutPrefix(strings.TrimSpace(v), "CUDA_MPS_PIPE_DIRECTORY="); is && (strings.HasPrefix(dir, mpsRun) || e.o.Data != "" && strings.HasPrefix(dir, strings.TrimSuffix(e.o.Data, "/")+"/")) {
			return true
		}
	}
	return false
}

// park checks that CUDA can checkpoint tasks, and that host memory can hold a checkpoint.
func (e *exam) park() Result {
	if !e.probed() {
		return skip("NVML does not respond")
	}
	if why := e.byGPU(func(g GPU) string { return g.Capabilities.NoCheckpoint }); why != "" {
		return warn("tasks cannot be parked on %s", why)
	}
	have := e.driverName()
	total, free := e.memory()
	var largest int64
	for _, g := range e.gpus {
		largest = max(largest, g.MemoryMiB)
	}
	switch {
	case largest == 0 || total == 0:
		return ok("driver %s can checkpoint whole-GPU tasks, so they can be parked", have)
	case free < largest:
		return warn("parking copies GPU memory to host memory: a full GPU needs %d MiB, and %d of %d MiB are free", largest, free, total).fix("free -m")
	}
	return ok("driver %s can checkpoint whole-GPU tasks; host memory can hold %s (%d MiB free)", have, plural(int(free/largest), "full GPU"), free)
}

// memory is the machine's, in MiB.
func (e *exam) memory() (total, free int64) {
	for line := range strings.Lines(e.text("proc/meminfo")) {
		var kib int64
		if _, err := fmt.Sscanf(line, "MemTotal: %d kB", &kib); err == nil {
			total = kib >> 10
		}
		if _, err := fmt.Sscanf(line, "MemAvailable: %d kB", &kib); err == nil {
			free = kib >> 10
		}
	}
	return total, free
}
