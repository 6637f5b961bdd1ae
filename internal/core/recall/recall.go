// Package recall searches for the cheapest set of preemption victims that lets a request fit. The
// caller says which leases are candidates and what each costs; this package knows only geometry.
//
// A search visits the hosts of one pool, or the hosts that it is given. It never walks all leases.
package recall

import (
	"cmp"
	"slices"

	"github.com/gpupool/gpupool/internal/core/placement"
	"github.com/gpupool/gpupool/internal/core/work"
)

// Offer is a candidate victim: a lease, and the cheapest way to preempt it.
type Offer struct {
	Action       work.MoveKind // how it is preempted
	Tenant       string
	OutsideQuota bool          // preempting it needs no claim on its tenant's quota
	Price        int64         // the cost of preempting it, in GPU milliseconds
	Parts        []work.Part   // by member; a gang is preempted whole
	ShrinkTo     []work.Slice  // the slices that it keeps; nil if it leaves
	RestartAs    *work.Request // if set, it restarts at once and this request must fit too
}

func (o Offer) milli() int { return work.TotalMilli(o.Parts) }

// Need is the preemptor's request and the rules of the search.
type Need struct {
	placement.Query
	Hosts []int         // where to search; nil means the whole pool
	Below work.Priority // the highest priority that may be preempted

	Offer func(work.Owner) (Offer, bool) // whether a lease is a candidate

	// Allows reports whether quotas allow all of these victims together. nil means that they always do.
	Allows func([]Victim) bool
	// Hosted lists the leases that hold CPU or memory of a host, if those without GPUs may be victims too.
	Hosted func(host int) []work.Owner
}

// Victim is a lease that is to be preempted.
type Victim struct {
	work.Owner // its member 0
	Offer
}

// Plan is the result of a search: Parts are free once the victims in From have been preempted.
type Plan struct {
	Parts []work.Part
	From  []Victim
	Price int64
}

// For each member, up to maxHosts are compared once one would do, and the maxTries cheapest are tried.
const (
	maxHosts = 512
	maxTries = 16
)

// Find returns the victims with the lowest total price, and on a tie the fewest, or false if the request cannot fit.
// It places the members of a gang one after another, and leaves the cluster unchanged.
func Find(c *placement.Cluster, n Need) (Plan, bool) {
	if n.Request.HostOnly() || n.Below < 0 || n.Below >= work.Priorities {
		return Plan{}, false
	}
	x := &search{cluster: c, need: n, trial: c.Try(), candidates: map[work.Owner]*candidate{}}
	defer x.trial.Undo()
	one := n.Query
	one.Request.Members = 0
	for m := range n.Request.Count() {
		self := placement.Holder{Owner: work.Owner{Member: m}, Tenant: n.Tenant}
		if parts := c.Find(one); parts != nil {
			x.trial.Take(self, parts[0])
		} else if !x.placeMember(one, self) {
			return Plan{}, false
		}
	}
	plan, ok := x.minimize()
	if !ok && n.Request.GPUs > 0 && n.Request.Count() > 1 {
		x.trial.Undo()
		return findOnOneModel(c, n)
	}
	return plan, ok
}

// findOnOneModel searches each GPU model separately, since a gang cannot mix models.
func findOnOneModel(c *placement.Cluster, n Need) (best Plan, found bool) {
	models := c.Candidates(n.Pool, n.Request)
	if len(models) < 2 {
		return Plan{}, false
	}
	for _, m := range models {
		n.Request.Models = []string{c.ModelAt(m).Key}
		if plan, ok := Find(c, n); ok && (!found || plan.Price < best.Price) {
			best, found = plan, true
		}
	}
	return best, found
}

// search is the state of one Find.
type search struct {
	cluster    *placement.Cluster
	need       Need
	trial      *placement.Trial
	victims    []work.Owner
	candidates map[work.Owner]*candidate // by lease
}

type candidate struct {
	Offer
	ok bool
}

// leaseOf identifies a lease by its member 0.
func leaseOf(o work.Owner) work.Owner { return work.Owner{Task: o.Task, Epoch: o.Epoch} }

// lookUp calls Need.Offer once for each lease, and returns the lease's key.
func (x *search) lookUp(w placement.Holder) work.Owner {
	o := leaseOf(w.Owner)
	if _, known := x.candidates[o]; !known {
		k := &candidate{}
		if o.Epoch > 0 && w.Priority >= x.need.Below { // epoch 0: the need's own members, in the trial
			k.Offer, k.ok = x.need.Offer(o)
		}
		x.candidates[o] = k
	}
	return o
}

