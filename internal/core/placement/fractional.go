package placement

import (
	"slices"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
)

// This file searches for the best place for a fractional GPU request. GPUs in the same state are indexed in one bucket,
// so the search builds one option (a possible allocation) for each bucket, and scanBucket tries it on the bucket's
// members. The best option adds the least loss, which is the idle GPU capacity that expected requests cannot use.
//
// A MIG layout is a bit mask of a GPU's occupied memory units, and an instance's start is its first unit. For example,
// a 2-unit instance at start 2 turns the layout 0b0001 into 0b1101. "Milli" amounts are thousandths of a GPU.

// findFraction places a fractional GPU. A fraction can take two forms (work.Fit): a MIG instance, or a share if Profile
// is negative. On partitioned and shared GPUs it tries every form, and on free GPUs only the preferred form, which
// FractionalFits lists first.
func (s *search) findFraction() {
	for _, m := range s.pool.modelsByMemory { // the pool's GPU models, smallest memory first
		mi := s.pool.byModel[m]
		if s.query.BlockedModels[m] || len(s.query.Request.Models) > 0 && !serves(mi.geo.Model, s.query.Request) {
			continue
		}
		for i, fit := range s.query.Request.FractionalFits(mi.geo.Model) {
			if fit.Profile >= 0 { // a MIG instance
				s.scanPartitioned(mi, fit)
			} else {
				s.scanShared(mi, fit, s.pool.sharingKey(s.query.Tenant))
				s.scanShared(mi, fit, household)
			}
			if i == 0 && mi.free > 0 {
				s.scanFree(mi, fit)
			}
		}
	}
}

// scanPartitioned searches the GPUs that already have MIG instances, layout by layout.
func (s *search) scanPartitioned(mi *modelIndex, fit work.Fit) {
	if mi.partitioned == 0 {
		return
	}
	p := &mi.geo.Model.Profiles[fit.Profile]
	// A variant profile has its own limit, such as one 1g.10gb+me (media extensions) per GPU. A layout does not show
	// which profiles it holds, so the limit is checked for each GPU.
	var belowLimit func(int) bool
	if p.Variant != "" {
		belowLimit = func(n int) bool { return mi.belowInstanceLimit(s.cluster.GPUs[n], p) }
	}
	scan := func(from gpu.Mask) {
		o := s.fractionOption(mi, fit, gpuState{mode: gpu.ModeMIG, mask: from}, 0 /* hostFreeGPUs */)
		s.scanBucket(mi.byLayout[from], &o, belowLimit)
	}
	if !s.gpuBound { // Host CPU and memory affect the score too, so no layout can be ruled out in advance.
		mi.eachLayout(fit, func(from gpu.Mask, _ int64) { scan(from) })
		return
	}

	// Trying the most promising layout first prunes most of the others.
	bestLayout, bestLoss := gpu.Mask(0), int64(0) // A partitioned GPU's mask is never 0, so 0 means none yet.
	mi.eachLayout(fit, func(from gpu.Mask, loss int64) {
		if bestLayout == 0 || loss < bestLoss {
			bestLayout, bestLoss = from, loss
		}
	})
	if bestLayout == 0 {
		return
	}
	scan(bestLayout)
	mi.eachLayout(fit, func(from gpu.Mask, loss int64) {
		if from != bestLayout && (!s.found || loss <= s.best.loss) {
			scan(from)
		}
	})
}

// eachLayout visits the layouts in use that have room for a profile, with the increase in loss at its
// best start.
func (mi *modelIndex) eachLayout(fit work.Fit, visit func(from gpu.Mask, loss int64)) {
	p := &mi.geo.Model.Profiles[fit.Profile]
	for m := mi.layouts.next(0); m >= 0; m = mi.layouts.next(m + 1) {
		if from := gpu.Mask(m); mi.geo.FreeStartsMask(fit.Profile, from) != 0 {
			to := from | p.Mask(mi.scores.bestStart(mi.geo, fit.Profile, from))
			visit(from, mi.scores.migLoss[to]-mi.scores.migLoss[from])
		}
	}
}

// belowInstanceLimit reports whether a GPU has fewer instances of a profile than the profile allows.
func (mi *modelIndex) belowInstanceLimit(g *GPU, p *gpu.Profile) bool {
	n := 0
	for i := range g.Allocations {
		if g.Allocations[i].Slice.Profile == p.Name {
			n++
		}
	}
	return n < p.MaxPerGPU
}

