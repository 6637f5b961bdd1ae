package placement

import (
	"slices"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
)

// This file allocates and releases slices. A slice is an allocation on one GPU: all of it, a MIG instance or a share.
//
// The search index files each GPU under its state, so a GPU is removed from the index before it changes (indexGPU with
// -1) and added again afterwards (1). Its device group, the host's GPUs of the same model, is then reindexed too.

// Take allocates a part, the resources of one gang member on one host, to a holder. The part must come from Find on the
// current state, or from the replay of such a decision.
func (c *Cluster) Take(holder Holder, p work.Part) {
	c.chargeHost(c.Hosts[p.Host], p.CPUMilli, p.MemMiB)
	c.updateSlices(p, func(s *work.Slice) {
		g := c.GPUs[s.GPU]
		c.addSlice(g, len(g.Held), Held{holder, *s})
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
		c.removeSlice(g, g.heldIndex(o, s))
	})
	c.chargeHost(c.Hosts[p.Host], -p.CPUMilli, -p.MemMiB)
}

// heldIndex returns the position of an owner's slice in Held, or -1.
func (g *GPU) heldIndex(o work.Owner, s *work.Slice) int {
	for i := range g.Held {
		if x := &g.Held[i]; x.Owner == o && x.Slice.Start == s.Start {
			return i
		}
	}
	return -1
}

// addSlice inserts a slice into Held at the given position. Call reindexGroup afterwards.
func (c *Cluster) addSlice(g *GPU, at int, held Held) {
	c.indexGPU(g, -1)
	g.Mode = held.Slice.Mode
	g.Milli += held.Slice.Milli
	switch held.Slice.Mode {
	case gpu.ModeMIG:
		g.Mask |= c.sliceMask(held.Slice)
	case gpu.ModeShared:
		g.MemMiB += held.Slice.Share.MemMiB
	}
	g.Held = slices.Insert(g.Held, at, held)
	c.indexGPU(g, 1)
}

// removeSlice undoes addSlice.
func (c *Cluster) removeSlice(g *GPU, at int) {
	if at < 0 {
		return
	}
	c.indexGPU(g, -1)
	s := g.Held[at].Slice
	g.Held = slices.Delete(g.Held, at, at+1)
	g.Milli -= s.Milli
	switch s.Mode {
	case gpu.ModeMIG:
		g.Mask &^= c.sliceMask(s)
	case gpu.ModeShared:
		g.MemMiB -= s.Share.MemMiB
	}
	if len(g.Held) == 0 {
		g.Mode = gpu.ModeFree
	}
	c.indexGPU(g, 1)
}

func (c *Cluster) sliceMask(s work.Slice) gpu.Mask {
	return c.BaseGeometry(s.GPU).Mask(s.Profile, s.Start)
}
