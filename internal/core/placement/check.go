package placement

import (
	"cmp"
	"fmt"
	"math/bits"

	"github.com/gpupool/gpupool/internal/core/gpu"
)

// This file verifies the search index (index.go). The index groups hosts or GPUs that are in the same state into
// buckets, and divides each bucket into bins by free CPU. It also counts hosts by shape, which is their CPU, memory and
// GPUs. In error messages, "counted" introduces the stored counter that disagrees with the recomputed value.

// Check recomputes the index and all counters by brute force, and returns the first violated
// invariant. It visits everything, so it is meant for tests and fault simulation.
func (c *Cluster) Check() error {
	for _, g := range c.GPUs {
		if g.Removed() {
			continue
		}
		if err := c.checkGPU(g); err != nil {
			return fmt.Errorf("GPU %d: %w", g.Number, err)
		}
	}
	for _, h := range c.Hosts {
		cpu, mem := h.FreeCPUMilli+h.reserved.cpu, h.FreeMemMiB+h.reserved.mem
		if cpu > h.Info.CPUMilli || mem > h.Info.MemMiB || h.reserved.cpu < 0 || h.reserved.mem < 0 {
			return fmt.Errorf("host %s has %d mCPU and %d MiB free of %d and %d", h.Info.Name, cpu, mem, h.Info.CPUMilli, h.Info.MemMiB)
		}
		if err := c.checkHostBuckets(h); err != nil {
			return fmt.Errorf("host %s: %w", h.Info.Name, err)
		}
	}
	return cmp.Or(c.checkBuckets(), c.checkHostIndexes(), c.checkSums())
}

// checkSums verifies the counters of the model indexes and the host shapes.
func (c *Cluster) checkSums() error {
	free, partitioned := map[*modelIndex]int{}, map[*modelIndex]int{}
	usable, hosts := map[*modelIndex]int{}, map[*modelIndex]int{}
	for _, h := range c.Hosts {
		for i := range h.groups {
			hosts[c.pools[h.Pool].byModel[h.groups[i].model]]++
		}
	}
	for _, g := range c.GPUs {
		if !c.usable(g) {
			continue
		}
		mi := c.pools[c.Hosts[g.Host].Pool].byModel[g.model]
		usable[mi]++
		switch g.Mode {
		case gpu.ModeFree:
			free[mi]++
		case gpu.ModeMIG:
			partitioned[mi]++
		}
	}

	// Recount the hosts of each shape: all of them, and those that are schedulable.
	hostsByShape, usableByShape := map[*hostShape]int{}, map[*hostShape]int{}
	for _, h := range c.Hosts {
		hostsByShape[h.shape]++
		if h.usableShape != nil {
			usableByShape[h.usableShape]++
		}
		// Exactly the schedulable hosts have a usableShape, and it omits GPUs that are out of service.
		schedulable := h.schedulable()
		if schedulable != (h.usableShape != nil) ||
			schedulable && h.usableShape != c.pools[h.Pool].ensureShape(c, h, false /* includeOutOfService */) {
			return fmt.Errorf("host %s is indexed under the wrong shape", h.Info.Name)
		}
	}

	// Compare the recounts with the stored counters.
	for name, p := range c.pools { // map order is irrelevant: any violation will do
		for _, mi := range p.byModel {
			if mi != nil && mi.hostCount != hosts[mi] {
				return fmt.Errorf("pool %s has %d hosts with %s, counted %d", name, hosts[mi], mi.geo.Model.Key, mi.hostCount)
			}
			if mi != nil && (mi.free != free[mi] || mi.partitioned != partitioned[mi] || mi.usable != usable[mi]) {
				return fmt.Errorf("pool %s has %d free, %d partitioned and %d usable GPUs of %s; the index counts %d, %d and %d",
					name, free[mi], partitioned[mi], usable[mi], mi.geo.Model.Key, mi.free, mi.partitioned, mi.usable)
			}
		}
		for _, s := range p.shapes {
			if s.hostCount != hostsByShape[s] || s.usableHostCount != usableByShape[s] {
				return fmt.Errorf("pool %s has %d hosts of a shape, %d usable; the index counts %d and %d",
					name, hostsByShape[s], usableByShape[s], s.hostCount, s.usableHostCount)
			}
		}
	}
	return nil
}

