package nvidia

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/site/driver"
	"github.com/gpupool/gpupool/internal/site/driver/nvidia/protocol"
)

// Observe implements driver.Driver.
func (d *Driver) Observe(ctx context.Context) (driver.Inventory, error) {
	if err := d.enter(ctx, ""); err != nil {
		return driver.Inventory{}, err
	}
	got, err := d.lib.call(ctx, protocol.Request{Op: protocol.OpEvents})
	if err == nil {
		err = d.hear(got.Events)
	}
	if err != nil && ctx.Err() == nil {
		d.o.Log.Warn("cannot read XID events", "err", err)
	}
	var all sync.WaitGroup
	for _, k := range d.hostGPUs() {
		if c := d.card(k.UUID); !c.absent {
			all.Go(func() { d.watch(ctx, c) })
		}
	}
	all.Wait()
	if err := ctx.Err(); err != nil {
		return driver.Inventory{}, err
	}
	if err := d.lockOut(); err != nil { // NVIDIA's tools, or a driver that was loaded anew, may have opened them
		d.o.Log.Error("cannot lock the device nodes: GPUs can be used outside gpupool", "err", err)
	}
	return d.inventory(time.Now())
}

func (d *Driver) hostGPUs() []known {
	d.mu.Lock()
	defer d.mu.Unlock()
	return slices.Clone(d.host.GPUs)
}