// scanShared searches the shared GPUs of one sharing key, by their free capacity.
func (s *search) scanShared(mi *modelIndex, fit work.Fit, key string) {
	shares := mi.bySharingKey[key]
	if shares == nil {
		return
	}
	minFree := fit.Milli
	if m := mi.geo.Model.MemoryMiB; m > 0 {
		minFree = max(minFree, int(fit.Share.MemMiB*1000/m)) // Rounds down like shareableMilli; fits does the exact check.
	}
	fits := func(n int) bool {
		g := s.cluster.GPUs[n]
		return mi.shareFits(g, fit, s.cluster.MaxSharers) && (key != household || s.cluster.CanShare(g, &s.query))
	}
	for freeMilli := shares.freeMilli.next(minFree); freeMilli >= 0; freeMilli = shares.freeMilli.next(freeMilli + 1) {
		o := s.fractionOption(mi, fit, gpuState{mode: gpu.ModeShared, unallocatedMilli: freeMilli}, 0 /* hostFreeGPUs */)
		s.scanBucket(shares.buckets[freeMilli], &o, fits)
	}
}

// MayHaveRoom is false only if no search would put a member of a query on a GPU, because of what that GPU holds.
func (c *Cluster) MayHaveRoom(n int, q *Query) bool {
	switch g := c.GPUs[n]; {
	case g.Removed():
		return false
	case g.IsUnallocated():
		return true
	case !q.Request.IsFractional():
		return false
	case g.Mode != gpu.ModeShared:
		return true
	case !c.CanShare(g, q):
		return false
	default:
		mi := c.Hosts[g.Host].pool.byModel[c.ModelOf(n)]
		return slices.ContainsFunc(q.Request.FractionalFits(mi.geo.Model), func(fit work.Fit) bool {
			return fit.Profile < 0 && mi.shareFits(g, fit, c.MaxSharers)
		})
	}
}

func (mi *modelIndex) shareFits(g *GPU, fit work.Fit, maxSharers int) bool {
	return g.AllocatedMilli+fit.Milli <= 1000 &&
		g.SharesMemMiB+fit.Share.MemMiB <= mi.geo.Model.MemoryMiB &&
		len(g.Allocations) < maxSharers
}

// scanFree searches the free GPUs, by how many their host has.
func (s *search) scanFree(mi *modelIndex, fit work.Fit) {
	for free := 1; free < len(mi.hosts.buckets); free++ {
		if mi.hosts.counts[free] == 0 {
			continue
		}
		o := s.fractionOption(mi, fit, gpuState{mode: gpu.ModeFree, unallocatedMilli: 1000}, free)
		for _, b := range mi.hosts.buckets[free] {
			s.scanBucket(b, &o, nil)
		}
	}
}

// fractionOption returns the option of taking a share of a GPU, or of creating a MIG instance at its best
// start. If the GPU is free, hostFreeGPUs is the number of free GPUs in its host, and otherwise 0.
func (s *search) fractionOption(mi *modelIndex, fit work.Fit, from gpuState, hostFreeGPUs int) option {
	o := option{model: mi, fit: fit}
	var to gpuState
	if fit.Profile >= 0 {
		o.start = mi.scores.bestStart(mi.geo, fit.Profile, from.mask)
		to = gpuState{mode: gpu.ModeMIG, mask: from.mask | mi.geo.Model.Profiles[fit.Profile].Mask(o.start)}
		o.milli = mi.scores.migUnallocatedMilli[from.mask] - mi.scores.migUnallocatedMilli[to.mask]
		o.spare = mi.scores.migUnallocatedMilli[to.mask]
	} else {
		to = gpuState{mode: gpu.ModeShared, unallocatedMilli: from.unallocatedMilli - fit.Milli}
		o.milli = int64(fit.Milli)
		o.spare = int64(to.unallocatedMilli)
	}
	freeGPUsTaken := min(hostFreeGPUs, 1)
	s.computeLoss(&o, hostFreeGPUs, freeGPUsTaken, from, to)
	return o
}

// bestStart returns the position at which a profile leaves the best layout. The profile must fit.
func (t *scoreTable) bestStart(geo *gpu.Geometry, profile int, from gpu.Mask) int {
	for len(t.starts) <= profile {
		t.starts = append(t.starts, nil)
	}
	if t.starts[profile] == nil {
		t.starts[profile] = make([]int8, len(t.migLoss)) // start + 1, or 0 if not computed yet
	}
	cached := &t.starts[profile][from]
	if *cached > 0 {
		return int(*cached) - 1
	}
	p := &geo.Model.Profiles[profile]
	best := -1
	for _, start := range p.Starts {
		if from&p.Mask(start) != 0 {
			continue
		}
		if best < 0 || t.betterLayout(geo, from|p.Mask(start), from|p.Mask(best), start < best) {
			best = start
		}
	}
	*cached = int8(best) + 1
	return best
}

// betterLayout reports whether layout a is better than b. It prefers the lower fragmentation loss, then more remaining
// placements for profiles outside the expected demand. On a tie it returns tieBreak.
func (t *scoreTable) betterLayout(geo *gpu.Geometry, a, b gpu.Mask, tieBreak bool) bool {
	switch {
	case t.migLoss[a] != t.migLoss[b]:
		return t.migLoss[a] < t.migLoss[b]
	case geo.FreeScore(a) != geo.FreeScore(b):
		return geo.FreeScore(a) > geo.FreeScore(b)
	}
	return tieBreak
}
