package placement

import (
	"cmp"
	"fmt"
	"math/bits"

	"github.com/gpupool/gpupool/internal/core/gpu"
)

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
		cpu, mem := h.CPUMilli+h.reserved.cpu, h.MemMiB+h.reserved.mem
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
		k := c.pools[c.Hosts[g.Host].Pool].byModel[g.model]
		usable[k]++
		switch g.Mode {
		case gpu.ModeFree:
			free[k]++
		case gpu.ModeMIG:
			partitioned[k]++
		case gpu.ModeWhole, gpu.ModeShared:
		}
	}
	knownByShape, usableByShape := map[*hostShape]int{}, map[*hostShape]int{}
	for _, h := range c.Hosts {
		knownByShape[h.shape]++
		if h.usableShape != nil {
			usableByShape[h.usableShape]++
		}
		if usable := h.schedulable(); usable != (h.usableShape != nil) || usable && h.usableShape != c.pools[h.Pool].shapeOf(c, h, false) {
			return fmt.Errorf("host %s is counted under another shape than it has", h.Info.Name)
		}
	}
	for name, p := range c.pools { // map order is irrelevant: any violation will do
		for _, s := range p.byModel {
			if s != nil && s.hostCount != hosts[s] {
				return fmt.Errorf("pool %s has %d hosts with %s, counted %d", name, hosts[s], s.geo.Model.Key, s.hostCount)
			}
			if s != nil && (s.free != free[s] || s.partitioned != partitioned[s] || s.usable != usable[s]) {
				return fmt.Errorf("pool %s has %d free, %d partitioned and %d usable GPUs of %s; the index counts %d, %d and %d",
					name, free[s], partitioned[s], usable[s], s.geo.Model.Key, s.free, s.partitioned, s.usable)
			}
		}
		for _, s := range p.shapes {
			if s.known != knownByShape[s] || s.usable != usableByShape[s] {
				return fmt.Errorf("pool %s has %d hosts of a shape, %d usable; the index counts %d and %d", name, knownByShape[s], usableByShape[s], s.known, s.usable)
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
	for _, h := range g.Held {
		if h.Slice.Mode != g.Mode || h.Slice.GPU != g.Number {
			return fmt.Errorf("a slice of mode %s is on a GPU of mode %s", h.Slice.Mode, g.Mode)
		}
		milli += h.Slice.Milli
		switch h.Slice.Mode {
		case gpu.ModeMIG:
			placed = append(placed, gpu.MIGInstance{Profile: h.Slice.Profile, Start: h.Slice.Start})
			mask |= c.sliceMask(h.Slice)
		case gpu.ModeShared:
			mem += h.Slice.Share.MemMiB
		}
	}
	if violation := geo.LayoutViolation(placed); violation != "" {
		return fmt.Errorf("illegal MIG layout %v: %s", placed, violation)
	}
	switch {
	case mask != g.Mask || milli != g.Milli || mem != g.MemMiB:
		return fmt.Errorf("sums are off: mask %b/%b, milli %d/%d, memory %d/%d", g.Mask, mask, g.Milli, milli, g.MemMiB, mem)
	case (len(g.Held) == 0) != (g.Mode == gpu.ModeFree):
		return fmt.Errorf("mode %s with %d slices", g.Mode, len(g.Held))
	case g.Mode == gpu.ModeWhole && len(g.Held) != 1:
		return fmt.Errorf("%d tasks on a whole GPU", len(g.Held))
	case g.Mode == gpu.ModeShared && (len(g.Held) > c.MaxSharers || g.Milli > 1000 || mem > geo.Model.MemoryMiB):
		return fmt.Errorf("%d tasks share %d thousandths and %d MiB", len(g.Held), g.Milli, mem)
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
	for tenant, l := range mi.byTenant { // map order is irrelevant: any violation will do
		for free, b := range l.buckets { // map order is irrelevant: any violation will do
			want := usable && g.Mode == gpu.ModeShared && tenant == g.SharingKey && len(g.Held) < c.MaxSharers && mi.shareableMilli(g) == free
			if err := c.checkMembership(b, g.Number, want); err != nil {
				return fmt.Errorf("shared by %s with %d left: %w", tenant, free, err)
			}
		}
	}
	return nil
}

func (c *Cluster) checkHostBuckets(h *Host) error {
	schedulable := h.schedulable()
	if h.cpuLevel != cpuLevelOf(h.CPUMilli) {
		return fmt.Errorf("at level %d with %d mCPU", h.cpuLevel, h.CPUMilli)
	}
	if err := c.checkMembership(&c.pools[h.Pool].cpuOnly, h.Number, schedulable && len(h.GPUs) == 0); err != nil {
		return fmt.Errorf("hosts without GPUs: %w", err)
	}
	idle := int64(0)
	usable := make([]int, len(h.groups))
	for _, n := range h.GPUs {
		if g := c.GPUs[n]; c.usable(g) {
			idle += c.pools[h.Pool].byModel[g.model].idleMilli(g)
			usable[g.group]++
		}
	}
	if schedulable && idle != h.idleMilli {
		return fmt.Errorf("%d thousandths idle, counted %d", idle, h.idleMilli)
	}
	for i := range h.groups {
		dg := &h.groups[i]
		if schedulable && dg.usable != usable[i] {
			return fmt.Errorf("%d GPUs are usable, counted %d", usable[i], dg.usable)
		}
		for _, s := range dg.indexes {
			for free, buckets := range s.buckets {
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
	level, found := h.cpuLevel, false
	for used := b.nonEmpty; used != 0; used &= used - 1 {
		l := bits.TrailingZeros32(used)
		s := b.bins[l]
		if s == nil || !s.has(n) { // bucket.check reports a wrong bit.
			continue
		}
		found = l == level
		if !found || !want {
			return fmt.Errorf("%d is in bin %d", n, l)
		}
		minBound := h.total
		if h.boundLowered {
			minBound = h.available()
		}
		if !s.wordBound[n>>6].covers(minBound) || !s.blockBound[n>>12].covers(s.wordBound[n>>6]) {
			return fmt.Errorf("the bound of bin %d is too low for member %d", l, n)
		}
	}
	if want && !found {
		return fmt.Errorf("%d is missing from bin %d", n, level)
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
			for _, l := range mi.byTenant { // map order is irrelevant: any violation will do
				for free, b := range l.buckets { // map order is irrelevant: any violation will do
					buckets = append(buckets, b)
					if l.freeMilli.has(free) != (b.size > 0) {
						return fmt.Errorf("%d GPUs with %d to share, the share index says %v", b.size, free, l.freeMilli.has(free))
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
	for l, s := range b.bins {
		if s == nil {
			s = &cpuBin{}
		}
		n += s.len()
		if (s.len() > 0) != (b.nonEmpty&(1<<l) != 0) {
			return fmt.Errorf("bin %d has %d members, its bit says otherwise", l, s.len())
		}
	}
	if n != b.size {
		return fmt.Errorf("a bucket has %d members, counted %d", n, b.size)
	}
	return nil
}

// checkHostIndexes verifies the counters of the host indexes and topology domains.
func (c *Cluster) checkHostIndexes() error {
	hosts, free := map[*hostIndex]map[int]int{}, map[*hostIndex]int{}
	for _, h := range c.Hosts {
		for i := range h.groups {
			dg := &h.groups[i]
			for _, s := range dg.indexes {
				if hosts[s] == nil {
					hosts[s] = map[int]int{}
				}
				if h.schedulable() {
					hosts[s][dg.freeCount()]++
					free[s] += dg.freeCount()
				}
			}
		}
	}
	for s, counts := range hosts { // map order is irrelevant: any violation will do
		for _, buckets := range s.buckets {
			for _, b := range buckets {
				if err := b.check(); err != nil {
					return err
				}
			}
		}
		for n, have := range s.counts {
			if have != counts[n] {
				return fmt.Errorf("%d hosts with %d free GPUs, counted %d", counts[n], n, have)
			}
		}
		if g := s.domain; g != nil && (g.free != free[s] || !g.parent.freeCounts.has(g.free) || !g.parent.byFree[g.free].has(g.number)) {
			return fmt.Errorf("a topology domain has %d free GPUs, counted %d", free[s], g.free)
		}
	}
	return nil
}
