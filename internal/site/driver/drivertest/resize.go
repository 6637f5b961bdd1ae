package drivertest

import (
	"fmt"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/driver"
)

// expectFits carves a slice on the first GPU of the second host, and frees it again.
func (b *bench) expectFits(s work.Slice) {
	p := b.on(1, 0, s)
	b.carve(p)
	b.free(p)
}

// expectLeft requires that exactly so much of that GPU is free.
func (b *bench) expectLeft(milli int, mem int64) {
	b.expectFits(share(milli, mem))
	b.expectRefusal(b.on(1, 0, share(milli+1, mem)), driver.ErrOverlap)
	b.expectRefusal(b.on(1, 0, share(milli, mem+1)), driver.ErrOverlap)
}

// resizes changes one owner's size beside another's.
func resizes(b *bench) {
	all := b.model.MemoryMiB
	mine, other := b.on(1, 0, share(200, 2000)), b.on(1, 0, share(300, 1000))
	devices := b.carve(mine)
	b.carve(other)
	resize := func(s work.Slice) {
		b.during = fmt.Sprintf("resized to %d/1000", s.Milli)
		for range 2 { // a lost answer: it is asked for again
			b.expectDevices(b.part(mine.Owner, 1, s), devices)
		}
	}
	for _, s := range []work.Slice{share(600, 5000), share(100, 5000), share(100, 10), share(650, 10)} {
		resize(s)
		b.expectLeft(700-s.Milli, all-1000-s.Share.MemMiB)
	}
	b.free(other)
	resize(whole()) // the last one there
	b.expectRefusal(b.on(1, 0, share(1, 1)), driver.ErrOverlap)
	resize(share(400, 1000))
	b.expectLeft(600, all-1000)
	b.free(mine)
	b.expectRefusal(b.part(mine.Owner, 1, share(500, 1000)), driver.ErrFreed)
	b.expectFits(whole())
}

// resizeRefused asks for what cannot be: the old size must stand, for its owner and
// for what is left beside it.
func resizeRefused(b *bench) {
	mine, other, cut := b.on(1, 0, share(500, 3000)), b.on(1, 0, share(400, 1000)), b.on(0, 0, b.small(0))
	parts, devices := []driver.Part{mine, other, cut}, [][]string{b.carve(mine), b.carve(other), b.carve(cut)}
	refused := func(what string, p driver.Part, want driver.Code) {
		b.during = what
		b.expectRefusal(p, want)
		b.expectLeft(100, b.model.MemoryMiB-4000)
		for i := range parts {
			b.expectDevices(parts[i], devices[i])
		}
	}
	moved := b.on(1, 1, share(500, 3000))
	moved.Owner = mine.Owner
	refused("more compute than is left", b.part(mine.Owner, 1, share(601, 3000)), driver.ErrOverlap)
	refused("more memory than is left", b.part(mine.Owner, 1, share(500, b.model.MemoryMiB-999)), driver.ErrOverlap)
	refused("the whole beside another", b.part(mine.Owner, 1, whole()), driver.ErrOverlap)
	refused("a share of nothing", b.part(mine.Owner, 1, share(0, 3000)), driver.ErrIllegal)
	refused("a share that becomes an instance", b.part(mine.Owner, 1, b.small(0)), driver.ErrIllegal)
	refused("another GPU", moved, driver.ErrIllegal)
	refused("a slice more", b.part(mine.Owner, 1, share(500, 3000), share(100, 100)), driver.ErrIllegal)
	refused("no slice", b.part(mine.Owner, 1), driver.ErrIllegal)
	refused("an instance at another place", b.part(cut.Owner, 0, b.small(1)), driver.ErrIllegal)
	refused("an instance that becomes whole", b.part(cut.Owner, 0, whole()), driver.ErrIllegal)
	refused("an instance that becomes a share", b.part(cut.Owner, 0, share(100, 100)), driver.ErrIllegal)
}

// resizeAll resizes two slices of which the second cannot be: the first must be as
// before.
func resizeAll(b *bench) {
	p := b.part(b.owner(), 1, share(300, 1000), share(300, 1000))
	block := b.part(b.owner(), 1, share(100, 1000), share(600, 1000))
	b.carve(p)
	b.carve(block)
	b.expectRefusal(b.part(p.Owner, 1, share(800, 2000), share(800, 2000)), driver.ErrOverlap)
	b.expectLeft(600, b.model.MemoryMiB-2000)
	b.carve(b.part(p.Owner, 1, share(800, 2000), share(400, 1000)))
	b.expectLeft(100, b.model.MemoryMiB-3000)
	b.expectSamples(4)
	b.free(p, block)
	b.expectFits(whole())
}
