package drivertest

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/driver"
)

// ledger is the reference model of a driver's allocations.
type ledger struct {
	model   gpu.Model
	geo     *gpu.Geometry
	parts   []driver.Part
	devices map[work.Owner][]string
	freed   []driver.Part
}

// legal reports whether a part (one task member's GPU slices) fits alongside the existing parts.
func (l *ledger) legal(p driver.Part) bool {
	for _, requested := range p.Slices {
		// Add up everything that would be on this GPU, including the slices of p.
		var placed []gpu.MIGInstance
		n := 0 // slices of any mode
		wholes := 0
		milli := 0
		mem := int64(0)
		for _, q := range append(slices.Clone(l.parts), p) {
			for _, s := range q.Slices {
				if s.GPUID != requested.GPUID {
					continue
				}
				n++
				switch s.Mode {
				case gpu.ModeMIG:
					placed = append(placed, gpu.MIGInstance{Profile: s.Profile, Start: s.Start})
				case gpu.ModeShared:
					milli += s.Share.Milli
					mem += s.Share.MemMiB
				case gpu.ModeWhole, gpu.ModeFree:
					wholes++
				}
			}
		}
		switch { // All slices of a GPU must have the same mode.
		case wholes > 0 && n > 1, len(placed) > 0 && n > len(placed):
			return false
		case l.geo.LayoutViolation(placed) != "", milli > 1000, mem > l.model.MemoryMiB:
			return false
		}
	}
	return true
}

// randomPart draws a part of one to three slices on the GPUs of one host.
func (fx *fixture) randomPart(rng *rand.Rand) driver.Part {
	host := fx.hosts[rng.IntN(2)]
	p := driver.Part{Owner: fx.newOwner(), Tenant: "a", Host: host.Name}
	for range 1 + rng.IntN(3) {
		var s work.Slice
		switch rng.IntN(10) {
		case 0:
			s = whole()
		case 1, 2:
			s = share(1+rng.IntN(600), rng.Int64N(fx.model.MemoryMiB))
		default:
			// The start may be invalid.
			s = mig(fx.model.Profiles[rng.IntN(len(fx.model.Profiles))].Name, rng.IntN(fx.model.MemoryUnits+1)-1)
		}
		p.Slices = append(p.Slices, driver.Slice{GPUID: host.GPUs[rng.IntN(2)].ID, Slice: s})
	}
	return p
}

// checkRandomOperations allocates, repeats, resizes and frees parts at random, and compares each result with the
// ledger.
func checkRandomOperations(fx *fixture) {
	seeds := uint64(4)
	if testing.Short() {
		seeds = 1
	}
	for seed := range seeds {
		l := &ledger{model: fx.model, geo: gpu.NewGeometry(fx.model), devices: map[work.Owner][]string{}}
		rng := rand.New(rand.NewPCG(seed, 1))
		for step := range 120 {
			fx.caseName = fmt.Sprintf("seed %d, step %d", seed, step)
			fx.step(rng, l)
		}
		fx.caseName = fmt.Sprintf("seed %d, at its end", seed)
		fx.free(l.parts...)
		fx.expectParts(nil)
	}
}

// step performs one random operation on the driver and on the ledger.
func (fx *fixture) step(rng *rand.Rand, l *ledger) {
	switch op := rng.IntN(10); {
	case op < 3 && len(l.parts) > 0: // Free a part.
		i := rng.IntN(len(l.parts))
		fx.free(l.parts[i])
		l.freed = append(l.freed, l.parts[i])
		l.parts = slices.Delete(l.parts, i, i+1)
	case op == 3 && len(l.parts) > 0: // A repeated allocation returns the same devices.
		p := l.parts[rng.IntN(len(l.parts))]
		fx.expectDevices(p, l.devices[p.Owner])
	case op == 4 && len(l.freed) > 0: // A freed part can be freed again, but not allocated again.
		p := l.freed[rng.IntN(len(l.freed))]
		fx.free(p)
		fx.expectRefusal(p, driver.ErrFreed)
	case op == 5:
		fx.expectParts(l.parts)
	case op == 6 && len(l.parts) > 0:
		fx.resize(rng, l, rng.IntN(len(l.parts)))
	default:
		if p := fx.randomPart(rng); l.legal(p) {
			l.parts = append(l.parts, p)
			l.devices[p.Owner] = fx.createSlices(p)
		} else {
			fx.expectRefusal(p, driver.ErrOverlap, driver.ErrIllegal, driver.ErrMode)
		}
	}
}

// resize requests random new sizes for an existing part. Any change to a MIG instance must be rejected.
func (fx *fixture) resize(rng *rand.Rand, l *ledger, i int) {
	p := l.parts[i]
	p.Slices = slices.Clone(p.Slices)
	allowed := true
	for j := range p.Slices {
		s := &p.Slices[j].Slice
		switch s.Mode {
		case gpu.ModeMIG:
			if rng.IntN(3) == 0 {
				*s = share(100, 100)
				allowed = false
			}
		case gpu.ModeWhole, gpu.ModeShared, gpu.ModeFree:
			*s = share(1+rng.IntN(1000), rng.Int64N(fx.model.MemoryMiB))
			if rng.IntN(3) == 0 {
				*s = whole()
			}
		}
	}
	others := *l
	others.parts = slices.Delete(slices.Clone(l.parts), i, i+1)
	if !allowed || !others.legal(p) {
		fx.expectRefusal(p, driver.ErrOverlap, driver.ErrIllegal)
		return
	}
	fx.expectDevices(p, l.devices[p.Owner])
	l.parts[i] = p
}

// expectParts requires that Observe and Usage report exactly these parts.
func (fx *fixture) expectParts(parts []driver.Part) {
	fx.expectObserved(parts...)
	n := 0
	for _, p := range parts {
		n += len(p.Slices)
	}
	fx.expectSamples(n)
}
