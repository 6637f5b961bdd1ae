package doctor

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"path"
	"slices"
	"strings"
	"syscall"
)

func (hc *hostChecker) checkKernelModule() Result {
	switch {
	case hc.moduleVersion != "":
		return ok("NVIDIA kernel module %s is loaded", hc.moduleVersion).withDetail(firstLine(hc.readFile("proc/driver/nvidia/version")))
	case hc.isWSL():
		return ok("this is WSL2, which uses the NVIDIA driver of Windows through /dev/dxg")
	case hc.stat("proc/driver/nvidia/version") != nil:
		return warn("an NVIDIA kernel module is loaded, but its version cannot be parsed: %q",
			firstLine(hc.readFile("proc/driver/nvidia/version"))).
			withFix("cat /proc/driver/nvidia/version")
	case hc.nvmlListsGPUs():
		return warn("NVML reports %s, but no NVIDIA kernel module is visible: this is a sandbox, or the library is a mock",
			plural(len(hc.gpus), "GPU"))
	case len(hc.pciAddresses) == 0:
		return fail(BlocksGPUs, "no NVIDIA GPU is on the PCI bus, and no NVIDIA driver is loaded").withFix("gpupool serve --fake 8xH100-80GB")
	case hc.stat("sys/module/nouveau") != nil:
		return fail(BlocksGPUs, "%s on the PCI bus, driven by nouveau instead of NVIDIA's driver",
			plural(len(hc.pciAddresses), "NVIDIA GPU")).
			withFix(append([]string{"echo 'blacklist nouveau' | sudo tee /etc/modprobe.d/no-nouveau.conf"},
				append(hc.driverInstallCommands(), "sudo reboot")...)...).withDetail(hc.pciAddresses...)
	}
	if _, err := hc.opts.System.Run(hc.ctx, "modinfo", "-F", "version", "nvidia"); err == nil {
		return fail(BlocksGPUs, "%s on the PCI bus, and the NVIDIA kernel module is installed but not loaded",
			plural(len(hc.pciAddresses), "NVIDIA GPU")).
			withFix("sudo modprobe nvidia").
			withDetail(hc.pciAddresses...)
	}
	return fail(BlocksGPUs, "%s on the PCI bus, but no NVIDIA driver is installed", plural(len(hc.pciAddresses), "NVIDIA GPU")).
		withFix(hc.driverInstallCommands()...).
		withDetail(hc.pciAddresses...)
}

func (hc *hostChecker) driverInstallCommands() []string {
	switch id := hc.distribution(); {
	case strings.Contains(id, "ubuntu"):
		return []string{"sudo ubuntu-drivers install --gpgpu"}
	case strings.Contains(id, "debian"):
		return []string{"sudo apt-get install -y nvidia-driver"}
	case strings.Contains(id, "rhel"), strings.Contains(id, "fedora"):
		return []string{"sudo dnf install -y nvidia-open"}
	}
	return []string{"install the driver from https://www.nvidia.com/drivers"}
}

// distribution returns ID and ID_LIKE from os-release, separated by spaces.
func (hc *hostChecker) distribution() string {
	var ids []string
	for line := range strings.Lines(hc.readFile("etc/os-release")) {
		if k, v, _ := strings.Cut(strings.TrimSpace(line), "="); k == "ID" || k == "ID_LIKE" {
			ids = append(ids, strings.Trim(v, `"`))
		}
	}
	return strings.Join(ids, " ")
}

// installCommand returns the command that installs a package on this distribution.
func (hc *hostChecker) installCommand(deb, rpm string) string {
	if id := hc.distribution(); strings.Contains(id, "rhel") || strings.Contains(id, "fedora") {
		return "sudo dnf install -y " + rpm
	}
	return "sudo apt-get install -y " + deb
}

// libraryDirs is where distributions and containers keep the driver's libraries.
var libraryDirs = []string{
	"usr/lib/x86_64-linux-gnu",
	"usr/lib/aarch64-linux-gnu",
	"usr/lib64",
	"usr/lib",
	"usr/lib/x86_64-linux-gnu/nvidia/current",
	"usr/local/nvidia/lib64",
	"usr/lib/wsl/lib",
}

