package doctor

import (
	"fmt"
	"os"
	"runtime"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/site/hostmem"
)

// gpuClient is a program that keeps GPUs open.
type gpuClient struct {
	description string
	stopCommand string // the command that stops it; empty if it does not block a change of MIG mode
}

func clientOf(p proc) gpuClient {
	switch {
	case p.name == "nv-hostengine":
		return gpuClient{"DCGM host engine", "sudo systemctl stop nvidia-dcgm"}
	case p.name == "dcgm-exporter":
		return gpuClient{"DCGM exporter", "sudo systemctl stop dcgm-exporter"}
	case strings.HasPrefix(p.name, "nvsm"):
		return gpuClient{"NVIDIA System Management", "sudo systemctl stop nvsm"}
	case p.name == "nvidia-device-plugin":
		return gpuClient{
			"Kubernetes device plugin",
			`kubectl label node "$(hostname)" nvidia.com/gpu.deploy.device-plugin=false --overwrite`,
		}
	case p.name == "nvidia-persistenced":
		return gpuClient{description: "persistence daemon, does not block"}
	case p.name == "nv-fabricmanager":
		return gpuClient{description: "Fabric Manager, does not block"}
	case strings.HasPrefix(p.name, "nvidia-cuda-mps"):
		return gpuClient{"MPS", "echo quit | sudo nvidia-cuda-mps-control"}
	case p.name == "gpupool":
		return gpuClient{description: "this server"}
	}
	return gpuClient{"unknown client", fmt.Sprintf("sudo kill %d    # %s, after asking its owner", p.pid, p.name)}
}

// checkMIGClients finds the processes that hold GPUs open, which blocks a change of MIG mode.
func (hc *hostChecker) checkMIGClients() Result {
	if hc.moduleVersion == "" {
		return skip("the kernel module is not loaded")
	}
	var blockers, lines, fixes []string
	for _, p := range hc.procs {
		if len(p.nodes) == 0 {
			continue
		}
		c := clientOf(p)
		lines = append(lines, fmt.Sprintf("%s, %s: %s", p, c.description, strings.Join(p.nodes, " ")))
		if c.stopCommand != "" {
			blockers = append(blockers, p.String())
			fixes = append(fixes, c.stopCommand)
		}
	}
	slices.Sort(fixes)
	fixes = slices.Compact(fixes)

	caveat := ""
	if !hc.hasLinuxCapability(capPtrace) {
		caveat = "; this user sees only its own processes"
	}
	hold := "hold"
	if len(blockers) == 1 {
		hold = "holds"
	}
	mayChangeMode := slices.ContainsFunc(hc.gpus, func(g GPU) bool {
		return g.MIG == "off" && g.Capabilities.NoMIGChangeReason == "" || // MIG is off, and nothing forbids turning it on.
			g.migChangePending()
	})
	switch {
	case len(blockers) > 0 && mayChangeMode:
		return warn("the MIG mode cannot change while %s %s GPUs open, so fractions are shares%s",
			strings.Join(blockers, ", "), hold, caveat).withFix(fixes...).withDetail(lines...)
	case len(blockers) > 0:
		return ok("%s %s GPUs open, but the MIG mode need not change%s", strings.Join(blockers, ", "), hold, caveat).withDetail(lines...)
	}
	return ok("no process blocks a change of MIG mode%s", caveat).withDetail(lines...)
}

// checkMIGNodes checks the capability nodes that grant access to MIG.
func (hc *hostChecker) checkMIGNodes() Result {
	switch {
	case hc.moduleVersion == "":
		return skip("the kernel module is not loaded")
	case !slices.ContainsFunc(hc.gpus, func(g GPU) bool { return g.MIG == "on" }):
		return skip("no GPU is in MIG mode")
	}
	minors := hc.capMinors()
	if len(minors) == 0 {
		return warn("/proc/driver/nvidia-caps/mig-minors is missing: containers cannot be given MIG instances").withFix("ls /proc/driver/nvidia/capabilities/mig")
	}
	var missing, fixes []string
	for _, name := range []string{"config", "monitor"} {
		n, found := minors[name]
		if node := "/dev/nvidia-caps/nvidia-cap" + n; !found || hc.stat(node) == nil {
			missing = append(missing, "mig/"+name)
			fixes = append(fixes, "sudo nvidia-modprobe -f /proc/driver/nvidia/capabilities/mig/"+name)
		}
	}
	if len(missing) > 0 {
		return warn("the nodes in /dev/nvidia-caps for %s are missing", strings.Join(missing, ", ")).withFix(fixes...)
	}
	return ok("the nodes in /dev/nvidia-caps exist").withDetail(fmt.Sprintf("%d nodes", len(hc.glob("dev/nvidia-caps/*"))))
}

// capMinors reads the minor numbers of capabilities by name, such as config, monitor, gpu0/gi1/access.
func (hc *hostChecker) capMinors() map[string]string {
	minors := map[string]string{}
	for line := range strings.Lines(hc.readFile("proc/driver/nvidia-caps/mig-minors")) {
		if f := strings.Fields(line); len(f) == 2 {
			minors[f[0]] = f[1]
		}
	}
	return minors
}

