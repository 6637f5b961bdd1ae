// Package drivertest is the conformance suite for drivers. It needs two hosts with two empty MIG-capable GPUs
// each, and costs a few hundred allocations.
package drivertest

import (
	"context"
	"errors"
	"slices"
	"testing"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/site/driver"
)

// Run runs each check on a new driver from open, which must have no allocations.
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

// Check tests one rule of driver.Driver. It returns an error instead of failing a test, so that mutation tests can
// show that it catches a faulty driver.
type Check struct {
	Name string
	Run  func(ctx context.Context, d driver.Driver) error
}

// Checks lists the rules.
func Checks() []Check {
	return []Check{
		{"creates whole GPUs, instances and shares", withFixture(checkCreateSlices)},
		{"CreateSlices and Free are idempotent", withFixture(checkIdempotence)},
		{"rejects overlapping and invalid slices", withFixture(checkInvalidRequests)},
		{"CreateSlices is atomic", withFixture(checkAtomicCreateSlices)},
		{"names devices in the order of the slices", withFixture(checkDeviceOrder)},
		{"several slices on one GPU", withFixture(checkSlicesOnOneGPU)},
		{"an owner is never used twice", withFixture(checkOwnerReuse)},
		{"Observe lists allocations", withFixture(checkObserve)},
		{"resizes shares in place", withFixture(checkResize)},
		{"a refused resize leaves the old size", withFixture(checkInvalidResize)},
		{"resizes all slices or none", withFixture(checkAtomicResize)},
		{"samples every slice", withFixture(checkUsage)},
		{"a cancelled call does nothing", withFixture(checkCancellation)},
		{"random operations", withFixture(checkRandomOperations)},
	}
}

// The checks build their requests with the helpers of fixture.go. A part is the set of GPU slices of one owner:
//
//	fx.part(owner, host, a, b)  slice a on the host's GPU 0, and slice b on its GPU 1
//	fx.partOnGPU(host, gpu, a)  slice a on that GPU, for a new owner
//	share(300, 1000)            300/1000 of a GPU's compute, and 1000 MiB
//	fx.smallMIG(n)              the smallest MIG instance, at placement n
//	fx.createSlices(part)       allocates the part, or resizes it if its owner has one
//	fx.expectDevices(part, d)   calls createSlices, and requires that it returns the devices d
//	fx.expectObserved(parts...) requires that exactly these parts are allocated

// checkCreateSlices allocates every kind of slice. Each must get a device name, which only shares may have in common.
func checkCreateSlices(fx *fixture) {
	parts := []driver.Part{
		fx.part(fx.newOwner(), 0, whole(), fx.smallMIG(0)), fx.part(fx.newOwner(), 1, share(300, 1000), whole()),
		fx.part(fx.newOwner(), 1, share(700, 1000)), // on the same GPU as the first share
	}
	seen := map[string]bool{}
	for _, p := range parts {
		for i, dev := range fx.createSlices(p) {
			fx.require(dev != "" && (p.Slices[i].Mode == gpu.ModeShared || !seen[dev]), "device %q is empty or was given before", dev)
			seen[dev] = true
		}
	}
	fx.free(parts...)
}

func checkIdempotence(fx *fixture) {
	p := fx.part(fx.newOwner(), 0, fx.smallMIG(0), fx.smallMIG(0))
	fx.expectDevices(p, fx.createSlices(p)) // This creates p twice.
	fx.free(p, p)
	fx.expectObserved()
	q := fx.part(fx.newOwner(), 0, whole(), whole()) // The GPUs are free again.
	fx.createSlices(q)
	fx.free(q)
}

func checkInvalidRequests(fx *fixture) {
	small := fx.model.Profiles[0]
	last := fx.model.Profiles[len(fx.model.Profiles)-1]
	partitioned := fx.partOnGPU(0, 0, fx.smallMIG(0))
	busy := fx.partOnGPU(1, 0, whole())
	shared := fx.partOnGPU(1, 1, share(600, 1000))
	fx.createSlices(partitioned)
	fx.createSlices(busy)
	fx.createSlices(shared)

	wrongHost := fx.partOnGPU(0, 1, whole())
	wrongHost.Host = fx.hosts[1].Name
	unknownGPU := fx.partOnGPU(0, 1, whole())
	unknownGPU.Slices[0].GPUID = "GPU-none"

	refused := func(what string, p driver.Part, want ...driver.Code) {
		fx.caseName = what
		fx.expectRefusal(p, want...)
		fx.expectObserved(partitioned, busy, shared)
	}
	refused("the same place twice", fx.partOnGPU(0, 0, fx.smallMIG(0)), driver.ErrOverlap)
	refused("a larger profile over it", fx.partOnGPU(0, 0, mig(last.Name, last.Starts[0])), driver.ErrOverlap)
	refused("a start beyond the GPU", fx.partOnGPU(0, 0, mig(small.Name, fx.model.MemoryUnits)), driver.ErrIllegal)
	refused("a negative start", fx.partOnGPU(0, 0, mig(small.Name, -1)), driver.ErrIllegal)
	refused("an unknown profile", fx.partOnGPU(0, 0, mig("9g.900gb", 0)), driver.ErrIllegal)
	refused("an instance on a GPU in use", fx.partOnGPU(1, 0, fx.smallMIG(0)), driver.ErrMode, driver.ErrOverlap)
	refused("a whole GPU that has instances", fx.partOnGPU(0, 0, whole()), driver.ErrMode, driver.ErrOverlap)
	refused("the whole of a GPU in use", fx.partOnGPU(1, 0, whole()), driver.ErrOverlap)
	refused("a share of a GPU that has instances", fx.partOnGPU(0, 0, share(100, 100)), driver.ErrMode)
	refused("more shares than a GPU has compute", fx.partOnGPU(1, 1, share(500, 100)), driver.ErrOverlap)
	refused("more shares than a GPU has memory", fx.partOnGPU(1, 1, share(100, fx.model.MemoryMiB)), driver.ErrOverlap)
	refused("a GPU of another host", wrongHost, driver.ErrNoDevice)
	refused("an unknown GPU", unknownGPU, driver.ErrNoDevice)
}

