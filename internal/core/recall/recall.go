// Package recall searches for the cheapest set of preemption victims that lets a request fit. The
// caller says which leases are candidates and what each costs; this package knows only geometry.
//
// A lease is the allocation of a running task. The search frees victims and places members in a trial, a tentative
// change to the cluster that is undone before it returns.
//
// A search visits the hosts of one pool, or the hosts that it is given. It never walks all leases.
package recall

import (
	"cmp"
	"slices"

	"github.com/gpupool/gpupool/internal/core/placement"
	"github.com/gpupool/gpupool/internal/core/work"
)

// Candidate is a possible victim: a lease, and the cheapest way to preempt it.
type Candidate struct {
	Action             work.MoveKind // how it is preempted; empty if it is being released already
	Tenant             string
	UnprotectedByQuota bool          // it may be preempted regardless of its tenant's guaranteed quota
	Cost               int64         // the cost of preempting it, in GPU milliseconds
	Parts              []work.Part   // by member; a gang is preempted whole
	ShrinkTo           []work.Slice  // the slices that it keeps; nil if it leaves
	RestartAs          *work.Request // if set, it restarts at once and this request must fit too
}

func (c Candidate) milli() int { return work.TotalMilli(c.Parts) }

// SearchParams is the preemptor's request and the rules of the search.
type SearchParams struct {
	placement.Query
	Hosts             []int         // where to search; nil means the whole pool
	MaxVictimPriority work.Priority // the highest priority that may be preempted

	CandidateFor func(work.Owner) (Candidate, bool) // whether a lease is a candidate

	// Allows reports whether quotas allow all of these victims together. nil means that they always do.
	Allows func([]Victim) bool
	// LeasesOnHost lists the leases that hold CPU or memory on a host. If it is nil, only leases with GPUs can be
	// victims.
	LeasesOnHost func(host int) []work.Owner
}

// Victim is a lease that is to be preempted.
type Victim struct {
	work.Owner // identifies the lease; Member is 0
	Candidate
}

// Plan is the result of a search: Parts, one allocation per gang member, are free once Victims have been preempted.
type Plan struct {
	Parts   []work.Part
	Victims []Victim
	Cost    int64
}

// For each gang member, the search stops after maxDeviceGroups device groups (a host's GPUs of one model) if it has
// found a victim set by then. It tries the maxTries cheapest sets.
const (
	maxDeviceGroups = 512 // A host with two GPU models can count twice.
	maxTries        = 16
)

// Find returns the victims with the lowest total cost, and on a tie the fewest, or false if the request cannot fit. It
// places the members of a gang one after another, and leaves the cluster unchanged.
func Find(c *placement.Cluster, params SearchParams) (Plan, bool) {
	if params.Request.NeedsNoGPU() || params.MaxVictimPriority < 0 || params.MaxVictimPriority >= work.NumPriorities {
		return Plan{}, false
	}
	sr := &search{cluster: c, params: params, trial: c.Try(), candidates: map[work.Owner]*cachedCandidate{}}
	defer sr.trial.Undo()
	memberQuery := params.Query
	memberQuery.Request.Members = 0 // Ask for a single member instead of the gang.
	for m := range params.Request.MemberCount() {
		holder := params.Holder(m)
		if parts := c.Find(memberQuery); parts != nil {
			sr.trial.Take(holder, parts[0])
		} else if !sr.placeMember(memberQuery, holder) {
			return Plan{}, false
		}
	}
	plan, ok := sr.minimize()
	// The members were placed independently, so they may have freed GPUs of different models.
	if !ok && params.Request.GPUs > 0 && params.Request.MemberCount() > 1 {
		sr.trial.Undo()
		return findOnOneModel(c, params)
	}
	return plan, ok
}

