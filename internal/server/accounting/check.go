package accounting

import (
	"fmt"
	"maps"
	"slices"

	"github.com/gpupool/gpupool/internal/core/work"
)

// Check verifies that what the books take to be held and lent now is what books say that begin
// now; that a pool's days are the sum of its tenants'; that no day holds more than a day can; and
// that nothing was held that a static site would not have held too, unless a task was given more
// than it asked for. It is for tests and gpupool journal verify.
func (b *Books) Check() error {
	anew := begun(b.e)
	for name, p := range b.pools { // order: any fault will do
		q := anew.pools[name]
		for _, tenant := range slices.Sorted(maps.Keys(p.Tenants)) {
			if a, w := p.tenant(tenant), q.tenant(tenant); a.Static != w.Static || a.Held != w.Held {
				return fmt.Errorf("pool %s: tenant %s holds %v and static would hold %v; counted anew it is %v and %v", name, tenant, a.Held, a.Static, w.Held, w.Static)
			}
		}
		if a, w := &p.Whole, &q.Whole; a.Static != w.Static || a.Held != w.Held || a.InUse != w.InUse {
			return fmt.Errorf("pool %s: %v on %d GPUs is held and static would hold %v; counted anew it is %v on %d and %v", name, a.Held, a.InUse, a.Static, w.Held, w.InUse, w.Static)
		}
		for borrower, d := range p.debts { // order: any fault will do
			if w := anew.debt(name, borrower); d.Milli != w.Milli {
				return fmt.Errorf("pool %s has lent %d thousandths to %s; counted anew it is %d", name, d.Milli, borrower, w.Milli)
			}
		}
		if j, w := &p.guard.Jitter, &q.guard.Jitter; j.Active != w.Active || j.Woken != w.Woken || len(p.guard.Notes) > mostNotes {
			return fmt.Errorf("the guard of pool %s counts %d tasks, %d of them woken; counted anew it is %d and %d", name, j.Active, j.Woken, w.Active, w.Woken)
		}
		if err := b.checkShadow(name, p); err != nil {
			return fmt.Errorf("the shadow of pool %s: %w", name, err)
		}
		if err := p.checkDays(b.e.Now()); err != nil {
			return fmt.Errorf("pool %s: %w", name, err)
		}
	}
	return nil
}

// checkShadow: a shadow is what its tasks come to.
func (b *Books) checkShadow(name string, p *pool) error {
	type sums struct{ held, busy, need int }
	var want sums
	for id, x := range b.tasks { // order: sums
		t := b.e.Task(id)
		if t.Spec.Pool != name {
			continue
		}
		if x.shade.Milli > 0 && (t.Lease() == nil || t.State == work.Parked || p.mode == work.Dynamic) {
			return fmt.Errorf("task %d is %s in a pool that is %s, and is counted", id, t.State, p.mode)
		}
		want.held += x.shade.Held
		if x.shade.Until == 0 {
			want.busy += x.shade.Milli
		}
		if !p.shadow.lent(&x.shade) {
			want.need += x.shade.Milli
		}
	}
	if got := (sums{p.shadow.HeldNow, p.shadow.BusyNow, p.shadow.NeedNow}); got != want {
		return fmt.Errorf("it has %+v, its tasks come to %+v", got, want)
	}
	return nil
}

// checkDays checks a pool's days against its tenants', and each day by itself.
func (p *pool) checkDays(now work.Time) error {
	first := DayOf(now) - Keep + 1 // who did nothing lately may still have older ones
	sums := map[int]Day{}
	for _, a := range p.Tenants { // order: sums
		for _, d := range a.UpTo(now) {
			if x := sums[d.Day]; d.Day >= first {
				x.Add(d)
				sums[d.Day] = x
			}
		}
	}
	before := -1
	for _, d := range p.Whole.UpTo(now) {
		if d.Day < first {
			continue
		}
		x := sums[d.Day]
		delete(sums, d.Day)
		if d.Static != x.Static || d.Held != x.Held || d.Counts != x.Counts {
			return fmt.Errorf("day %d: the tenants add up to %+v, the pool's books say %+v", d.Day, x, d)
		}
		if d.Day <= before {
			return fmt.Errorf("day %d is kept after day %d", d.Day, before)
		}
		before = d.Day
		if err := p.checkDay(d); err != nil {
			return fmt.Errorf("day %d: %w", d.Day, err)
		}
	}
	if len(sums) > 0 {
		return fmt.Errorf("its tenants have days that it has not: %v", slices.Sorted(maps.Keys(sums)))
	}
	return nil
}

// checkDay checks one day of a pool by itself.
func (p *pool) checkDay(d Day) error {
	most := DayLength.Milliseconds()
	if d.Static.Sum() > 1000*d.PeakStatic*most || d.InUse > 1000*d.PeakInUse*most {
		return fmt.Errorf("%+v is more than the most at once for a whole day", d)
	}
	if d.Held.Sum() > d.InUse+d.InUse/100 { // seven sevenths are 1001 thousandths
		return fmt.Errorf("%v was held on GPUs that were in use for %d", d.Held, d.InUse)
	}
	for k := range d.Static {
		if d.Static[k] < 0 || d.Held[k] < 0 || d.Held[k] > d.Static[k] && !p.Grown {
			return fmt.Errorf("of kind %d %d was held, and static would have held %d", k, d.Held[k], d.Static[k])
		}
	}
	return nil
}
