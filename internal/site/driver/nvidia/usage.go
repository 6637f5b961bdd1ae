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

// Usage is sampled per slice: a whole GPU, a MIG instance, or a share (a fraction of a GPU without MIG). A part is the
// set of slices that one task member holds, and an occupancy lists the parts on one GPU.

// Usage implements driver.Driver. A value that neither NVML nor DCGM reports is -1.
func (d *Driver) Usage(ctx context.Context) ([]driver.Sample, error) {
	if err := d.checkCall(ctx, ""); err != nil {
		return nil, err
	}
	fromDCGM := readDCGM(ctx, d.opts.DCGM, d.opts.Log)
	byGPU := make([][]driver.Sample, len(d.gpus))
	var wg sync.WaitGroup
	for i, c := range d.gpus {
		wg.Go(func() { byGPU[i] = d.sampleGPU(ctx, c, fromDCGM) })
	}
	wg.Wait()
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	out := slices.Concat(byGPU...)
	slices.SortStableFunc(out, func(a, b driver.Sample) int { return driver.CompareOwners(a.Owner, b.Owner) })
	return out, nil
}

// sampleGPU measures every slice on one GPU.
func (d *Driver) sampleGPU(ctx context.Context, c *card, fromDCGM dcgmUtilization) (out []driver.Sample) {
	id := c.UUID
	release, err := d.locks.lock(ctx, id)
	if err != nil {
		return nil
	}
	defer release()
	occupants := d.parts.onGPU(id)
	if len(occupants.parts) == 0 {
		return occupants.sampleUnallocated(c)
	}

	var state *protocol.GPUState
	if !c.absent && !time.Now().Before(c.queryBackoffUntil) {
		state, _ = d.queryState(ctx, c) // Observe reports the error. The samples stay unknown.
	}

	fromNVML := map[int]float64{} // utilization from 0 to 1, by MIG GPU instance ID or protocol.WholeGPU
	if state != nil {
		var gis []int
		for _, p := range occupants.slices {
			if g := p.part.findInstance(p.sliceRecord, state); p.isMIG() && g != nil {
				gis = append(gis, g.ID)
			}
		}
		if resp, err := d.nvml.call(ctx, protocol.Request{Op: protocol.OpUtilization, GPU: id, GIs: gis}); err == nil {
			for _, u := range resp.Utilization {
				fromNVML[u.GI] = u.Compute
			}
		}
	}

	now := time.Now()
	for _, p := range occupants.slices {
		s := driver.Sample{At: now, GPUID: id, Owner: p.part.Owner, Compute: -1, MemMiB: -1, Procs: -1}
		if state != nil {
			occupants.measure(&s, p, state, fromNVML, fromDCGM)
		}
		s.MemMiB = min(s.MemMiB, c.Model.MemoryMiB)
		out = append(out, s)
	}
	return out
}

// sampleUnallocated handles a GPU that no task holds. If the last Observe found strays on it (processes of tasks that
// use a GPU they were not allocated), it returns one ownerless sample that lists them.
func (o occupancy) sampleUnallocated(c *card) []driver.Sample {
	if c.state == nil {
		return nil
	}
	strays := o.strays(allProcs(c.state))
	if len(strays) == 0 {
		return nil
	}
	return []driver.Sample{{At: time.Now(), GPUID: c.UUID, Compute: -1, MemMiB: -1, Procs: -1, Strays: strays}}
}

// measure fills in the sample of one slice, preferring NVML's utilization to DCGM's.
func (o occupancy) measure(s *driver.Sample, p ownedSlice, state *protocol.GPUState, fromNVML map[int]float64, fromDCGM dcgmUtilization) {
	utilization := func(gi int) float64 {
		if v, has := fromNVML[gi]; has && v >= 0 {
			return v
		}
		if v, has := fromDCGM[dcgmKey{o.gpuID, gi}]; has {
			return v
		}
		return -1
	}
	switch p.Mode {
	case gpu.ModeMIG:
		if g := p.part.findInstance(p.sliceRecord, state); g != nil {
			s.Compute = utilization(g.ID)
			s.MemMiB = g.UsedMiB
			s.Procs = len(g.Procs)
			o.discountStrays(s, g.Procs)
		}
	case gpu.ModeWhole:
		s.Compute = utilization(protocol.WholeGPU)
		s.MemMiB = state.UsedMiB
		s.Procs = len(state.Procs)
		o.discountStrays(s, state.Procs)
	case gpu.ModeShared:
		o.measureShare(s, p, state, utilization(protocol.WholeGPU))
	case gpu.ModeFree:
	}

	if state.ProcsError == "" {
		return
	}
	s.Procs = -1
	if p.Mode == gpu.ModeShared { // Without a process list, memory can be attributed only to a GPU's sole user.
		s.ShareMiB, s.MemMiB = 0, -1
		if len(o.parts) == 1 {
			s.MemMiB = state.UsedMiB
		}
	}
}

// discountStrays removes other tasks' processes from the sample of an exclusive slice. Utilization cannot be attributed
// to individual processes, so it becomes unknown.
func (o occupancy) discountStrays(s *driver.Sample, procs []protocol.Process) {
	s.Strays = o.strays(procs)
	if len(s.Strays) > 0 {
		own := withoutOtherTasks(s.Owner, procs)
		s.Compute = -1
		s.MemMiB = totalUsedMiB(own)
		s.Procs = len(own)
	}
}

// measureShare samples a share from its own processes. GPU-wide figures apply only if it is the sole user.
func (o occupancy) measureShare(s *driver.Sample, p ownedSlice, state *protocol.GPUState, gpuUtilization float64) {
	procs := o.procsOf(s.Owner, state.Procs)
	s.Procs = len(procs)
	s.MemMiB = totalUsedMiB(procs)
	s.ShareMiB = p.Share.MemMiB
	s.Strays = o.strays(state.Procs)
	if len(o.parts) > 1 || len(s.Strays) > 0 {
		return
	}
	if s.MemMiB < 0 {
		s.MemMiB = state.UsedMiB
	}
	if gpuUtilization >= 0 {
		// Scale to the share: a half-GPU share (Milli 500) that keeps the GPU 25% busy is 50% utilized.
		s.Compute = min(gpuUtilization*1000/float64(p.Share.Milli), 1)
	}
}

// totalUsedMiB sums the GPU memory of processes. It returns -1 if any value is unknown.
func totalUsedMiB(procs []protocol.Process) (sum int64) {
	for _, p := range procs {
		if p.UsedMiB < 0 {
			return -1
		}
		sum += p.UsedMiB
	}
	return sum
}

// procsOf returns the processes on the GPU that belong to holder. If the GPU has no other holder, processes that
// gpupool did not start count too, because an external program that leases GPUs starts its own processes.
func (o occupancy) procsOf(holder work.Owner, all []protocol.Process) (out []protocol.Process) {
	if len(o.parts) <= 1 {
		return withoutOtherTasks(holder, all)
	}
	for _, p := range all {
		if owner, ours := ownerOfProcess(p.PID); ours && owner.Task == holder.Task && owner.Member == holder.Member {
			out = append(out, p)
		}
	}
	return out
}
