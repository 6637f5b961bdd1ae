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

// module: is NVIDIA's kernel module loaded?
func (e *exam) module() Result {
	switch {
	case e.loaded != "":
		return ok("NVIDIA kernel module %s is loaded", e.loaded).with(oneLine(e.text("proc/driver/nvidia/version")))
	case e.wsl():
		return ok("this is WSL2, which uses the NVIDIA driver of Windows through /dev/dxg")
	case e.stat("proc/driver/nvidia/version") != nil:
		return warn("an NVIDIA kernel module is loaded, but its version cannot be parsed: %q", oneLine(e.text("proc/driver/nvidia/version"))).fix("cat /proc/driver/nvidia/version")
	case e.asked.Source == "NVML" && len(e.gpus) > 0:
		return warn("NVML reports %s, but no NVIDIA kernel module is visible: this is a sandbox, or the library is a mock", plural(len(e.gpus), "GPU"))
	case len(e.pci) == 0:
		return fail(GPUs, "no NVIDIA GPU is on the PCI bus, and no NVIDIA driver is loaded").fix("gpupool serve --fake 8xH100-80GB")
	case e.stat("sys/module/nouveau") != nil:
		return fail(GPUs, "%s on the PCI bus, driven by nouveau instead of NVIDIA's driver", plural(len(e.pci), "NVIDIA GPU")).
			fix(append([]string{"echo 'blacklist nouveau' | sudo tee /etc/modprobe.d/no-nouveau.conf"}, append(e.installDriver(), "sudo reboot")...)...).with(e.pci...)
	}
	if _, err := e.o.System.Run(e.ctx, "modinfo", "-F", "version", "nvidia"); err == nil {
		return fail(GPUs, "%s on the PCI bus, and the NVIDIA kernel module is installed but not loaded", plural(len(e.pci), "NVIDIA GPU")).fix("sudo modprobe nvidia").with(e.pci...)
	}
	return fail(GPUs, "%s on the PCI bus, but no NVIDIA driver is installed", plural(len(e.pci), "NVIDIA GPU")).fix(e.installDriver()...).with(e.pci...)
}

// installDriver is how this distribution installs NVIDIA's driver.
func (e *exam) installDriver() []string {
	switch id := e.distribution(); {
	case strings.Contains(id, "ubuntu"):
		return []string{"sudo ubuntu-drivers install --gpgpu"}
	case strings.Contains(id, "debian"):
		return []string{"sudo apt-get install -y nvidia-driver"}
	case strings.Contains(id, "rhel"), strings.Contains(id, "fedora"):
		return []string{"sudo dnf install -y nvidia-open"}
	}
	return []string{"install the driver from https://www.nvidia.com/drivers"}
}

// distribution is the ids of this Linux and of what it is like.
func (e *exam) distribution() string {
	var ids []string
	for line := range strings.Lines(e.text("etc/os-release")) {
		if k, v, _ := strings.Cut(strings.TrimSpace(line), "="); k == "ID" || k == "ID_LIKE" {
			ids = append(ids, strings.Trim(v, `"`))
		}
	}
	return strings.Join(ids, " ")
}

// install is how this distribution installs a package.
func (e *exam) install(deb, rpm string) string {
	if id := e.distribution(); strings.Contains(id, "rhel") || strings.Contains(id, "fedora") {
		return "sudo dnf install -y " + rpm
	}
	return "sudo apt-get install -y " + deb
}

// libraryDirs is where distributions and containers keep the driver's libraries.
var libraryDirs = []string{"usr/lib/x86_64-linux-gnu", "usr/lib/aarch64-linux-gnu", "usr/lib64", "usr/lib", "usr/lib/x86_64-linux-gnu/nvidia/current", "usr/local/nvidia/lib64", "usr/lib/wsl/lib"}

// libraryVersion is the version in the name of a library of the driver; found tells whether it is there at all.
func (e *exam) libraryVersion(name string) (version string, found bool) {
	for _, dir := range libraryDirs {
		found = found || e.stat(path.Join(dir, name+".1")) != nil
		for _, file := range e.glob(path.Join(dir, name+".*")) {
			if v := versionText().FindString(path.Base(file)); v != "" {
				return v, true
			}
		}
	}
	return "", found
}