// libraryVersion returns the version in the file name of a driver library. If the library exists but no file name has a
// version, version is empty and found is true.
func (hc *hostChecker) libraryVersion(name string) (version string, found bool) {
	for _, dir := range libraryDirs {
		found = found || hc.stat(path.Join(dir, name+".1")) != nil
		for _, file := range hc.glob(path.Join(dir, name+".*")) {
			if v := versionPattern().FindString(path.Base(file)); v != "" {
				return v, true
			}
		}
	}
	return "", found
}

// checkNVML checks that NVML loads and matches the kernel module.
func (hc *hostChecker) checkNVML() Result {
	libVersion, found := hc.libraryVersion("libnvidia-ml.so")
	switch {
	case hc.hardware.Source == "NVML" && libVersion != "" && hc.moduleVersion != "" && libVersion != hc.moduleVersion:
		return warn("NVML responds, but its library is %s and the kernel module %s: new programs may fail with a version mismatch",
			libVersion, hc.moduleVersion).
			withFix("sudo reboot")
	case hc.hardware.Source == "NVML":
		return ok("NVML answers: driver %s, %s", cmp.Or(hc.hardware.Driver, "of unknown version"), plural(len(hc.gpus), "GPU")).
			withDetail(gpuLines(hc.gpus)...)
	case hc.moduleVersion == "" && !hc.isWSL():
		return skip("the kernel module is not loaded")
	case libVersion != "" && libVersion != hc.moduleVersion:
		return fail(BlocksGPUs, "libnvidia-ml.so.1 is %s and the kernel module %s: the driver was upgraded, but the old module is still loaded",
			libVersion, hc.moduleVersion).
			withFix("sudo reboot")
	case !found:
		return fail(BlocksGPUs, "the driver is loaded, but libnvidia-ml.so.1 is not installed").
			withFix(hc.installCommand("libnvidia-ml1", "nvidia-driver-cuda-libs"))
	case errors.Is(hc.nvmlErr, ErrNoNVML):
		return fail(BlocksGPUs, "%s", ErrNoNVML).withFix("CGO_ENABLED=1 go build -o gpupool ./cmd/gpupool").withDetail(gpuLines(hc.gpus)...)
	case hc.nvmlErr != nil:
		return fail(BlocksGPUs, "NVML failed: %s", brief(hc.nvmlErr)).
			withFix("nvidia-smi -q", "sudo dmesg | grep -i -e nvrm -e xid")
	}
	return warn("NVML was not queried; the following checks use %s", cmp.Or(hc.hardware.Source, "/proc")).withDetail(gpuLines(hc.gpus)...)
}

func gpuLines(gpus []GPU) (lines []string) {
	for _, g := range gpus {
		lines = append(lines, fmt.Sprintf("GPU %d: %s, %s, %d MiB, MIG %s, ECC %s, persistence %s", g.Index, g.Name, g.UUID, g.MemoryMiB,
			cmp.Or(g.MIG, "?"), cmp.Or(g.ECC, "?"), cmp.Or(g.Persistence, "?")))
	}
	return lines
}

// checkDriverVersion compares the driver with the minimum version for MIG on each GPU model.
func (hc *hostChecker) checkDriverVersion() Result {
	installed := hc.driverVersion()
	if installed == "" {
		return skip("no driver is loaded")
	}
	if len(hc.gpus) == 0 {
		return warn("driver %s is loaded but reports no GPU", installed).withFix("sudo dmesg | grep -i -e nvrm -e xid")
	}
	var lines, tooOld []string
	for _, g := range hc.gpus {
		m, known := lookupModel(g)
		minimum := versionPattern().FindString(m.MinDriver)
		if strings.Contains(m.MinDriver, "DGX Station") { // servers with that GPU run older drivers
			continue
		}
		switch {
		case !known:
			lines = append(lines, fmt.Sprintf("GPU %d: %s has no minimum driver in gpupool's MIG table", g.Index, g.Name))
		case minimum == "":
			lines = append(lines, fmt.Sprintf("GPU %d: the minimum driver for MIG on %s is unknown", g.Index, m.Key))
		case lessVersion(installed, minimum):
			tooOld = append(tooOld, fmt.Sprintf("%s needs %s or later for MIG", m.Key, minimum))
		default:
			lines = append(lines, fmt.Sprintf("GPU %d: %s needs %s or later for MIG", g.Index, m.Key, minimum))
		}
	}
	tooOld = slices.Compact(tooOld)
	if len(tooOld) > 0 {
		return warn("driver %s is older than NVIDIA requires: %s", installed, strings.Join(tooOld, ", ")).
			withFix(append(hc.driverInstallCommands(), "sudo reboot")...).
			withDetail(lines...)
	}
	if lessVersion(installed, "580") {
		return warn("driver %s runs %s, but engines must be built for CUDA 12: pip install vllm brings CUDA 13, which needs driver 580 "+
			"(docs/nvidia.md has the command for CUDA 12)", installed, plural(len(hc.gpus), "GPU")).withDetail(lines...)
	}
	return ok("driver %s is new enough for %s", installed, plural(len(hc.gpus), "GPU")).withDetail(lines...)
}

