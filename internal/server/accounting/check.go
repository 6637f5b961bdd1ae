package accounting

import (
	"fmt"
	"maps"
	"slices"

	"github.com/gpupool/gpupool/internal/core/work"
)

// Check verifies the ledger's invariants, for tests and gpupool journal. Current allocations and loans must
// match a recount from the engine. A pool's days must be the sum of its tenants' days, and consistent with their
// peaks. Usage must not exceed the static baseline unless a task has grown beyond its request.
//
// StaticBaseline is what static allocation would hold, in which tasks keep whole GPUs even while suspended. In an
// Account, it and Allocated are current amounts in thousandths of a GPU. In a Day they are summed over time, in GPU
// microseconds: half a GPU for one second is 500 × 1,000 ms = 500,000.
func (lg *Ledger) Check() error {
	recount := scanEngine(lg.e)
	for name, p := range lg.pools { // map order is irrelevant: any violation may be reported
		wantPool := recount.pools[name]
		for _, tenant := range slices.Sorted(maps.Keys(p.Tenants)) {
			if got, want := p.tenant(tenant), wantPool.tenant(tenant); got.StaticBaseline != want.StaticBaseline ||
				got.Allocated != want.Allocated {
				return fmt.Errorf("pool %s: tenant %s holds %v and static would hold %v; a recount gives %v and %v",
					name, tenant, got.Allocated, got.StaticBaseline, want.Allocated, want.StaticBaseline)
			}
			if err := p.tenant(tenant).checkKinds(wantPool.tenant(tenant), lg.e.Now()); err != nil {
				return fmt.Errorf("pool %s: tenant %s: %w", name, tenant, err)
			}
		}
		if got, want := &p.Total, &wantPool.Total; got.StaticBaseline != want.StaticBaseline ||
			got.Allocated != want.Allocated ||
			got.OccupiedGPUs != want.OccupiedGPUs {
			return fmt.Errorf("pool %s: %v on %d GPUs is held and static would hold %v; a recount gives %v on %d and %v",
				name, got.Allocated, got.OccupiedGPUs, got.StaticBaseline, want.Allocated, want.OccupiedGPUs, want.StaticBaseline)
		}

		for borrower, d := range p.loanBalances { // map order is irrelevant: any violation may be reported
			if want := recount.loanBalance(name, borrower); d.Milli != want.Milli {
				return fmt.Errorf("pool %s has lent %d thousandths to %s; a recount gives %d", name, d.Milli, borrower, want.Milli)
			}
		}

		// The thrash guard, which can make a pool fall back to static mode, counts the tasks that hold an allocation
		// (LeasedTasks) and those resumed after a suspension (Woken).
		if got, want := &p.guard.Detector, &wantPool.guard.Detector; got.LeasedTasks != want.LeasedTasks ||
			got.Woken != want.Woken ||
			len(p.guard.Log) > maxMoveRecords {
			return fmt.Errorf("the guard of pool %s counts %d tasks, %d of them woken; a recount gives %d and %d",
				name, got.LeasedTasks, got.Woken, want.LeasedTasks, want.Woken)
		}

		if err := lg.checkShadow(name, p); err != nil {
			return fmt.Errorf("the shadow of pool %s: %w", name, err)
		}
		if err := p.checkDays(lg.e.Now()); err != nil {
			return fmt.Errorf("pool %s: %w", name, err)
		}
	}
	return nil
}

// checkShadow verifies that the totals of the shadow estimate (what the pool would need in dynamic mode) are the sum
// over the pool's tasks.
func (lg *Ledger) checkShadow(name string, p *pool) error {
	type sums struct { // in milli-GPUs
		held int // actually allocated
		busy int // needed by tasks that are not idle
		need int // needed by tasks that dynamic mode would not have parked (suspended)
	}
	var want sums
	for id, ent := range lg.tasks { // map order is irrelevant: sums
		t := lg.e.Task(id)
		if t.Spec.Pool != name {
			continue
		}
		if ent.shadow.DynamicMilli > 0 && (t.Lease() == nil || t.IsParked() || p.mode == work.Dynamic) {
			return fmt.Errorf("task %d is %s in a pool that is %s, and is counted", id, t.State, p.mode)
		}
		want.held += ent.shadow.AllocatedMilli
		if ent.shadow.ParkAt == 0 { // The task is not idle.
			want.busy += ent.shadow.DynamicMilli
		}
		if !p.shadow.isParked(&ent.shadow) {
			want.need += ent.shadow.DynamicMilli
		}
	}
	if got := (sums{p.shadow.AllocatedMilli, p.shadow.BusyMilli, p.shadow.DynamicMilli}); got != want {
		return fmt.Errorf("it has %+v, but its tasks add up to %+v", got, want)
	}
	return nil
}

// checkDays checks a pool's days against its tenants', and each day by itself.
func (p *pool) checkDays(now work.Time) error {
	first := DayOf(now) - RetentionDays + 1 // Inactive accounts may still hold expired days.
	sums := map[int]Day{}
	for _, a := range p.Tenants { // map order is irrelevant: sums
		for _, d := range a.daysAsOf(now) {
			if sum := sums[d.Day]; d.Day >= first {
				sum.Add(d)
				sums[d.Day] = sum
			}
		}
	}

	previous := -1
	for _, d := range p.Total.daysAsOf(now) {
		if d.Day < first {
			continue
		}
		tenantSum := sums[d.Day]
		delete(sums, d.Day)
		if d.StaticBaseline != tenantSum.StaticBaseline || d.Allocated != tenantSum.Allocated || d.Counts != tenantSum.Counts {
			return fmt.Errorf("day %d: the tenants add up to %+v, but the pool has %+v", d.Day, tenantSum, d)
		}
		if d.Day <= previous {
			return fmt.Errorf("day %d is kept after day %d", d.Day, previous)
		}
		previous = d.Day
		if err := p.checkDay(d); err != nil {
			return fmt.Errorf("day %d: %w", d.Day, err)
		}
	}
	if len(sums) > 0 {
		return fmt.Errorf("days missing from the pool's account: %v", slices.Sorted(maps.Keys(sums)))
	}
	return nil
}

// checkDay verifies that a day's figures are consistent with each other.
func (p *pool) checkDay(d Day) error {
	lengthMs := DayLength.Milliseconds() + p.repeated.Milliseconds()
	if d.StaticBaseline.Sum() > 1000*d.PeakStatic*lengthMs || d.OccupiedGPUMicros > 1000*d.PeakOccupiedGPUs*lengthMs {
		return fmt.Errorf("%+v exceeds its peak held for a whole day", d)
	}
	if d.Allocated.Sum() > d.OccupiedGPUMicros+d.OccupiedGPUMicros/100 { // Allow for rounding: seven sevenths are 1001 milli-GPUs.
		return fmt.Errorf("%v was held on GPUs that were in use for %d", d.Allocated, d.OccupiedGPUMicros)
	}
	for k := range d.StaticBaseline {
		if d.StaticBaseline[k] < 0 || d.Allocated[k] < 0 || d.Allocated[k] > d.StaticBaseline[k] && !p.ExceededStatic {
			return fmt.Errorf("kind %d: %d was held, but static allocation would have held only %d", k, d.Allocated[k], d.StaticBaseline[k])
		}
	}
	return nil
}
