package placement

import (
	"cmp"
	"math"
	"slices"

	"github.com/gpupool/gpupool/internal/core/work"
)

// This file answers questions about a pool's total capacity. To avoid visiting every host, it uses host shapes. A shape
// stands for all hosts with the same CPU, memory and GPUs. A host is usable if it is schedulable.
//
// GPU models are given as indexes into Cluster.models. A member is one member of a gang; a plain task has one.

// Feasible reports whether a request would fit if the pool's hosts were empty. With onlyUsable, it
// leaves out hosts that are not schedulable and GPUs that are out of service.
func (c *Cluster) Feasible(pool string, r work.Request, onlyUsable bool) bool {
	if len(r.Indexes) > 0 {
		return c.feasibleByIndex(pool, r, onlyUsable)
	}
	p := c.lookupPool(pool)
	models := p.appendCandidateModels(make([]int, 0, 8), &r) // This stays on the stack.

	if r.GPUs == 0 { // The request is for fractions or for no GPU, so its members may get different models.
		return c.fitsEmptyHosts(p, models, r, onlyUsable)
	}
	for i := range models { // With whole GPUs, all members of a gang must use the same model.
		if c.fitsEmptyHosts(p, models[i:i+1], r, onlyUsable) {
			return true
		}
	}
	return false
}

// fitsEmptyHosts reports whether all members would fit on the given models if the hosts were empty.
func (c *Cluster) fitsEmptyHosts(p *poolIndex, models []int, r work.Request, onlyUsable bool) bool {
	members := 0
	// A request that names its hosts is checked host by host. Any other is checked by shape, below.
	for _, name := range c.namedHosts(&r) {
		h := c.HostByName(name)
		if h == nil || h.pool != p {
			continue
		}
		s := h.shape
		if onlyUsable {
			s = h.usableShape
		}
		if s != nil { // A host that is not schedulable has no usableShape.
			members += c.membersPerHost(s, models, r)
		}
	}
	if namesHosts(&r) {
		return members >= r.MemberCount()
	}

	for _, s := range p.shapes {
		if hosts := s.hosts(onlyUsable); hosts > 0 {
			members += hosts * c.membersPerHost(s, models, r)
			if members >= r.MemberCount() {
				return true
			}
		}
	}
	return false
}

// FeasibleModels returns the models on which a request would fit if the schedulable hosts were empty. A queued task may
// block only these models for the tasks behind it. Unlike CandidateModels, it omits a model if no host has enough GPUs
// of it, or enough CPU to go with them.
func (c *Cluster) FeasibleModels(pool string, r work.Request) []int {
	return slices.DeleteFunc(c.CandidateModels(pool, r), func(m int) bool {
		probe := r
		if r.GPUs == 0 {
			probe.Members = 1 // Fractional members may get different models.
		}
		return !c.fitsEmptyHosts(c.pools[pool], []int{m}, probe, true) // true: only usable hosts and GPUs
	})
}

// membersPerHost returns how many members fit on an empty host of a shape.
func (c *Cluster) membersPerHost(s *hostShape, models []int, r work.Request) int {
	n := 0
	if r.NeedsNoGPU() {
		n = r.MemberCount()
	}
	for i, m := range s.models {
		if slices.Contains(models, m) {
			n += c.membersPerGroup(m, s.gpusByModel[i], r)
		}
	}
	if r.CPUMilli > 0 {
		n = min(n, int(s.cpu/r.CPUMilli))
	}
	if r.MemMiB > 0 {
		n = min(n, int(s.mem/r.MemMiB))
	}
	return n
}

// membersPerGroup returns how many gang members fit on empty GPUs of one model. For a fractional request it assumes,
// like Find, the preferred form (MIG instance or share).
func (c *Cluster) membersPerGroup(model, gpus int, r work.Request) int {
	if r.GPUs > 0 {
		return gpus / r.GPUs
	}
	m := c.models[model].Model
	preferred := r.FractionalFits(m)[0]
	if preferred.Profile >= 0 { // a MIG instance
		return gpus * m.Profiles[preferred.Profile].MaxPerGPU
	}
	sharesPerGPU := min(1000/max(preferred.Milli, 1), c.MaxSharers)
	if preferred.Share.MemMiB > 0 {
		sharesPerGPU = min(sharesPerGPU, int(m.MemoryMiB/preferred.Share.MemMiB))
	}
	return gpus * sharesPerGPU
}