// checkDeviceNodes checks that the device nodes exist and that this process can open them.
func (hc *hostChecker) checkDeviceNodes() Result {
	if hc.isWSL() {
		return ok("/dev/dxg exists")
	}
	if hc.moduleVersion == "" {
		return skip("the kernel module is not loaded")
	}
	want := []string{"/dev/nvidiactl", "/dev/nvidia-uvm"}
	create := []string{"sudo nvidia-modprobe -u"}
	for _, g := range hc.gpus {
		if g.Minor >= 0 { // A negative minor number is unknown.
			want = append(want, fmt.Sprintf("/dev/nvidia%d", g.Minor))
			create = append(create, fmt.Sprintf("-c %d", g.Minor))
		}
	}
	var missing, denied, lines []string
	for _, n := range want {
		info := hc.stat(n)
		switch {
		case info == nil:
			missing = append(missing, n)
		case !hc.canReadWrite(info):
			denied = append(denied, n)
		default:
			lines = append(lines, n+" "+info.Mode().String())
		}
	}
	switch {
	case len(missing) > 0:
		return warn("device nodes are missing, which containers need: %s", strings.Join(missing, ", ")).
			withFix(strings.Join(create, " ")).
			withDetail(lines...)
	case len(denied) > 0:
		return fail(BlocksGPUs, "this user may not open %s", strings.Join(denied, ", ")).
			withFix("sudo gpupool doctor", "ls -l /dev/nvidia*").
			withDetail(lines...)
	}
	return ok("%s exist and can be opened", plural(len(want), "device node")).withDetail(lines...)
}

// canReadWrite reports whether this process may read and write a file. Group permissions are not considered.
func (hc *hostChecker) canReadWrite(info fs.FileInfo) bool {
	const dacOverride = 1 // CAP_DAC_OVERRIDE
	perm := info.Mode().Perm()
	if perm&0o006 == 0o006 || // Everyone may read and write it.
		hc.credentials.uid == 0 && hc.hasLinuxCapability(dacOverride) {
		return true
	}
	st, hasOwner := info.Sys().(*syscall.Stat_t)
	return hasOwner && int(st.Uid) == hc.credentials.uid && perm&0o600 == 0o600
}

func (hc *hostChecker) hasLinuxCapability(capability uint) bool {
	return hc.credentials.caps>>capability&1 == 1
}