// library: can NVML be asked?
func (e *exam) library() Result {
	v, found := e.libraryVersion("libnvidia-ml.so")
	switch {
	case e.asked.Source == "NVML" && v != "" && e.loaded != "" && v != e.loaded:
		return warn("NVML responds, but its library is %s and the kernel module %s: new programs may fail with a version mismatch", v, e.loaded).fix("sudo reboot")
	case e.asked.Source == "NVML":
		return ok("NVML answers: driver %s, %s", cmp.Or(e.asked.Driver, "of unknown version"), plural(len(e.gpus), "GPU")).with(gpuLines(e.gpus)...)
	case e.loaded == "" && !e.wsl():
		return skip("the kernel module is not loaded")
	case v != "" && v != e.loaded:
		return fail(GPUs, "libnvidia-ml.so.1 is %s and the kernel module %s: the driver was upgraded, but the old module is still loaded", v, e.loaded).fix("sudo reboot")
	case !found:
		return fail(GPUs, "the driver is loaded, but libnvidia-ml.so.1 is not installed").fix(e.install("libnvidia-ml1", "nvidia-driver-cuda-libs"))
	case errors.Is(e.nvmlErr, ErrNoNVML):
		return fail(GPUs, "%s", ErrNoNVML).fix("CGO_ENABLED=1 go build -o gpupool ./cmd/gpupool").with(gpuLines(e.gpus)...)
	case e.nvmlErr != nil:
		return fail(GPUs, "NVML failed: %s", oneLine(e.nvmlErr.Error())).fix("nvidia-smi -q", "sudo dmesg | grep -i -e nvrm -e xid")
	}
	return warn("NVML was not queried; the following checks use %s", cmp.Or(e.asked.Source, "/proc")).with(gpuLines(e.gpus)...)
}

func gpuLines(gpus []GPU) (lines []string) {
	for _, g := range gpus {
		lines = append(lines, fmt.Sprintf("GPU %d: %s, %s, %d MiB, MIG %s, ECC %s, persistence %s", g.Index, g.Name, g.UUID, g.MemoryMiB,
			cmp.Or(g.MIG, "?"), cmp.Or(g.ECC, "?"), cmp.Or(g.Persistence, "?")))
	}
	return lines
}

// driver: is it new enough for each board?
func (e *exam) driver() Result {
	have := e.driverName()
	if have == "" {
		return skip("no driver is loaded")
	}
	if len(e.gpus) == 0 {
		return warn("driver %s is loaded but reports no GPU", have).fix("sudo dmesg | grep -i -e nvrm -e xid")
	}
	var lines, old []string
	for _, g := range e.gpus {
		m, known := board(g)
		least := versionText().FindString(m.MinDriver)
		if strings.Contains(m.MinDriver, "DGX Station") { // servers with that GPU run older drivers
			continue
		}
		switch {
		case !known:
			lines = append(lines, fmt.Sprintf("GPU %d: %s has no minimum driver in gpupool's MIG table", g.Index, g.Name))
		case least == "":
			lines = append(lines, fmt.Sprintf("GPU %d: the minimum driver for MIG on %s is unknown", g.Index, m.Key))
		case lessVersion(have, least):
			old = append(old, fmt.Sprintf("%s needs %s or later for MIG", m.Key, least))
		default:
			lines = append(lines, fmt.Sprintf("GPU %d: %s needs %s or later for MIG", g.Index, m.Key, least))
		}
	}
	old = slices.Compact(old)
	if len(old) > 0 {
		return warn("driver %s is older than NVIDIA requires: %s", have, strings.Join(old, ", ")).fix(append(e.installDriver(), "sudo reboot")...).with(lines...)
	}
	return ok("driver %s is new enough for %s", have, plural(len(e.gpus), "GPU")).with(lines...)
}

// nodes: can this process open the devices?
func (e *exam) nodes() Result {
	if e.wsl() {
		return ok("/dev/dxg exists")
	}
	if e.loaded == "" {
		return skip("the kernel module is not loaded")
	}
	want := []string{"/dev/nvidiactl", "/dev/nvidia-uvm"}
	create := []string{"sudo nvidia-modprobe -u"}
	for _, g := range e.gpus {
		if g.Minor >= 0 {
			want, create = append(want, fmt.Sprintf("/dev/nvidia%d", g.Minor)), append(create, fmt.Sprintf("-c %d", g.Minor))
		}
	}
	var missing, closed, lines []string
	for _, n := range want {
		info := e.stat(n)
		switch {
		case info == nil:
			missing = append(missing, n)
		case !e.canUse(info):
			closed = append(closed, n)
		default:
			lines = append(lines, n+" "+info.Mode().String())
		}
	}
	switch {
	case len(missing) > 0:
		return warn("device nodes are missing, which containers need: %s", strings.Join(missing, ", ")).fix(strings.Join(create, " ")).with(lines...)
	case len(closed) > 0:
		return fail(GPUs, "this user may not open %s", strings.Join(closed, ", ")).fix("sudo gpupool doctor", "ls -l /dev/nvidia*").with(lines...)
	}
	return ok("%s exist and can be opened", plural(len(want), "device node")).with(lines...)
}

