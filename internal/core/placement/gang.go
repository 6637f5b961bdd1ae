package placement

import (
	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
)

// findGang places all members or none. Members with whole GPUs all use the same model, in the narrowest topology domain
// that holds them and on the fewest hosts. Fractional members may use different models, and each is placed on the
// previous member's host if it fits there.
func (c *Cluster) findGang(p *poolIndex, q Query) []work.Part {
	t := c.Try() // Members are allocated tentatively, so that each search sees the earlier members.
	defer t.Undo()
	memberQuery := q
	n := q.Request.MemberCount()
	memberQuery.Request.Members = 0
	if q.Request.GPUs == 0 {
		return c.gangOfFractions(t, p, memberQuery, n)
	}
	for _, m := range p.modelsByMemory {
		mi := p.byModel[m]
		if !q.allows(m, mi.geo) || mi.hosts.maxMembers(memberQuery.Request.GPUs) < n {
			continue
		}
		var parts []work.Part
		try := func(index *hostIndex) bool {
			parts = c.gangOfWholeGPUs(t, p, mi, index, memberQuery, n)
			return parts != nil
		}
		if p.tryDomains(m, n, memberQuery.Request.GPUs, try) || try(&mi.hosts) {
			return parts
		}
	}
	return nil
}

// gangOfWholeGPUs places n members on the hosts of an index. Each step takes the host that holds the
// most of the remaining members, and among those the best-scoring one.
func (c *Cluster) gangOfWholeGPUs(t *Trial, p *poolIndex, mi *modelIndex, index *hostIndex, q Query, n int) []work.Part {
	mark := t.Mark()
	parts := make([]work.Part, 0, n)
	r := q.Request
	membersPerHost := n // Never grows, because hosts only get fuller.
	for len(parts) < n {
		membersPerHost = min(membersPerHost, n-len(parts), index.maxFree()/r.GPUs)
		host := -1
		for ; membersPerHost > 0; membersPerHost-- {
			// Search for one host with the combined resources of that many members.
			hostQuery := q
			hostQuery.Request.GPUs = r.GPUs * membersPerHost
			hostQuery.Request.CPUMilli = r.CPUMilli * int64(membersPerHost)
			hostQuery.Request.MemMiB = r.MemMiB * int64(membersPerHost)
			s := c.newSearch(p, hostQuery)
			s.scanWhole(mi, index, hostQuery.Request.GPUs, true /* sameNVLinkDomain */)
			if !s.found {
				s.scanWhole(mi, index, hostQuery.Request.GPUs, false /* sameNVLinkDomain */)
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
		for range membersPerHost {
			part := work.Part{Host: host, CPUMilli: r.CPUMilli, MemMiB: r.MemMiB, Slices: c.Hosts[host].groupOf(mi).pickFree(r.GPUs)}
			t.Take(q.Holder(len(parts)), part)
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
		t.Take(q.Holder(i), part)
		parts = append(parts, part)
	}
	return parts
}

// findOnHost places one member on the given host.
func (c *Cluster) findOnHost(p *poolIndex, q Query, h *Host) (work.Part, bool) {
	s := c.newSearch(p, q)
	needsCPUOrMemory := s.need != resources{} // A request that needs neither fits even an overcommitted host.
	if !c.AllowsHost(&q.Request, h) || needsCPUOrMemory && !h.available().covers(s.need) {
		return work.Part{}, false
	}
	part := work.Part{Host: h.Number, CPUMilli: s.need.cpu, MemMiB: s.need.mem}
	if q.Request.NeedsNoGPU() {
		return part, q.leavesHostHeadroom(h)
	}
	for i := range h.groups {
		dg := &h.groups[i]
		mi := p.byModel[dg.model]
		if !q.allows(dg.model, mi.geo) {
			continue
		}
		if n := q.Request.GPUs; n > 0 {
			if dg.freeCount() >= n {
				part.Slices = dg.pickFree(n)
				return part, true
			}
			continue
		}
		for k, fit := range q.Request.FractionalFits(mi.geo.Model) {
			preferred := k == 0
			for _, gpuNumber := range dg.gpus {
				if o, ok := s.optionOnGPU(mi, c.GPUs[gpuNumber], fit, preferred, dg); ok {
					s.consider(&o, gpuNumber, true /* isGPU */)
				}
			}
		}
	}
	return s.result()
}

// optionOnGPU returns the option of placing a fraction on one GPU, if it fits there. A free GPU is used only if fit is
// the request's preferred form (MIG instance or share). fit.Profile is the index of a MIG profile, or negative for a
// share.
func (s *search) optionOnGPU(mi *modelIndex, g *GPU, fit work.Fit, preferred bool, dg *deviceGroup) (option, bool) {
	if !s.cluster.usable(g) {
		return option{}, false
	}
	from := stateOf(g)
	free := 0 // the host's free GPUs, if this GPU is one of them
	switch {
	case g.Mode == gpu.ModeFree && preferred:
		free = dg.freeCount()
	case g.Mode == gpu.ModeMIG && fit.Profile >= 0 && mi.geo.FreeStartsMask(fit.Profile, g.Mask) != 0 &&
		mi.belowInstanceLimit(g, &mi.geo.Model.Profiles[fit.Profile]):
		// The partitioned GPU has a free position for one more instance of the profile.
	case g.Mode == gpu.ModeShared && fit.Profile < 0 && s.cluster.CanShare(g, &s.query) &&
		mi.shareFits(g, fit, s.cluster.MaxSharers):
		// The tenant may join the shared GPU, and its share fits.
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
	var toMove []int
	for i, part := range parts {
		if used[part.Host] {
			toMove = append(toMove, i)
		}
		used[part.Host] = true
	}
	if q.Request.GPUs > 0 { // All members of a gang must use the same model.
		otherModels := ModelSet{}
		first := c.GPUs[parts[0].Slices[0].GPU]
		for m := range p.byModel {
			otherModels[m] = m != first.model
		}
		q.BlockedModels = otherModels
	}
	for i := 0; i < len(c.Hosts) && len(toMove) > 0; i++ {
		h := c.Hosts[(parts[0].Host+i)%len(c.Hosts)]
		if used[h.Number] || h.pool != p || !h.schedulable() {
			continue
		}
		if part, ok := c.findOnHost(p, q, h); ok {
			parts[toMove[0]] = part
			toMove = toMove[1:]
		}
	}
	return parts
}