// HasHosts reports whether a pool has any host, schedulable or not.
func (c *Cluster) HasHosts(pool string) bool {
	return slices.ContainsFunc(c.lookupPool(pool).shapes, func(s *hostShape) bool { return s.hostCount > 0 })
}

// Capacity returns the totals of a pool's schedulable hosts: thousandths of GPUs that are in service,
// thousandths of CPU cores, and MiB of host memory.
func (c *Cluster) Capacity(pool string) (milli int, cpu, mem int64) {
	for _, s := range c.lookupPool(pool).shapes {
		milli += s.usableHostCount * s.gpusPerHost() * 1000
		cpu += int64(s.usableHostCount) * s.cpu
		mem += int64(s.usableHostCount) * s.mem
	}
	return milli, cpu, mem
}

// MinMilli returns the fewest thousandths of GPUs that a request can take, over all of its members.
func (c *Cluster) MinMilli(pool string, r work.Request) int {
	if !r.IsFractional() {
		// QuotaOnlyMilli replaces GPUs for pods whose devices kube-scheduler chooses.
		return (1000*r.GPUs + r.QuotaOnlyMilli) * r.MemberCount()
	}
	smallest := 0
	for i, m := range c.CandidateModels(pool, r) {
		if milli := r.FractionalFits(c.models[m].Model)[0].Milli; i == 0 || milli < smallest { // The preferred form is the smallest.
			smallest = milli
		}
	}
	return smallest * r.MemberCount()
}

// MinSharedGPUs returns the minimum number of GPUs that a request's non-MIG shares make unavailable to other tenants.
// It is 0 if the request needs no such shares, or if the pool lets tenants share GPUs.
func (c *Cluster) MinSharedGPUs(pool string, r work.Request) int {
	perGPU := 0
	for _, m := range c.CandidateModels(pool, r) {
		if !r.IsFractional() ||
			c.AllowsCrossTenantSharing(pool) ||
			r.FractionalFits(c.models[m].Model)[0].Profile >= 0 { // The preferred form is a MIG instance.
			return 0
		}
		perGPU = max(perGPU, c.membersPerGroup(m, 1, r))
	}
	if perGPU == 0 {
		return 0
	}
	return (r.MemberCount() + perGPU - 1) / perGPU
}

// PoolModelCount returns the number of GPU models in a pool.
func (c *Cluster) PoolModelCount(pool string) (n int) {
	for _, mi := range c.lookupPool(pool).byModel {
		if mi != nil && mi.hostCount > 0 {
			n++
		}
	}
	return n
}

// FreeGPUs returns the number of free and usable GPUs in a pool.
func (c *Cluster) FreeGPUs(pool string) (n int) {
	for _, mi := range c.lookupPool(pool).byModel {
		if mi != nil {
			n += mi.free
		}
	}
	return n
}

// FreeGPUsOfKind is FreeGPUs for the models with one key. isMixed says that the pool has GPUs with another key too.
func (c *Cluster) FreeGPUsOfKind(pool, key string) (n int, isMixed bool) {
	for _, mi := range c.lookupPool(pool).byModel {
		switch {
		case mi == nil || mi.hostCount == 0:
		case mi.geo.Model.Key == key:
			n += mi.free
		default:
			isMixed = true
		}
	}
	return n, isMixed
}

// GPUEquivalent converts CPU and memory to thousandths of a GPU, at the pool's ratio of GPUs to each. If hosts differ,
// it uses the lowest of the pool-wide ratio and the GPU hosts' ratios, so that a task is never charged for more GPUs
// than it could strand.
//
// For example, on hosts with 8 GPUs and 64 cores, 16 cores are equivalent to 2 GPUs, so forCPU is 2000.
func (c *Cluster) GPUEquivalent(pool string, cpu, mem int64) (forCPU, forMem int) {
	if cpu == 0 && mem == 0 {
		return 0, 0
	}
	convert := func(amount, total int64, milli int) int {
		return int(amount * int64(milli) / cmp.Or(total, math.MaxInt64)) // A total of 0 gives 0.
	}
	totalMilli, totalCPU, totalMem := c.Capacity(pool)
	forCPU, forMem = convert(cpu, totalCPU, totalMilli), convert(mem, totalMem, totalMilli)
	for _, s := range c.lookupPool(pool).shapes {
		if milli := 1000 * s.gpusPerHost(); s.hostCount > 0 && milli > 0 {
			forCPU = min(forCPU, convert(cpu, s.cpu, milli))
			forMem = min(forMem, convert(mem, s.mem, milli))
		}
	}
	return forCPU, forMem
}
