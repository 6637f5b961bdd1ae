package recall

import (
	"slices"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/placement"
	"github.com/gpupool/gpupool/internal/core/work"
)

// This file chooses preemption victims for one gang member within a device group, which is a host's GPUs of one model.
// A victim is a lease: the allocation of a running task, identified by a work.Owner. The search first frees GPU
// capacity, and then adds victims until the host has enough CPU and memory too.
//
// sr.candidates describes each lease that cacheCandidate has seen; any other lease reads as not preemptible. If a
// candidate's ShrinkTo is set, it would keep that smaller allocation instead of leaving.

// cheapestInGroup finds the cheapest victims for one member among a host's GPUs of one model.
func (sr *search) cheapestInGroup(group placement.DeviceGroup, q placement.Query) (best victimSet, ok bool) {
	if q.Request.GPUs > 0 { // The request is for whole GPUs.
		if best, ok = sr.freeGPUsKnapsack(group, q.Request.GPUs); !ok {
			best, ok = sr.freeGPUsGreedy(group, q.Request.GPUs)
		}
	} else {
		// A fit is one way to serve a fractional request: a MIG profile or, if fit.Profile is -1, a share of a GPU
		// under MPS or time-slicing. Try each fit on each GPU.
		for _, fit := range q.Request.FractionalFits(group.Model.Model) {
			for _, n := range group.GPUs {
				for _, victims := range sr.victimSetsOnGPU(group, sr.cluster.GPUs[n], fit) {
					if c, allowed := sr.buildVictimSet(victims); allowed && (!ok || c.compare(best) < 0) {
						best, ok = c, true
					}
				}
			}
		}
	}
	if !ok {
		return best, false
	}
	return sr.addForHostResources(group.Host, best, q.Request)
}

// buildVictimSet builds a victim set from leases and totals their costs. It reports false if a lease is not a
// candidate, or if quotas do not allow preempting them in addition to the victims already chosen.
func (sr *search) buildVictimSet(leases []work.Owner) (victimSet, bool) {
	set := victimSet{leases: make([]work.Owner, 0, len(leases))}
	for _, o := range leases {
		c := sr.candidates[o]
		if !c.preemptible {
			return set, false
		}
		if !slices.Contains(set.leases, o) {
			set.leases = append(set.leases, o)
			set.cost += c.Cost
		}
	}
	if sr.params.Allows == nil {
		return set, true
	}
	var all []Victim
	for _, o := range slices.Concat(sr.victims, set.leases) {
		all = append(all, Victim{o, sr.candidates[o].Candidate})
	}
	return set, sr.params.Allows(all)
}

// buildEvictionSet is like buildVictimSet, but also reports false if a lease would only shrink instead of leaving its
// GPU.
func (sr *search) buildEvictionSet(leases []work.Owner) (victimSet, bool) {
	if slices.ContainsFunc(leases, func(o work.Owner) bool { return sr.candidates[o].ShrinkTo != nil }) {
		return victimSet{}, false
	}
	return sr.buildVictimSet(leases)
}

// leasesOn returns the lease of each slice on a GPU, and adds those leases to sr.candidates.
func (sr *search) leasesOn(n int) (leases []work.Owner) {
	for _, h := range sr.cluster.GPUs[n].Allocations {
		leases = append(leases, sr.cacheCandidate(h.Holder))
	}
	return leases
}

// victimSetsOnGPU lists the sets of leases whose preemption lets a slice fit on a GPU.
func (sr *search) victimSetsOnGPU(group placement.DeviceGroup, g *placement.GPU, fit work.Fit) (out [][]work.Owner) {
	if !sr.cluster.Usable(g.Number) {
		return nil
	}
	leases := sr.leasesOn(g.Number)
	if _, ok := sr.buildEvictionSet(leases); ok {
		out = append(out, leases) // One option is to empty the GPU.
	}
	switch {
	case g.Mode == gpu.ModeMIG && fit.Profile >= 0:
		// Each position of the MIG profile is an option, whose victims are the instances that overlap it.
		p := &group.Model.Model.Profiles[fit.Profile]
		for _, start := range p.Starts {
			var overlapping []work.Owner
			sameProfile := 0
			for i := range g.Allocations {
				s := g.Allocations[i].Slice
				if group.Model.Mask(s.Profile, s.Start)&p.Mask(start) != 0 {
					overlapping = append(overlapping, leases[i])
				} else if s.Profile == p.Name {
					sameProfile++
				}
			}
			if sameProfile < p.MaxPerGPU {
				out = append(out, overlapping)
			}
		}
	case g.Mode != gpu.ModeMIG && fit.Profile < 0 && !g.IsUnallocated() && sr.cluster.CanShare(g, &sr.params.Query):
		// The request is for a share, so some of the GPU's current leases may be able to stay.
		if victims, ok := sr.victimsAmongSharers(group, g, fit); ok {
			out = append(out, victims)
		}
	}
	return out
}

