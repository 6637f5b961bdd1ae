package nvidia

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/site/driver/nvidia/protocol"
)

// The first driver branches with a feature.
const (
	// checkpointDriver can checkpoint a process that may open only some of the GPUs. The calls came with 570,
	// where that fails (NVIDIA/cuda-checkpoint, issues 12, 18 and 24).
	checkpointDriver = 580
	// multiInstanceDriver lets one process use several MIG instances (MIG user guide, "Device
	// enumeration").
	multiInstanceDriver = 570
)

const (
	whyUnprivileged = "this user may not manage MIG (that needs root with CAP_SYS_ADMIN, or NVIDIA's mig/config capability)"
	whyStaticLayout = "its instances were not created by gpupool, which uses them as they are (--adopt removes them)"
	whyWSL          = "WSL2 does not support it"
)

// capabilities derives what a GPU can do from the last look at it and at the others. d.mu is held.
func (d *Driver) capabilities(c *card, now time.Time) gpu.Capabilities {
	can := gpu.Capabilities{NoMPS: d.mps.missing, NoMemoryQuery: c.at.NoMemory}
	if l := c.last; l != nil {
		can.NoMemoryQuery, can.NoProcessQuery, can.NoUtilization = l.NoMemory, l.NoProcs, l.NoUse
	}
	if d.o.DCGM != "" {
		can.NoUtilization = ""
	}
	if d.wsl {
		can.NoMPS = whyWSL
	}
	if len(c.peers) == 0 {
		can.NoNVLink = c.noLinks
	}
	can.MIG, can.NoMIGChange = d.migMode(c, now)
	if can.MIG == gpu.MIGOn && can.NoMIGChange != "" {
		d.limitToInstances(c, &can, now)
	}
	can.NoCheckpoint = d.whyNoCheckpoint(c, can)
	return can
}

// migMode returns the MIG mode of a GPU, and why gpupool cannot change it. d.mu is held.
func (d *Driver) migMode(c *card, now time.Time) (gpu.MIGMode, string) {
	if c.last == nil {
		return "", ""
	}
	if !c.at.HasMIG {
		if d.modelNamed(c.Model.Key).HasMIG() {
			return gpu.MIGOff, "NVML reports no MIG mode for it, unlike for other GPUs of its model"
		}
		return "", ""
	}
	mode, failure := gpu.MIGOff, d.migFailures[c.Model.Key]
	if c.last.MIG {
		mode = gpu.MIGOn
	}
	switch {
	case d.unprivileged(c):
		return mode, whyUnprivileged
	case c.static:
		return mode, whyStaticLayout
	case c.Model.SlowMode:
		return mode, "on Ampere, changing the MIG mode needs a GPU reset, which gpupool never does"
	case !c.Model.HasMIG() && mode == gpu.MIGOff:
		return mode, "the driver lists no usable MIG profiles while MIG is off"
	case !now.Before(failure.until):
		return mode, ""
	case failure.create && len(c.last.GIs) == 0:
		return gpu.MIGOff, failure.why // the next task switches the mode back
	}
	return mode, failure.why
}

// unprivileged reports whether NVML has refused this process a MIG call. d.mu is held.
func (d *Driver) unprivileged(c *card) bool {
	return d.denied || c.last != nil && c.last.Unprivileged
}

// fixedInMIG reports whether a GPU is in MIG mode and must stay so. d.mu is held.
func (d *Driver) fixedInMIG(c *card, now time.Time) bool {
	mode, why := d.migMode(c, now)
	return mode == gpu.MIGOn && why != ""
}

// limitToInstances fills in the capabilities of a GPU that is fixed in MIG mode. An instance stands
// in for a whole GPU only as far as the machine has nothing better, because a task should rather wait
// for a real GPU than run on a seventh of one, or on several without NCCL. d.mu is held.
func (d *Driver) limitToInstances(c *card, can *gpu.Capabilities, now time.Time) {
	can.NoMPS = "MIG is on, so fractions are MIG instances"
	if d.usesLayout(c) {
		can.Layout = c.layout()
	}
	undivided, fullSize := 0, 0
	for _, other := range d.cards { // order: only counts come out
		switch {
		case other.absent || other.why != "":
		case !d.fixedInMIG(other, now):
			undivided++
		case d.hasFullSize(other):
			fullSize++
		}
	}
	largest, usable := c.Model.Limited(can.Limits(c.Model)).Largest()
	switch {
	case !usable:
		can.NoWhole = "MIG is on and it has no usable instance; " + can.NoMIGChange
	case !d.hasFullSize(c) && undivided+fullSize > 0:
		can.NoWhole = "its largest MIG instance is " + largest.Name + ", and this machine has whole GPUs"
	}
	switch {
	case !d.hasFullSize(c):
		can.NoMultiGPU = "MIG is on, and its instances are smaller than the GPU"
	case d.driverBefore(multiInstanceDriver):
		can.NoMultiGPU = fmt.Sprintf("MIG is on, and before driver %d a process can use only one MIG instance", multiInstanceDriver)
	case undivided > 1:
		can.NoMultiGPU = "MIG is on, NCCL does not support MIG, and this machine has GPUs without it"
	}
}

