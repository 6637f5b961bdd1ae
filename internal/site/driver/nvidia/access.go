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

// partVar names the part that a process belongs to, so that its share of a GPU can be
// told from others'.
const partVar = "GPUPOOL_PART"

// wslNode is the one device through which WSL2 reaches all GPUs.
const wslNode = "/dev/dxg"

// Access implements driver.Driver. A device node that is missing is left out: CUDA creates its nodes
// itself, so only a container would miss it.
func (d *Driver) Access(ctx context.Context, host string, o work.Owner) (driver.Access, error) {
	var a driver.Access
	release, err := d.hold(ctx, host, o, nil)
	if err != nil {
		return a, err
	}
	defer release()
	r := d.parts.get(o)
	if r == nil || r.State != standing {
		return a, driver.Errorf(driver.ErrNoDevice, "%s has no slices on host %s", o, host)
	}
	nodes := []node{{"/dev/nvidiactl", []string{"-c", "255"}}, {"/dev/nvidia-uvm", []string{"-u", "-c", "0"}}, {path: "/dev/nvidia-uvm-tools"}}
	for i := range r.Slices {
		device, err := d.device(ctx, r, &r.Slices[i])
		if err != nil {
			return a, err
		}
		a.GPUs, nodes = append(a.GPUs, device), append(nodes, d.nodesOf(&r.Slices[i], device.Minor)...)
	}
	if d.wsl {
		nodes = []node{{path: wslNode}}
	}
	for _, n := range nodes {
		if !slices.Contains(a.Nodes, n.path) && d.ensure(ctx, n) {
			a.Nodes = append(a.Nodes, n.path)
		}
	}
	a.Env = []string{partVar + "=" + o.String()}
	d.mps.grant(&a, r)
	return a, nil
}

// device identifies the GPU of a slice. It looks again, because a change of MIG mode may have given the
// GPU another minor number.
func (d *Driver) device(ctx context.Context, r *record, p *piece) (driver.Device, error) {
	c := d.card(p.GPUID)
	if c == nil {
		return driver.Device{}, driver.Errorf(driver.ErrNoDevice, "there is no GPU %s", p.GPUID)
	}
	l, err := d.look(ctx, c)
	if err != nil {
		return driver.Device{}, unchanged(explain("cannot query GPU "+p.GPUID, err))
	}
	if p.mig() && r.find(p, l) == nil {
		return driver.Device{}, driver.Errorf(driver.ErrNoDevice, "the MIG instance of %s on GPU %s no longer exists", r.Owner, p.GPUID)
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	c.last = l
	device := driver.Device{UUID: c.UUID, Index: d.pciIndex(c), Minor: c.minor(), MIG: p.mig(), PCI: c.at.PCI}
	if d.wsl {
		device.Minor = -1
	}
	return device, nil
}

// pciIndex returns a GPU's position in PCI bus order, or -1 while a GPU is lost or unidentified: CUDA
// may or may not count that one. d.mu is held.
func (d *Driver) pciIndex(c *card) int {
	index, present := 0, 0
	for _, other := range d.cards { // order: only counts come out
		if other.absent || other.failed >= looksFailed {
			continue
		}
		present++
		byBus := other.at.PCI != "" && c.at.PCI != ""
		if byBus && other.at.PCI < c.at.PCI || !byBus && other.at.Index < c.at.Index {
			index++
		}
	}
	if present != d.count {
		return -1
	}
	return index
}

// node is a device node, and the arguments with which nvidia-modprobe creates it. Without arguments the
// node is optional.
type node struct {
	path     string
	modprobe []string
}

// nodesOf lists the device nodes of one slice: the GPU's, and for a MIG instance the two capabilities
// that grant access to it.
func (d *Driver) nodesOf(p *piece, minor int) []node {
	if minor < 0 {
		return nil
	}
	nodes := []node{{fmt.Sprintf("/dev/nvidia%d", minor), []string{"-c", strconv.Itoa(minor)}}}
	if !p.mig() {
		return nodes
	}
	for _, name := range []string{fmt.Sprintf("gi%d/access", p.GI), fmt.Sprintf("gi%d/ci%d/access", p.GI, p.CI)} {
		n, err := capability(d.o.Root, minor, name)
		if err != nil {
			d.o.Log.Warn("cannot find the device node of a MIG instance; a container cannot use it", "gpu", p.GPUID, "capability", name, "err", err)
			continue
		}
		nodes = append(nodes, node{fmt.Sprintf("/dev/nvidia-caps/nvidia-cap%d", n), []string{"-f", fmt.Sprintf("/proc/driver/nvidia/capabilities/gpu%d/mig/%s", minor, name)}})
	}
	return nodes
}

const modprobeTimeout = 10 * time.Second

// ensure reports whether a device node exists, after trying to create it. The kernel driver creates
// none; NVIDIA's libraries call nvidia-modprobe in the same way.
func (d *Driver) ensure(ctx context.Context, n node) bool {
	if exists(d.o.Root, n.path) || n.modprobe == nil {
		return exists(d.o.Root, n.path)
	}
	err := fs.ErrNotExist
	if d.o.Root == "" {
		ctx, cancel := context.WithTimeout(ctx, modprobeTimeout)
		defer cancel()
		err = exec.CommandContext(ctx, "nvidia-modprobe", n.modprobe...).Run()
	}
	if exists(d.o.Root, n.path) {
		return true
	}
	d.o.Log.Warn("a device node is missing; a container cannot use the GPU without it", "node", n.path, "fix", "nvidia-modprobe "+strings.Join(n.modprobe, " "), "err", err)
	return false
}

// capability returns the minor number of the device node that grants access to an instance: from the
// instance's own file in /proc, or else from the table of all.
func capability(root string, minor int, of string) (int, error) {
	want := fmt.Sprintf("gpu%d/%s", minor, of)
	n, err := procValue(root, fmt.Sprintf("/proc/driver/nvidia/capabilities/gpu%d/mig/%s", minor, of), "DeviceFileMinor:")
	if n == "" && (err == nil || errors.Is(err, fs.ErrNotExist)) {
		n, err = procValue(root, "/proc/driver/nvidia-caps/mig-minors", want)
	}
	if n == "" {
		return 0, cmp.Or(err, fmt.Errorf("%s is not listed in /proc/driver/nvidia-caps/mig-minors", want))
	}
	return strconv.Atoi(n)
}

func exists(root, path string) bool {
	_, err := os.Stat(below(root, path))
	return err == nil
}
