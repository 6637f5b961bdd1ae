package accounting

import (
	"fmt"
	"maps"
	"slices"

	"github.com/gpupool/gpupool/internal/core/work"
)

// A tenant's account has one more for each GPU model. Ended tasks are purged, so those hours could not be added up later.

// UnknownKind stands for the GPU time that has no model on record: that from before data format 14, and that of pods
// which had no node yet.
const UnknownKind = "unknown"

// kindShare is the part of a task's allocation that is on one GPU model.
type kindShare struct {
	model string
	allocation
}

func (a allocation) plus(o allocation) allocation {
	return allocation{a.StaticBaseline + o.StaticBaseline, a.Allocated + o.Allocated}
}

func (a allocation) negated() allocation { return allocation{-a.StaticBaseline, -a.Allocated} }

func addShare(shares []kindShare, model string, share allocation) []kindShare {
	switch i := slices.IndexFunc(shares, func(s kindShare) bool { return s.model == model }); {
	case model == "":
	case i < 0:
		shares = append(shares, kindShare{model, share})
	default:
		shares[i].allocation = shares[i].plus(share)
	}
	return shares
}

// kind returns a tenant's account for a GPU model, and creates it if necessary.
func (a *Account) kind(model string) *Account {
	if a.kinds == nil {
		a.kinds = map[string]*Account{}
	}
	if a.kinds[model] == nil {
		a.kinds[model] = &Account{At: a.At}
	}
	return a.kinds[model]
}

// updateShares is updateAccounts for each account that a task is charged to, with the allocation that it has there.
func (p *pool) updateShares(tenant string, ent *entry, now work.Time, update func(*Account, allocation)) {
	p.updateAccounts(tenant, now, func(a *Account) { update(a, ent.allocation) })
	for _, share := range ent.kinds {
		update(p.tenant(tenant).kind(share.model), share.allocation)
	}
}

func (a *Account) pruneKinds(upTo int) {
	maps.DeleteFunc(a.kinds, func(_ string, kind *Account) bool {
		kind.prune(upTo)
		return kind.isEmpty()
	})
}

func (a *Account) kindsState() map[string][]Day {
	state := map[string][]Day{}
	for model, kind := range a.kinds { // map order is irrelevant: the result is a map
		if len(kind.Days) > 0 {
			state[model] = slices.Clone(kind.Days)
		}
	}
	return state
}

// restoreKinds follows the restore of a's own history. Its allocation has not changed since a.At, so the hours of tasks
// that run across an upgrade have their kind from then on.
func (a *Account) restoreKinds(state map[string][]Day) {
	for model := range state { // map order is irrelevant: the accounts are independent
		a.kind(model)
	}
	for model, kind := range a.kinds { // map order is irrelevant: the accounts are independent
		kind.At, kind.Days = a.At, state[model]
	}
}

// daysByKind divides some of a tenant's days among the GPU models. daysOf returns the same days of another account.
func (a *Account) daysByKind(days []Day, daysOf func(*Account) []Day) map[string][]Day {
	out, known := map[string][]Day{}, map[int]Day{}
	for model, kind := range a.kinds { // map order is irrelevant: sums
		for _, d := range daysOf(kind) {
			sum := known[d.Day]
			sum.Add(d)
			out[model], known[d.Day] = append(out[model], d), sum
		}
	}
	for _, d := range days {
		rest := Day{Day: d.Day, PeakStatic: d.PeakStatic}
		for k := range d.Allocated {
			rest.StaticBaseline[k] = d.StaticBaseline[k] - known[d.Day].StaticBaseline[k]
			rest.Allocated[k] = d.Allocated[k] - known[d.Day].Allocated[k]
		}
		if rest.StaticBaseline.Sum() != 0 || rest.Allocated.Sum() != 0 {
			out[UnknownKind] = append(out[UnknownKind], rest)
		}
	}
	return out
}

// checkKinds compares a tenant's allocations by model with a recount, and verifies that its models have no more GPU time
// than it has.
func (a *Account) checkKinds(recount *Account, now work.Time) error {
	for _, model := range slices.Concat(slices.Sorted(maps.Keys(a.kinds)), slices.Sorted(maps.Keys(recount.kinds))) {
		var got Account
		if kind := a.kinds[model]; kind != nil {
			got = *kind
		}
		if want := recount.kind(model); got.Allocated != want.Allocated || got.StaticBaseline != want.StaticBaseline {
			return fmt.Errorf("it holds %v of %s; a recount gives %v", got.Allocated, model, want.Allocated)
		}
	}
	daysOf := func(a *Account) []Day { return a.daysAsOf(now) }
	for _, d := range a.daysByKind(daysOf(a), daysOf)[UnknownKind] {
		if d.Allocated.Sum() < 0 || d.StaticBaseline.Sum() < 0 {
			return fmt.Errorf("day %d: its GPU models have %d more than it has", d.Day, -d.Allocated.Sum())
		}
	}
	return nil
}
