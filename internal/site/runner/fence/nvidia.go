package fence

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"
)

// Minor numbers of NVIDIA's kernel module (kernel-open/common/inc/nv-chardev-numbers.h and nvlimits.h).
const (
	controlMinor = 255 // /dev/nvidiactl
	maxGPUs      = 32  // /dev/nvidiaN has the minor N
)

// OtherGPUs returns the devices to deny a task that holds the given device nodes: every other GPU, and
// every other MIG instance of its own GPUs, whether or not it exists yet. root is prefixed to all paths.
func OtherGPUs(root string, nodes []string) (deny []Device, err error) {
	control, err := deviceAt(root + "/dev/nvidiactl")
	if err != nil || control.Minor != controlMinor {
		return nil, errors.Join(errors.New("GPUs have no device nodes of their own on this machine"), err)
	}
	own := map[Device]bool{}
	var capsMajor uint32 // the major number of MIG capability devices; 0 if the task has no MIG instance
	for _, node := range nodes {
		d, err := deviceAt(root + node)
		if err != nil {
			return nil, err
		}
		own[d] = true
		if strings.HasPrefix(node, "/dev/nvidia-caps/") {
			capsMajor = d.Major
		}
	}
	for minor := range uint32(maxGPUs) {
		gpu := Device{control.Major, minor}
		switch {
		case !own[gpu]:
			deny = append(deny, gpu)
		case capsMajor != 0:
			instances, err := migDevices(root, minor, capsMajor)
			if err != nil {
				return nil, err
			}
			deny = append(deny, slices.DeleteFunc(instances, func(d Device) bool { return own[d] })...)
		}
	}
	return deny, nil
}

// OwnGPUs returns the GPUs among a task's device nodes. root is prefixed to all paths.
func OwnGPUs(root string, nodes []string) (own []Device, err error) {
	for _, node := range nodes {
		if _, err := strconv.Atoi(strings.TrimPrefix(node, "/dev/nvidia")); err != nil {
			continue // All GPUs share a node such as /dev/nvidiactl.
		}
		d, err := deviceAt(root + node)
		if err != nil {
			return nil, err
		}
		own = append(own, d)
	}
	return own, nil
}

// migDevices lists the capability devices of all MIG instances that a GPU can have.
func migDevices(root string, gpuMinor, capsMajor uint32) (devices []Device, err error) {
	table, err := os.ReadFile(root + "/proc/driver/nvidia-caps/mig-minors")
	if err != nil {
		return nil, err
	}
	prefix := fmt.Sprintf("gpu%d/", gpuMinor)
	for line := range strings.Lines(string(table)) {
		if name, number, _ := strings.Cut(line, " "); strings.HasPrefix(name, prefix) {
			minor, err := strconv.ParseUint(strings.TrimSpace(number), 10, 32)
			if err != nil {
				return nil, fmt.Errorf("mig-minors: expected a minor number in %q", line)
			}
			devices = append(devices, Device{capsMajor, uint32(minor)})
		}
	}
	return devices, nil
}

func deviceAt(path string) (Device, error) {
	info, err := os.Stat(path)
	if err != nil {
		return Device{}, err
	}
	st, ok := info.Sys().(*syscall.Stat_t)
	if !ok || info.Mode()&os.ModeCharDevice == 0 {
		return Device{}, fmt.Errorf("%s is not a character device", path)
	}
	number := uint64(st.Rdev) //nolint:unconvert // its type depends on the system
	return Device{unix.Major(number), unix.Minor(number)}, nil
}
