package placement

import (
	"cmp"
	"fmt"
	"strings"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
)

// WhyNoFit explains, with figures, why a tenant's request does not fit now. It runs a search and formats
// text, so do not call it for every decision.
func (c *Cluster) WhyNoFit(pool, tenant string, r work.Request) work.Reason {
	if !c.HasHosts(pool) {
		return work.WaitNoFeasibleHost.Reasonf("pool %s has no hosts yet", pool)
	}
	models := c.CandidateModels(pool, r)
	// capabilityNote returns "; " and the missing GPU capability that blocks the request, or "" if there is none. In
	// that case only the separator remains, and TrimSuffix removes it.
	capabilityNote := func() string { return strings.TrimSuffix("; "+c.MissingCapability(pool, r), "; ") }
	if len(models) == 0 && !r.NeedsNoGPU() {
		return work.WaitNoFeasibleHost.Reasonf("needs %s; pool %s has %s%s", r, pool, c.describeModels(pool), capabilityNote())
	}
	const onlyUsable = true
	if !c.Feasible(pool, r, onlyUsable) {
		return work.WaitNoFeasibleHost.Reasonf(
			"needs %s%s; that would not fit on the usable hosts of pool %s even if they were empty: they are %s%s",
			r, describeHostNeed(r), pool, c.describeShapes(pool, r, onlyUsable), capabilityNote())
	}

	// If the request fits without its CPU and memory, those are what it is waiting for.
	gpusOnly := r
	gpusOnly.CPUMilli, gpusOnly.MemMiB = 0, 0
	if (r.CPUMilli > 0 || r.MemMiB > 0) && c.Find(Query{Pool: pool, Tenant: tenant, Request: gpusOnly}) != nil {
		subject := "GPUs are free, but no host with them"
		if r.NeedsNoGPU() {
			subject = "no host"
		}
		return work.WaitCPUOrMemory.Reasonf("needs %s%s on one host; %s has that much free CPU and memory",
			r, describeHostNeed(r), subject)
	}
	return work.WaitGPUs.Reasonf("needs %s; %s", r, c.describeFree(pool, models, r))
}

func describeHostNeed(r work.Request) string {
	var need []string
	if r.CPUMilli > 0 {
		need = append(need, fmt.Sprintf("%g CPUs", float64(r.CPUMilli)/1000))
	}
	if r.MemMiB > 0 {
		need = append(need, work.FormatMiB(r.MemMiB)+" of memory")
	}
	if len(need) == 0 {
		return ""
	}
	return " with " + strings.Join(need, " and ")
}

// supply counts the usable GPUs of one model.
type supply struct {
	usable, free, partitioned, mostFreeOnHost int
	exists                                    bool // the hosts have such GPUs, even if none is usable now
}

// supplyFor counts only the hosts that a request may use.
func (c *Cluster) supplyFor(p *poolIndex, model int, r *work.Request) (s supply) {
	if mi := p.byModel[model]; len(c.namedHosts(r)) == 0 {
		return supply{mi.usable, mi.free, mi.partitioned, mi.hosts.maxFree(), true}
	}
	for _, h := range c.namedHostsIn(p, r) {
		free := 0
		for _, n := range h.GPUs {
			g := c.GPUs[n]
			s.exists = s.exists || g.model == model
			switch {
			case g.model != model || !c.usable(g):
				continue
			case g.IsUnallocated():
				free++
			case g.Mode == gpu.ModeMIG:
				s.partitioned++
			}
			s.usable++
		}
		s.free += free
		s.mostFreeOnHost = max(s.mostFreeOnHost, free)
	}
	return s
}

func (c *Cluster) namedHostsIn(p *poolIndex, r *work.Request) (hosts []*Host) {
	for _, name := range c.namedHosts(r) {
		if h := c.HostByName(name); h != nil && h.pool == p {
			hosts = append(hosts, h)
		}
	}
	return hosts
}

// describeFree describes the free capacity of each model.
func (c *Cluster) describeFree(pool string, models []int, r work.Request) string {
	p := c.pools[pool]
	sharingNote := " alongside this tenant's tasks, and without MIG a GPU is not shared between tenants"
	if p.crossTenantSharing {
		sharingNote = " alongside other tasks"
	}
	var out []string
	for _, m := range models {
		mi, has := p.byModel[m], c.supplyFor(p, m, &r)
		if !has.exists {
			continue
		}
		if r.GPUs > 0 {
			out = append(out, fmt.Sprintf("%s: %d of %d GPUs free, at most %d on one host",
				mi.geo.Model.Label(), has.free, has.usable, has.mostFreeOnHost))
			continue
		}
		var size, suffix string
		counts := fmt.Sprintf("%d free, %d partitioned", has.free, has.partitioned)
		if fit := r.FractionalFits(mi.geo.Model)[0]; fit.Profile >= 0 { // a MIG instance
			size = mi.geo.Model.Profiles[fit.Profile].Name
		} else { // a share of a GPU without MIG
			size = fmt.Sprintf("%d%% and %s", fit.Milli/10, work.FormatMiB(fit.Share.MemMiB))
			counts = fmt.Sprintf("%d free", has.free)
			suffix = sharingNote
		}
		shortage := fmt.Sprintf("it fits on none of the %d GPUs (%s)", has.usable, counts)
		if r.MemberCount() > 1 {
			shortage = fmt.Sprintf("its %d GPUs (%s) cannot fit all %d members", has.usable, counts, r.MemberCount())
		}
		out = append(out, fmt.Sprintf("%s: it takes %s, and %s%s", mi.geo.Model.Label(), size, shortage, suffix))
	}
	return cmp.Or(strings.Join(out, "; "), "no host has enough free CPU and memory")
}

