package nvidia

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/driver"
	"github.com/gpupool/gpupool/internal/site/driver/nvidia/protocol"
)

// Usage implements driver.Driver. What no source tells is -1, which is not idleness.
func (d *Driver) Usage(ctx context.Context) ([]driver.Sample, error) {
	if err := d.enter(ctx, ""); err != nil {
		return nil, err
	}
	other := readDCGM(ctx, d.o.DCGM, d.o.Log)
	gpus := d.hostGPUs()
	byGPU := make([][]driver.Sample, len(gpus))
	var all sync.WaitGroup
	for i, k := range gpus {
		all.Go(func() { byGPU[i] = d.sample(ctx, d.card(k.UUID), other) })
	}
	all.Wait()
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	out := slices.Concat(byGPU...)
	slices.SortStableFunc(out, func(a, b driver.Sample) int { return driver.CompareOwners(a.Owner, b.Owner) })
	return out, nil
}

// sample measures every slice on one GPU.
func (d *Driver) sample(ctx context.Context, c *card, other readings) []driver.Sample {
	id := c.UUID
	release, err := d.locks.take(ctx, id)
	if err != nil {
		return nil
	}
	defer release()
	held := d.parts.on(id)
	if len(held.parts) == 0 {
		return held.sampleUnheld(c)
	}
	var l *protocol.GPUState
	if !c.absent && !time.Now().Before(c.retry) {
		l, _ = d.look(ctx, c) // Observe reports it; here it is not known
	}
	busy := map[int]float64{}
	if l != nil {
		var gis []int
		for _, p := range held.pieces {
			if g := p.part.find(p.piece, l); p.mig() && g != nil {
				gis = append(gis, g.ID)
			}
		}
		if got, err := d.lib.call(ctx, protocol.Request{Op: protocol.OpUtilization, GPU: id, GIs: gis}); err == nil {
			for _, u := range got.Utilization {
				busy[u.GI] = u.Compute
			}
		}
	}
	now := time.Now()
	var out []driver.Sample
	for _, p := range held.pieces {
		s := driver.Sample{At: now, GPUID: id, Owner: p.part.Owner, Compute: -1, MemMiB: -1, Procs: -1}
		if l != nil {
			held.measure(&s, p, l, busy, other)
		}
		s.MemMiB = min(s.MemMiB, c.Model.MemoryMiB)
		out = append(out, s)
	}
	return out
}

// sampleUnheld reports the strays on a GPU that no task holds, as of the last Observe, in a sample without
// an owner.
func (o occupancy) sampleUnheld(c *card) []driver.Sample {
	if c.last == nil {
		return nil
	}
	strays := o.strays(allProcs(c.last))
	if len(strays) == 0 {
		return nil
	}
	return []driver.Sample{{At: time.Now(), GPUID: c.UUID, Compute: -1, MemMiB: -1, Procs: -1, Strays: strays}}
}

// measure fills in what is known of one slice.
func (o occupancy) measure(s *driver.Sample, p heldPiece, l *protocol.GPUState, busy map[int]float64, other readings) {
	at := func(gi int) float64 {
		if v, has := busy[gi]; has && v >= 0 {
			return v
		}
		if v, has := other[reading{o.gpuID, gi}]; has {
			return v
		}
		return -1
	}
	switch p.Mode {
	case gpu.ModeMIG:
		if g := p.part.find(p.piece, l); g != nil {
			s.Compute, s.MemMiB, s.Procs = at(g.ID), g.UsedMiB, len(g.Procs)
			o.discountStrays(s, g.Procs)
		}
	case gpu.ModeWhole:
		s.Compute, s.MemMiB, s.Procs = at(protocol.WholeGPU), l.UsedMiB, len(l.Procs)
		o.discountStrays(s, l.Procs)
	case gpu.ModeShared:
		o.measureShare(s, p, l, at(protocol.WholeGPU))
	case gpu.ModeFree:
	}
	if l.NoProcs == "" {
		return
	}
	s.Procs = -1
	if p.Mode == gpu.ModeShared { // Without a process list, memory can be attributed only to a GPU's sole user.
		s.ShareMiB, s.MemMiB = 0, -1
		if len(o.parts) == 1 {
			s.MemMiB = l.UsedMiB
		}
	}
}

// discountStrays takes other tasks' processes out of the sample of an exclusive slice. Its compute cannot
// be split between them.
func (o occupancy) discountStrays(s *driver.Sample, procs []protocol.Process) {
	s.Strays = o.strays(procs)
	if len(s.Strays) > 0 {
		own := withoutStrays(s.Owner, procs)
		s.Compute, s.MemMiB, s.Procs = -1, memory(own), len(own)
	}
}

// measureShare says what is known of a share: all that the GPU does where it is the
// only one; beside others, what its own processes hold.
func (o occupancy) measureShare(s *driver.Sample, p heldPiece, l *protocol.GPUState, busy float64) {
	procs := o.procsOf(s.Owner, l.Procs)
	s.Procs, s.MemMiB = len(procs), memory(procs)
	s.ShareMiB, s.Strays = p.Share.MemMiB, o.strays(l.Procs)
	if len(o.parts) > 1 || len(s.Strays) > 0 {
		return
	}
	if s.MemMiB < 0 {
		s.MemMiB = l.UsedMiB
	}
	if busy >= 0 {
		s.Compute = min(busy*1000/float64(p.Share.Milli), 1)
	}
}

// memory sums what processes hold; -1 where one of them is not known.
func memory(procs []protocol.Process) (sum int64) {
	for _, p := range procs {
		if p.UsedMiB < 0 {
			return -1
		}
		sum += p.UsedMiB
	}
	return sum
}

// procsOf picks an owner's processes of those on a GPU. If it is the only holder, processes that gpupool
// did not start count too: a lease's client starts its own.
func (o occupancy) procsOf(holder work.Owner, all []protocol.Process) (out []protocol.Process) {
	if len(o.parts) <= 1 {
		return withoutStrays(holder, all)
	}
	for _, p := range all {
		if owner, ours := ownerOfProcess(p.PID); ours && owner.Task == holder.Task && owner.Member == holder.Member {
			out = append(out, p)
		}
	}
	return out
}
