package fake

import (
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/driver"
)

// FailCreateSlices makes the next n new allocations (CreateSlices calls) fail with code, without side effects.
func (d *Driver) FailCreateSlices(n int, code driver.Code) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.faults.createFailures = n
	d.faults.createErr = code
}

// FailCreateSlicesHalfway makes the next n CreateSlices calls fail halfway with ErrPartiallyApplied. Some slices remain
// until Free.
func (d *Driver) FailCreateSlicesHalfway(n int) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.faults.partialCreateFailures = n
}

// FailFreesHalfway makes the next n Free calls fail with ErrPartiallyApplied after destroying only the compute
// instances.
func (d *Driver) FailFreesHalfway(n int) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.faults.partialFreeFailures = n
}

// LoseGPU makes a GPU unresponsive. An empty reason restores it, without its allocations.
func (d *Driver) LoseGPU(id, reason string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	b := d.hw.boards[id]
	if reason == "" {
		*b = Board{geo: b.geo, host: b.host}
		d.forgetParts(func(p *part) bool { return slices.Contains(p.boards, b) })
	}
	b.lostReason = reason
}

// forgetParts removes the matching allocations from all of their GPUs.
func (d *Driver) forgetParts(matches func(*part) bool) {
	for o, p := range d.hw.parts {
		if matches(p) {
			for _, b := range p.boards {
				b.setProcesses(o, 0) // a program that lost one of its GPUs dies
				b.free(o)            //nolint:errcheck // no process holds it
			}
			delete(d.hw.parts, o)
		}
	}
}

// SetUnreachable sets whether a host is unreachable. Observe still reports that it exists.
func (d *Driver) SetUnreachable(name string, unreachable bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.faults.unreachable[name] = unreachable
}

// LoseHost removes a host from the inventory, or restores it with its allocations.
func (d *Driver) LoseHost(name string, lost bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.faults.removed[name] = lost
}

// Reboot destroys all allocations on a host.
func (d *Driver) Reboot(name string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, b := range d.hw.boards {
		if b.host == name {
			*b = Board{geo: b.geo, host: b.host}
		}
	}
	d.forgetParts(func(p *part) bool { return p.created.Host == name })
}

// SetDelay adds a delay to every call. If it is negative, calls hang until their context ends.
func (d *Driver) SetDelay(t time.Duration) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.faults.delay = t
}

// SetProcesses sets the number of processes on an owner's slices. Free fails until it is set back to 0.
func (d *Driver) SetProcesses(o work.Owner, procs int) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if p := d.hw.parts[o]; p != nil {
		for _, b := range p.boards {
			b.setProcesses(o, procs)
		}
	}
}

func (b *Board) setProcesses(o work.Owner, procs int) {
	for i, u := range b.held {
		if u.owner == o {
			b.held[i].procs = procs
		}
	}
}