func (c *Cluster) checkGPU(g *GPU) error {
	geo := c.models[g.baseModel]
	var placed []gpu.MIGInstance
	var mask gpu.Mask
	milli, mem := 0, int64(0)
	for _, alloc := range g.Allocations {
		if alloc.Slice.Mode != g.Mode || alloc.Slice.GPU != g.Number {
			return fmt.Errorf("a slice of mode %s is on a GPU of mode %s", alloc.Slice.Mode, g.Mode)
		}
		milli += alloc.Slice.Milli
		switch alloc.Slice.Mode {
		case gpu.ModeMIG:
			placed = append(placed, gpu.MIGInstance{Profile: alloc.Slice.Profile, Start: alloc.Slice.Start})
			mask |= c.sliceMask(alloc.Slice)
		case gpu.ModeShared:
			mem += alloc.Slice.Share.MemMiB
		}
	}
	if violation := geo.LayoutViolation(placed); violation != "" {
		return fmt.Errorf("illegal MIG layout %v: %s", placed, violation)
	}
	switch {
	case mask != g.Mask || milli != g.AllocatedMilli || mem != g.SharesMemMiB:
		return fmt.Errorf("cached sums are wrong: mask %b/%b, milli %d/%d, memory %d/%d",
			g.Mask, mask, g.AllocatedMilli, milli, g.SharesMemMiB, mem)
	case g.IsUnallocated() != (g.Mode == gpu.ModeFree):
		return fmt.Errorf("mode %s with %d slices", g.Mode, len(g.Allocations))
	case g.Mode == gpu.ModeWhole && len(g.Allocations) != 1:
		return fmt.Errorf("%d tasks on a whole GPU", len(g.Allocations))
	case g.Mode == gpu.ModeShared && (len(g.Allocations) > c.MaxSharers || g.AllocatedMilli > 1000 || mem > geo.Model.MemoryMiB):
		return fmt.Errorf("%d tasks share %d thousandths and %d MiB", len(g.Allocations), g.AllocatedMilli, mem)
	}
	return c.checkGPUIndex(g)
}

// checkGPUIndex verifies that a GPU is in the bucket of its state, and in no other.
func (c *Cluster) checkGPUIndex(g *GPU) error {
	h := c.Hosts[g.Host]
	mi := c.pools[h.Pool].byModel[g.model]
	usable := c.usable(g)
	if free := h.groups[g.group].freeMask&(1<<g.slot) != 0; free != (usable && g.Mode == gpu.ModeFree) {
		return fmt.Errorf("free bit is %v", free)
	}
	for mask, b := range mi.byLayout {
		if err := c.checkMembership(b, g.Number, usable && g.Mode == gpu.ModeMIG && gpu.Mask(mask) == g.Mask); err != nil {
			return fmt.Errorf("state %b: %w", mask, err)
		}
	}
	for sharingKey, shares := range mi.bySharingKey { // map order is irrelevant: any violation will do
		for free, b := range shares.buckets { // map order is irrelevant: any violation will do
			want := usable &&
				g.Mode == gpu.ModeShared &&
				sharingKey == g.SharingKey &&
				len(g.Allocations) < c.MaxSharers &&
				mi.shareableMilli(g) == free
			if err := c.checkMembership(b, g.Number, want); err != nil {
				return fmt.Errorf("shared by %s with %d left: %w", sharingKey, free, err)
			}
		}
	}
	return nil
}

// checkHostBuckets verifies a host's cached counters, and that the host is in the right buckets. Each of its device
// groups (its GPUs of one model) is indexed by two counts: free, the free GPUs, and linked, the largest number of free
// GPUs in one NVLink domain.
func (c *Cluster) checkHostBuckets(h *Host) error {
	schedulable := h.schedulable()
	if h.cpuLevel != cpuLevelOf(h.FreeCPUMilli) {
		return fmt.Errorf("at level %d with %d mCPU", h.cpuLevel, h.FreeCPUMilli)
	}
	if err := c.checkMembership(&c.pools[h.Pool].cpuOnly, h.Number, schedulable && len(h.GPUs) == 0); err != nil {
		return fmt.Errorf("hosts without GPUs: %w", err)
	}
	unallocatedMilli := int64(0)
	usable := make([]int, len(h.groups))
	for _, n := range h.GPUs {
		if g := c.GPUs[n]; c.usable(g) {
			unallocatedMilli += c.pools[h.Pool].byModel[g.model].unallocatedMilli(g)
			usable[g.group]++
		}
	}
	if schedulable && unallocatedMilli != h.unallocatedMilli {
		return fmt.Errorf("%d thousandths idle, counted %d", unallocatedMilli, h.unallocatedMilli)
	}
	for i := range h.groups {
		dg := &h.groups[i]
		if schedulable && dg.usable != usable[i] {
			return fmt.Errorf("%d GPUs are usable, counted %d", usable[i], dg.usable)
		}
		for _, index := range dg.indexes {
			for free, buckets := range index.buckets {
				for linked, b := range buckets {
					if err := c.checkMembership(b, h.Number, schedulable && dg.freeCount() == free && dg.maxLinked() == linked); err != nil {
						return fmt.Errorf("bucket of %d free GPUs, %d linked: %w", free, linked, err)
					}
				}
			}
		}
	}
	return nil
}