// checkHealth reports unresponsive GPUs, pending recovery actions, other programs and disabled ECC.
func (hc *hostChecker) checkHealth() Result {
	if hc.hardware.Source == "" {
		return skip("neither NVML nor nvidia-smi responds")
	}
	var unhealthy, occupied, noECC, fixes, lines []string
	for _, g := range hc.gpus {
		if g.Problem != "" {
			unhealthy = append(unhealthy, fmt.Sprintf("GPU %d does not respond (%s)", g.Index, firstLine(g.Problem)))
			fixes = append(fixes, "sudo dmesg | grep -i -e nvrm -e xid")
		}
		if r := g.Recovery; r != "" && r != "none" {
			unhealthy = append(unhealthy, fmt.Sprintf("GPU %d needs %s", g.Index, strings.ReplaceAll(r, "_", " ")))
			fixes = append(fixes, recoveryFix(g))
		}
		if g.OtherPrograms != "" {
			occupied = append(occupied, fmt.Sprintf("GPU %d takes no jobs, because %s", g.Index, g.OtherPrograms))
		}
		if g.ECC == "off" {
			noECC = append(noECC, fmt.Sprint(g.Index))
		}
		lines = append(lines, fmt.Sprintf("GPU %d: recovery action %s, ECC %s",
			g.Index, cmp.Or(g.Recovery, "unknown"), cmp.Or(g.ECC, "unknown")))
	}
	switch {
	case len(unhealthy) > 0:
		return fail(Degraded, "%s", strings.Join(unhealthy, ", ")).withFix(slices.Compact(fixes)...).withDetail(lines...)
	case len(occupied) > 0:
		return warn("%s; models use the memory that is left", strings.Join(occupied, "; ")).
			withFix("stop that program, or list its name under nvidia.ignore_processes in the server's configuration").withDetail(lines...)
	case len(noECC) > 0:
		return warn("ECC is off on GPU %s: memory errors go undetected", strings.Join(noECC, ", ")).
			withFix("sudo nvidia-smi -i "+strings.Join(noECC, ",")+" -e 1", "sudo reboot").withDetail(lines...)
	}
	if !slices.ContainsFunc(hc.gpus, func(g GPU) bool { return g.Recovery != "" }) {
		return skip("this driver does not report recovery actions").withDetail(lines...)
	}
	return ok("no GPU needs a recovery action").withDetail(lines...)
}

func recoveryFix(g GPU) string {
	switch {
	case strings.Contains(g.Recovery, "reboot"):
		return "sudo reboot"
	case strings.Contains(g.Recovery, "drain"):
		return resetFix(g.Index) + "    # after draining it"
	}
	return resetFix(g.Index)
}

// resetFix returns the command that resets a GPU. It stops the server, which holds every GPU open. Tasks keep
// running meanwhile.
func resetFix(index int) string {
	return fmt.Sprintf("sudo sh -c 'systemctl stop gpupool; nvidia-smi --gpu-reset -i %d; systemctl start gpupool'", index)
}

// checkFabric checks for Fabric Manager, without which CUDA cannot initialize GPUs that are connected by NVSwitch.
func (hc *hostChecker) checkFabric() Result {
	for _, g := range hc.gpus { // Check the GPUs first: a rack-scale system has no local NVSwitch.
		if g.FabricProblem != "" {
			return warn("GPU %d is cordoned, because %s", g.Index, g.FabricProblem).
				withFix("nvidia-smi -q | grep -A 4 Fabric", "systemctl status nvidia-fabricmanager")
		}
	}
	if len(hc.glob("proc/driver/nvidia-nvswitch/devices/*")) == 0 {
		return skip("there is no NVSwitch")
	}
	for _, p := range hc.procs {
		if p.name == "nv-fabricmanager" {
			return ok("Fabric Manager is running (PID %d)", p.pid)
		}
	}
	if hc.stat(".dockerenv") != nil || hc.stat("run/.containerenv") != nil {
		return skip("Fabric Manager runs on the host, which this container cannot see")
	}
	return fail(BlocksGPUs, "the GPUs are connected by NVSwitch, but Fabric Manager is not running: CUDA would fail to initialize").
		withFix("sudo systemctl enable --now nvidia-fabricmanager")
}

func (hc *hostChecker) checkPersistenceMode() Result {
	off := hc.indicesWhere(", ", func(g GPU) bool { return g.Persistence == "off" })
	switch {
	case !slices.ContainsFunc(hc.gpus, func(g GPU) bool { return g.Persistence != "" }):
		return skip("the persistence mode is unknown")
	case off == "":
		return ok("persistence mode is on: the driver stays loaded between tasks")
	}
	r := warn("persistence mode is off on GPU %s: tasks start more slowly, "+
		"and Hopper and later lose their MIG mode when the driver unloads", off)
	if hc.lookPath("nvidia-smi") == "" && hc.lookPath("apt-get") != "" { // Ubuntu's headless driver lacks it.
		branch, _, _ := strings.Cut(hc.hardware.Driver, ".")
		r = r.withFix("sudo apt-get install nvidia-utils-" + branch + "-server    # has nvidia-smi on Ubuntu; match your driver's package")
	}
	// Starting nvidia-persistenced is not enough, because Ubuntu's service passes --no-persistence-mode.
	return r.withFix("sudo nvidia-smi -pm 1    # lasts until a reboot; for good, run nvidia-persistenced without --no-persistence-mode")
}
