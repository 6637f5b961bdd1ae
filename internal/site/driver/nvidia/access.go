package nvidia

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/driver"
)

// partVar is the environment variable that attributes a process on a shared GPU to its part (the allocation of one task
// member).
const partVar = "GPUPOOL_PART"

// wslNode is the one device through which WSL2 reaches all GPUs.
const wslNode = "/dev/dxg"

// Access implements driver.Driver. A missing device node (a file in /dev) is omitted rather than reported as an error:
// on the host CUDA creates the nodes itself, so only a container needs them in advance.
func (d *Driver) Access(ctx context.Context, host string, o work.Owner) (driver.Access, error) {
	var a driver.Access
	release, err := d.lockPart(ctx, host, o, nil)
	if err != nil {
		return a, err
	}
	defer release()

	r := d.parts.get(o)
	if r == nil || r.State != partActive {
		return a, driver.ErrNoDevice.Errorf("%s has no slices on host %s", o, host)
	}

	// These nodes are common to all GPUs. Each comes with the nvidia-modprobe arguments that create it.
	nodes := []deviceNode{
		{"/dev/nvidiactl", []string{"-c", "255"}},
		{"/dev/nvidia-uvm", []string{"-u", "-c", "0"}},
		{path: "/dev/nvidia-uvm-tools"},
	}
	for i := range r.Slices {
		device, err := d.device(ctx, r, &r.Slices[i])
		if err != nil {
			return a, err
		}
		a.GPUs = append(a.GPUs, device)
		nodes = append(nodes, d.nodesOf(&r.Slices[i], device.Minor)...)
	}
	if d.wsl {
		nodes = []deviceNode{{path: wslNode}}
	}

	for _, n := range nodes {
		if !slices.Contains(a.DeviceNodes, n.path) && d.ensureNode(ctx, n) {
			a.DeviceNodes = append(a.DeviceNodes, n.path)
		}
	}
	a.Env = []string{partVar + "=" + o.String()}
	d.mps.grant(&a, r)
	return a, nil
}

// device identifies the GPU of a slice. It queries NVML again and updates the cached state of the GPU, because a change
// of MIG mode can change the minor number.
func (d *Driver) device(ctx context.Context, part *partRecord, slice *sliceRecord) (driver.Device, error) {
	c := d.card(slice.GPUID)
	if c == nil {
		return driver.Device{}, driver.ErrNoDevice.Errorf("there is no GPU %s", slice.GPUID)
	}
	state, err := d.queryState(ctx, c)
	if err != nil {
		return driver.Device{}, asQueryError(driverError("cannot query GPU "+slice.GPUID, err))
	}
	if slice.isMIG() && part.findInstance(slice, state) == nil {
		return driver.Device{}, driver.ErrNoDevice.Errorf("the MIG instance of %s on GPU %s no longer exists",
			part.Owner, slice.GPUID)
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	c.state = state
	device := driver.Device{UUID: c.UUID, Index: d.pciIndex(c), Minor: c.minor(), MIG: slice.isMIG(), PCI: c.info.PCI}
	if d.wsl {
		device.Minor = -1
	}
	return device, nil
}

// pciIndex returns a GPU's position in PCI bus order. It returns -1 while any GPU is lost or unidentified, because CUDA
// may or may not count such a GPU. d.mu is held.
func (d *Driver) pciIndex(c *card) int {
	index, present := 0, 0
	for _, other := range d.cards {
		if other.absent || other.queryFailures >= maxQueryFailures {
			continue
		}
		present++
		byBus := other.info.PCI != "" && c.info.PCI != "" // Without bus IDs, fall back to NVML's order.
		if byBus && other.info.PCI < c.info.PCI || !byBus && other.info.Index < c.info.Index {
			index++
		}
	}
	if present != d.gpuCount {
		return -1
	}
	return index
}

// deviceNode is a device node, and the arguments with which nvidia-modprobe creates it. Without arguments the
// node is optional.
type deviceNode struct {
	path     string
	modprobe []string
}

// nodesOf lists the device nodes of one slice: the GPU's, and for a MIG instance the two capabilities
// that grant access to it.
func (d *Driver) nodesOf(slice *sliceRecord, minor int) []deviceNode {
	if minor < 0 {
		return nil
	}
	nodes := []deviceNode{{fmt.Sprintf("/dev/nvidia%d", minor), []string{"-c", strconv.Itoa(minor)}}}
	if !slice.isMIG() {
		return nodes
	}
	for _, name := range []string{fmt.Sprintf("gi%d/access", slice.GI), fmt.Sprintf("gi%d/ci%d/access", slice.GI, slice.CI)} {
		n, err := capabilityMinor(d.opts.Root, minor, name)
		if err != nil {
			d.opts.Log.Warn("cannot find the device node of a MIG instance; a container cannot use it",
				"gpu", slice.GPUID, "capability", name, "err", err)
			continue
		}
		nodes = append(nodes, deviceNode{fmt.Sprintf("/dev/nvidia-caps/nvidia-cap%d", n), []string{"-f", fmt.Sprintf("/proc/driver/nvidia/capabilities/gpu%d/mig/%s", minor, name)}})
	}
	return nodes
}

const modprobeTimeout = 10 * time.Second

// ensureNode creates a missing device node with nvidia-modprobe, as NVIDIA's libraries do, and reports whether the node
// exists. The kernel driver does not create device nodes itself.
func (d *Driver) ensureNode(ctx context.Context, n deviceNode) bool {
	if exists(d.opts.Root, n.path) || n.modprobe == nil {
		return exists(d.opts.Root, n.path)
	}
	err := fs.ErrNotExist
	if d.opts.Root == "" { // Tests set Root to a fake file system, in which nvidia-modprobe cannot create nodes.
		ctx, cancel := context.WithTimeout(ctx, modprobeTimeout)
		defer cancel()
		err = exec.CommandContext(ctx, "nvidia-modprobe", n.modprobe...).Run()
	}
	if exists(d.opts.Root, n.path) {
		return true
	}
	d.opts.Log.Warn("a device node is missing; a container cannot use the GPU without it",
		"node", n.path, "fix", "nvidia-modprobe "+strings.Join(n.modprobe, " "), "err", err)
	return false
}

// capabilityMinor returns the minor number of the device node that grants access to a MIG instance. It reads the
// instance's own file in /proc, and falls back to the mig-minors table.
func capabilityMinor(root string, minor int, name string) (int, error) {
	want := fmt.Sprintf("gpu%d/%s", minor, name)
	n, err := procValue(root, fmt.Sprintf("/proc/driver/nvidia/capabilities/gpu%d/mig/%s", minor, name), "DeviceFileMinor:")
	if n == "" && (err == nil || errors.Is(err, fs.ErrNotExist)) {
		n, err = procValue(root, "/proc/driver/nvidia-caps/mig-minors", want)
	}
	if n == "" {
		return 0, cmp.Or(err, fmt.Errorf("%s is not listed in /proc/driver/nvidia-caps/mig-minors", want))
	}
	return strconv.Atoi(n)
}

func exists(root, path string) bool {
	_, err := os.Stat(hostPath(root, path))
	return err == nil
}
