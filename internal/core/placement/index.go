package placement

import (
	"math/bits"

	"github.com/gpupool/gpupool/internal/core/gpu"
)

// This file maintains the index with which a search avoids scanning every host. The index sorts schedulable hosts and
// GPUs into buckets, whose members are in the same state:
//
//   - hosts, by the number of free GPUs in a device group (the host's GPUs of one model);
//   - partitioned GPUs, by MIG layout;
//   - shared GPUs, by the tenant that may join them and by their free capacity, in thousandths of a GPU.
//
// Each bucket is divided into bins by the host's free CPU (its cpuLevel). A change of state takes three steps: remove
// the host or GPU from the index (sign -1), change it, and add it again (sign 1).

// changeHost removes a host from the index, applies a change, and indexes the host again. The order matters:
// Host.updateIndex uses the bucket for no free GPUs, so the GPUs are removed before the host and added after it.
func (c *Cluster) changeHost(h *Host, change func()) {
	c.updateIndexForGPUs(h, -1)
	if h.schedulable() {
		h.updateIndex(-1)
	}

	// A pool's score tables depend on its supply of GPUs. The change may move the host to another pool, so the tables
	// are invalidated both before and after it.
	h.pool.demand.scoreTablesValid = false
	change()
	h.pool.demand.scoreTablesValid = false

	// Feasibility checks count hosts by shape: CPU, memory and GPUs per model. Move the host from the count of its old
	// shape to that of its new one. usableShape is nil while the host is not schedulable.
	if h.usableShape != nil {
		h.usableShape.usableHostCount--
		h.usableShape = nil
	}
	if h.schedulable() {
		h.usableShape = c.ensurePool(h.Pool).ensureShape(c, h, false) // false: omit GPUs that are out of service
		h.usableShape.usableHostCount++
		h.updateIndex(1)
	}
	c.updateIndexForGPUs(h, 1)
}

// updateIndexForGPUs adds a host's GPUs to the index (sign 1) or removes them (-1), and reindexes each device group
// afterwards.
func (c *Cluster) updateIndexForGPUs(h *Host, sign int) {
	for i := range h.groups {
		dg := &h.groups[i]
		oldKey := dg.key()
		for _, n := range dg.gpus {
			c.updateIndexForGPU(c.GPUs[n], sign)
		}
		h.reindexGroup(dg, oldKey)
	}
}

// updateIndex adds a host to the index (sign 1) or removes it (-1). None of its GPUs may be indexed.
func (h *Host) updateIndex(sign int) {
	if len(h.GPUs) == 0 {
		h.pool.cpuOnly.update(h, h.Number, sign)
	}
	for i := range h.groups {
		h.groups[i].updateIndex(h, bucketKey{}, sign) // With no GPU indexed, the host counts as having none free.
	}
}

// bucketKey selects the bucket of a device group in a hostIndex.
type bucketKey struct {
	free, linked int // the group's free GPUs, and the most of them in one NVLink domain
}

func (dg *deviceGroup) key() bucketKey { return bucketKey{dg.freeCount(), dg.maxLinked()} }

// reindexGroup moves a host to another bucket if the key of its device group has changed.
func (h *Host) reindexGroup(dg *deviceGroup, oldKey bucketKey) {
	if newKey := dg.key(); newKey != oldKey && h.schedulable() {
		dg.updateIndex(h, oldKey, -1)
		dg.updateIndex(h, newKey, 1)
	}
}

// updateIndex adds the host to the given bucket of each of the group's indexes (sign 1), or removes it (-1).
func (dg *deviceGroup) updateIndex(h *Host, key bucketKey, sign int) {
	for _, s := range dg.indexes {
		s.bucketFor(key.free, key.linked).update(h, h.Number, sign)
		s.counts[key.free] += sign
		s.addFree(sign * key.free)
	}
}

// schedulable reports whether the GPU is healthy and not reserved. It ignores the state of the host.
func (g *GPU) schedulable() bool { return g.Health == gpu.HealthOK && !g.Reserved }

func (c *Cluster) usable(g *GPU) bool {
	h := c.Hosts[g.Host]
	return g.schedulable() && h.schedulable()
}

// updateIndexForGPU removes a usable GPU from the bucket of its state before it changes (sign -1), or adds it
// afterwards (1). The caller must then call reindexGroup.
func (c *Cluster) updateIndexForGPU(g *GPU, sign int) {
	h := c.Hosts[g.Host]
	h.generation++ // This invalidates the host's cached score.
	if sign > 0 {
		g.SharingKey = h.pool.sharingKeyOf(g)
	}
	if !c.usable(g) {
		return
	}
	mi := h.pool.byModel[g.model]
	mi.usable += sign
	h.unallocatedMilli += int64(sign) * mi.unallocatedMilli(g)
	dg := &h.groups[g.group]
	dg.usable += sign
	switch g.Mode {
	case gpu.ModeFree:
		dg.freeMask ^= 1 << g.slot // This sets the bit when the GPU is added, and clears it when it is removed.
		mi.free += sign
	case gpu.ModeMIG:
		mi.partitioned += sign
		b := mi.layoutBucket(g.Mask)
		b.update(h, g.Number, sign)
		mi.layouts.set(int(g.Mask), b.size > 0)
	case gpu.ModeShared:
		mi.sharedCount += sign
		if len(g.Allocations) < c.MaxSharers {
			free := mi.shareableMilli(g)
			shares := mi.shareIndexOf(g.SharingKey)
			b := shares.bucketFor(free)
			b.update(h, g.Number, sign)
			shares.freeMilli.set(free, b.size > 0)
		}
	}
}