// findOnOneModel searches each GPU model separately, since a gang cannot mix models.
func findOnOneModel(c *placement.Cluster, params SearchParams) (best Plan, found bool) {
	models := c.CandidateModels(params.Pool, params.Request)
	allowed := slices.DeleteFunc(slices.Clone(models), func(m int) bool { return params.BlockedModels[m] })
	if len(allowed) < 2 {
		return Plan{}, false
	}
	for _, m := range allowed {
		// Request.Models cannot select one model, because variants with different capabilities share a key.
		params.BlockedModels = placement.ModelSet{}
		for _, other := range models {
			params.BlockedModels[other] = other != m
		}
		if plan, ok := Find(c, params); ok && (!found || plan.Cost < best.Cost) {
			best, found = plan, true
		}
	}
	return best, found
}

// search is the state of one Find. It uses work.Owner in three roles:
//
//   - Task, Epoch and Member identify one gang member's allocation in the cluster.
//   - With Member 0, it is also the key of the whole lease, as in victims and candidates; see leaseOf.
//   - With Epoch 0, it marks a trial allocation of the preemptor or a restarted victim, which is never preempted.
type search struct {
	cluster    *placement.Cluster
	params     SearchParams
	trial      *placement.Trial
	victims    []work.Owner
	candidates map[work.Owner]*cachedCandidate // by lease
}

type cachedCandidate struct {
	Candidate
	preemptible bool
}

// leaseOf returns the key of the lease that a gang member belongs to: its task and its epoch, which distinguishes the
// successive leases of a task.
func leaseOf(o work.Owner) work.Owner { return work.Owner{Task: o.Task, Epoch: o.Epoch} }

// cacheCandidate returns the key of a holder's lease, and caches the result of SearchParams.CandidateFor for it.
func (sr *search) cacheCandidate(holder placement.Holder) work.Owner {
	lease := leaseOf(holder.Owner)
	if _, known := sr.candidates[lease]; !known {
		candidate := &cachedCandidate{}
		realLease := lease.Epoch > 0                                        // Epoch 0 marks this search's own trial allocations.
		priorityLowEnough := holder.Priority >= sr.params.MaxVictimPriority // A larger value is a lower priority.
		if realLease && priorityLowEnough {
			candidate.Candidate, candidate.preemptible = sr.params.CandidateFor(lease)
		}
		sr.candidates[lease] = candidate
	}
	return lease
}

// compareCandidates orders leases by cost, then puts those already being released first, then the older task. It must
// not depend on their order on a GPU, which differs after a server restart.
func (sr *search) compareCandidates(a, b work.Owner) int {
	// staying is 0 for a lease that is being released, whose Action is empty, and 1 for any other. Action is a string,
	// so capping its length at 1 turns "not empty" into a number to sort by.
	staying := func(o work.Owner) int { return min(len(sr.candidates[o].Action), 1) }
	return cmp.Or(
		cmp.Compare(sr.candidates[a].Cost, sr.candidates[b].Cost),
		staying(a)-staying(b),
		cmp.Compare(a.Task, b.Task),
		cmp.Compare(a.Epoch, b.Epoch),
	)
}

// victimSet is a set of leases whose preemption lets one member fit, and their total cost.
type victimSet struct {
	leases []work.Owner
	cost   int64
}

func (s victimSet) compare(o victimSet) int {
	return cmp.Or(cmp.Compare(s.cost, o.cost), cmp.Compare(len(s.leases), len(o.leases)))
}

