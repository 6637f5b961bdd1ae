package placement

import "slices"

// topologyLevel holds a pool's domains at one level, such as its racks, by GPU model.
type topologyLevel map[int]*domainIndex

// topologyDomain is the hosts that have the same value of a topology label, such as one rack.
type topologyDomain struct {
	hostIndex
	number int
	free   int // GPUs
	parent *domainIndex
}

// domainIndex orders the domains of one level by their free GPUs of one model.
type domainIndex struct {
	byNumber   map[int]*topologyDomain
	freeCounts bitset          // the keys of byFree whose sets are not empty
	byFree     map[int]*bitset // domain numbers
}

// domainsOf returns the indexes of a host's domains, narrowest first, and creates those that are new.
func (p *poolIndex) domainsOf(c *Cluster, h *Host, model int) (out []*hostIndex) {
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

func (l topologyLevel) domainOf(model, number int) *topologyDomain {
	index := l[model]
	if index == nil {
		index = &domainIndex{byNumber: map[int]*topologyDomain{}, byFree: map[int]*bitset{}}
		l[model] = index
	}
	domain := index.byNumber[number]
	if domain == nil {
		domain = &topologyDomain{number: number, parent: index}
		domain.domain = domain // The embedded hostIndex points back to its domain, for addFree.
		index.byNumber[number] = domain
		index.add(domain)
	}
	return domain
}

func (di *domainIndex) add(domain *topologyDomain) {
	if di.byFree[domain.free] == nil {
		di.byFree[domain.free] = &bitset{}
	}
	di.byFree[domain.free].add(domain.number)
	di.freeCounts.add(domain.free)
}

// addFree adjusts the number of free GPUs in the index's topology domain, if it has one.
func (hi *hostIndex) addFree(delta int) {
	domain := hi.domain
	if domain == nil || delta == 0 {
		return
	}
	numbers := domain.parent.byFree[domain.free]
	numbers.remove(domain.number)
	if numbers.len() == 0 {
		domain.parent.freeCounts.remove(domain.free)
	}
	domain.free += delta
	domain.parent.add(domain)
}

// maxDomainTries limits the domains of one level that are tried for a gang.
const maxDomainTries = 16

// tryDomains calls try with the domains that could hold n members of the given number of GPUs, until
// it succeeds. It starts with the narrowest level, and within a level with the fewest free GPUs.
func (p *poolIndex) tryDomains(model, n, gpus int, try func(*hostIndex) bool) bool {
	for _, level := range slices.Backward(p.topology) {
		index := level[model]
		if index == nil {
			continue
		}
		tries := 0
		for free := index.freeCounts.next(n * gpus); free >= 0 && tries < maxDomainTries; free = index.freeCounts.next(free + 1) {
			numbers := index.byFree[free]
			for i := numbers.next(0); i >= 0 && tries < maxDomainTries; i = numbers.next(i + 1) {
				domain := index.byNumber[i]
				tries++
				if domain.maxMembers(gpus) >= n && try(&domain.hostIndex) {
					return true
				}
			}
		}
	}
	return false
}
