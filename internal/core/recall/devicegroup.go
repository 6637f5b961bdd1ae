package recall

import (
	"slices"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/placement"
	"github.com/gpupool/gpupool/internal/core/work"
)

// cheapestInGroup finds the cheapest victims for one member among a host's GPUs of one model.
func (x *search) cheapestInGroup(b placement.DeviceGroup, q placement.Query) (best victimSet, ok bool) {
	if q.Request.GPUs > 0 {
		if best, ok = x.wholeGPUs(b, q.Request.GPUs); !ok {
			best, ok = x.gpuByGPU(b, q.Request.GPUs)
		}
	} else {
		for _, fit := range q.Request.FractionalFits(b.Model.Model) {
			for _, n := range b.GPUs {
				for _, from := range x.victimSetsOnGPU(b, x.cluster.GPUs[n], fit, q.Tenant) {
					if c, can := x.cost(from); can && (!ok || c.compare(best) < 0) {
						best, ok = c, true
					}
				}
			}
		}
	}
	if !ok {
		return best, false
	}
	return x.addForHostResources(b.Host, best, q.Request)
}

// cost adds up the prices of leases. It fails if one is no candidate, or if quotas do not allow them beside the victims so far.
func (x *search) cost(from []work.Owner) (victimSet, bool) {
	b := victimSet{leases: make([]work.Owner, 0, len(from))}
	for _, o := range from {
		c := x.candidates[o]
		if !c.ok {
			return b, false
		}
		if !slices.Contains(b.leases, o) {
			b.leases = append(b.leases, o)
			b.price += c.Price
		}
	}
	if x.need.Allows == nil {
		return b, true
	}
	var all []Victim
	for _, o := range slices.Concat(x.victims, b.leases) {
		all = append(all, Victim{o, x.candidates[o].Offer})
	}
	return b, x.need.Allows(all)
}

// costOfLeaving is cost, but fails if a lease would only shrink.
func (x *search) costOfLeaving(from []work.Owner) (victimSet, bool) {
	if slices.ContainsFunc(from, func(o work.Owner) bool { return x.candidates[o].ShrinkTo != nil }) {
		return victimSet{}, false
	}
	return x.cost(from)
}

// leasesOn returns the lease of each slice on a GPU.
func (x *search) leasesOn(n int) (leases []work.Owner) {
	for _, h := range x.cluster.GPUs[n].Held {
		leases = append(leases, x.lookUp(h.Holder))
	}
	return leases
}

// victimSetsOnGPU lists the sets of leases whose preemption lets a slice fit on a GPU.
func (x *search) victimSetsOnGPU(b placement.DeviceGroup, g *placement.GPU, fit work.Fit, tenant string) (out [][]work.Owner) {
	if !x.cluster.Usable(g.Number) {
		return nil
	}
	all := x.leasesOn(g.Number)
	if _, ok := x.costOfLeaving(all); ok {
		out = append(out, all)
	}
	switch {
	case g.Mode == gpu.ModeMIG && fit.Profile >= 0:
		p := &b.Model.Model.Profiles[fit.Profile]
		for _, start := range p.Starts {
			var gone []work.Owner
			same := 0
			for i := range g.Held {
				s := g.Held[i].Slice
				if b.Model.Mask(s.Profile, s.Start)&p.Mask(start) != 0 {
					gone = append(gone, all[i])
				} else if s.Profile == p.Name {
					same++
				}
			}
			if same < p.Max {
				out = append(out, gone)
			}
		}
	case g.Mode != gpu.ModeMIG && fit.Profile < 0 && len(g.Held) > 0 && x.cluster.CanShare(g, tenant):
		if gone, ok := x.victimsAmongSharers(b, g, fit); ok {
			out = append(out, gone)
		}
	}
	return out
}

// victimsAmongSharers removes or shrinks the cheapest leases on a shared GPU until a share fits.
func (x *search) victimsAmongSharers(b placement.DeviceGroup, g *placement.GPU, fit work.Fit) (from []work.Owner, ok bool) {
	milli := fit.Milli
	mem := fit.Share.MemMiB
	n := 1
	count := func(s work.Slice, sign int) {
		milli, n = milli+sign*s.Milli, n+sign
		if s.Share != nil {
			mem += int64(sign) * s.Share.MemMiB
		}
	}
	held := slices.Clone(g.Held)
	slices.SortStableFunc(held, func(a, b placement.Held) int {
		return x.cheaper(leaseOf(a.Owner), leaseOf(b.Owner))
	})
	for _, w := range held {
		count(w.Slice, 1)
	}
	fits := func() bool { return milli <= 1000 && mem <= b.Model.Model.MemoryMiB && n <= x.cluster.MaxSharers }
	for _, w := range held {
		if fits() {
			break
		}
		if k := x.candidates[leaseOf(w.Owner)]; k.ok {
			from = append(from, leaseOf(w.Owner))
			count(w.Slice, -1)
			for _, s := range k.ShrinkTo {
				count(s, 1)
			}
		}
	}
	return from, fits()
}

// bundle is a set of GPUs that are linked by common leases, so that freeing one frees all.
type bundle struct {
	gpus   int
	owners []work.Owner
}

