package main

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"github.com/gpupool/gpupool/internal/cli/doctor"
	"github.com/gpupool/gpupool/internal/server/config"
	"github.com/gpupool/gpupool/internal/site/driver/nvidia"
)

// refuseFake returns the error with which a server exits if its NVIDIA driver fails with cause, or nil if it uses fake GPUs
// instead. It does that only where nothing suggests a real one, because fakes would hide the fault until a job needs CUDA.
func refuseFake(cfg config.Config, cause error) error {
	if errors.Is(cause, nvidia.ErrNoGPU) || errors.Is(cause, doctor.ErrNoNVML) {
		sign := signOfGPU(nvidiaRoot(), nvidiaDir(cfg))
		if sign == "" {
			return nil
		}
		cause = fmt.Errorf("%s, but %w", sign, cause)
	}
	if errors.Is(cause, doctor.ErrNoNVML) {
		return fmt.Errorf("%w: install gcc and run make build again, or use --fake %s", cause, defaultFake)
	}
	return fmt.Errorf("%w (run gpupool doctor for details, or use --fake %s)", cause, defaultFake)
}

// signOfGPU says why this machine seems to have a GPU, or returns "". It needs neither NVML nor a working driver. root is
// the prefix of /proc, /dev and /sys, and stateDir is where package nvidia records the GPUs that it has used.
func signOfGPU(root, stateDir string) string {
	switch {
	case kernelModuleLoaded(root):
		return "NVIDIA's kernel module is loaded"
	case hasDriver(root + "/dev/nvidiactl"): // A sandbox such as gVisor may show only the device nodes.
		return "this machine has /dev/nvidiactl"
	case exists(root + "/dev/dxg"):
		return "WSL2 offers a GPU at /dev/dxg"
	case hasDriverState(stateDir):
		return "this data directory was used with real GPUs"
	}
	devices, _ := filepath.Glob(root + "/sys/bus/pci/devices/*") // A malformed pattern matches nothing.
	for _, dir := range devices {
		// 0x10de is NVIDIA's PCI vendor ID, and 0x03 is the class of display controllers.
		if fileStartsWith(dir+"/vendor", "0x10de") && fileStartsWith(dir+"/class", "0x03") {
			return "an NVIDIA GPU is on the PCI bus at " + filepath.Base(dir)
		}
	}
	return ""
}

// kernelModuleLoaded reports whether NVIDIA's kernel module is loaded.
func kernelModuleLoaded(root string) bool { return exists(root + "/proc/driver/nvidia/version") }

// hasDriverState reports whether package nvidia has stored its state in dir, which shows that real GPUs were used.
func hasDriverState(dir string) bool { return exists(filepath.Join(dir, "machine.json")) }

// hasDriver reports whether a device node exists and has a driver behind it. NVIDIA's libraries create their node when
// root loads them, even on a machine without a GPU.
func hasDriver(node string) bool {
	f, err := os.OpenFile(node, os.O_RDONLY|syscall.O_NONBLOCK, 0)
	if err != nil {
		return exists(node) && !errors.Is(err, syscall.ENXIO) && !errors.Is(err, syscall.ENODEV)
	}
	return f.Close() == nil
}

func exists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}

func fileStartsWith(path, prefix string) bool {
	text, _ := os.ReadFile(path)
	return strings.HasPrefix(string(text), prefix)
}
