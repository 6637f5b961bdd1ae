package nvidia

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/site/driver"
	"github.com/gpupool/gpupool/internal/site/driver/nvidia/protocol"
)

// Observe implements driver.Driver. It reads new XID errors, polls all GPUs concurrently, and builds the inventory from
// the results. Along the way it repairs the allocation records, MPS daemons and device permissions.
func (d *Driver) Observe(ctx context.Context) (driver.Inventory, error) {
	if err := d.checkCall(ctx, ""); err != nil {
		return driver.Inventory{}, err
	}
	resp, err := d.nvml.call(ctx, protocol.Request{Op: protocol.OpEvents})
	if err == nil {
		err = d.recordXIDs(resp.Events)
	}
	if err != nil && ctx.Err() == nil {
		d.opts.Log.Warn("cannot read XID events", "err", err)
	}
	var wg sync.WaitGroup
	for _, c := range d.gpus {
		if !c.absent {
			wg.Go(func() { d.pollGPU(ctx, c) })
		}
	}
	wg.Wait()
	if err := ctx.Err(); err != nil {
		return driver.Inventory{}, err
	}
	if err := d.syncDeviceACLs(); err != nil { // NVIDIA's tools or a module reload may have reset the permissions.
		d.opts.Log.Error("cannot lock the device nodes: GPUs can be used outside gpupool", "err", err)
	}
	return d.inventory(time.Now())
}

