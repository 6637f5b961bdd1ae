package drivertest

import (
	"fmt"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/driver"
)

// The checks build their requests with the helpers of fixture.go. A part is the set of GPU slices of one owner:
//
//	fx.part(owner, host, a, b)  slice a on the host's GPU 0, and slice b on its GPU 1
//	fx.partOnGPU(host, gpu, a)  slice a on that GPU, for a new owner
//	share(300, 1000)            300/1000 of a GPU's compute, and 1000 MiB
//	fx.smallMIG(n)              the smallest MIG instance, at placement n
//	fx.createSlices(part)       allocates the part, or resizes it if its owner has one

// expectFits requires that a slice can be allocated on the first GPU of the second host, and frees it again.
func (fx *fixture) expectFits(s work.Slice) {
	p := fx.partOnGPU(1, 0, s)
	fx.createSlices(p)
	fx.free(p)
}

// expectFree requires that exactly this much of the second host's first GPU is free.
func (fx *fixture) expectFree(milli int, mem int64) {
	fx.expectFits(share(milli, mem))
	fx.expectRefusal(fx.partOnGPU(1, 0, share(milli+1, mem)), driver.ErrOverlap)
	fx.expectRefusal(fx.partOnGPU(1, 0, share(milli, mem+1)), driver.ErrOverlap)
}

// checkResize resizes a share on a GPU that has another owner too.
func checkResize(fx *fixture) {
	totalMiB := fx.model.MemoryMiB
	mine := fx.partOnGPU(1, 0, share(200, 2000))
	other := fx.partOnGPU(1, 0, share(300, 1000))
	devices := fx.createSlices(mine)
	fx.createSlices(other)

	resize := func(s work.Slice) {
		fx.caseName = fmt.Sprintf("resized to %d/1000", s.Milli)
		for range 2 { // A resize is idempotent.
			fx.expectDevices(fx.part(mine.Owner, 1, s), devices)
		}
	}
	for _, s := range []work.Slice{share(600, 5000), share(100, 5000), share(100, 10), share(650, 10)} {
		resize(s)
		// The other owner holds 300/1000 of the compute and 1000 MiB.
		fx.expectFree(700-s.Milli, totalMiB-1000-s.Share.MemMiB)
	}

	fx.free(other)
	resize(whole()) // It is now the only owner.
	fx.expectRefusal(fx.partOnGPU(1, 0, share(1, 1)), driver.ErrOverlap)
	resize(share(400, 1000))
	fx.expectFree(600, totalMiB-1000)
	fx.free(mine)
	fx.expectRefusal(fx.part(mine.Owner, 1, share(500, 1000)), driver.ErrFreed)
	fx.expectFits(whole())
}

// checkInvalidResize requires that invalid resizes change neither the devices nor the free capacity.
func checkInvalidResize(fx *fixture) {
	mine := fx.partOnGPU(1, 0, share(500, 3000))
	other := fx.partOnGPU(1, 0, share(400, 1000))
	partitioned := fx.partOnGPU(0, 0, fx.smallMIG(0))
	parts := []driver.Part{mine, other, partitioned}
	devices := [][]string{fx.createSlices(mine), fx.createSlices(other), fx.createSlices(partitioned)}
	refused := func(what string, p driver.Part, want driver.Code) {
		fx.caseName = what
		fx.expectRefusal(p, want)
		fx.expectFree(100, fx.model.MemoryMiB-4000)
		for i := range parts {
			fx.expectDevices(parts[i], devices[i])
		}
	}

	moved := fx.partOnGPU(1, 1, share(500, 3000))
	moved.Owner = mine.Owner
	refused("more compute than is left", fx.part(mine.Owner, 1, share(601, 3000)), driver.ErrOverlap)
	refused("more memory than is left", fx.part(mine.Owner, 1, share(500, fx.model.MemoryMiB-999)), driver.ErrOverlap)
	refused("a whole GPU that has another share", fx.part(mine.Owner, 1, whole()), driver.ErrOverlap)
	refused("an empty share", fx.part(mine.Owner, 1, share(0, 3000)), driver.ErrIllegal)
	refused("a share that becomes an instance", fx.part(mine.Owner, 1, fx.smallMIG(0)), driver.ErrIllegal)
	refused("another GPU", moved, driver.ErrIllegal)
	refused("an extra slice", fx.part(mine.Owner, 1, share(500, 3000), share(100, 100)), driver.ErrIllegal)
	refused("no slice", fx.part(mine.Owner, 1), driver.ErrIllegal)
	refused("an instance at another place", fx.part(partitioned.Owner, 0, fx.smallMIG(1)), driver.ErrIllegal)
	refused("an instance that becomes whole", fx.part(partitioned.Owner, 0, whole()), driver.ErrIllegal)
	refused("an instance that becomes a share", fx.part(partitioned.Owner, 0, share(100, 100)), driver.ErrIllegal)
}

// checkAtomicResize resizes two slices, of which the second does not fit. The first must be rolled back.
func checkAtomicResize(fx *fixture) {
	p := fx.part(fx.newOwner(), 1, share(300, 1000), share(300, 1000))
	blocker := fx.part(fx.newOwner(), 1, share(100, 1000), share(600, 1000))
	fx.createSlices(p)
	fx.createSlices(blocker)
	fx.expectRefusal(fx.part(p.Owner, 1, share(800, 2000), share(800, 2000)), driver.ErrOverlap)
	fx.expectFree(600, fx.model.MemoryMiB-2000)
	fx.createSlices(fx.part(p.Owner, 1, share(800, 2000), share(400, 1000)))
	fx.expectFree(100, fx.model.MemoryMiB-3000)
	fx.expectSamples(4)
	fx.free(p, blocker)
	fx.expectFits(whole())
}
