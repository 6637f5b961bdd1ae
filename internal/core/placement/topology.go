package placement

import "slices"

// topologyLevel holds a pool's domains at one level, such as its racks, by GPU model.
type topologyLevel map[int]*domainIndex

// topologyDomain is the hosts that have the same value of a topology label, such as one rack.
type topologyDomain struct {
	hostIndex
	number int
	free   int // GPUs
	order  *domainIndex
}

// domainIndex orders the domains of one level by their free GPUs of one model.
type domainIndex struct {
	byNumber   map[int]*topologyDomain
	freeCounts bitset          // the keys of byFree whose sets are not empty
	byFree     map[int]*bitset // domain numbers
}

// domainsOf returns the indexes of a host's domains, narrowest first, and creates those that are new.
func (p *poolIndex) domainsOf(c *Cluster, h *Host, model int) []*hostIndex {
	var out []*hostIndex
	for len(p.topology) < len(c.Topology) {
		p.topology = append(p.topology, topologyLevel{})
	}
	for l, label := range slices.Backward(c.Topology) {
		if name := h.Info.Labels[label]; name != "" {
			out = append(out, &p.topology[l].domainOf(model, c.domainNumber(name)).hostIndex)
		}
	}
	return out
}

// domainNumber numbers domains in the order in which their first hosts were added, so that ties do not
// depend on what happened to the hosts later.
func (c *Cluster) domainNumber(name string) int {
	n, ok := c.domainNumbers[name]
	if !ok {
		n = len(c.domainNumbers)
		c.domainNumbers[name] = n
	}
	return n
}

func (s topologyLevel) domainOf(model, number int) *topologyDomain {
	o := s[model]
	if o == nil {
		o = &domainIndex{byNumber: map[int]*topologyDomain{}, byFree: map[int]*bitset{}}
		s[model] = o
	}
	g := o.byNumber[number]
	if g == nil {
		g = &topologyDomain{number: number, order: o}
		g.domain = g
		o.byNumber[number] = g
		o.add(g)
	}
	return g
}

func (di *domainIndex) add(g *topologyDomain) {
	if di.byFree[g.free] == nil {
		di.byFree[g.free] = &bitset{}
	}
	di.byFree[g.free].add(g.number)
	di.freeCounts.add(g.free)
}

// addFree adjusts the number of free GPUs in the index's topology domain, if it has one.
func (hi *hostIndex) addFree(by int) {
	g := hi.domain
	if g == nil || by == 0 {
		return
	}
	at := g.order.byFree[g.free]
	at.remove(g.number)
	if at.len() == 0 {
		g.order.freeCounts.remove(g.free)
	}
	g.free += by
	g.order.add(g)
}

// maxDomainTries limits the domains of one level that are tried for a gang.
const maxDomainTries = 16

// tryDomains calls try with the domains that could hold n members of the given number of GPUs, until
// it succeeds. It starts with the narrowest level, and within a level with the fewest free GPUs.
func (p *poolIndex) tryDomains(model, n, gpus int, try func(*hostIndex) bool) bool {
	for _, level := range slices.Backward(p.topology) {
		order := level[model]
		if order == nil {
			continue
		}
		tries := 0
		for free := order.freeCounts.next(n * gpus); free >= 0 && tries < maxDomainTries; free = order.freeCounts.next(free + 1) {
			at := order.byFree[free]
			for i := at.next(0); i >= 0 && tries < maxDomainTries; i = at.next(i + 1) {
				g := order.byNumber[i]
				tries++
				if g.maxMembers(gpus) >= n && try(&g.hostIndex) {
					return true
				}
			}
		}
	}
	return false
}