// checkMembership verifies that a host or GPU is in a bucket exactly if want is set. It must be in the
// bin of its host's free CPU, whose bounds must cover the host.
func (c *Cluster) checkMembership(b *bucket, n int, want bool) error {
	if b == nil {
		if want {
			return fmt.Errorf("the bucket is missing")
		}
		return nil
	}
	h := c.hostOf(n, b.ofGPUs)
	wantLevel := h.cpuLevel
	found := false
	for used := b.nonEmpty; used != 0; used &= used - 1 { // Visit each bin that has members.
		level := bits.TrailingZeros32(used)
		bin := b.bins[level]
		if bin == nil || !bin.has(n) { // A nil bin means that nonEmpty is wrong, which bucket.check reports.
			continue
		}
		found = level == wantLevel
		if !found || !want {
			return fmt.Errorf("%d is in bin %d", n, level)
		}
		// A bin keeps upper bounds on free CPU and memory for each word of 64 members, and each block of 64 words.
		// They cover the host's total, unless a search has lowered them to what is free.
		minBound := h.total
		if h.boundLowered {
			minBound = h.available()
		}
		if !bin.wordBound[n>>6].covers(minBound) || !bin.blockBound[n>>12].covers(bin.wordBound[n>>6]) {
			return fmt.Errorf("the bound of bin %d is too low for member %d", level, n)
		}
	}
	if want && !found {
		return fmt.Errorf("%d is missing from bin %d", n, wantLevel)
	}
	return nil
}

// checkBuckets verifies the counters of the buckets outside host indexes.
func (c *Cluster) checkBuckets() error {
	for _, p := range c.pools { // map order is irrelevant: any violation will do
		buckets := []*bucket{&p.cpuOnly}
		for _, mi := range p.byModel {
			if mi == nil {
				continue
			}
			buckets = append(buckets, mi.byLayout...)
			for _, shares := range mi.bySharingKey { // map order is irrelevant: any violation will do
				for free, b := range shares.buckets { // map order is irrelevant: any violation will do
					buckets = append(buckets, b)
					if shares.freeMilli.has(free) != (b.size > 0) {
						return fmt.Errorf("%d GPUs have %d thousandths free, but the share index has %v",
							b.size, free, shares.freeMilli.has(free))
					}
				}
			}
		}
		for _, b := range buckets {
			if err := b.check(); err != nil {
				return err
			}
		}
	}
	return nil
}

func (b *bucket) check() error {
	if b == nil {
		return nil
	}
	n := 0
	for level, bin := range b.bins {
		if bin == nil {
			bin = &cpuBin{}
		}
		n += bin.len()
		if (bin.len() > 0) != (b.nonEmpty&(1<<level) != 0) {
			return fmt.Errorf("bin %d has %d members, which contradicts its occupancy bit", level, bin.len())
		}
	}
	if n != b.size {
		return fmt.Errorf("a bucket has %d members, counted %d", n, b.size)
	}
	return nil
}

// checkHostIndexes verifies the counters of the host indexes and topology domains.
func (c *Cluster) checkHostIndexes() error {
	hosts := map[*hostIndex]map[int]int{} // hosts[index][n] counts the schedulable hosts with n free GPUs
	free := map[*hostIndex]int{}          // the total of those free GPUs
	for _, h := range c.Hosts {
		for i := range h.groups {
			dg := &h.groups[i]
			for _, index := range dg.indexes {
				if hosts[index] == nil {
					hosts[index] = map[int]int{}
				}
				if h.schedulable() {
					hosts[index][dg.freeCount()]++
					free[index] += dg.freeCount()
				}
			}
		}
	}
	for index, counts := range hosts { // map order is irrelevant: any violation will do
		for _, buckets := range index.buckets {
			for _, b := range buckets {
				if err := b.check(); err != nil {
					return err
				}
			}
		}
		for n, have := range index.counts {
			if have != counts[n] {
				return fmt.Errorf("%d hosts with %d free GPUs, counted %d", counts[n], n, have)
			}
		}
		// A topology domain must have the right number of free GPUs, and its parent must list it under that number.
		domain := index.domain
		if domain != nil && (domain.free != free[index] ||
			!domain.parent.freeCounts.has(domain.free) || !domain.parent.byFree[domain.free].has(domain.number)) {
			return fmt.Errorf("a topology domain has %d free GPUs, counted %d", free[index], domain.free)
		}
	}
	return nil
}
