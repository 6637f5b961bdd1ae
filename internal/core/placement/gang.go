package placement

import (
	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
)

// findGang places all members or none. Members with whole GPUs get one model, in the narrowest
// topology domain that holds them all and on the fewest hosts. Fractional members may get different
// models, and each follows the previous one onto its host while that has room.
func (c *Cluster) findGang(p *poolIndex, q Query) []work.Part {
	t := c.Try()
	defer t.Undo()
	one, n := q, q.Request.Count()
	one.Request.Members = 0
	if q.Request.GPUs == 0 {
		return c.gangOfFractions(t, p, one, n)
	}
	for _, m := range p.bySize {
		mi := p.byModel[m]
		if !q.allows(m, mi.geo) || mi.hosts.maxMembers(one.Request.GPUs) < n {
			continue
		}
		var parts []work.Part
		try := func(in *hostIndex) bool {
			parts = c.gangOfWholeGPUs(t, p, mi, in, one, n)
			return parts != nil
		}
		if p.tryDomains(m, n, one.Request.GPUs, try) || try(&mi.hosts) {
			return parts
		}
	}
	return nil
}

// gangOfWholeGPUs places n members on the hosts of an index. Each step takes the host that holds the
// most of the remaining members, and among those the best-scoring one.
func (c *Cluster) gangOfWholeGPUs(t *Trial, p *poolIndex, mi *modelIndex, in *hostIndex, q Query, n int) []work.Part {
	mark := t.Mark()
	parts := make([]work.Part, 0, n)
	r := q.Request
	together := n // Members for one host. It never grows, because hosts only get fuller.
	for len(parts) < n {
		together = min(together, n-len(parts), in.maxFree()/r.GPUs)
		host := -1
		for ; together > 0; together-- {
			block := q
			block.Request.GPUs = r.GPUs * together
			block.Request.CPUMilli = r.CPUMilli * int64(together)
			block.Request.MemMiB = r.MemMiB * int64(together)
			s := c.newSearch(p, block)
			s.scanWhole(mi, in, block.Request.GPUs, true)
			if !s.found {
				s.scanWhole(mi, in, block.Request.GPUs, false)
			}
			if s.found {
				host = s.best.host
				break
			}
		}
		if host < 0 {
			t.UndoTo(mark)
			return nil
		}
		for range together {
			part := work.Part{Host: host, CPUMilli: r.CPUMilli, MemMiB: r.MemMiB, Slices: c.Hosts[host].groupOf(mi).pickFree(r.GPUs)}
			t.Take(Holder{Owner: work.Owner{Member: len(parts)}, Tenant: q.Tenant}, part)
			parts = append(parts, part)
		}
	}
	return parts
}

// gangOfFractions places n members without whole GPUs, one after another.
func (c *Cluster) gangOfFractions(t *Trial, p *poolIndex, q Query, n int) []work.Part {
	parts := make([]work.Part, 0, n)
	for i := range n {
		var part work.Part
		ok := false
		if i > 0 {
			part, ok = c.findOnHost(p, q, c.Hosts[parts[i-1].Host])
		}
		if !ok {
			part, ok = c.findOne(p, q)
		}
		if !ok {
			return nil
		}
		t.Take(Holder{Owner: work.Owner{Member: i}, Tenant: q.Tenant}, part)
		parts = append(parts, part)
	}
	return parts
}

// findOnHost places one member on the given host.
func (c *Cluster) findOnHost(p *poolIndex, q Query, h *Host) (work.Part, bool) {
	s := c.newSearch(p, q)
	if !c.AllowsHost(&q.Request, h) || s.need != (resources{}) && !h.available().covers(s.need) { // An overcommitted host still takes a request for no CPU and memory.
		return work.Part{}, false
	}
	if q.Request.HostOnly() {
		return work.Part{Host: h.Number, CPUMilli: s.need.cpu, MemMiB: s.need.mem}, q.leavesEnough(h)
	}
	for i := range h.groups {
		dg := &h.groups[i]
		mi := p.byModel[dg.model]
		if !q.allows(dg.model, mi.geo) {
			continue
		}
		if n := q.Request.GPUs; n > 0 {
			if dg.freeCount() >= n {
				return work.Part{Host: h.Number, CPUMilli: s.need.cpu, MemMiB: s.need.mem, Slices: dg.pickFree(n)}, true
			}
			continue
		}
		for k, fit := range q.Request.FractionalFits(mi.geo.Model) {
			for _, n := range dg.gpus {
				if o, ok := s.optionOnGPU(mi, c.GPUs[n], fit, k == 0, dg); ok {
					s.consider(&o, n, true)
				}
			}
		}
	}
	return s.result()
}

// optionOnGPU returns the option of placing a fraction on one GPU, if it fits there. A free GPU takes
// only the preferred form.
func (s *search) optionOnGPU(mi *modelIndex, g *GPU, fit work.Fit, preferred bool, dg *deviceGroup) (option, bool) {
	if !s.c.usable(g) {
		return option{}, false
	}
	from, free := stateOf(g), 0
	switch {
	case g.Mode == gpu.ModeFree && preferred:
		free = dg.freeCount()
	case g.Mode == gpu.ModeMIG && fit.Profile >= 0 && mi.geo.Starts(fit.Profile, g.Mask) != 0 &&
		mi.belowMax(g, &mi.geo.Model.Profiles[fit.Profile]):
	case g.Mode == gpu.ModeShared && fit.Profile < 0 && g.Tenant == s.p.sharingKey(s.q.Tenant) && mi.hasRoom(g, fit, s.c.MaxSharers):
	default:
		return option{}, false
	}
	return s.fractionOption(mi, fit, from, free), true
}

// spreadGang moves members that share a host to unused hosts with room, if the request asks for that.
// It starts at the first member's host, because the hosts after it are likely in the same rack.
func (c *Cluster) spreadGang(p *poolIndex, q Query, parts []work.Part) []work.Part {
	if !q.Request.Spread || parts == nil || q.Request.IsFractional() {
		return parts
	}
	used := map[int]bool{}
	var crowded []int
	for i, part := range parts {
		if used[part.Host] {
			crowded = append(crowded, i)
		}
		used[part.Host] = true
	}
	if q.Request.GPUs > 0 { // Members of one gang get one model.
		sameModel, first := ModelSet{}, c.GPUs[parts[0].Slices[0].GPU]
		for m := range p.byModel {
			sameModel[m] = m != first.model
		}
		q.Blocked = sameModel
	}
	for i := 0; i < len(c.Hosts) && len(crowded) > 0; i++ {
		h := c.Hosts[(parts[0].Host+i)%len(c.Hosts)]
		if used[h.Number] || h.pool != p || !h.schedulable() {
			continue
		}
		if part, ok := c.findOnHost(p, q, h); ok {
			parts[crowded[0]], crowded = part, crowded[1:]
		}
	}
	return parts
}
