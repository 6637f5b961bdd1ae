package doctor

import (
	"encoding/json"
	"fmt"
	"path"
	"strings"
)

// podmanFirst is the first podman that gives devices by CDI.
const podmanFirst = "4.1.0"

// podman: can tasks run in containers?
func (e *exam) podman() Result {
	if e.which("podman") == "" {
		return warn("podman is not installed: tasks run as processes, without images").fix(e.install("podman crun", "podman crun"))
	}
	out, err := e.o.System.Run(e.ctx, "podman", "info", "--format", "json")
	if err != nil {
		return fail(Containers, "podman is installed but fails: %s", oneLine(err.Error())).fix("podman info")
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
		return fail(Containers, "podman info returned invalid JSON: %s", err).fix("podman info --format json")
	}
	v := info.Version.Version
	detail := fmt.Sprintf("runtime %s, storage %s, cgroups %s, rootless %t, seccomp %t", info.Host.OCIRuntime.Name, info.Store.GraphDriverName, info.Host.CgroupVersion, info.Host.Security.Rootless, info.Host.Security.SeccompEnabled)
	switch {
	case lessVersion(v, podmanFirst):
		return fail(Containers, "podman %s is too old: CDI devices need %s or later", v, podmanFirst).fix(e.install("podman", "podman")).with(detail)
	case !info.Host.Security.SeccompEnabled:
		return warn("podman %s runs containers without seccomp", v).fix("podman info --format '{{.Host.Security}}'").with(detail)
	}
	return ok("podman %s works", v).with(detail)
}

// runtime: what starts the containers?
func (e *exam) runtime() Result {
	if e.which("podman") == "" {
		return skip("podman is not installed")
	}
	if e.selinuxDeniesDevices() {
		return fail(Containers, "SELinux denies containers access to the GPUs' device nodes").fix("sudo setsebool -P container_use_devices on")
	}
	for _, name := range []string{"crun", "runc"} {
		if at := e.which(name); at != "" {
			return ok("the OCI runtime is %s (%s)", name, at)
		}
	}
	return fail(Containers, "neither crun nor runc is installed: podman cannot start containers").fix(e.install("crun", "crun"))
}

// selinuxDeniesDevices follows --device in podman-run(1). A boolean's file begins with its current value.
func (e *exam) selinuxDeniesDevices() bool {
	return strings.HasPrefix(e.text("sys/fs/selinux/enforce"), "1") && !strings.HasPrefix(e.text("sys/fs/selinux/booleans/container_use_devices"), "1")
}

// cdi: is the driver described for containers, and the one that runs now?
func (e *exam) cdi() Result {
	var specs []string
	for _, dir := range []string{"etc/cdi", "var/run/cdi"} {
		for _, ext := range []string{"yaml", "json"} {
			specs = append(specs, e.glob(path.Join(dir, "*."+ext))...)
		}
	}
	const generate = "sudo nvidia-ctk cdi generate --output=/etc/cdi/nvidia.yaml"
	var of, stale []string
	for _, s := range specs {
		text := e.text(s)
		if !strings.Contains(text, "nvidia.com/") {
			continue
		}
		of = append(of, "/"+s)
		if i := strings.Index(text, "libcuda.so."); i >= 0 && e.loaded != "" {
			if v := versionText().FindString(text[i:min(len(text), i+40)]); v != "" && v != e.loaded {
				stale = append(stale, fmt.Sprintf("/%s (%s)", s, v))
			}
		}
	}
	toolkit := e.which("nvidia-ctk")
	switch {
	case e.loaded == "" && !e.wsl():
		return skip("the kernel module is not loaded")
	case len(stale) > 0:
		return warn("a CDI spec is not for the loaded driver %s: %s", e.loaded, strings.Join(stale, ", ")).fix(generate).with(of...)
	case toolkit == "" && len(of) == 0:
		return warn("nvidia-container-toolkit is not installed: containers get the device nodes but not the driver's libraries").
			fix(e.install("nvidia-container-toolkit", "nvidia-container-toolkit"), generate)
	case len(of) == 0:
		return warn("there is no NVIDIA CDI spec in /etc/cdi or /var/run/cdi: containers do not get the driver's libraries").fix(generate)
	}
	return ok("the CDI spec for driver %s is in %s", e.driverName(), strings.Join(of, ", ")).with(of...)
}

// visible: may an image ask for all GPUs by itself?
func (e *exam) visible() Result {
	const file, key = "etc/nvidia-container-runtime/config.toml", "accept-nvidia-visible-devices-envvar-when-unprivileged"
	if e.stat(file) == nil {
		return skip("nvidia-container-runtime is not configured")
	}
	for line := range strings.Lines(e.text(file)) {
		if k, v, _ := strings.Cut(line, "="); strings.TrimSpace(k) == key && strings.HasPrefix(strings.TrimSpace(v), "false") {
			return ok("nvidia-container-runtime ignores NVIDIA_VISIBLE_DEVICES from unprivileged containers")
		}
	}
	return warn("under nvidia-container-runtime, any image can bypass gpupool with NVIDIA_VISIBLE_DEVICES=all").
		fix("sudo nvidia-ctk config --in-place --set " + key + "=false")
}
