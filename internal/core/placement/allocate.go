package placement

import (
	"slices"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
)

// This file allocates and releases slices. A slice is an allocation on one GPU: all of it, a MIG instance or a share.
//
// The search index files each GPU under its state, so a GPU is removed from the index before it changes
// (updateIndexForGPU with -1) and added again afterwards (1). Its device group, the host's GPUs of the same model, is
// then reindexed too.

// Take allocates a part, the resources of one gang member on one host, to a holder. The part must come from Find on the
// current state, or from the replay of such a decision.
func (c *Cluster) Take(holder Holder, p work.Part) {
	c.chargeHost(c.Hosts[p.Host], p.CPUMilli, p.MemMiB)
	c.updateSlices(p, func(s *work.Slice) {
		g := c.GPUs[s.GPU]
		c.addSlice(g, len(g.Allocations), Allocation{holder, *s})
	})
}

// updateSlices calls update for each slice of a part, and reindexes the host. A part's GPUs are in one device group,
// unless the capabilities of some have changed since it was placed.
func (c *Cluster) updateSlices(p work.Part, update func(*work.Slice)) {
	if len(p.Slices) == 0 {
		return
	}
	h := c.Hosts[p.Host]
	dg := &h.groups[c.GPUs[p.Slices[0].GPU].group]
	oldKey := dg.key()
	for i := range p.Slices {
		if next := &h.groups[c.GPUs[p.Slices[i].GPU].group]; next != dg {
			h.reindexGroup(dg, oldKey)
			dg, oldKey = next, next.key()
		}
		update(&p.Slices[i])
	}
	h.reindexGroup(dg, oldKey)
}

// Free releases a part. Slices that the owner does not hold are ignored.
func (c *Cluster) Free(o work.Owner, p work.Part) {
	c.updateSlices(p, func(s *work.Slice) {
		g := c.GPUs[s.GPU]
		c.removeSlice(g, g.sliceIndex(o, s))
	})
	c.chargeHost(c.Hosts[p.Host], -p.CPUMilli, -p.MemMiB)
}

// sliceIndex returns the position of an owner's slice in g.Allocations, or -1.
func (g *GPU) sliceIndex(o work.Owner, s *work.Slice) int {
	for i := range g.Allocations {
		if x := &g.Allocations[i]; x.Owner == o && x.Slice.Start == s.Start {
			return i
		}
	}
	return -1
}

// addSlice inserts a slice into g.Allocations at the given position. Call reindexGroup afterwards.
func (c *Cluster) addSlice(g *GPU, at int, allocated Allocation) {
	c.updateIndexForGPU(g, -1)
	g.Mode = allocated.Slice.Mode
	g.AllocatedMilli += allocated.Slice.Milli
	switch allocated.Slice.Mode {
	case gpu.ModeMIG:
		g.Mask |= c.sliceMask(allocated.Slice)
	case gpu.ModeShared:
		g.SharesMemMiB += allocated.Slice.Share.MemMiB
	}
	g.Allocations = slices.Insert(g.Allocations, at, allocated)
	c.updateIndexForGPU(g, 1)
}

// removeSlice undoes addSlice.
func (c *Cluster) removeSlice(g *GPU, at int) {
	if at < 0 {
		return
	}
	c.updateIndexForGPU(g, -1)
	s := g.Allocations[at].Slice
	g.Allocations = slices.Delete(g.Allocations, at, at+1)
	g.AllocatedMilli -= s.Milli
	switch s.Mode {
	case gpu.ModeMIG:
		g.Mask &^= c.sliceMask(s)
	case gpu.ModeShared:
		g.SharesMemMiB -= s.Share.MemMiB
	}
	if g.IsUnallocated() {
		g.Mode = gpu.ModeFree
	}
	c.updateIndexForGPU(g, 1)
}

func (c *Cluster) sliceMask(s work.Slice) gpu.Mask {
	return c.BaseGeometry(s.GPU).Mask(s.Profile, s.Start)
}