func (c *Cluster) describeModels(pool string) string {
	var out []string
	for _, mi := range c.pools[pool].byModel {
		if mi != nil {
			out = append(out, mi.geo.Model.Label())
		}
	}
	if len(out) == 0 {
		return "no GPUs"
	}
	return "only " + strings.Join(out, ", ")
}

// countHosts counts the hosts of a shape that a request may use.
func (c *Cluster) countHosts(p *poolIndex, s *hostShape, r *work.Request, onlyUsable bool) (n int) {
	if len(c.namedHosts(r)) == 0 {
		return s.hosts(onlyUsable)
	}
	for _, h := range c.namedHostsIn(p, r) {
		if onlyUsable && h.usableShape == s || !onlyUsable && h.shape == s {
			n++
		}
	}
	return n
}

// describeShapes describes the hosts of a pool that a request may use, grouped by shape (equal CPU, memory and GPUs).
func (c *Cluster) describeShapes(pool string, r work.Request, onlyUsable bool) string {
	var out []string
	p := c.lookupPool(pool)
	for _, s := range p.shapes {
		n := c.countHosts(p, s, &r, onlyUsable)
		if n == 0 {
			continue
		}
		var gpus []string
		for i, m := range s.models {
			gpus = append(gpus, fmt.Sprintf("%d × %s", s.gpusByModel[i], c.models[m].Model.Label()))
		}
		if len(gpus) == 0 {
			gpus = []string{"no GPU"}
		}
		out = append(out, fmt.Sprintf("%d host(s) of %s, %g CPUs, %s",
			n, strings.Join(gpus, " + "), float64(s.cpu)/1000, work.FormatMiB(s.mem)))
	}
	if len(out) == 0 {
		return "none"
	}
	if maxListed := 8; len(out) > maxListed { // Where other workloads use CPU too, few hosts have the same shape.
		out = append(out[:maxListed], fmt.Sprintf("and %d more host types", len(out)-maxListed))
	}
	return strings.Join(out, "; ")
}

// InfeasibleError returns the error for a request that could never fit on the pool's known hosts. isPod says that
// it comes from a manifest, whose author has no flags to change.
func (c *Cluster) InfeasibleError(pool string, r work.Request, isPod bool) error {
	maxPerHost, total := 0, 0 // GPUs in one host, and in the pool
	maxOfOneKind := 0         // in one host
	for _, s := range c.lookupPool(pool).shapes {
		hosts := c.countHosts(c.lookupPool(pool), s, &r, false /* onlyUsable */)
		if hosts == 0 && len(c.namedHosts(&r)) > 0 {
			continue
		}
		maxPerHost = max(maxPerHost, s.gpusPerHost())
		total += hosts * s.gpusPerHost()
		byKind := map[string]int{}
		for i, m := range s.models {
			key := c.models[m].Model.Key
			byKind[key] += s.gpusByModel[i]
			maxOfOneKind = max(maxOfOneKind, byKind[key])
		}
	}

	advice := "request less, or use another pool"
	description := r.String()
	if r.NeedsNoGPU() {
		description = strings.Replace(description, "no GPU", "CPU-only work", 1)
	}
	maxGPUMemMiB := int64(0)
	for _, m := range c.CandidateModels(pool, work.Request{GPUs: 1, Models: r.Models}) {
		maxGPUMemMiB = max(maxGPUMemMiB, c.models[m].Model.MemoryMiB)
	}
	switch {
	case maxGPUMemMiB > 0 && r.GPUMemMiB > maxGPUMemMiB:
		advice = "the largest such GPU has " + work.FormatMiB(maxGPUMemMiB) + "; request less, or a whole GPU"
		if !isPod {
			advice += " with --gpus 1"
		}
	case r.GPUs > 0 && c.fitsEmptyHosts(c.lookupPool(pool), c.CandidateModels(pool, r), r, false /* onlyUsable */) && len(r.Indexes) == 0:
		advice = "all members need GPUs of the same model; request less, or use another pool"
	case r.GPUs <= maxPerHost && r.GPUs > maxOfOneKind && len(r.Models) == 0:
		advice = fmt.Sprintf("a job cannot mix kinds of GPU, and a host has at most %d of one kind; request fewer GPUs, or use another pool", maxOfOneKind)
	case r.GPUs <= maxPerHost: // The number of GPUs is not the problem.
	case r.GPUs <= total && r.MemberCount() == 1:
		advice = "request fewer GPUs on each host, or spread them over hosts with --members"
		if isPod {
			advice = "request fewer GPUs for each pod, and use more pods"
		}
	default:
		advice = "request fewer GPUs, or use another pool"
	}
	has := "which has"
	if len(c.namedHosts(&r)) > 0 {
		has = "where it may use"
	}
	return work.Errorf(work.CodeImpossible, "%s%s can never fit in pool %s, %s %s: %s",
		description, describeHostNeed(r), pool, has, c.describeShapes(pool, r, false), cmp.Or(c.MissingCapability(pool, r), advice))
}
