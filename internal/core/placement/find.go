package placement

import (
	"math/bits"
	"slices"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
)

// ModelSet is a set of GPU models, by their numbers in a Cluster.
type ModelSet map[int]bool

// Query is a request to be placed, with the constraints of this attempt.
type Query struct {
	Pool            string
	Tenant          string
	Party           Party
	Request         work.Request
	BlockedModels   ModelSet // models that may not be used, because another task has priority for them
	OnlyHostPlusOne int      // 1 + the number of the only acceptable host; 0 for any host

	// HostReserve is the CPU and memory that a request without GPUs must leave free on a host. It may be nil.
	HostReserve func(*Host) (cpuMilli, memMiB int64)
}

// allows reports whether the query may be placed on a model, given by its number and geometry.
func (q *Query) allows(model int, geo *gpu.Geometry) bool {
	return !q.BlockedModels[model] && serves(geo.Model, q.Request)
}

// leavesHostHeadroom reports whether the host would still have the CPU and memory that HostReserve requires after one
// more member is placed.
func (q *Query) leavesHostHeadroom(h *Host) bool {
	if q.HostReserve == nil {
		return true
	}
	cpu, mem := q.HostReserve(h)
	return resources{h.FreeCPUMilli - cpu, h.FreeMemMiB - mem}.covers(resources{q.Request.CPUMilli, q.Request.MemMiB})
}

// CandidateModels returns the models of a pool that can serve a request, smallest first. A request
// without GPUs has none.
func (c *Cluster) CandidateModels(pool string, r work.Request) []int {
	return c.lookupPool(pool).appendCandidateModels(nil, &r)
}

// Kinds returns the keys by which a request can name the GPUs of a pool, smallest first. Models that differ only in their
// capabilities share a key.
func (c *Cluster) Kinds(pool string) (keys []string) {
	p := c.lookupPool(pool)
	for _, m := range p.modelsByMemory {
		model := &p.byModel[m].geo.Model
		for _, key := range []string{model.MIGOnlyBaseKey, model.Key} {
			if p.byModel[m].hostCount > 0 && key != "" && !slices.Contains(keys, key) {
				keys = append(keys, key)
			}
		}
	}
	return keys
}

func (p *poolIndex) appendCandidateModels(models []int, r *work.Request) []int {
	if r.NeedsNoGPU() {
		return models
	}
	for _, m := range p.modelsByMemory {
		if p.byModel[m].hostCount > 0 && serves(p.byModel[m].geo.Model, *r) {
			models = append(models, m)
		}
	}
	return models
}

// serves reports whether GPUs of a model can serve a request at all.
func serves(m gpu.Model, r work.Request) bool {
	if len(r.Models) > 0 && !slices.Contains(r.Models, m.Key) {
		return false
	}
	if r.IsFractional() {
		return len(r.FractionalFits(m)) > 0
	}
	return m.ServesWhole(r.GPUs, r.GPUMemMiB)
}

// Find proposes a part (a host and its resources) for each gang member of the request, or returns nil if they do not
// all fit now. It does not allocate them; see Take.
func (c *Cluster) Find(q Query) []work.Part {
	p := c.pools[q.Pool]
	if p == nil {
		return nil
	}
	if len(q.Request.Indexes) > 0 {
		return c.FindBesideOthers(q, func(int) int64 { return 0 })
	}
	c.refreshScores(p)
	if q.Request.MemberCount() > 1 {
		return c.spreadGang(p, q, c.findGang(p, q))
	}
	part, ok := c.findOne(p, q)
	if !ok {
		return nil
	}
	return []work.Part{part}
}

// findOne finds the best placement for one member.
func (c *Cluster) findOne(p *poolIndex, q Query) (work.Part, bool) {
	if q.OnlyHostPlusOne > 0 {
		return c.findOnHost(p, q, c.Hosts[q.OnlyHostPlusOne-1])
	}
	s := c.newSearch(p, q)
	switch {
	case q.Request.NeedsNoGPU():
		s.findCPUOnly()
	case q.Request.IsFractional():
		s.findFraction()
	default:
		s.findWhole(true) // within one NVLink domain
		if !s.found {
			s.findWhole(false) // across NVLink domains
		}
	}
	return s.result()
}

// search is the state of the search for one gang member's best placement.
//
// The index groups hosts and GPUs that are in the same state into buckets. The search derives an option for each
// bucket, scores it on a few of the bucket's hosts or GPUs, and keeps the candidate with the lowest loss. Loss measures
// the idle GPU capacity that the expected requests, grouped into classes, could not use: because it is fragmented, or
// because it is stranded on a host without enough CPU or memory. DESIGN.md has the formulas.
type search struct {
	cluster      *Cluster
	pool         *poolIndex
	query        Query
	need         resources
	gpuBound     bool // GPUs run out before CPU and memory do, so the score can ignore those
	found        bool
	best         candidate
	capacityLoss []int64 // reused for each option
}