// checkAtomicCreateSlices requests two slices, of which the second overlaps another part.
func checkAtomicCreateSlices(fx *fixture) {
	blocker := fx.partOnGPU(0, 1, fx.smallMIG(0))
	fx.createSlices(blocker)
	fx.expectRefusal(fx.part(fx.newOwner(), 0, fx.smallMIG(0), fx.smallMIG(0)), driver.ErrOverlap)
	fx.expectObserved(blocker)
	first := fx.partOnGPU(0, 0, fx.smallMIG(0)) // where the first slice would have been
	fx.createSlices(first)
	fx.free(first, blocker)
}

// checkDeviceOrder learns the device of each GPU, then requests both in reverse order.
func checkDeviceOrder(fx *fixture) {
	var devices []string
	for i := range 2 {
		p := fx.partOnGPU(0, i, whole())
		devices = append(devices, fx.createSlices(p)...)
		fx.free(p)
	}
	p := fx.part(fx.newOwner(), 0, whole(), whole())
	slices.Reverse(p.Slices)
	slices.Reverse(devices)
	fx.expectDevices(p, devices)
	fx.free(p)
}

// checkSlicesOnOneGPU requests several slices of one GPU in one call. If any overlap, none may remain allocated.
func checkSlicesOnOneGPU(fx *fixture) {
	fx.expectRefusal(fx.partOnGPU(0, 0, fx.smallMIG(1), fx.smallMIG(0), fx.smallMIG(0)), driver.ErrOverlap)
	fx.expectObserved()
	p := fx.partOnGPU(0, 0, fx.smallMIG(0), fx.smallMIG(1))
	devices := fx.createSlices(p)
	fx.require(devices[0] != devices[1], "two slices of one part on one GPU are devices %v", devices)
	fx.free(p)
}

func checkOwnerReuse(fx *fixture) {
	p := fx.partOnGPU(0, 0, whole())
	fx.free(p) // Free overtakes a delayed CreateSlices.
	fx.expectRefusal(p, driver.ErrFreed)
	p = fx.partOnGPU(0, 0, whole())
	fx.createSlices(p)
	fx.free(p)
	fx.expectRefusal(p, driver.ErrFreed)
}

func checkObserve(fx *fixture) {
	p := fx.part(fx.newOwner(), 0, whole(), whole())
	q := fx.partOnGPU(1, 0, fx.smallMIG(0))
	fx.createSlices(p)
	fx.createSlices(q)
	fx.expectObserved(p, q)
	fx.free(p)
	fx.expectObserved(q)
	fx.free(q)
}

// checkUsage requires a plausible utilization sample for each allocated slice, and none once they are freed.
func checkUsage(fx *fixture) {
	p := fx.part(fx.newOwner(), 0, fx.smallMIG(0), whole())
	fx.createSlices(p)
	for _, s := range fx.expectSamples(2) {
		fx.require(s.Owner == p.Owner &&
			s.Compute <= 1 &&
			s.MemMiB <= fx.model.MemoryMiB &&
			!s.At.IsZero() &&
			s.GPUID != "",
			"invalid sample %+v", s)
	}
	fx.free(p)
	fx.expectSamples(0)
}

// checkCancellation requires that cancelled calls return the context's error, and that Free cleans up after them.
func checkCancellation(fx *fixture) {
	ctx, cancel := context.WithCancel(fx.ctx)
	cancel()
	p := fx.partOnGPU(0, 0, whole())
	_, createErr := fx.d.CreateSlices(ctx, p)
	freeErr := fx.d.Free(ctx, p.Host, fx.newOwner())
	_, observeErr := fx.d.Observe(ctx)
	_, usageErr := fx.d.Usage(ctx)
	for call, err := range map[string]error{"carve": createErr, "free": freeErr, "observe": observeErr, "usage": usageErr} {
		fx.require(errors.Is(err, context.Canceled), "a cancelled %s returned %v", call, err)
	}
	fx.free(p)
	fx.expectObserved()
}