// shareableMilli returns the largest share, in thousandths, that still fits on a shared GPU: the
// lesser of its free compute and its free memory.
func (mi *modelIndex) shareableMilli(g *GPU) int {
	free := 1000 - g.AllocatedMilli
	if m := mi.geo.Model.MemoryMiB; m > 0 {
		free = min(free, int((m-g.SharesMemMiB)*1000/m))
	}
	return max(free, 0) // The GPU may have been limited to less memory after its shares were placed.
}

func (mi *modelIndex) unallocatedMilli(g *GPU) int64 {
	switch g.Mode {
	case gpu.ModeFree:
		return 1000
	case gpu.ModeMIG:
		return mi.unallocatedMIGMilli(g.Mask)
	case gpu.ModeShared:
		return int64(1000 - g.AllocatedMilli)
	case gpu.ModeWhole: // One task holds all of it.
	}
	return 0
}

// unallocatedMIGMilli returns the thousandths of a GPU's memory units that a layout leaves free.
func (mi *modelIndex) unallocatedMIGMilli(state gpu.Mask) int64 {
	units := mi.geo.Model.MemoryUnits
	return int64((units - bits.OnesCount16(uint16(state))) * 1000 / units)
}

func (mi *modelIndex) layoutBucket(m gpu.Mask) *bucket {
	if mi.byLayout == nil {
		mi.byLayout = make([]*bucket, 1<<mi.geo.Model.MemoryUnits)
	}
	if mi.byLayout[m] == nil {
		mi.byLayout[m] = &bucket{ofGPUs: true}
	}
	return mi.byLayout[m]
}

func (mi *modelIndex) shareIndexOf(sharingKey string) *shareIndex {
	if mi.bySharingKey[sharingKey] == nil {
		mi.bySharingKey[sharingKey] = &shareIndex{buckets: map[int]*bucket{}}
	}
	return mi.bySharingKey[sharingKey]
}

// chargeHost subtracts CPU and memory from a host, or returns them if they are negative. It moves the
// host and its GPUs to the bins of its new cpuLevel. Their buckets stay the same, so it does not need changeHost.
func (c *Cluster) chargeHost(h *Host, cpuMilli, memMiB int64) {
	if cpuMilli == 0 && memMiB == 0 {
		return
	}
	h.generation++
	oldLevel := h.cpuLevel
	h.FreeCPUMilli -= cpuMilli
	h.FreeMemMiB -= memMiB
	h.cpuLevel = cpuLevelOf(h.FreeCPUMilli)
	// A bin keeps upper bounds on its hosts' free CPU and memory, which searches tighten. If one was tightened and
	// the host now gets resources back, that bound must be raised again.
	boundsStillHold := !h.boundLowered || cpuMilli >= 0 && memMiB >= 0
	if !h.schedulable() || h.cpuLevel == oldLevel && boundsStillHold {
		return
	}
	h.boundLowered = false
	c.eachBucket(h, func(b *bucket, i int) {
		if h.cpuLevel == oldLevel {
			b.bins[oldLevel].raiseBound(i, h.total)
			return
		}
		b.remove(oldLevel, i)
		b.insert(h.cpuLevel, i, h.total)
	})
}

// eachBucket visits every bucket that holds a schedulable host or one of its GPUs, with that member.
func (c *Cluster) eachBucket(h *Host, visit func(b *bucket, i int)) {
	p := h.pool
	if len(h.GPUs) == 0 {
		visit(&p.cpuOnly, h.Number)
	}
	for i := range h.groups {
		dg := &h.groups[i]
		free, linked := dg.freeCount(), dg.maxLinked()
		for _, s := range dg.indexes {
			visit(s.buckets[free][linked], h.Number)
		}
	}
	for _, n := range h.GPUs {
		g := c.GPUs[n]
		if !g.schedulable() {
			continue
		}
		mi := p.byModel[g.model]
		switch {
		case g.Mode == gpu.ModeMIG:
			visit(mi.byLayout[g.Mask], n)
		case g.Mode == gpu.ModeShared && len(g.Allocations) < c.MaxSharers:
			visit(mi.bySharingKey[g.SharingKey].buckets[mi.shareableMilli(g)], n)
		}
	}
}