// option is a way to place a gang member. It applies equally to every host or GPU in a bucket of the index.
type option struct {
	model        *modelIndex
	loss         int64    // the increase in fragmentation loss, plus a cost for using a GPU model in high demand
	milli        int64    // thousandths of GPUs that it takes
	spare        int64    // capacity left idle on the GPU, or free GPUs left on the host; less wins a tie
	gpus         int      // whole GPUs; 0 for a fraction
	fit          work.Fit // the form of a fraction
	start        int      // the position of a MIG instance
	capacityLoss []int64  // the decrease in the host's capacity for each class; nil if gpuBound
}

// candidate is an option on a particular host or GPU.
type candidate struct {
	option
	loss                 int64 // the total: option.loss plus the host's costs of packing and of stranded GPUs
	hostUnallocatedMilli int64 // the host's unallocated capacity, in thousandths of a GPU
	host                 int
	gpu                  int // -1 for any free GPU
}

func (c *Cluster) newSearch(p *poolIndex, q Query) *search {
	s := &c.scratch
	*s = search{
		cluster:      c,
		pool:         p,
		query:        q,
		need:         resources{q.Request.CPUMilli, q.Request.MemMiB},
		gpuBound:     !p.demand.hostBound && !q.Request.NeedsNoGPU(),
		capacityLoss: s.capacityLoss[:0],
	}
	return s
}

// samplesPerBin is how many hosts or GPUs are scored in each cpuBin, a subdivision of a bucket by free CPU. On
// Alibaba's openb trace, a sample of two gives nearly as tight a packing as scoring all.
const samplesPerBin = 2

// scanBucket scores an option on a sample of the bucket's hosts or GPUs. fits, if not nil, filters them.
func (s *search) scanBucket(b *bucket, o *option, fits func(n int) bool) {
	if b == nil || b.size == 0 {
		return
	}
	if s.gpuBound && s.found && o.loss > s.best.loss {
		return // The host's costs only add to the loss, so nothing in this bucket can be better.
	}

	// Visit the bins that are not empty, starting with the first whose hosts may have enough free CPU.
	low := cpuLevelOf(s.need.cpu)
	for binMask := b.nonEmpty >> low << low; binMask != 0; binMask &= binMask - 1 {
		bin := b.bins[bits.TrailingZeros32(binMask)]
		left := samplesPerBin
		for n := s.cluster.nextFit(bin, 0, s.need); n >= 0; n = s.cluster.nextFit(bin, n+1, s.need) {
			if fits != nil && !fits(n) ||
				namesHosts(&s.query.Request) && !s.cluster.AllowsHost(&s.query.Request, s.cluster.hostOf(n, b.ofGPUs)) {
				continue
			}
			s.consider(o, n, b.ofGPUs)
			left--
			if left == 0 {
				break
			}
		}
	}
}

// consider scores an option on one host or GPU, and keeps it if it is the best so far.
func (s *search) consider(o *option, hostOrGPU int, isGPU bool) {
	h := s.cluster.hostOf(hostOrGPU, isGPU)
	gpuNumber := -1 // any free GPU
	if isGPU {
		gpuNumber = hostOrGPU
	}
	loss := o.loss + s.pool.demand.packingCost(h, o.milli)
	if !s.gpuBound {
		before := s.cluster.scoreHost(s.pool, h)
		after := resources{h.FreeCPUMilli - s.need.cpu, h.FreeMemMiB - s.need.mem}
		loss += s.pool.demand.strandedLoss(after, h.unallocatedMilli-o.milli, before.capacity, o.capacityLoss) - before.stranded
	}
	if !s.found || s.better(loss, h.unallocatedMilli, o) {
		s.best = candidate{*o, loss, h.unallocatedMilli, h.Number, gpuNumber}
		s.found = true
	}
}

// better reports whether an option on a host beats the best so far. It prefers the lower loss, then
// the fuller GPU, then the lower MIG start, then the fuller host.
func (s *search) better(loss, hostUnallocatedMilli int64, o *option) bool {
	best := &s.best
	switch {
	case loss != best.loss:
		return loss < best.loss
	case o.spare != best.spare:
		return o.spare < best.spare
	case o.start != best.start:
		return o.start < best.start
	}
	return hostUnallocatedMilli < best.hostUnallocatedMilli
}

// result turns the best candidate into a part.
func (s *search) result() (work.Part, bool) {
	if !s.found {
		return work.Part{}, false
	}
	best := &s.best
	h := s.cluster.Hosts[best.host]
	out := work.Part{Host: h.Number, CPUMilli: s.need.cpu, MemMiB: s.need.mem}
	switch {
	case best.model == nil: // The member needs no GPU.
	case best.gpus > 0:
		out.Slices = h.groupOf(best.model).pickFree(best.gpus)
	default:
		n := best.gpu
		if n < 0 {
			n = h.groupOf(best.model).pickFree(1)[0].GPU
		}
		out.Slices = []work.Slice{best.model.newSlice(n, best.fit, best.start)}
	}
	return out, true
}

// groupOf returns the host's device group of the given model.
func (h *Host) groupOf(mi *modelIndex) *deviceGroup {
	for i := range h.groups {
		if h.pool.byModel[h.groups[i].model] == mi {
			return &h.groups[i]
		}
	}
	return &deviceGroup{}
}

