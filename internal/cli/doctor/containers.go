package doctor

import (
	"encoding/json"
	"fmt"
	"path"
	"strings"
)

// minPodmanVersion is the first version of podman that supports CDI devices.
const minPodmanVersion = "4.1.0"

// podmanWithoutSlirp is the first version of podman that cannot provide the network bridge.
const podmanWithoutSlirp = "6.0.0"

func (hc *hostChecker) checkPodman() Result {
	if hc.lookPath("podman") == "" {
		// installCommand takes the package names for deb and for rpm distributions.
		return warn("podman is not installed: tasks run as processes, without images").withFix(hc.installCommand("podman crun slirp4netns", "podman crun slirp4netns"))
	}
	out, err := hc.opts.System.Run(hc.ctx, "podman", "info", "--format", "json")
	if err != nil {
		return fail(BlocksContainers, "podman is installed but fails: %s", brief(err)).withFix("podman info")
	}
	var info struct {
		Host struct {
			CgroupVersion string `json:"cgroupVersion"`
			OCIRuntime    struct{ Name, Version string }
			Security      struct{ Rootless, SeccompEnabled bool }
		}
		Store   struct{ GraphDriverName string }
		Version struct{ Version string }
	}
	if err := json.Unmarshal([]byte(out), &info); err != nil {
		return fail(BlocksContainers, "podman info returned invalid JSON: %s", err).withFix("podman info --format json")
	}
	v := info.Version.Version
	detail := fmt.Sprintf("runtime %s, storage %s, cgroups %s, rootless %t, seccomp %t",
		info.Host.OCIRuntime.Name, info.Store.GraphDriverName, info.Host.CgroupVersion, info.Host.Security.Rootless,
		info.Host.Security.SeccompEnabled)
	switch {
	case lessVersion(v, minPodmanVersion):
		return fail(BlocksContainers, "podman %s is too old: CDI devices need %s or later",
			v, minPodmanVersion).withFix(hc.installCommand("podman", "podman")).withDetail(detail)
	case !info.Host.Security.SeccompEnabled:
		return warn("podman %s runs containers without seccomp", v).withFix("podman info --format '{{.Host.Security}}'").withDetail(detail)
	case !lessVersion(v, podmanWithoutSlirp):
		return warn("podman %s works, but has no slirp4netns: no task can use --network bridge", v).
			withFix("install podman 5, or allow the network shared in podman.networks").withDetail(detail)
	case hc.lookPath("slirp4netns") == "":
		return warn("podman %s works, but slirp4netns is not installed: no task can use --network bridge", v).
			withFix(hc.installCommand("slirp4netns", "slirp4netns")).withDetail(detail)
	}
	return ok("podman %s works", v).withDetail(detail)
}

func (hc *hostChecker) checkOCIRuntime() Result {
	if hc.lookPath("podman") == "" {
		return skip("podman is not installed")
	}
	if hc.selinuxDeniesDevices() {
		return fail(BlocksContainers, "SELinux denies containers access to the GPUs' device nodes").withFix("sudo setsebool -P container_use_devices on")
	}
	for _, name := range []string{"crun", "runc"} {
		if binary := hc.lookPath(name); binary != "" {
			return ok("the OCI runtime is %s (%s)", name, binary)
		}
	}
	return fail(BlocksContainers, "neither crun nor runc is installed: podman cannot start containers").withFix(hc.installCommand("crun", "crun"))
}

// selinuxDeniesDevices reports whether SELinux is enforcing and the boolean container_use_devices is off (see --device
// in podman-run(1)). An SELinux boolean's file begins with its current value.
func (hc *hostChecker) selinuxDeniesDevices() bool {
	return strings.HasPrefix(hc.readFile("sys/fs/selinux/enforce"), "1") &&
		!strings.HasPrefix(hc.readFile("sys/fs/selinux/booleans/container_use_devices"), "1")
}

// checkCDI checks that a CDI spec exists and matches the loaded driver.
func (hc *hostChecker) checkCDI() Result {
	var specs []string
	for _, dir := range []string{"etc/cdi", "var/run/cdi"} {
		for _, ext := range []string{"yaml", "json"} {
			specs = append(specs, hc.glob(path.Join(dir, "*."+ext))...)
		}
	}
	const generate = "sudo nvidia-ctk cdi generate --output=/etc/cdi/nvidia.yaml"
	var nvidiaSpecs, stale []string
	for _, s := range specs {
		text := hc.readFile(s)
		if !strings.Contains(text, "nvidia.com/") {
			continue
		}
		nvidiaSpecs = append(nvidiaSpecs, "/"+s)
		// The file name of the library, such as libcuda.so.570.124.06, shows which driver the spec was generated for.
		if i := strings.Index(text, "libcuda.so."); i >= 0 && hc.moduleVersion != "" {
			if v := versionPattern().FindString(text[i:min(len(text), i+40)]); v != "" && v != hc.moduleVersion {
				stale = append(stale, fmt.Sprintf("/%s (%s)", s, v))
			}
		}
	}
	toolkit := hc.lookPath("nvidia-ctk")
	switch {
	case hc.moduleVersion == "" && !hc.isWSL():
		return skip("the kernel module is not loaded")
	case len(stale) > 0:
		return warn("a CDI spec is not for the loaded driver %s: %s",
			hc.moduleVersion, strings.Join(stale, ", ")).withFix(generate).withDetail(nvidiaSpecs...)
	case toolkit == "" && len(nvidiaSpecs) == 0:
		return warn("nvidia-container-toolkit is not installed: containers get the device nodes but not the driver's libraries").
			withFix(hc.installCommand("nvidia-container-toolkit", "nvidia-container-toolkit"), generate)
	case len(nvidiaSpecs) == 0:
		return warn("there is no NVIDIA CDI spec in /etc/cdi or /var/run/cdi: containers do not get the driver's libraries").withFix(generate)
	}
	return ok("the CDI spec for driver %s is in %s", hc.driverVersion(), strings.Join(nvidiaSpecs, ", ")).withDetail(nvidiaSpecs...)
}

// checkVisibleDevices checks that an image cannot get every GPU by setting NVIDIA_VISIBLE_DEVICES.
func (hc *hostChecker) checkVisibleDevices() Result {
	const file, key = "etc/nvidia-container-runtime/config.toml", "accept-nvidia-visible-devices-envvar-when-unprivileged"
	if hc.stat(file) == nil {
		return skip("nvidia-container-runtime is not configured")
	}
	for line := range strings.Lines(hc.readFile(file)) {
		if k, v, _ := strings.Cut(line, "="); strings.TrimSpace(k) == key && strings.HasPrefix(strings.TrimSpace(v), "false") {
			return ok("nvidia-container-runtime ignores NVIDIA_VISIBLE_DEVICES from unprivileged containers")
		}
	}
	return warn("under nvidia-container-runtime, any image can bypass gpupool with NVIDIA_VISIBLE_DEVICES=all").
		withFix("sudo nvidia-ctk config --in-place --set " + key + "=false")
}
