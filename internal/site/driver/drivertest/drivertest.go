// Package drivertest is the conformance suite that every driver passes.
//
// It needs two hosts with two MIG-capable GPUs each, empty at first, and cuts them
// a few hundred times; its own cost does not matter.
package drivertest

import (
	"context"
	"errors"
	"slices"
	"testing"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/site/driver"
)

// Run checks a driver. open returns one over hardware that is empty.
func Run(t *testing.T, open func(t *testing.T) driver.Driver) {
	for _, c := range Checks() {
		t.Run(c.Name, func(t *testing.T) {
			d := open(t)
			defer d.Close()
			if err := c.Run(t.Context(), d); err != nil {
				t.Fatal(err)
			}
		})
	}
}

// Check is one rule of the port. It returns an error where a driver breaks it, so
// that a driver with a planted fault can be shown to be caught.
type Check struct {
	Name string
	Run  func(ctx context.Context, d driver.Driver) error
}

// Checks lists the rules.
func Checks() []Check {
	return []Check{
		{"carves whole GPUs, instances and shares", onBench(carves)},
		{"repeating a carve or a free changes nothing", onBench(repeats)},
		{"refuses what overlaps or may not be", onBench(refuses)},
		{"makes all slices or none", onBench(allOrNone)},
		{"names devices in the order of the slices", onBench(inOrder)},
		{"several slices on one GPU", onBench(sameGPU)},
		{"an owner is never used twice", onBench(neverTwice)},
		{"shows what stands", onBench(shows)},
		{"resizes shares in place", onBench(resizes)},
		{"a refused resize leaves the old size", onBench(resizeRefused)},
		{"resizes all slices or none", onBench(resizeAll)},
		{"samples every slice", onBench(samples)},
		{"a cancelled call does nothing", onBench(cancelled)},
		{"random histories", onBench(histories)},
	}
}

func carves(b *bench) {
	parts := []driver.Part{
		b.part(b.owner(), 0, whole(), b.small(0)), b.part(b.owner(), 1, share(300, 1000), whole()),
		b.part(b.owner(), 1, share(700, 1000)), // beside the first share
	}
	seen := map[string]bool{}
	for _, p := range parts {
		for i, dev := range b.carve(p) {
			b.require(dev != "" && (p.Slices[i].Mode == gpu.ModeShared || !seen[dev]), "device %q is empty or was given before", dev)
			seen[dev] = true
		}
	}
	b.free(parts...)
}

func repeats(b *bench) {
	p := b.part(b.owner(), 0, b.small(0), b.small(0))
	b.expectDevices(p, b.carve(p))
	b.free(p, p)
	b.expectStanding()
	q := b.part(b.owner(), 0, whole(), whole()) // the place is free again
	b.carve(q)
	b.free(q)
}

func refuses(b *bench) {
	small, last := b.model.Profiles[0], b.model.Profiles[len(b.model.Profiles)-1]
	cut, busy, shared := b.on(0, 0, b.small(0)), b.on(1, 0, whole()), b.on(1, 1, share(600, 1000))
	b.carve(cut)
	b.carve(busy)
	b.carve(shared)
	elsewhere := b.on(0, 1, whole())
	elsewhere.Host = b.hosts[1].Name
	nowhere := b.on(0, 1, whole())
	nowhere.Slices[0].GPUID = "GPU-none"
	refused := func(what string, p driver.Part, want ...driver.Code) {
		b.during = what
		b.expectRefusal(p, want...)
		b.expectStanding(cut, busy, shared)
	}
	refused("the same place twice", b.on(0, 0, b.small(0)), driver.ErrOverlap)
	refused("a larger profile over it", b.on(0, 0, mig(last.Name, last.Starts[0])), driver.ErrOverlap)
	refused("a start that is none", b.on(0, 0, mig(small.Name, b.model.Units)), driver.ErrIllegal)
	refused("a negative start", b.on(0, 0, mig(small.Name, -1)), driver.ErrIllegal)
	refused("a profile that is none", b.on(0, 0, mig("9g.900gb", 0)), driver.ErrIllegal)
	refused("an instance on a GPU in use", b.on(1, 0, b.small(0)), driver.ErrMode, driver.ErrOverlap)
	refused("the whole of a cut GPU", b.on(0, 0, whole()), driver.ErrMode, driver.ErrOverlap)
	refused("the whole of a GPU in use", b.on(1, 0, whole()), driver.ErrOverlap)
	refused("a share of a cut GPU", b.on(0, 0, share(100, 100)), driver.ErrMode)
	refused("more shares than a GPU has compute", b.on(1, 1, share(500, 100)), driver.ErrOverlap)
	refused("more shares than a GPU has memory", b.on(1, 1, share(100, b.model.MemoryMiB)), driver.ErrOverlap)
	refused("a GPU of another host", elsewhere, driver.ErrNoDevice)
	refused("a GPU that is none", nowhere, driver.ErrNoDevice)
}

