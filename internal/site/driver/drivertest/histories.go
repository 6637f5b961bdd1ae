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

// ledger is what should stand, as far as the port promises it.
type ledger struct {
	model   gpu.Model
	geo     *gpu.Geometry
	parts   []driver.Part
	devices map[work.Owner][]string
	freed   []driver.Part
}

// legal tells whether a part may stand beside all others.
func (l *ledger) legal(p driver.Part) bool {
	for _, at := range p.Slices {
		var placed []gpu.Placed
		n, wholes, milli, mem := 0, 0, 0, int64(0)
		for _, q := range append(slices.Clone(l.parts), p) {
			for _, s := range q.Slices {
				if s.GPUID != at.GPUID {
					continue
				}
				n++
				switch s.Mode {
				case gpu.ModeMIG:
					placed = append(placed, gpu.Placed{Profile: s.Profile, Start: s.Start})
				case gpu.ModeShared:
					milli, mem = milli+s.Share.Milli, mem+s.Share.MemMiB
				case gpu.ModeWhole, gpu.ModeFree:
					wholes++
				}
			}
		}
		switch { // one mode for each GPU
		case wholes > 0 && n > 1, len(placed) > 0 && n > len(placed):
			return false
		case l.geo.Legal(placed) != "", milli > 1000, mem > l.model.MemoryMiB:
			return false
		}
	}
	return true
}

// random draws a part of one to three slices on the GPUs of one host.
func (b *bench) random(rng *rand.Rand) driver.Part {
	host := b.hosts[rng.IntN(2)]
	p := driver.Part{Owner: b.owner(), Tenant: "a", Host: host.Name}
	for range 1 + rng.IntN(3) {
		var s work.Slice
		switch rng.IntN(10) {
		case 0:
			s = whole()
		case 1, 2:
			s = share(1+rng.IntN(600), rng.Int64N(b.model.MemoryMiB))
		default:
			s = mig(b.model.Profiles[rng.IntN(len(b.model.Profiles))].Name, rng.IntN(b.model.Units+1)-1)
		}
		p.Slices = append(p.Slices, driver.Slice{GPUID: host.GPUs[rng.IntN(2)].ID, Slice: s})
	}
	return p
}

// histories makes, repeats, resizes and frees parts at random, and checks each answer against the ledger.
func histories(b *bench) {
	seeds := uint64(4)
	if testing.Short() {
		seeds = 1
	}
	for seed := range seeds {
		l := &ledger{model: b.model, geo: gpu.NewGeometry(b.model), devices: map[work.Owner][]string{}}
		rng := rand.New(rand.NewPCG(seed, 1))
		for step := range 120 {
			b.during = fmt.Sprintf("seed %d, step %d", seed, step)
			b.step(rng, l)
		}
		b.during = fmt.Sprintf("seed %d, at its end", seed)
		b.free(l.parts...)
		b.expectParts(nil)
	}
}

func (b *bench) step(rng *rand.Rand, l *ledger) {
	switch op := rng.IntN(10); {
	case op < 3 && len(l.parts) > 0:
		i := rng.IntN(len(l.parts))
		b.free(l.parts[i])
		l.freed = append(l.freed, l.parts[i])
		l.parts = slices.Delete(l.parts, i, i+1)
	case op == 3 && len(l.parts) > 0:
		p := l.parts[rng.IntN(len(l.parts))]
		b.expectDevices(p, l.devices[p.Owner])
	case op == 4 && len(l.freed) > 0:
		p := l.freed[rng.IntN(len(l.freed))]
		b.free(p)
		b.expectRefusal(p, driver.ErrFreed)
	case op == 5:
		b.expectParts(l.parts)
	case op == 6 && len(l.parts) > 0:
		b.resize(rng, l, rng.IntN(len(l.parts)))
	default:
		if p := b.random(rng); l.legal(p) {
			l.parts, l.devices[p.Owner] = append(l.parts, p), b.carve(p)
		} else {
			b.expectRefusal(p, driver.ErrOverlap, driver.ErrIllegal, driver.ErrMode)
		}
	}
}

// resize draws other sizes for a part that stands. Instances may be asked for as
// they are, and not otherwise.
func (b *bench) resize(rng *rand.Rand, l *ledger, i int) {
	p := l.parts[i]
	p.Slices = slices.Clone(p.Slices)
	allowed := true
	for j := range p.Slices {
		s := &p.Slices[j].Slice
		switch s.Mode {
		case gpu.ModeMIG:
			if rng.IntN(3) == 0 {
				*s, allowed = share(100, 100), false
			}
		case gpu.ModeWhole, gpu.ModeShared, gpu.ModeFree:
			if *s = share(1+rng.IntN(1000), rng.Int64N(b.model.MemoryMiB)); rng.IntN(3) == 0 {
				*s = whole()
			}
		}
	}
	others := *l
	others.parts = slices.Delete(slices.Clone(l.parts), i, i+1)
	if !allowed || !others.legal(p) {
		b.expectRefusal(p, driver.ErrOverlap, driver.ErrIllegal)
		return
	}
	b.expectDevices(p, l.devices[p.Owner])
	l.parts[i] = p
}

// expectParts requires that exactly these parts stand and are sampled.
func (b *bench) expectParts(parts []driver.Part) {
	b.expectStanding(parts...)
	n := 0
	for _, p := range parts {
		n += len(p.Slices)
	}
	b.expectSamples(n)
}