// placeMember places one gang member in the trial by preempting the cheapest victim set that works. A set works if the
// member then fits, and so do all victims that restart at once.
func (sr *search) placeMember(q placement.Query, holder placement.Holder) bool {
	// Find the cheapest victim set in each device group.
	var all []victimSet
	groupsSeen := 0
	visit := func(group placement.DeviceGroup) bool {
		groupsSeen++
		if found, ok := sr.cheapestInGroup(group, q); ok {
			all = append(all, found)
		}
		return len(all) == 0 || groupsSeen < maxDeviceGroups
	}
	switch {
	case q.OnlyHostPlusOne > 0: // The request is restricted to one host.
		sr.cluster.EachDeviceGroup(q.OnlyHostPlusOne-1, q, visit)
	case sr.params.Hosts == nil:
		sr.cluster.EachPreemptionTarget(q, visit)
	}
	for _, h := range sr.params.Hosts {
		sr.cluster.EachDeviceGroup(h, q, visit)
	}

	// Try the sets, cheapest first.
	slices.SortStableFunc(all, victimSet.compare)
	for _, set := range all[:min(len(all), maxTries)] {
		mark := sr.trial.Mark()
		for _, o := range set.leases {
			sr.release(o)
		}
		if parts := sr.cluster.Find(q); parts != nil {
			sr.trial.Take(holder, parts[0])
			if sr.placeRestarted(set.leases) {
				sr.victims = append(sr.victims, set.leases...)
				return true
			}
		}
		sr.trial.UndoTo(mark)
	}
	return false
}

// release frees in the trial what a victim gives up.
func (sr *search) release(o work.Owner) {
	victim := sr.candidates[o]
	for i, part := range victim.Parts {
		sr.trial.Free(work.Owner{Task: o.Task, Epoch: o.Epoch, Member: i}, part)
	}
	if victim.ShrinkTo != nil {
		part := victim.Parts[0]
		part.Slices = victim.ShrinkTo
		sr.trial.Take(placement.Holder{Owner: o, Tenant: victim.Tenant}, part)
	}
}

// placeRestarted places the victims that restart at once, largest first.
func (sr *search) placeRestarted(victims []work.Owner) bool {
	victims = slices.Clone(victims)
	slices.SortStableFunc(victims, func(a, b work.Owner) int { return cmp.Compare(sr.candidates[b].milli(), sr.candidates[a].milli()) })
	for _, o := range victims {
		victim := sr.candidates[o]
		if victim.RestartAs == nil {
			continue
		}
		parts := sr.cluster.Find(placement.Query{Pool: sr.params.Pool, Tenant: victim.Tenant, Request: *victim.RestartAs})
		if parts == nil {
			return false
		}
		for i, part := range parts { // Epoch stays 0, so that this allocation is never chosen as a victim.
			sr.trial.Take(placement.Holder{Owner: work.Owner{Task: o.Task, Member: i}, Tenant: victim.Tenant}, part)
		}
	}
	return true
}

// minimize spares the victims that turn out to be unnecessary, most expensive first, and returns the plan.
func (sr *search) minimize() (Plan, bool) {
	slices.SortFunc(sr.victims, func(a, b work.Owner) int {
		return cmp.Or(cmp.Compare(sr.candidates[b].Cost, sr.candidates[a].Cost), sr.compareCandidates(a, b))
	})
	placeAfterPreempting := func(victims []work.Owner) []work.Part {
		sr.trial.Undo()
		for _, o := range victims {
			sr.release(o)
		}
		parts := sr.cluster.Find(sr.params.Query)
		for m, part := range parts {
			sr.trial.Take(sr.params.Holder(m), part)
		}
		if parts == nil || !sr.placeRestarted(victims) {
			return nil
		}
		return parts
	}
	parts := placeAfterPreempting(sr.victims)
	if parts == nil {
		return Plan{}, false
	}
	for i := 0; i < len(sr.victims) && len(sr.victims) > 1; {
		fewer := slices.Delete(slices.Clone(sr.victims), i, i+1)
		if alternative := placeAfterPreempting(fewer); alternative != nil {
			parts = alternative
			sr.victims = fewer
		} else {
			i++
		}
	}
	plan := Plan{Parts: parts}
	for _, o := range sr.victims {
		plan.Victims = append(plan.Victims, Victim{o, sr.candidates[o].Candidate})
		plan.Cost += sr.candidates[o].Cost
	}
	return plan, true
}