// victimsAmongSharers removes or shrinks the cheapest leases on a shared GPU until a share fits.
func (sr *search) victimsAmongSharers(group placement.DeviceGroup, g *placement.GPU, fit work.Fit) (victims []work.Owner, ok bool) {
	// These total the GPU's compute, memory and tasks, including the new share. count adds a slice to the totals (sign
	// 1) or subtracts it (-1).
	milli := fit.Milli
	mem := fit.Share.MemMiB
	sharers := 1
	count := func(s work.Slice, sign int) {
		milli += sign * s.Milli
		sharers += sign
		if s.Share != nil {
			mem += int64(sign) * s.Share.MemMiB
		}
	}

	held := slices.Clone(g.Allocations)
	slices.SortStableFunc(held, func(a, b placement.Allocation) int {
		return sr.compareCandidates(leaseOf(a.Owner), leaseOf(b.Owner))
	})
	for _, sharer := range held {
		count(sharer.Slice, 1)
	}

	fits := func() bool {
		return milli <= 1000 && mem <= group.Model.Model.MemoryMiB && sharers <= sr.cluster.MaxSharers
	}
	for _, sharer := range held {
		if fits() {
			break
		}
		if candidate := sr.candidates[leaseOf(sharer.Owner)]; candidate.preemptible {
			victims = append(victims, leaseOf(sharer.Owner))
			count(sharer.Slice, -1)
			for _, s := range candidate.ShrinkTo {
				count(s, 1)
			}
		}
	}
	return victims, fits()
}

// bundle is a set of GPUs that are linked by common leases, so that freeing one frees all.
// For example, if lease A holds GPUs 0 and 1, and B and C share GPU 2, the bundles are {2, [A]} and {1, [B, C]}.
type bundle struct {
	gpus   int
	leases []work.Owner
}

// bundles counts a device group's free GPUs, and groups the allocated ones by their leases.
func (sr *search) bundles(group placement.DeviceGroup) (free int, out []bundle) {
	out = make([]bundle, 0, len(group.GPUs))
	for _, n := range group.GPUs {
		g := sr.cluster.GPUs[n]
		if !sr.cluster.Usable(n) {
			continue
		}
		if g.Mode == gpu.ModeFree {
			free++
			continue
		}
		last := len(out) - 1
		extendsLastBundle := last >= 0 && len(g.Allocations) == 1 &&
			len(out[last].leases) == 1 && out[last].leases[0] == leaseOf(g.Allocations[0].Owner)
		if extendsLastBundle {
			out[last].gpus++ // the usual case: GPUs of one task side by side
			continue
		}
		// Start a bundle for this GPU, and merge into it every earlier bundle that has a lease in common with it.
		current := bundle{gpus: 1, leases: sr.leasesOn(n)}
		out = slices.DeleteFunc(out, func(o bundle) bool {
			if !slices.ContainsFunc(o.leases, func(w work.Owner) bool { return slices.Contains(current.leases, w) }) {
				return false
			}
			current.gpus += o.gpus
			current.leases = append(current.leases, o.leases...)
			return true
		})
		out = append(out, current)
	}
	return free, out
}

// freeGPUsKnapsack finds the cheapest leases that free a number of GPUs. It solves a knapsack problem over bundles, of
// which a device group has at most 64.
func (sr *search) freeGPUsKnapsack(group placement.DeviceGroup, gpus int) (victimSet, bool) {
	free, all := sr.bundles(group)
	need := gpus - free
	if need <= 0 {
		return victimSet{}, true // only CPU or memory is short
	}

	type choice struct {
		bundles     uint64 // bit i is set if bundle i is chosen
		victimCount int
		cost        int64
		ok          bool // some set of bundles frees this many GPUs
	}
	best := make([]choice, need+1) // best[n] is the cheapest way to free n GPUs or more.
	best[0].ok = true
	for i, current := range all {
		set, allowed := sr.buildEvictionSet(current.leases)
		if !allowed {
			continue
		}
		for n := need; n > 0; n-- { // Counting down uses each bundle at most once.
			previous := best[max(n-current.gpus, 0)]
			cost := previous.cost + set.cost
			victimCount := previous.victimCount + len(set.leases)
			cheaper := cost < best[n].cost || cost == best[n].cost && victimCount < best[n].victimCount
			if previous.ok && (!best[n].ok || cheaper) {
				best[n] = choice{previous.bundles | 1<<i, victimCount, cost, true}
			}
		}
	}
	if !best[need].ok {
		return victimSet{}, false
	}

	victims := make([]work.Owner, 0, best[need].victimCount)
	for i, current := range all {
		if best[need].bundles&(1<<i) != 0 {
			victims = append(victims, current.leases...)
		}
	}
	return sr.buildVictimSet(victims) // recheck quotas for the combined set
}

