package placement

import (
	"cmp"
	"iter"
	"slices"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
)

// This file implements reservations for backfill. It finds the GPUs on which a queued task can start soonest, and
// withholds them from other searches. A part (work.Part) is one gang member's GPUs, CPU and memory on one host.

// Reserve reserves the GPUs, CPU and memory of a part, which hides them from all searches. Existing
// allocations on those GPUs are not affected. None of the GPUs may be reserved already.
func (c *Cluster) Reserve(p work.Part) { c.setReserved(p, true) }

// Unreserve releases the reservation that was made with the same part.
func (c *Cluster) Unreserve(p work.Part) { c.setReserved(p, false) }

func (c *Cluster) setReserved(p work.Part, on bool) {
	h := c.Hosts[p.Host]
	cpu, mem := p.CPUMilli, p.MemMiB
	if !on {
		cpu, mem = -cpu, -mem
	}
	h.reserved.cpu += cpu
	h.reserved.mem += mem
	c.chargeHost(h, cpu, mem)
	c.updateSlices(p, func(s *work.Slice) {
		g := c.GPUs[s.GPU]
		c.updateIndexForGPU(g, -1) // Take the GPU out of the search index while it changes.
		g.Reserved = on
		c.updateIndexForGPU(g, 1)
	})
}

// Usable reports whether a GPU is healthy, not reserved, and on a schedulable host, whether or not it is in use.
func (c *Cluster) Usable(n int) bool { return c.usable(c.GPUs[n]) }

// Holders tells a reservation search when each running allocation is expected to end, and what it holds.
type Holders interface {
	ExpectedEnd(work.Owner) work.Time
	// PartsOn yields the allocations on a host, with or without GPUs.
	PartsOn(host int) iter.Seq2[work.Owner, *work.Part]
}

// EarliestFit finds where a request will fit first, if all holders end when expected and nothing new is
// placed. It returns the parts to reserve, whose slices name only GPUs, and the time when they will be
// free. A request without GPUs gets no reservation.
//
// It looks at every host of the pool, and at the GPUs of up to maxReservationHosts of them. Use it for
// the task at the head of the queue, not for every decision.
func (c *Cluster) EarliestFit(q Query, now work.Time, h Holders) (parts []work.Part, at work.Time, ok bool) {
	rs := &reservationSearch{c: c, q: q, now: now, holders: h}
	for _, m := range c.CandidateModels(q.Pool, q.Request) {
		if q.BlockedModels[m] {
			continue
		}
		if p, t, found := rs.searchModel(m); found && (!ok || t < at) {
			parts = p
			at = t
			ok = true
		}
	}
	return parts, at, ok
}

// ReadyAt returns when a request will fit on the GPUs of parts, which must not be reserved at the time. It reports false
// if a host will never have the CPUs or memory.
func (c *Cluster) ReadyAt(q Query, parts []work.Part, now work.Time, h Holders) (at work.Time, ok bool) {
	rs := &reservationSearch{c: c, q: q, now: now, holders: h}
	at, members := now, map[int]int64{} // by host
	for _, p := range parts {
		for _, s := range p.Slices {
			at = max(at, rs.gpuReadyAt(c.ModelOf(s.GPU), c.GPUs[s.GPU]))
		}
		members[p.Host]++
		n := members[p.Host]
		hostReady, ok := rs.hostReadyAt(c.Hosts[p.Host], resources{n * q.Request.CPUMilli, n * q.Request.MemMiB})
		if !ok {
			return 0, false
		}
		at = max(at, hostReady)
	}
	return at, true
}

type reservationSearch struct {
	c       *Cluster
	q       Query
	now     work.Time
	holders Holders
	ends    []gpuRelease // scratch
}

// gpuRelease is the time when a GPU will have room.
type gpuRelease struct {
	at  work.Time
	gpu int
}

// opening is a placement for one member, and the time when it will be free.
type opening struct {
	at   work.Time
	part work.Part
	busy int // how many of its GPUs are in use now; more wins a tie, because that idles fewer GPUs
}

// searchModel picks the earliest openings on one GPU model, one for each member. It returns their parts and the time
// when the last is free, or false if there are too few.
func (rs *reservationSearch) searchModel(model int) ([]work.Part, work.Time, bool) {
	n := rs.q.Request.MemberCount()
	var openings []opening
	for _, h := range rs.candidateHosts(model, max(maxReservationHosts, n)) {
		openings = rs.appendOpenings(h, h.groupOf(h.pool.byModel[model]), openings)
	}
	if len(openings) < n {
		return nil, 0, false
	}
	slices.SortFunc(openings, func(a, b opening) int {
		return cmp.Or(
			cmp.Compare(a.at, b.at),
			cmp.Compare(b.busy, a.busy),
			cmp.Compare(a.part.Host, b.part.Host),
			cmp.Compare(a.part.Slices[0].GPU, b.part.Slices[0].GPU),
		)
	})
	parts := make([]work.Part, n)
	for i, o := range openings[:n] {
		parts[i] = o.part
	}
	return parts, openings[n-1].at, true
}

// maxReservationHosts limits the hosts that one search compares.
const maxReservationHosts = 256

// candidateHosts returns up to limit hosts of the pool that have the model, those with the most free GPUs first.
func (rs *reservationSearch) candidateHosts(model, limit int) []*Host {
	var byFree [work.MaxGPUsPerMember + 1][]*Host
	for _, h := range rs.c.Hosts {
		if h.Pool != rs.q.Pool || !h.schedulable() || !rs.c.AllowsHost(&rs.q.Request, h) {
			continue
		}
		for i := range h.groups {
			if dg := &h.groups[i]; dg.model == model {
				byFree[dg.freeCount()] = append(byFree[dg.freeCount()], h)
			}
		}
	}
	out := make([]*Host, 0, min(len(rs.c.Hosts), limit))
	for _, hosts := range slices.Backward(byFree[:]) {
		out = append(out, hosts[:min(len(hosts), limit-len(out))]...)
	}
	return out
}