// pollGPU refreshes the state of one GPU. It backs off from an unresponsive GPU, because each call that hangs
// restarts the helper process through which the driver calls NVML.
func (d *Driver) pollGPU(ctx context.Context, c *card) {
	release, err := d.locks.lock(ctx, c.UUID)
	if err != nil {
		return
	}
	defer release()
	if time.Now().Before(c.queryBackoffUntil) {
		return
	}
	state, err := d.queryState(ctx, c)
	if ctx.Err() != nil {
		return
	}
	cordonReason := ""
	if err == nil {
		if c.state != nil && c.state.MIG != state.MIG { // an administrator changed it
			if err := d.refreshAfterModeChange(ctx, c, state.MIG); err != nil {
				d.opts.Log.Error("cannot follow a change of MIG mode", "gpu", c.UUID, "err", err)
			}
		}
		state = d.disableMIGIfUnused(ctx, c, state)
		cordonReason = d.reconcile(ctx, c, state)
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	now := time.Now()
	if err != nil {
		c.queryError = err.Error()
		c.lost = isNVMLError(err, protocol.GPULost)
		c.queryFailures++
		if c.lost { // Queries of a lost GPU fail immediately, so there is no need to back off.
			c.queryFailures = max(c.queryFailures, maxQueryFailures)
		} else if c.queryFailures >= maxQueryFailures {
			c.queryBackoffUntil = now.Add(queryBackoff)
		}
		return
	}
	c.queryFailures = 0
	c.queryError = ""
	c.queryBackoffUntil = time.Time{}
	c.state = state
	c.cordonReason, c.foreignMiB = cordonReason, 0
	if cordonReason == c.foreignUse && !state.MIG {
		c.foreignMiB = c.foreignPeakMiB
	}
	if state.ThrottleReasons&slowdownMask == 0 {
		c.slowdownSince = time.Time{}
	} else if c.slowdownSince.IsZero() {
		c.slowdownSince = now
	}
}

// reconcile drops the allocations (parts) whose MIG instances are gone, and restarts a dead MPS daemon. It returns the
// reason to cordon the GPU, or "". The GPU's lock is held.
func (d *Driver) reconcile(ctx context.Context, c *card, state *protocol.GPUState) (cordonReason string) {
	id := c.UUID
	for _, r := range d.parts.onGPU(id).parts {
		if r.Failure != "" {
			cordonReason = fmt.Sprintf("unclear state: %s: %s", r.Owner, r.Failure)
		}
		// Drop only an active part on a single GPU that has lost all of its MIG instances, as after a GPU reset.
		stillExists := func(p sliceRecord) bool { return r.findInstance(&p, state) != nil }
		lost := r.State == partActive && len(r.gpuIDs()) <= 1 && r.anyMIG() && !slices.ContainsFunc(r.Slices, stillExists)
		if !lost {
			continue
		}
		d.opts.Log.Warn("the MIG instances of a part have disappeared", "part", r.Owner.String(), "gpu", id)
		if err := d.parts.remove(r.Owner); err != nil {
			d.opts.Log.Error("cannot remove the record of a part", "part", r.Owner.String(), "err", err)
		}
	}
	if d.parts.onGPU(id).needsMPS() {
		if err := d.mps.ensureRunning(ctx, id); err != nil {
			d.opts.Log.Error("cannot start the MPS daemon of a shared GPU", "gpu", id, "err", err)
			cordonReason = "cannot start its MPS daemon: " + err.Error()
		}
	}
	if cordonReason == "" {
		cordonReason = d.checkInstances(c, state)
	}
	if cordonReason == "" {
		cordonReason = d.parts.onGPU(id).checkForeignProcesses(c, state, time.Now())
	}
	return cordonReason
}

// checkInstances returns a reason to cordon the GPU if something else has created MIG instances on it while gpupool
// manages it, or "".
func (d *Driver) checkInstances(c *card, state *protocol.GPUState) string {
	foreign := d.parts.onGPU(c.UUID).countForeign(state)
	d.mu.Lock()
	defer d.mu.Unlock()
	// A static layout consists of instances that an administrator created. It ends when the last of them is gone.
	c.staticLayout = c.staticLayout && foreign > 0
	if foreign == 0 || state.Unprivileged || d.usesStaticLayout(c) {
		return ""
	}
	return fmt.Sprintf("it has MIG instances that gpupool did not make (%d): destroy them, or restart gpupool to use them as they are", foreign)
}

// inventory builds the result of Observe from the cached state, with a health verdict for each unhealthy GPU. As a side
// effect it clears the XID errors that are resolved, and saves that change.
func (d *Driver) inventory(now time.Time) (driver.Inventory, error) {
	d.mu.Lock()
	inv := driver.Inventory{}
	parts := d.parts.all()
	h := gpu.HostInfo{Name: d.host.Name, Driver: "nvidia", CPUMilli: d.host.CPUMilli, MemMiB: d.host.MemMiB}
	if d.mps.enabled() {
		h.Sharing = gpu.SharingMPS
	}

	diagnoses := map[string]diagnosis{}
	var hostProblem string // cordons every GPU of the machine
	var hostFaults []string
	healthChanged := false
	domains := d.nvlinkDomains()
	for _, c := range d.gpus {
		caps := d.capabilities(c, now)
		h.GPUs = append(h.GPUs, gpu.GPUInfo{ID: c.UUID, Model: c.Model.Key, NVLink: domains[c.UUID], Capabilities: caps})
		if !slices.ContainsFunc(inv.Models, func(m gpu.Model) bool { return m.Key == c.Model.Key }) {
			inv.Models = append(inv.Models, d.modelToReport(c.Model.Key, parts))
		}
		diag, resolved := d.health.diagnose(c, now)
		if c.cordonReason != "" && c.foreignMiB == 0 {
			diag.escalate(gpu.VerdictCordon, c.cordonReason, "")
		}
		if caps.Layout == gpu.NoInstances { // It is stuck in MIG mode without a usable instance.
			diag.escalate(gpu.VerdictCordon, caps.NoWholeReason, fmt.Sprintf("sudo nvidia-smi -i %d -mig 0", c.info.Index))
		}
		if resolved {
			delete(d.health.Active, c.UUID)
			healthChanged = true
		}
		if diag.hostFault != "" {
			hostFaults = append(hostFaults, diag.hostFault)
			hostProblem = fmt.Sprintf("GPU %d of this machine: %s", c.info.Index, diag.Reason)
		}
		diagnoses[c.UUID] = diag
	}

	// Report the verdicts in a second pass, because any GPU may have revealed a problem of the whole host.
	for _, c := range d.gpus {
		diag := diagnoses[c.UUID]
		diag.HostFaults = strings.Join(hostFaults, " ")
		if c.foreignMiB > 0 && diag.Action == gpu.VerdictNone { // Any other reason keeps models away too.
			diag.escalate(gpu.VerdictCordon, c.cordonReason, foreignRemedy)
			diag.ForeignMiB = c.foreignMiB
			if c.cordonReason == foreignEnded {
				diag.Remedy = foreignEndedRemedy
			}
		}
		if hostProblem != "" && diag.Action == gpu.VerdictNone {
			diag.escalate(gpu.VerdictCordon, hostProblem, "reboot the machine")
			diag.Precaution = true
		}
		d.logVerdict(c, diag.Verdict)
		if diag.Action != gpu.VerdictNone {
			inv.Verdicts = append(inv.Verdicts, diag.Verdict)
		}
		for _, f := range d.health.faults[c.UUID] {
			if now.Sub(f.At) < faultRetention {
				inv.Faults = append(inv.Faults, f)
			}
		}
	}

	inv.Hosts = []gpu.HostInfo{h}
	for _, r := range parts {
		inv.Parts = append(inv.Parts, driver.ObservedPart{Host: r.Host, Owner: r.Owner})
	}
	d.mu.Unlock()
	if healthChanged {
		return inv, d.saveHealth()
	}
	return inv, nil
}

// modelToReport returns the GPU model to report for a key. The scheduler does not accept a new MIG geometry while tasks
// run on GPUs of that model, so the previously reported model is returned until they have ended. d.mu is held.
func (d *Driver) modelToReport(key string, parts []*partRecord) gpu.Model {
	last, announced := d.reportedModels[key]
	for _, r := range parts {
		if announced &&
			slices.ContainsFunc(r.gpuIDs(), func(id string) bool { return d.cards[id] != nil && d.cards[id].Model.Key == key }) {
			return last
		}
	}
	d.reportedModels[key] = d.modelByKey(key)
	return d.reportedModels[key]
}

// modelByKey returns the model with a key, preferring a geometry that comes from NVML. d.mu is held.
func (d *Driver) modelByKey(key string) (m gpu.Model) {
	for _, c := range d.gpus {
		switch {
		case c.Model.Key != key: // Skip GPUs of other models.
		case c.GeometryFromNVML && c.disabledReason == "" && c.Model.HasMIG():
			return c.Model
		case !m.HasMIG(): // Fall back to the first model that has MIG profiles, or else to the last.
			m = c.Model
		}
	}
	return m
}

// logVerdict logs a change of a GPU's health. d.mu is held.
func (d *Driver) logVerdict(c *card, v driver.Verdict) {
	switch v.Action {
	case c.loggedVerdict: // unchanged
	case gpu.VerdictNone:
		d.opts.Log.Info("a GPU is healthy again", "gpu", c.UUID)
	default:
		d.opts.Log.Warn("a GPU is unhealthy", "gpu", c.UUID, "action", v.Action, "why", v.Reason)
	}
	c.loggedVerdict = v.Action
}