// allOrNone asks for two slices of which the second overlaps another part.
func allOrNone(b *bench) {
	block := b.on(0, 1, b.small(0))
	b.carve(block)
	b.expectRefusal(b.part(b.owner(), 0, b.small(0), b.small(0)), driver.ErrOverlap)
	b.expectStanding(block)
	first := b.on(0, 0, b.small(0)) // where the first slice would have been
	b.carve(first)
	b.free(first, block)
}

// inOrder names each whole GPU alone, then asks for two in the other order.
func inOrder(b *bench) {
	var alone []string
	for i := range 2 {
		p := b.on(0, i, whole())
		alone = append(alone, b.carve(p)...)
		b.free(p)
	}
	p := b.part(b.owner(), 0, whole(), whole())
	slices.Reverse(p.Slices)
	slices.Reverse(alone)
	b.expectDevices(p, alone)
	b.free(p)
}

// sameGPU puts several slices of one part on one GPU. If they overlap, the first must not be left.
func sameGPU(b *bench) {
	b.expectRefusal(b.on(0, 0, b.small(1), b.small(0), b.small(0)), driver.ErrOverlap)
	b.expectStanding()
	p := b.on(0, 0, b.small(0), b.small(1))
	devices := b.carve(p)
	b.require(devices[0] != devices[1], "two slices of one part on one GPU are devices %v", devices)
	b.free(p)
}

func neverTwice(b *bench) {
	p := b.on(0, 0, whole())
	b.free(p) // before it was ever carved, as after a lost answer
	b.expectRefusal(p, driver.ErrFreed)
	p = b.on(0, 0, whole())
	b.carve(p)
	b.free(p)
	b.expectRefusal(p, driver.ErrFreed)
}

func shows(b *bench) {
	p, q := b.part(b.owner(), 0, whole(), whole()), b.on(1, 0, b.small(0))
	b.carve(p)
	b.carve(q)
	b.expectStanding(p, q)
	b.free(p)
	b.expectStanding(q)
	b.free(q)
}

func samples(b *bench) {
	p := b.part(b.owner(), 0, b.small(0), whole())
	b.carve(p)
	for _, s := range b.expectSamples(2) {
		b.require(s.Owner == p.Owner && s.Compute <= 1 && s.MemMiB <= b.model.MemoryMiB && !s.At.IsZero() && s.GPUID != "", "sample %+v cannot be", s)
	}
	b.free(p)
	b.expectSamples(0)
}

// cancelled calls must say so, and what they did must be undone by a free.
func cancelled(b *bench) {
	ctx, cancel := context.WithCancel(b.ctx)
	cancel()
	p := b.on(0, 0, whole())
	_, carve := b.d.Carve(ctx, p)
	free := b.d.Free(ctx, p.Host, b.owner())
	_, observe := b.d.Observe(ctx)
	_, usage := b.d.Usage(ctx)
	for call, err := range map[string]error{"carve": carve, "free": free, "observe": observe, "usage": usage} {
		b.require(errors.Is(err, context.Canceled), "a cancelled %s returned %v", call, err)
	}
	b.free(p)
	b.expectStanding()
}