// appendOpenings appends the openings of one device group.
//
// It assigns the GPUs to members in the order in which they become free. For example, GPUs that are free in 0, 5, 10
// and 60 minutes give 2-GPU members openings in 5 and 60 minutes, or later if the host lacks CPU or memory then.
func (rs *reservationSearch) appendOpenings(h *Host, group *deviceGroup, openings []opening) []opening {
	ends := rs.ends[:0]
	for _, n := range group.gpus {
		if g := rs.c.GPUs[n]; g.schedulable() {
			ends = append(ends, gpuRelease{rs.gpuReadyAt(group.model, g), n})
		}
	}
	rs.ends = ends
	slices.SortFunc(ends, func(a, b gpuRelease) int { return cmp.Or(cmp.Compare(a.at, b.at), a.gpu-b.gpu) })

	gpusPerMember := max(rs.q.Request.GPUs, 1)
	for member := 1; member*gpusPerMember <= len(ends) && member <= rs.q.Request.MemberCount(); member++ {
		memberGPUs := ends[(member-1)*gpusPerMember : member*gpusPerMember]
		o := opening{
			at:   memberGPUs[gpusPerMember-1].at,
			part: work.Part{Host: h.Number, CPUMilli: rs.q.Request.CPUMilli, MemMiB: rs.q.Request.MemMiB},
		}
		for _, e := range memberGPUs {
			o.part.Slices = append(o.part.Slices, work.Slice{GPU: e.gpu})
			if e.at > rs.now {
				o.busy++
			}
		}
		hostReady, ok := rs.hostReadyAt(h, resources{int64(member) * rs.q.Request.CPUMilli, int64(member) * rs.q.Request.MemMiB})
		if !ok {
			break
		}
		o.at = max(o.at, hostReady)
		openings = append(openings, o)
	}
	return openings
}

// gpuReadyAt returns when a GPU will have room for a member: all of it, or the requested fraction.
func (rs *reservationSearch) gpuReadyAt(model int, g *GPU) work.Time {
	best := rs.now
	ends := make([]work.Time, len(g.Allocations))
	for i := range g.Allocations {
		ends[i] = max(rs.holders.ExpectedEnd(g.Allocations[i].Owner), rs.now)
		best = max(best, ends[i])
	}
	if rs.q.Request.GPUs > 0 { // a request for whole GPUs
		return best
	}

	// So far, best is the time when the GPU will be empty. A fraction may fit sooner: a MIG instance once the instances
	// that overlap one of its positions have ended, or a share once enough other shares have.
	m := rs.c.models[model].Model
	for _, fit := range rs.q.Request.FractionalFits(m) {
		switch {
		case g.Mode == gpu.ModeMIG && fit.Profile >= 0:
			profile := &m.Profiles[fit.Profile]
			for _, start := range profile.Starts {
				at := rs.now
				for i, alloc := range g.Allocations {
					// A profile with a single instance conflicts with itself at any position.
					if rs.c.sliceMask(alloc.Slice)&profile.Mask(start) != 0 ||
						profile.MaxPerGPU == 1 && alloc.Slice.Profile == profile.Name {
						at = max(at, ends[i])
					}
				}
				best = min(best, at)
			}
		case g.Mode == gpu.ModeShared && fit.Profile < 0 && rs.c.CanShare(g, &rs.q):
			// The fit is a share rather than a MIG profile, and this tenant may join the GPU's current users.
			best = min(best, rs.shareReadyAt(g, ends, fit, m.MemoryMiB))
		}
	}
	return best
}

// shareReadyAt returns when enough shares of a GPU will have ended to admit one more.
// ends[i] is the expected end of g.Allocations[i], and memMiB is the GPU's total memory.
func (rs *reservationSearch) shareReadyAt(g *GPU, ends []work.Time, fit work.Fit, memMiB int64) work.Time {
	order := make([]int, len(ends))
	for i := range order {
		order[i] = i
	}
	slices.SortFunc(order, func(a, b int) int { return cmp.Or(cmp.Compare(ends[a], ends[b]), a-b) })
	milli := g.AllocatedMilli
	mem := g.SharesMemMiB
	n := len(g.Allocations)
	at := rs.now
	for _, i := range order {
		if milli+fit.Milli <= 1000 && mem+fit.Share.MemMiB <= memMiB && n < rs.c.MaxSharers {
			break
		}
		milli -= g.Allocations[i].Slice.Milli
		mem -= g.Allocations[i].Slice.Share.MemMiB
		n--
		at = ends[i]
	}
	return at
}

// hostReadyAt returns when a host will have the given CPU and memory free, or false if it never can.
func (rs *reservationSearch) hostReadyAt(h *Host, need resources) (work.Time, bool) {
	free := h.available()
	if free.covers(need) {
		return rs.now, true
	}
	if !h.total.covers(need) {
		return 0, false
	}

	type release struct {
		at    work.Time
		freed resources
	}
	var ends []release
	for o, p := range rs.holders.PartsOn(h.Number) {
		ends = append(ends, release{max(rs.holders.ExpectedEnd(o), rs.now), resources{p.CPUMilli, p.MemMiB}})
	}

	slices.SortStableFunc(ends, func(a, b release) int { return cmp.Compare(a.at, b.at) })
	for _, e := range ends {
		free.cpu += e.freed.cpu
		free.mem += e.freed.mem
		if free.covers(need) {
			return e.at, true
		}
	}
	return 0, false // The rest is reserved for other tasks.
}