// freeGPUsGreedy frees one GPU after another, each time the cheapest. It finds sets that freeGPUsKnapsack misses: when
// quotas do not allow preempting all of the cheapest victims together, or a victim also shares a GPU that cannot be
// freed.
func (sr *search) freeGPUsGreedy(group placement.DeviceGroup, gpus int) (chosen victimSet, ok bool) {
	var rest [][]work.Owner // the leases on each GPU that can be freed and is not chosen yet
	for _, n := range group.GPUs {
		owners := sr.leasesOn(n)
		if sr.cluster.Usable(n) && !slices.ContainsFunc(owners, func(o work.Owner) bool { return !sr.candidates[o].preemptible }) {
			rest = append(rest, owners)
		}
	}
	for ; gpus > 0 && gpus <= len(rest); gpus-- {
		best, bestIndex := victimSet{}, -1
		for i, owners := range rest {
			extended, allowed := sr.buildEvictionSet(slices.Concat(chosen.leases, owners))
			if allowed && (bestIndex < 0 || extended.compare(best) < 0) {
				best, bestIndex = extended, i
			}
		}
		if bestIndex < 0 {
			break
		}
		chosen = best
		rest = slices.Delete(rest, bestIndex, bestIndex+1)
	}
	return chosen, gpus == 0
}

// addForHostResources adds the host's cheapest leases until its CPU and memory suffice too.
func (sr *search) addForHostResources(h *placement.Host, set victimSet, r work.Request) (victimSet, bool) {
	// cpu and mem are what the host would have left after placing the request. A negative value is a shortfall.
	cpu, mem := h.FreeCPUMilli-r.CPUMilli, h.FreeMemMiB-r.MemMiB
	enough := func() bool { return (r.CPUMilli == 0 || cpu >= 0) && (r.MemMiB == 0 || mem >= 0) }
	addFreed := func(o work.Owner) {
		candidate := sr.candidates[o]
		for _, part := range candidate.Parts {
			if part.Host == h.Number && candidate.ShrinkTo == nil {
				cpu += part.CPUMilli
				mem += part.MemMiB
			}
		}
	}
	for _, o := range set.leases {
		addFreed(o)
	}
	if enough() {
		return set, true
	}

	var others []work.Owner
	for _, n := range h.GPUs {
		others = append(others, sr.leasesOn(n)...)
	}
	if sr.params.LeasesOnHost != nil {
		for _, o := range sr.params.LeasesOnHost(h.Number) {
			others = append(others, sr.cacheCandidate(placement.Holder{Owner: o}))
		}
	}
	// Skip the leases that are victims already, and those that would only shrink, which frees no CPU or memory.
	others = slices.DeleteFunc(others, func(o work.Owner) bool {
		return sr.candidates[o].ShrinkTo != nil || slices.Contains(set.leases, o) || slices.Contains(sr.victims, o)
	})
	slices.SortFunc(others, sr.compareCandidates)

	for _, o := range slices.Compact(others) {
		if enough() {
			break
		}
		helps := slices.ContainsFunc(sr.candidates[o].Parts, func(p work.Part) bool {
			freesNeededCPU := cpu < 0 && r.CPUMilli > 0 && p.CPUMilli > 0
			freesNeededMemory := mem < 0 && r.MemMiB > 0 && p.MemMiB > 0
			return p.Host == h.Number && (freesNeededCPU || freesNeededMemory)
		})
		if extended, allowed := sr.buildVictimSet(append(slices.Clone(set.leases), o)); helps && allowed {
			set = extended
			addFreed(o)
		}
	}
	if !enough() {
		return set, false
	}
	return sr.buildVictimSet(set.leases)
}