// hasFullSize reports whether a GPU in MIG mode can provide an instance of its full size. d.mu is held.
func (d *Driver) hasFullSize(c *card) bool {
	full, ok := c.Model.Largest()
	return ok && (!d.usesLayout(c) || c.layout().Has(full.Name, full.Starts[0]))
}

func (d *Driver) whyNoCheckpoint(c *card, can gpu.Capabilities) string {
	switch {
	case can.MIG == gpu.MIGOn && can.NoMIGChange != "": // NVIDIA/cuda-checkpoint, issue 42
		return "MIG is on, and CUDA cannot checkpoint a process on a MIG instance"
	case c.at.Unified:
		return "its memory is the host's, so a checkpoint would free none"
	case d.wsl:
		return whyWSL
	case !d.o.OwnCheckpoint && d.driverBefore(checkpointDriver):
		return fmt.Sprintf("CUDA checkpointing needs driver %d or later, and this is %s", checkpointDriver, d.version.Driver)
	}
	return d.o.NoCheckpoint
}

// driverBefore reports whether the driver is known to be older than a branch.
func (d *Driver) driverBefore(branch int) bool {
	major, _, _ := strings.Cut(d.version.Driver, ".")
	n, err := strconv.Atoi(major)
	return err == nil && n < branch
}

// migFailure is a MIG call that failed on a GPU of a model. It applies to all GPUs of the model: the
// cause is usually the machine's (a monitoring daemon, a hypervisor), and GPUs with different
// capabilities cannot serve one task together.
type migFailure struct {
	why     string
	create  bool // an instance could not be created; otherwise the mode could not be changed
	until   time.Time
	backoff time.Duration
}

// After a failure the MIG mode counts as fixed for a time that doubles between these bounds.
const (
	firstMIGBackoff = time.Minute
	lastMIGBackoff  = time.Hour
)

// noteMIGFailure turns a failed MIG call into a capability, so that the next attempt is planned
// without it. A GPU that is lost is a matter of health instead.
func (d *Driver) noteMIGFailure(c *card, f migFailure, err error) {
	if isFault(err, protocol.GPULost) {
		return
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	d.denied = d.denied || isFault(err, protocol.NoPermission)
	last, now := d.migFailures[c.Model.Key], time.Now()
	if now.Before(last.until) {
		return
	}
	f.backoff = min(max(2*last.backoff, firstMIGBackoff), lastMIGBackoff)
	f.until = now.Add(f.backoff)
	d.migFailures[c.Model.Key] = f
	d.o.Log.Warn("GPUs of this model are scheduled in their current MIG mode for a while", "model", c.Model.Key, "for", f.backoff, "why", f.why)
}

// nvlinkDomains names the groups of GPUs that NVLink connects, directly or through others, by GPU UUID.
// It is empty on a machine without NVLink. d.mu is held.
func (d *Driver) nvlinkDomains() map[string]string {
	domains := map[string]string{}
	if !slices.ContainsFunc(d.host.GPUs, func(k known) bool { return len(d.cards[k.UUID].peers) > 0 }) {
		return domains
	}
	var join func(id, name string)
	join = func(id, name string) {
		if domains[id] != "" {
			return
		}
		domains[id] = name
		for _, other := range d.cards { // order: all get the same name
			if slices.Contains(other.peers, id) || slices.Contains(d.cards[id].peers, other.UUID) {
				join(other.UUID, name)
			}
		}
	}
	for i, k := range d.host.GPUs {
		join(k.UUID, "nvlink-"+strconv.Itoa(i))
	}
	return domains
}
