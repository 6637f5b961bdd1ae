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

// This file tells the scheduler what each GPU can do. A feature works if its reason, such as NoMPSReason, is empty.
//
// A GPU has a static layout if gpupool must use its existing MIG instances, and creates none itself.

// The oldest NVIDIA driver branches that support each feature.
const (
	// minCheckpointDriver can checkpoint a process that has access to only some of the GPUs. Driver 570 introduced the
	// checkpoint calls, but fails for such a process (NVIDIA/cuda-checkpoint, issues 12, 18 and 24).
	minCheckpointDriver = 580
	// minMultiInstanceDriver lets one process use several MIG instances (MIG user guide, "Device
	// enumeration").
	minMultiInstanceDriver = 570
)

const (
	whyUnprivileged = "this user may not manage MIG (that needs root with CAP_SYS_ADMIN, or NVIDIA's mig/config capability)"
	whyKept         = "nvidia.keep_mig is set"
	whyStaticLayout = "its instances were not created by gpupool, which uses them as they are (--adopt removes them)"
	whyWSL          = "WSL2 does not support it"
)

// capabilities derives a GPU's capabilities from the last known state of all GPUs. d.mu is held.
func (d *Driver) capabilities(c *card, now time.Time) gpu.Capabilities {
	caps := gpu.Capabilities{NoMPSReason: d.mps.unavailableReason, NoMemoryQueryReason: c.info.MemoryError}
	if state := c.state; state != nil {
		caps.NoMemoryQueryReason = state.MemoryUsageError
		caps.NoProcessQueryReason = state.ProcsError
		caps.NoUtilizationReason = state.UtilizationError
	}
	if d.opts.DCGM != "" { // dcgm-exporter supplies the utilization that NVML lacks.
		caps.NoUtilizationReason = ""
	}
	if d.wsl {
		caps.NoMPSReason = whyWSL
	}
	if len(c.peers) == 0 {
		caps.NoNVLinkReason = c.noNVLinkReason
	}
	caps.MIG, caps.NoMIGChangeReason = d.migMode(c, now)
	if caps.MIG == gpu.MIGOn && caps.NoMIGChangeReason != "" {
		d.limitToInstances(c, &caps, now)
	}
	caps.NoCheckpointReason = d.whyNoCheckpoint(c, caps)
	return caps
}

// migMode returns the MIG mode of a GPU, and the reason why gpupool cannot change it, or "" if there is none. The mode
// is "" if the GPU's state is unknown, or its model has no MIG. d.mu is held.
func (d *Driver) migMode(c *card, now time.Time) (gpu.MIGMode, string) {
	if c.state == nil {
		return "", ""
	}
	if !c.info.HasMIG {
		if d.modelByKey(c.Model.Key).HasMIG() {
			return gpu.MIGOff, "NVML reports no MIG mode for it, unlike for other GPUs of its model"
		}
		return "", ""
	}
	mode := gpu.MIGOff
	failure := d.migFailures[c.Model.Key]
	if c.state.MIG {
		mode = gpu.MIGOn
	}
	switch {
	case d.unprivileged(c):
		return mode, whyUnprivileged
	case d.opts.KeepMIG:
		return mode, whyKept
	case c.staticLayout:
		return mode, whyStaticLayout
	case c.Model.MIGChangeNeedsReset:
		return mode, "on Ampere, changing the MIG mode needs a GPU reset, which gpupool never does"
	case !c.Model.HasMIG() && mode == gpu.MIGOff:
		return mode, "the driver lists no usable MIG profiles while MIG is off"
	case !now.Before(failure.until): // No MIG call has failed, or the backoff has ended.
		return mode, ""
	case failure.onInstanceCreate && len(c.state.GIs) == 0:
		// The GPU has no instances, and none can be created. Report MIG as off, so that the next task disables it.
		return gpu.MIGOff, failure.reason
	}
	return mode, failure.reason
}

// unprivileged reports whether NVML has refused this process a MIG call. d.mu is held.
func (d *Driver) unprivileged(c *card) bool {
	return d.migDenied || c.state != nil && c.state.Unprivileged
}

// fixedInMIG reports whether a GPU is in MIG mode and must stay so. d.mu is held.
func (d *Driver) fixedInMIG(c *card, now time.Time) bool {
	mode, reason := d.migMode(c, now)
	return mode == gpu.MIGOn && reason != ""
}