// bundles counts a device group's free GPUs, and groups the allocated ones by their leases.
func (x *search) bundles(b placement.DeviceGroup) (free int, out []bundle) {
	out = make([]bundle, 0, len(b.GPUs))
	for _, n := range b.GPUs {
		g := x.cluster.GPUs[n]
		if !x.cluster.Usable(n) {
			continue
		}
		if g.Mode == gpu.ModeFree {
			free++
			continue
		}
		if last := len(out) - 1; last >= 0 && len(g.Held) == 1 && len(out[last].owners) == 1 && out[last].owners[0] == leaseOf(g.Held[0].Owner) {
			out[last].gpus++ // the usual case: GPUs of one task side by side
			continue
		}
		u := bundle{gpus: 1, owners: x.leasesOn(n)}
		out = slices.DeleteFunc(out, func(o bundle) bool {
			if !slices.ContainsFunc(o.owners, func(w work.Owner) bool { return slices.Contains(u.owners, w) }) {
				return false
			}
			u.gpus += o.gpus
			u.owners = append(u.owners, o.owners...)
			return true
		})
		out = append(out, u)
	}
	return free, out
}

// wholeGPUs finds the cheapest leases that free a number of GPUs. It solves a knapsack problem over bundles, of
// which a device group has at most 64.
func (x *search) wholeGPUs(b placement.DeviceGroup, gpus int) (victimSet, bool) {
	free, all := x.bundles(b)
	need := gpus - free
	if need <= 0 {
		return victimSet{}, true // only CPU or memory is short
	}
	type choice struct {
		bundles uint64 // a bit for each
		owners  int
		price   int64
		ok      bool
	}
	best := make([]choice, need+1) // [n] the cheapest way to free n GPUs or more
	best[0].ok = true
	for i, u := range all {
		one, can := x.costOfLeaving(u.owners)
		if !can {
			continue
		}
		for n := need; n > 0; n-- {
			from := best[max(n-u.gpus, 0)]
			price, owners := from.price+one.price, from.owners+len(one.leases)
			if from.ok && (!best[n].ok || price < best[n].price || price == best[n].price && owners < best[n].owners) {
				best[n] = choice{from.bundles | 1<<i, owners, price, true}
			}
		}
	}
	if !best[need].ok {
		return victimSet{}, false
	}
	from := make([]work.Owner, 0, best[need].owners)
	for i, u := range all {
		if best[need].bundles&(1<<i) != 0 {
			from = append(from, u.owners...)
		}
	}
	return x.cost(from) // the budgets of tenants hold for all together
}

// gpuByGPU frees one GPU after another, each time the cheapest. It finds the sets that wholeGPUs misses: where the
// cheapest victims together exceed a tenant's budget, or a victim also shares a GPU that cannot be freed.
func (x *search) gpuByGPU(b placement.DeviceGroup, gpus int) (chosen victimSet, ok bool) {
	var rest [][]work.Owner
	for _, n := range b.GPUs {
		owners := x.leasesOn(n)
		if x.cluster.Usable(n) && !slices.ContainsFunc(owners, func(o work.Owner) bool { return !x.candidates[o].ok }) {
			rest = append(rest, owners)
		}
	}
	for ; gpus > 0 && gpus <= len(rest); gpus-- {
		best, at := victimSet{}, -1
		for i, owners := range rest {
			if with, can := x.costOfLeaving(slices.Concat(chosen.leases, owners)); can && (at < 0 || with.compare(best) < 0) {
				best, at = with, i
			}
		}
		if at < 0 {
			break
		}
		chosen, rest = best, slices.Delete(rest, at, at+1)
	}
	return chosen, gpus == 0
}

// addForHostResources adds the host's cheapest leases until its CPU and memory suffice too.
func (x *search) addForHostResources(h *placement.Host, b victimSet, r work.Request) (victimSet, bool) {
	cpu, mem := h.CPUMilli-r.CPUMilli, h.MemMiB-r.MemMiB
	enough := func() bool { return (r.CPUMilli == 0 || cpu >= 0) && (r.MemMiB == 0 || mem >= 0) }
	gain := func(o work.Owner) {
		k := x.candidates[o]
		for _, part := range k.Parts {
			if part.Host == h.Number && k.ShrinkTo == nil {
				cpu, mem = cpu+part.CPUMilli, mem+part.MemMiB
			}
		}
	}
	for _, o := range b.leases {
		gain(o)
	}
	if enough() {
		return b, true
	}
	var others []work.Owner
	for _, n := range h.GPUs {
		others = append(others, x.leasesOn(n)...)
	}
	if x.need.Hosted != nil {
		for _, o := range x.need.Hosted(h.Number) {
			others = append(others, x.lookUp(placement.Holder{Owner: o}))
		}
	}
	others = slices.DeleteFunc(others, func(o work.Owner) bool {
		return x.candidates[o].ShrinkTo != nil || slices.Contains(b.leases, o) || slices.Contains(x.victims, o)
	})
	slices.SortFunc(others, x.cheaper)
	for _, o := range slices.Compact(others) {
		if enough() {
			break
		}
		helps := slices.ContainsFunc(x.candidates[o].Parts, func(p work.Part) bool {
			return p.Host == h.Number && (cpu < 0 && r.CPUMilli > 0 && p.CPUMilli > 0 || mem < 0 && r.MemMiB > 0 && p.MemMiB > 0)
		})
		if with, can := x.cost(append(slices.Clone(b.leases), o)); helps && can {
			b = with
			gain(o)
		}
	}
	if !enough() {
		return b, false
	}
	return x.cost(b.leases)
}