// checkMPS checks that MPS is available, and that no foreign MPS daemon is running.
// Without MPS, shares (fractional GPUs outside MIG) are only time-sliced.
func (hc *hostChecker) checkMPS() Result {
	if hc.moduleVersion == "" && !hc.nvmlListsGPUs() {
		return skip("the kernel module is not loaded")
	}

	whyNoMPS := hc.byGPU(func(g GPU) string { return g.Capabilities.NoMPSReason })
	canRunWithoutMIG := func(g GPU) bool { return g.Capabilities.MIG != gpu.MIGOn || g.Capabilities.NoMIGChangeReason == "" }
	var stray []string
	for _, p := range hc.procs {
		if strings.HasPrefix(p.name, "nvidia-cuda-mps") && !hc.ownsMPSDaemon(p.pid) {
			stray = append(stray, p.String())
		}
	}
	switch {
	case len(stray) > 0:
		return warn("an MPS daemon that gpupool did not start is running: %s; a fault in one of its clients hits all",
			strings.Join(stray, ", ")).withFix("echo quit | sudo nvidia-cuda-mps-control")
	case hc.isWSL():
		return warn("WSL2 has no MPS: shares are time-sliced, without memory limits")
	case len(hc.gpus) > 0 && !slices.ContainsFunc(hc.gpus, canRunWithoutMIG):
		return skip("MIG stays on, so fractions are MIG instances")
	case hc.lookPath("nvidia-cuda-mps-control") == "":
		return warn("nvidia-cuda-mps-control is not in PATH: shares are time-sliced, without memory limits").withFix(hc.installCommand("nvidia-cuda-mps", "nvidia-driver-cuda"))
	case whyNoMPS != "":
		return ok("MPS is installed, but not used on %s", whyNoMPS)
	}
	return ok("MPS is available (%s)", hc.lookPath("nvidia-cuda-mps-control"))
}

// mpsPipeDir holds the pipes of gpupool's MPS daemons. A server that cannot write there uses its data directory.
const mpsPipeDir = "/run/gpupool-mps/"

// ownsMPSDaemon reports whether gpupool started an MPS daemon, judging by its pipe directory.
func (hc *hostChecker) ownsMPSDaemon(pid int) bool {
	for v := range strings.SplitSeq(hc.readFile(fmt.Sprintf("proc/%d/environ", pid)), "\x00") {
		dir, found := strings.CutPrefix(strings.TrimSpace(v), "CUDA_MPS_PIPE_DIRECTORY=")
		inDataDir := hc.opts.Data != "" && strings.HasPrefix(dir, strings.TrimSuffix(hc.opts.Data, "/")+"/")
		if found && (strings.HasPrefix(dir, mpsPipeDir) || inDataDir) {
			return true
		}
	}
	return false
}

// checkParking checks that CUDA can checkpoint tasks, and that host memory can hold a checkpoint.
// Both are needed to park a task: to suspend it and move its GPU memory to host memory.
func (hc *hostChecker) checkParking() Result {
	if !hc.nvmlListsGPUs() {
		return skip("NVML does not respond")
	}
	if why := hc.byGPU(func(g GPU) string { return g.Capabilities.NoCheckpointReason }); why != "" {
		return warn("tasks cannot be parked on %s", why)
	}
	driver := hc.driverVersion()
	if why := whyParkingMayFail(runtime.GOARCH, driver); why != "" {
		return warn("%s; it is tried all the same", why)
	}
	total, free := hc.hostMemoryMiB()
	var largest int64
	for _, g := range hc.gpus {
		largest = max(largest, g.MemoryMiB)
	}
	switch {
	case largest == 0 || total == 0:
		return ok("driver %s can checkpoint whole-GPU tasks, so they can be parked", driver)
	case free < largest:
		return warn("parking copies GPU memory to host memory: a full GPU needs %d MiB, and %d of %d MiB are free",
			largest, free, total).withFix("free -m")
	}
	return ok("driver %s can checkpoint whole-GPU tasks; host memory can hold %s (%d MiB free)",
		driver, plural(int(free/largest), "full GPU"), free)
}

// whyParkingMayFail returns a doubt that is no reason to refuse parking, because some older driver may work, or "".
// NVIDIA/cuda-checkpoint's issue 51 shows driver 580 refusing on Arm, and NVIDIA/nvcf's issue 730 names 595.
func whyParkingMayFail(arch, driver string) string {
	if arch != "arm64" || driver == "" || !lessVersion(driver, "595") {
		return ""
	}
	return "parking on Arm probably needs driver 595 or later, and this is " + driver
}

// hostMemoryMiB returns the machine's RAM, and how much of it a checkpoint may take. That is the figure by which parking is
// refused, which heeds the limit of a container.
func (hc *hostChecker) hostMemoryMiB() (total, free int64) {
	for line := range strings.Lines(hc.readFile("proc/meminfo")) {
		var kib int64
		if _, err := fmt.Sscanf(line, "MemTotal: %d kB", &kib); err == nil {
			total = kib >> 10
		}
		if _, err := fmt.Sscanf(line, "MemAvailable: %d kB", &kib); err == nil {
			free = kib >> 10
		}
	}
	if mib, _, err := hostmem.Available(hc.opts.System.FS, os.Getpid()); err == nil {
		free = max(mib, 0)
	}
	return total, free
}