// pickFree chooses n free GPUs from the smallest NVLink domain that has enough, or else from the
// largest domains.
func (dg *deviceGroup) pickFree(n int) []work.Slice {
	// Sets of GPUs are bit masks. chosen starts as all free GPUs, and narrows to those of the best domain so far.
	chosen := dg.freeMask
	for _, domain := range dg.nvlinks {
		domainCount, chosenCount := bits.OnesCount64(dg.freeMask&domain), bits.OnesCount64(chosen)
		if domainCount >= n && (domainCount < chosenCount || chosen == dg.freeMask) {
			chosen = dg.freeMask & domain
		}
	}

	out := make([]work.Slice, 0, n)
	take := func(mask uint64) {
		for ; mask != 0 && len(out) < n; mask &= mask - 1 {
			out = append(out, work.Slice{GPU: dg.gpus[bits.TrailingZeros64(mask)], Mode: gpu.ModeWhole, Milli: 1000})
		}
	}
	if dg.nvlinks != nil && chosen == dg.freeMask { // No domain has enough, or all free GPUs are in one.
		domains := slices.Clone(dg.nvlinks)
		slices.SortStableFunc(domains, func(x, y uint64) int { return bits.OnesCount64(dg.freeMask&y) - bits.OnesCount64(dg.freeMask&x) })
		for _, domain := range domains {
			take(dg.freeMask & domain)
		}
		return out
	}
	take(chosen)
	return out
}

func (mi *modelIndex) newSlice(n int, fit work.Fit, start int) work.Slice {
	if fit.Profile < 0 { // The fraction is a share of the GPU, and has no MIG profile.
		share := fit.Share
		return work.Slice{GPU: n, Mode: gpu.ModeShared, Share: &share, Milli: fit.Milli}
	}
	return work.Slice{GPU: n, Mode: gpu.ModeMIG, Profile: mi.geo.Model.Profiles[fit.Profile].Name, Start: start, Milli: fit.Milli}
}

// findCPUOnly places a member that needs no GPU. It prefers a host without GPUs, and then the host
// where it strands the fewest GPUs.
func (s *search) findCPUOnly() {
	s.scanBucket(&s.pool.cpuOnly, &option{}, nil)
	if s.found {
		return
	}
	for _, m := range s.pool.modelsByMemory {
		for free, buckets := range s.pool.byModel[m].hosts.buckets {
			for _, b := range buckets {
				s.scanBucket(b, &option{spare: int64(free)}, func(n int) bool { return s.query.leavesHostHeadroom(s.cluster.Hosts[n]) })
			}
		}
	}
}

// findWhole searches the free GPUs of every model. A GPU that is fixed in MIG mode comes last, because
// its largest instance has fewer SMs than the GPU and cannot be checkpointed.
func (s *search) findWhole(sameNVLinkDomain bool) {
	for _, migOnly := range [...]bool{false, true} {
		for _, m := range s.pool.modelsByMemory {
			if mi := s.pool.byModel[m]; (mi.geo.Model.Limits.MIG == gpu.MIGOn) == migOnly && s.query.allows(m, mi.geo) {
				s.scanWhole(mi, &mi.hosts, s.query.Request.GPUs, sameNVLinkDomain)
			}
		}
		if s.found {
			return
		}
	}
}

// scanWhole searches for n free GPUs in one host. It visits the hosts that have them in one NVLink
// domain if sameNVLinkDomain is set, and the other hosts if not.
func (s *search) scanWhole(mi *modelIndex, index *hostIndex, n int, sameNVLinkDomain bool) {
	o := option{model: mi, gpus: n, milli: int64(n) * 1000}
	for free := n; free < len(index.buckets); free++ {
		if index.counts[free] == 0 {
			continue
		}
		for maxLinked, b := range index.buckets[free] { // maxLinked is the most free GPUs in one NVLink domain.
			if b == nil || b.size == 0 || (maxLinked >= n) != sameNVLinkDomain {
				continue
			}
			o.spare = int64(free - n)
			s.computeLoss(&o, free, n, gpuState{}, gpuState{})
			s.scanBucket(b, &o, nil)
		}
	}
}

// computeLoss sets the loss and the capacity loss of an option that takes n of a host's free GPUs. A fraction also
// changes one GPU from one state to another; for whole GPUs both states are zero.
func (s *search) computeLoss(o *option, free, n int, from, to gpuState) {
	mi, t := o.model, &o.model.scores
	o.loss = t.freeGPUsLoss[free-n] - t.freeGPUsLoss[free] + // The host has fewer free GPUs.
		t.loss(to) - t.loss(from) + // One GPU changes its state.
		int64(float64(o.milli)*t.scarcity)
	if s.gpuBound {
		return
	}
	s.capacityLoss = s.capacityLoss[:0]
	for k := range s.pool.demand.classes {
		lost := mi.classCapacity(k, from) - mi.classCapacity(k, to)
		if n > 0 {
			lost += t.classFits[k].onFreeGPUs(free) - t.classFits[k].onFreeGPUs(free-n)
		}
		s.capacityLoss = append(s.capacityLoss, lost)
	}
	o.capacityLoss = s.capacityLoss
}