// limitToInstances fills in the capabilities of a GPU that cannot leave MIG mode. d.mu is held.
//
//   - An instance that is smaller than its GPU serves a whole-GPU request only if the machine has no whole GPU or
//     full-size instance. Waiting is better than running on a seventh of a GPU.
//   - Full-size instances serve multi-GPU tasks only if fewer than two GPUs can run without MIG, because NCCL does not
//     support MIG.
func (d *Driver) limitToInstances(c *card, caps *gpu.Capabilities, now time.Time) {
	caps.NoMPSReason = "MIG is on, so fractions are MIG instances"
	if d.usesStaticLayout(c) {
		caps.Layout = c.layout()
	}

	// Count the machine's GPUs that can run without MIG (undivided), and those that must stay in MIG mode but offer an
	// instance as large as the GPU (fullSize).
	undivided, fullSize := 0, 0
	for _, other := range d.cards {
		switch {
		case other.absent || other.disabledReason != "": // It cannot run tasks.
		case !d.fixedInMIG(other, now):
			undivided++
		case d.hasFullSize(other):
			fullSize++
		}
	}

	largest, usable := c.Model.WithLimits(caps.Limits(c.Model)).Largest()
	switch {
	case !usable:
		caps.NoWholeReason = "MIG is on and it has no usable instance; " + caps.NoMIGChangeReason
	case !d.hasFullSize(c) && undivided+fullSize > 0:
		caps.NoWholeReason = "its largest MIG instance is " + largest.Name + ", and this machine has whole GPUs"
	}
	switch {
	case !d.hasFullSize(c):
		caps.NoMultiGPUReason = "MIG is on, and its instances are smaller than the GPU"
	case d.driverBefore(minMultiInstanceDriver):
		caps.NoMultiGPUReason = fmt.Sprintf("MIG is on, and before driver %d a process can use only one MIG instance",
			minMultiInstanceDriver)
	case undivided > 1:
		caps.NoMultiGPUReason = "MIG is on, NCCL does not support MIG, and this machine has GPUs without it"
	}
}

// hasFullSize reports whether a GPU in MIG mode can provide an instance of its full size. d.mu is held.
func (d *Driver) hasFullSize(c *card) bool {
	full, ok := c.Model.Largest()
	return ok && (!d.usesStaticLayout(c) || c.layout().Has(full.Name, full.Starts[0]))
}

// whyNoCheckpoint returns the reason that CUDA cannot move a GPU's memory to host memory, or "" if it can.
func (d *Driver) whyNoCheckpoint(c *card, caps gpu.Capabilities) string {
	switch {
	case caps.MIG == gpu.MIGOn && caps.NoMIGChangeReason != "": // NVIDIA/cuda-checkpoint, issue 42
		return "MIG is on, and CUDA cannot checkpoint a process on a MIG instance"
	case c.info.Unified:
		return "its memory is the host's, so a checkpoint would free none"
	case d.wsl:
		return whyWSL
	case !d.opts.HasCheckpointCommand && d.driverBefore(minCheckpointDriver):
		return fmt.Sprintf("CUDA checkpointing needs driver %d or later, and this is %s", minCheckpointDriver, d.version.Driver)
	}
	return d.opts.NoCheckpointReason
}

// driverBefore reports whether the driver is known to be older than a branch.
func (d *Driver) driverBefore(branch int) bool {
	major, _, _ := strings.Cut(d.version.Driver, ".")
	n, err := strconv.Atoi(major)
	return err == nil && n < branch
}

// migFailure records a failed MIG call. It applies to all GPUs of the same model, because the cause is usually
// machine-wide (a monitoring daemon, a hypervisor), and GPUs with different capabilities cannot serve one task
// together.
type migFailure struct {
	reason           string
	onInstanceCreate bool // an instance could not be created; otherwise the mode could not be changed
	until            time.Time
	backoff          time.Duration
}

// After a failure, the MIG mode is treated as unchangeable for a period that backs off exponentially between these
// bounds.
const (
	minMIGBackoff = time.Minute
	maxMIGBackoff = time.Hour
)

// noteMIGFailure records a failed MIG call, which restricts the reported capabilities so that the scheduler does not
// plan the same call again. It ignores a lost GPU, which the health checks report.
func (d *Driver) noteMIGFailure(c *card, f migFailure, err error) {
	if isNVMLError(err, protocol.GPULost) {
		return
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	d.migDenied = d.migDenied || isNVMLError(err, protocol.NoPermission)
	last := d.migFailures[c.Model.Key]
	now := time.Now()
	if now.Before(last.until) {
		return
	}
	f.backoff = min(max(2*last.backoff, minMIGBackoff), maxMIGBackoff)
	f.until = now.Add(f.backoff)
	d.migFailures[c.Model.Key] = f
	d.opts.Log.Warn("GPUs of this model are scheduled in their current MIG mode for a while",
		"model", c.Model.Key, "for", f.backoff, "why", f.reason)
}

// nvlinkDomains names the groups of GPUs that NVLink connects, directly or through others, by GPU UUID.
// It is empty on a machine without NVLink. d.mu is held.
func (d *Driver) nvlinkDomains() map[string]string {
	domains := map[string]string{}
	if !slices.ContainsFunc(d.gpus, func(c *card) bool { return len(c.peers) > 0 }) {
		return domains
	}
	var join func(id, name string) // It assigns a domain to a GPU and, recursively, to its peers.
	join = func(id, name string) {
		if domains[id] != "" {
			return
		}
		domains[id] = name
		for _, other := range d.cards {
			if slices.Contains(other.peers, id) || slices.Contains(d.cards[id].peers, other.UUID) {
				join(other.UUID, name)
			}
		}
	}
	for i, c := range d.gpus {
		join(c.UUID, "nvlink-"+strconv.Itoa(i))
	}
	return domains
}