// canUse tells whether this process may read and write a node; without an owner in sight only what all may counts.
func (e *exam) canUse(info fs.FileInfo) bool {
	const dacOverride = 1
	perm := info.Mode().Perm()
	if perm&0o006 == 0o006 || e.status.uid == 0 && e.can(dacOverride) {
		return true
	}
	st, is := info.Sys().(*syscall.Stat_t)
	return is && int(st.Uid) == e.status.uid && perm&0o600 == 0o600
}

func (e *exam) can(capability uint) bool { return e.status.caps>>capability&1 == 1 }

// health: what does the driver itself want done, and is ECC on?
func (e *exam) health() Result {
	if e.asked.Source == "" {
		return skip("neither NVML nor nvidia-smi responds")
	}
	var sick, noECC, fixes, lines []string
	for _, g := range e.gpus {
		if g.Problem != "" {
			sick, fixes = append(sick, fmt.Sprintf("GPU %d does not respond (%s)", g.Index, oneLine(g.Problem))), append(fixes, "sudo dmesg | grep -i -e nvrm -e xid")
		}
		if r := g.Recovery; r != "" && r != "none" {
			sick = append(sick, fmt.Sprintf("GPU %d needs %s", g.Index, strings.ReplaceAll(r, "_", " ")))
			fixes = append(fixes, recoveryFix(g))
		}
		if g.ECC == "off" {
			noECC = append(noECC, fmt.Sprint(g.Index))
		}
		lines = append(lines, fmt.Sprintf("GPU %d: recovery action %s, ECC %s", g.Index, cmp.Or(g.Recovery, "unknown"), cmp.Or(g.ECC, "unknown")))
	}
	switch {
	case len(sick) > 0:
		return fail(Limits, "%s", strings.Join(sick, ", ")).fix(slices.Compact(fixes)...).with(lines...)
	case len(noECC) > 0:
		return warn("ECC is off on GPU %s: memory errors go undetected", strings.Join(noECC, ", ")).
			fix("sudo nvidia-smi -i "+strings.Join(noECC, ",")+" -e 1", "sudo reboot").with(lines...)
	}
	if !slices.ContainsFunc(e.gpus, func(g GPU) bool { return g.Recovery != "" }) {
		return skip("this driver does not report recovery actions").with(lines...)
	}
	return ok("no GPU needs a recovery action").with(lines...)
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

// resetFix resets a GPU. The server has all of them open, and tasks go on without it.
func resetFix(index int) string {
	return fmt.Sprintf("sudo sh -c 'systemctl stop gpupool; nvidia-smi --gpu-reset -i %d; systemctl start gpupool'", index)
}

// fabric: boards joined by NVSwitch compute nothing until its manager runs.
func (e *exam) fabric() Result {
	for _, g := range e.gpus { // the switches of a rack-scale system are not on the machine
		if g.Fabric != "" {
			return warn("GPU %d is cordoned, because %s", g.Index, g.Fabric).fix("nvidia-smi -q | grep -A 4 Fabric", "systemctl status nvidia-fabricmanager")
		}
	}
	if len(e.glob("proc/driver/nvidia-nvswitch/devices/*")) == 0 {
		return skip("there is no NVSwitch")
	}
	for _, p := range e.procs {
		if p.name == "nv-fabricmanager" {
			return ok("Fabric Manager is running (PID %d)", p.pid)
		}
	}
	if e.stat(".dockerenv") != nil || e.stat("run/.containerenv") != nil {
		return skip("Fabric Manager runs on the host, which this container cannot see")
	}
	return fail(GPUs, "the GPUs are connected by NVSwitch, but Fabric Manager is not running: CUDA would fail to initialize").fix("sudo systemctl enable --now nvidia-fabricmanager")
}

// persistence: does the driver stay loaded while nobody uses a GPU?
func (e *exam) persistence() Result {
	off := e.indicesWhere(", ", func(g GPU) bool { return g.Persistence == "off" })
	switch {
	case !slices.ContainsFunc(e.gpus, func(g GPU) bool { return g.Persistence != "" }):
		return skip("the persistence mode is unknown")
	case off == "":
		return ok("persistence mode is on: the driver stays loaded between tasks")
	}
	return warn("persistence mode is off on GPU %s: tasks start more slowly, and Hopper and later lose their MIG mode when the driver unloads", off).
		fix("sudo systemctl enable --now nvidia-persistenced || sudo nvidia-smi -pm 1")
}
