package placement

import (
	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
)

// findFraction places a fractional GPU. On partitioned and shared GPUs it tries every form of the
// request, and on free GPUs only the model's preferred form.
func (s *search) findFraction() {
	for _, m := range s.p.bySize {
		mi := s.p.byModel[m]
		if s.q.Blocked[m] || len(s.q.Request.Models) > 0 && !serves(mi.geo.Model, s.q.Request) {
			continue
		}
		for i, fit := range s.q.Request.FractionalFits(mi.geo.Model) {
			if fit.Profile >= 0 {
				s.scanPartitioned(mi, fit)
			} else {
				s.scanShared(mi, fit)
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
	var below func(int) bool // The layout does not imply limits such as one media-extension instance.
	if p.Attr != "" {
		below = func(n int) bool { return mi.belowMax(s.c.GPUs[n], p) }
	}
	scan := func(from gpu.Mask) {
		o := s.fractionOption(mi, fit, gpuState{mode: gpu.ModeMIG, mask: from}, 0)
		s.scanBucket(mi.byLayout[from], &o, below)
	}
	if !s.gpuBound {
		mi.eachLayout(fit, func(from gpu.Mask, _ int64) { scan(from) })
		return
	}
	first, least := gpu.Mask(0), int64(0) // Trying the most promising layout first prunes most of the others.
	mi.eachLayout(fit, func(from gpu.Mask, loss int64) {
		if first == 0 || loss < least {
			first, least = from, loss
		}
	})
	if first == 0 {
		return
	}
	scan(first)
	mi.eachLayout(fit, func(from gpu.Mask, loss int64) {
		if from != first && (!s.found || loss <= s.best.loss) {
			scan(from)
		}
	})
}

// eachLayout visits the layouts in use that have room for a profile, with the increase in loss at its
// best start.
func (mi *modelIndex) eachLayout(fit work.Fit, do func(from gpu.Mask, loss int64)) {
	p := &mi.geo.Model.Profiles[fit.Profile]
	for m := mi.layouts.next(0); m >= 0; m = mi.layouts.next(m + 1) {
		if from := gpu.Mask(m); mi.geo.Starts(fit.Profile, from) != 0 {
			do(from, mi.scores.mig[from|p.Mask(mi.scores.bestStart(mi.geo, fit.Profile, from))]-mi.scores.mig[from])
		}
	}
}

// belowMax reports whether a GPU has fewer instances of a profile than the profile allows.
func (mi *modelIndex) belowMax(g *GPU, p *gpu.Profile) bool {
	n := 0
	for i := range g.Held {
		if g.Held[i].Slice.Profile == p.Name {
			n++
		}
	}
	return n < p.Max
}

// scanShared searches the shared GPUs that the tenant may join, by their free thousandths.
func (s *search) scanShared(mi *modelIndex, fit work.Fit) {
	l := mi.byTenant[s.p.sharingKey(s.q.Tenant)]
	if l == nil {
		return
	}
	least := fit.Milli
	if m := mi.geo.Model.MemoryMiB; m > 0 {
		least = max(least, int(fit.Share.MemMiB*1000/m)) // This rounds down like shareableMilli, so fits has the last word.
	}
	fits := func(n int) bool { return mi.hasRoom(s.c.GPUs[n], fit, s.c.MaxSharers) }
	for free := l.freeMilli.next(least); free >= 0; free = l.freeMilli.next(free + 1) {
		o := s.fractionOption(mi, fit, gpuState{mode: gpu.ModeShared, idle: free}, 0)
		s.scanBucket(l.buckets[free], &o, fits)
	}
}

func (mi *modelIndex) hasRoom(g *GPU, fit work.Fit, sharers int) bool {
	return g.Milli+fit.Milli <= 1000 && g.MemMiB+fit.Share.MemMiB <= mi.geo.Model.MemoryMiB && len(g.Held) < sharers
}

// scanFree searches the free GPUs, by how many their host has.
func (s *search) scanFree(mi *modelIndex, fit work.Fit) {
	for free := 1; free < len(mi.hosts.buckets); free++ {
		if mi.hosts.counts[free] == 0 {
			continue
		}
		o := s.fractionOption(mi, fit, gpuState{mode: gpu.ModeFree, idle: 1000}, free)
		for _, b := range mi.hosts.buckets[free] {
			s.scanBucket(b, &o, nil)
		}
	}
}

// fractionOption returns the option of taking a share of a GPU, or of creating a MIG instance at its best
// start. If the GPU is free, free is the number of free GPUs in its host, and otherwise 0.
func (s *search) fractionOption(mi *modelIndex, fit work.Fit, from gpuState, free int) option {
	o := option{model: mi, fit: fit}
	var to gpuState
	if fit.Profile >= 0 {
		o.start = mi.scores.bestStart(mi.geo, fit.Profile, from.mask)
		to = gpuState{mode: gpu.ModeMIG, mask: from.mask | mi.geo.Model.Profiles[fit.Profile].Mask(o.start)}
		o.milli = mi.scores.idle[from.mask] - mi.scores.idle[to.mask]
		o.spare = mi.scores.idle[to.mask]
	} else {
		to = gpuState{mode: gpu.ModeShared, idle: from.idle - fit.Milli}
		o.milli = int64(fit.Milli)
		o.spare = int64(to.idle)
	}
	s.price(&o, free, min(free, 1), from, to)
	return o
}

// bestStart returns the position at which a profile leaves the best layout. The profile must fit.
func (t *scoreTable) bestStart(geo *gpu.Geometry, profile int, from gpu.Mask) int {
	for len(t.starts) <= profile {
		t.starts = append(t.starts, nil)
	}
	if t.starts[profile] == nil {
		t.starts[profile] = make([]int8, len(t.mig)) // start + 1, or 0 if not computed yet
	}
	known := &t.starts[profile][from]
	if *known > 0 {
		return int(*known) - 1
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
	*known = int8(best) + 1
	return best
}

// betterLayout reports whether layout a beats b. It prefers the lower loss, then more room for
// profiles that are not expected, and returns lower on a tie.
func (t *scoreTable) betterLayout(geo *gpu.Geometry, a, b gpu.Mask, lower bool) bool {
	switch {
	case t.mig[a] != t.mig[b]:
		return t.mig[a] < t.mig[b]
	case geo.Room(a) != geo.Room(b):
		return geo.Room(a) > geo.Room(b)
	}
	return lower
}