// cheaper orders leases by price, then those already leaving, then by age. Their order on a GPU must not matter,
// because it differs after a restart.
func (x *search) cheaper(a, b work.Owner) int {
	staying := func(o work.Owner) int { return min(len(x.candidates[o].Action), 1) }
	return cmp.Or(cmp.Compare(x.candidates[a].Price, x.candidates[b].Price), staying(a)-staying(b), cmp.Compare(a.Task, b.Task), cmp.Compare(a.Epoch, b.Epoch))
}

// victimSet is leases whose preemption lets one member fit, and their total price.
type victimSet struct {
	leases []work.Owner
	price  int64
}

func (b victimSet) compare(o victimSet) int {
	return cmp.Or(cmp.Compare(b.price, o.price), cmp.Compare(len(b.leases), len(o.leases)))
}

// placeMember places one member by preempting the cheapest set whose restarted victims fit elsewhere.
func (x *search) placeMember(q placement.Query, self placement.Holder) bool {
	var all []victimSet
	seen := 0
	visit := func(b placement.DeviceGroup) bool {
		seen++
		if found, ok := x.cheapestInGroup(b, q); ok {
			all = append(all, found)
		}
		return len(all) == 0 || seen < maxHosts
	}
	switch {
	case q.Host > 0:
		x.cluster.EachDeviceGroup(q.Host-1, q, visit)
	case x.need.Hosts == nil:
		x.cluster.EachPreemptionSite(q, visit)
	}
	for _, h := range x.need.Hosts {
		x.cluster.EachDeviceGroup(h, q, visit)
	}
	slices.SortStableFunc(all, victimSet.compare)
	for _, b := range all[:min(len(all), maxTries)] {
		mark := x.trial.Mark()
		for _, o := range b.leases {
			x.release(o)
		}
		if parts := x.cluster.Find(q); parts != nil {
			x.trial.Take(self, parts[0])
			if x.placeRestarted(b.leases) {
				x.victims = append(x.victims, b.leases...)
				return true
			}
		}
		x.trial.UndoTo(mark)
	}
	return false
}

// release frees in the trial what a victim gives up.
func (x *search) release(o work.Owner) {
	k := x.candidates[o]
	for i, part := range k.Parts {
		x.trial.Free(work.Owner{Task: o.Task, Epoch: o.Epoch, Member: i}, part)
	}
	if k.ShrinkTo != nil {
		part := k.Parts[0]
		part.Slices = k.ShrinkTo
		x.trial.Take(placement.Holder{Owner: o, Tenant: k.Tenant}, part)
	}
}

// placeRestarted places the victims that restart at once, largest first.
func (x *search) placeRestarted(from []work.Owner) bool {
	from = slices.Clone(from)
	slices.SortStableFunc(from, func(a, b work.Owner) int { return cmp.Compare(x.candidates[b].milli(), x.candidates[a].milli()) })
	for _, o := range from {
		k := x.candidates[o]
		if k.RestartAs == nil {
			continue
		}
		parts := x.cluster.Find(placement.Query{Pool: x.need.Pool, Tenant: k.Tenant, Request: *k.RestartAs})
		if parts == nil {
			return false
		}
		for i, part := range parts { // epoch 0 is never a candidate
			x.trial.Take(placement.Holder{Owner: work.Owner{Task: o.Task, Member: i}, Tenant: k.Tenant}, part)
		}
	}
	return true
}

// minimize spares the victims that turn out to be unnecessary, most expensive first, and returns the plan.
func (x *search) minimize() (Plan, bool) {
	slices.SortFunc(x.victims, func(a, b work.Owner) int {
		return cmp.Or(cmp.Compare(x.candidates[b].Price, x.candidates[a].Price), x.cheaper(a, b))
	})
	placeWithout := func(from []work.Owner) []work.Part {
		x.trial.Undo()
		for _, o := range from {
			x.release(o)
		}
		parts := x.cluster.Find(x.need.Query)
		for m, part := range parts {
			x.trial.Take(placement.Holder{Owner: work.Owner{Member: m}, Tenant: x.need.Tenant}, part)
		}
		if parts == nil || !x.placeRestarted(from) {
			return nil
		}
		return parts
	}
	parts := placeWithout(x.victims)
	if parts == nil {
		return Plan{}, false
	}
	for i := 0; i < len(x.victims) && len(x.victims) > 1; {
		fewer := slices.Delete(slices.Clone(x.victims), i, i+1)
		if instead := placeWithout(fewer); instead != nil {
			parts = instead
			x.victims = fewer
		} else {
			i++
		}
	}
	plan := Plan{Parts: parts}
	for _, o := range x.victims {
		plan.From = append(plan.From, Victim{o, x.candidates[o].Offer})
		plan.Price += x.candidates[o].Price
	}
	return plan, true
}