// watch looks at one GPU, and keeps what was seen. A call that hangs takes the helper
// down, so a GPU that does not answer is left alone for a while.
func (d *Driver) watch(ctx context.Context, c *card) {
	release, err := d.locks.take(ctx, c.UUID)
	if err != nil {
		return
	}
	defer release()
	if time.Now().Before(c.retry) {
		return
	}
	l, err := d.look(ctx, c)
	if ctx.Err() != nil {
		return
	}
	why := ""
	if err == nil {
		if c.last != nil && c.last.MIG != l.MIG { // an administrator changed it
			if err := d.modeChanged(ctx, c, l.MIG); err != nil {
				d.o.Log.Error("cannot follow a change of MIG mode", "gpu", c.UUID, "err", err)
			}
		}
		l = d.restoreMode(ctx, c, l)
		why = d.tend(ctx, c, l)
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	now := time.Now()
	if err != nil {
		c.fault, c.lost = err.Error(), isFault(err, protocol.GPULost)
		c.failed++
		if c.lost { // That error comes at once, so there is no need to back off.
			c.failed = max(c.failed, looksFailed)
		} else if c.failed >= looksFailed {
			c.retry = now.Add(retryAfter)
		}
		return
	}
	c.failed, c.fault, c.retry, c.last, c.odd = 0, "", time.Time{}, l, why
	if l.Clocks&hotBits == 0 {
		c.hotSince = time.Time{}
	} else if c.hotSince.IsZero() {
		c.hotSince = now
	}
}

// tend drops parts whose instances are gone, keeps the MPS daemon of shares alive, and
// says what is odd about the GPU. Its lock is held.
func (d *Driver) tend(ctx context.Context, c *card, l *protocol.GPUState) (odd string) {
	id := c.UUID
	for _, r := range d.parts.on(id).parts {
		if r.Why != "" {
			odd = fmt.Sprintf("unclear state: %s: %s", r.Owner, r.Why)
		}
		if r.State != standing || len(r.on()) > 1 || !r.anyMIG() || slices.ContainsFunc(r.Slices, func(p piece) bool { return r.find(&p, l) != nil }) {
			continue
		}
		d.o.Log.Warn("the MIG instances of a part have disappeared", "part", r.Owner.String(), "gpu", id)
		if err := d.parts.remove(r.Owner); err != nil {
			d.o.Log.Error("cannot remove the record of a part", "part", r.Owner.String(), "err", err)
		}
	}
	if d.parts.on(id).needsMPS() {
		if err := d.mps.start(ctx, id); err != nil {
			d.o.Log.Error("cannot start the MPS daemon of a shared GPU", "gpu", id, "err", err)
			odd = "cannot start its MPS daemon: " + err.Error()
		}
	}
	if odd == "" {
		odd = d.checkInstances(c, l)
	}
	if odd == "" {
		odd = d.parts.on(id).outsiders(c, l, time.Now())
	}
	return odd
}

// checkInstances returns the reason to cordon a GPU on which MIG instances have appeared while gpupool
// manages it, or "".
func (d *Driver) checkInstances(c *card, l *protocol.GPUState) string {
	foreign := d.parts.on(c.UUID).countForeign(l)
	d.mu.Lock()
	defer d.mu.Unlock()
	c.static = c.static && foreign > 0
	if foreign == 0 || l.Unprivileged || d.usesLayout(c) {
		return ""
	}
	return fmt.Sprintf("it has MIG instances that gpupool did not make (%d): destroy them, or restart gpupool to use them as they are", foreign)
}

// inventory puts together what was seen.
func (d *Driver) inventory(now time.Time) (driver.Inventory, error) {
	d.mu.Lock()
	inv, parts := driver.Inventory{}, d.parts.all()
	h := gpu.HostInfo{Name: d.host.Name, Driver: "nvidia", CPUMilli: d.host.CPUMilli, MemMiB: d.host.MemMiB}
	if d.mps.on() {
		h.Sharing = gpu.SharingMPS
	}
	verdicts := map[string]ailment{}
	var sick string // what ails the whole machine
	ended, domains := false, d.nvlinkDomains()
	for _, k := range d.host.GPUs {
		c := d.cards[k.UUID]
		can := d.capabilities(c, now)
		h.GPUs = append(h.GPUs, gpu.GPUInfo{ID: k.UUID, Model: c.Model.Key, NVLink: domains[k.UUID], Capabilities: can})
		if !slices.ContainsFunc(inv.Models, func(m gpu.Model) bool { return m.Key == c.Model.Key }) {
			inv.Models = append(inv.Models, d.announce(c.Model.Key, parts))
		}
		a, over := d.health.judge(c, now)
		if c.odd != "" {
			a.worse(gpu.VerdictCordon, c.odd, "")
		}
		if can.Layout == gpu.NoInstances {
			a.worse(gpu.VerdictCordon, can.NoWhole, fmt.Sprintf("sudo nvidia-smi -i %d -mig 0", c.at.Index))
		}
		if over {
			delete(d.health.Ails, k.UUID)
			ended = true
		}
		if a.host {
			sick = fmt.Sprintf("GPU %d of this machine: %s", c.at.Index, a.Why)
		}
		verdicts[k.UUID] = a
	}
	for _, k := range d.host.GPUs {
		a := verdicts[k.UUID]
		if sick != "" {
			a.worse(gpu.VerdictCordon, sick, "reboot the machine")
		}
		d.logVerdict(d.cards[k.UUID], a.Verdict)
		if a.Do != gpu.VerdictNone {
			inv.Verdicts = append(inv.Verdicts, a.Verdict)
		}
		for _, f := range d.health.faults[k.UUID] {
			if now.Sub(f.At) < faultsFor {
				inv.Faults = append(inv.Faults, f)
			}
		}
	}
	inv.Hosts = []gpu.HostInfo{h}
	for _, r := range parts {
		inv.Parts = append(inv.Parts, driver.Seen{Host: r.Host, Owner: r.Owner})
	}
	d.mu.Unlock()
	if ended {
		return inv, d.saveHealth()
	}
	return inv, nil
}

// announce returns the model to report for a key. The scheduler takes no new geometry while tasks run on
// the model, so the last one is repeated until they have ended. d.mu is held.
func (d *Driver) announce(key string, parts []*record) gpu.Model {
	last, announced := d.announced[key]
	for _, r := range parts {
		if announced && slices.ContainsFunc(r.on(), func(id string) bool { return d.cards[id] != nil && d.cards[id].Model.Key == key }) {
			return last
		}
	}
	d.announced[key] = d.modelNamed(key)
	return d.announced[key]
}

// modelNamed gives the model of a key, of a GPU whose geometry is the driver's own if
// there is one. d.mu is held.
func (d *Driver) modelNamed(key string) (m gpu.Model) {
	for _, k := range d.host.GPUs {
		c := d.cards[k.UUID]
		switch {
		case c.Model.Key != key:
		case c.Settled && c.why == "" && c.Model.HasMIG():
			return c.Model
		case !m.HasMIG():
			m = c.Model
		}
	}
	return m
}

// logVerdict logs a change of a GPU's health. d.mu is held.
func (d *Driver) logVerdict(c *card, v driver.Verdict) {
	switch v.Do {
	case c.logged:
	case gpu.VerdictNone:
		d.o.Log.Info("a GPU is healthy again", "gpu", c.UUID)
	default:
		d.o.Log.Warn("a GPU is unhealthy", "gpu", c.UUID, "action", v.Do, "why", v.Why)
	}
	c.logged = v.Do
}
