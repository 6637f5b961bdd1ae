// Package accounting computes the savings report (docs/savings.md). For each day it records the GPU time that tasks
// held, the time that static whole-GPU allocation would have held for them, and how much of each was idle. It also
// tracks loans between pools, estimates what a pool would save by sharing GPUs (the shadow estimate), and detects
// thrashing.
//
// Usage is accrued lazily, before each change of allocation; an interval that spans midnight is split between its days.
// An account stores at most 400 active days of about 200 bytes each, whatever the number of GPUs or tasks.
//
// Time is in whole milliseconds and GPUs in thousandths, so sums are exact and independent of order. Their product
// is GPU microseconds; an int64 holds RetentionDays of 130,000 GPUs.
package accounting

import (
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
)

// Utilisation classifies GPU time as idle, busy or not measured.
type Utilisation uint8

// The kinds of GPU time.
const (
	Unknown Utilisation = iota // not measured
	Idle                       // measured as idle, or suspended
	Busy                       // measured, and not idle
)

// Amounts has a value for each Utilisation: milli-GPUs for an allocation, or GPU microseconds for a period.
type Amounts [3]int64

// Sum returns the total over all kinds.
func (a Amounts) Sum() int64 { return a[Unknown] + a[Idle] + a[Busy] }

// allocation is a task's allocation in milli-GPUs.
type allocation struct {
	StaticBaseline int64 // under static allocation, which rounds up to whole GPUs
	Allocated      int64
}

// isZero reports whether both amounts are zero.
func (a allocation) isZero() bool { return a == allocation{} }

// Day is the usage of one UTC day, or the sum of several.
type Day struct {
	Day            int     `json:"day"`    // days since 1970-01-01
	StaticBaseline Amounts `json:"static"` // GPU microseconds under static allocation
	Allocated      Amounts `json:"held"`   // GPU microseconds actually allocated

	PeakStatic int64 `json:"peak_static,omitempty"` // peak GPUs under static allocation

	// OccupiedGPUMicros and PeakOccupiedGPUs count GPUs that have at least one slice. They are set only for a whole pool,
	// because tenants may share a GPU.
	OccupiedGPUMicros int64 `json:"in_use,omitempty"`      // GPU microseconds
	PeakOccupiedGPUs  int64 `json:"peak_in_use,omitempty"` // GPUs

	Counts
}

// Counts are task event counters.
type Counts struct {
	Placed     int   `json:"placed,omitempty"`    // placements from the queue, including after a requeue
	WaitedMs   int64 `json:"waited_ms,omitempty"` // total queue wait of these placements
	Woken      int   `json:"woken,omitempty"`     // placements of parked (suspended) tasks
	WakeWaitMs int64 `json:"woken_ms,omitempty"`  // total wait of these placements
	Succeeded  int   `json:"succeeded,omitempty"`
	Failed     int   `json:"failed,omitempty"`
	Cancelled  int   `json:"cancelled,omitempty"`
	Expired    int   `json:"expired,omitempty"`
	Moves      int   `json:"moves,omitempty"` // parks, resizes and restarts of running tasks
	MoveFailed int   `json:"moves_failed,omitempty"`
	Preempted  int   `json:"preempted,omitempty"`
}

func (c *Counts) add(o Counts) { c.addTimes(1, o) }

func (c *Counts) addTimes(n int, o Counts) {
	c.Placed += n * o.Placed
	c.WaitedMs += int64(n) * o.WaitedMs
	c.Woken += n * o.Woken
	c.WakeWaitMs += int64(n) * o.WakeWaitMs
	c.Succeeded += n * o.Succeeded
	c.Failed += n * o.Failed
	c.Cancelled += n * o.Cancelled
	c.Expired += n * o.Expired
	c.Moves += n * o.Moves
	c.MoveFailed += n * o.MoveFailed
	c.Preempted += n * o.Preempted
}

// Add adds another day of the same account. It sums amounts and counts, and keeps the higher peaks.
func (d *Day) Add(o Day) {
	for k := range d.StaticBaseline {
		d.StaticBaseline[k] += o.StaticBaseline[k]
		d.Allocated[k] += o.Allocated[k]
	}
	d.OccupiedGPUMicros += o.OccupiedGPUMicros
	d.PeakStatic = max(d.PeakStatic, o.PeakStatic)
	d.PeakOccupiedGPUs = max(d.PeakOccupiedGPUs, o.PeakOccupiedGPUs)
	d.add(o.Counts)
}

// Sum totals the days of several accounts. The accounts' peaks are added even if they fell at different times,
// because each account would have needed its own GPUs.
func Sum(accounts ...[]Day) (out Day) {
	for _, days := range accounts {
		var total Day
		for _, d := range days {
			total.Add(d)
		}
		static := out.PeakStatic + total.PeakStatic
		inUse := out.PeakOccupiedGPUs + total.PeakOccupiedGPUs
		out.Add(total)
		out.PeakStatic = static
		out.PeakOccupiedGPUs = inUse
	}
	return out
}

// RetentionDays is the number of days that an account retains: today and any 25 months, so that last year stays whole.
const RetentionDays = 763

// formerRetentionDays is what releases up to 0.9.0 retained.
const formerRetentionDays = 400

// DayLength is the length of a day. The engine's clock has no leap seconds.
const DayLength = 24 * time.Hour

const dayMs = int64(DayLength / time.Millisecond)

func toMillis(t work.Time) int64 { return int64(t) / int64(time.Millisecond) }

// DayOf returns the number of the UTC day that contains t.
func DayOf(t work.Time) int { return int(toMillis(t) / dayMs) }

// Account is the current allocation and the usage history of a pool, or of one tenant in it. The current
// allocation is not persisted, because it is rebuilt from the leases.
type Account struct {
	StaticBaseline, Allocated Amounts // current allocation in milli-GPUs
	OccupiedGPUs              int64   // GPUs that have a slice now; only for a whole pool
	At                        work.Time
	Days                      []Day // usage up to At, oldest first

	kinds map[string]*Account // a tenant's usage by GPU model; they advance with it, so they have its At

	teams teamHistory // of a tenant

	step      time.Duration // the last step of the clock, before which usage has the dates of the former clock
	steppedAt work.Time
}

// isEmpty reports whether the account has no history and no allocation.
func (a *Account) isEmpty() bool {
	return len(a.Days) == 0 && a.StaticBaseline == Amounts{} && a.Allocated == Amounts{} && a.OccupiedGPUs == 0
}

// advance accrues usage at the current allocation up to now.
func (a *Account) advance(now work.Time) {
	from, to := toMillis(a.At), toMillis(now)
	if to <= from {
		return
	}
	a.At = now
	for _, kind := range a.kinds { // map order is irrelevant: the accounts are independent
		kind.advance(now)
	}
	if a.StaticBaseline == (Amounts{}) && a.Allocated == (Amounts{}) && a.OccupiedGPUs == 0 {
		return
	}
	// Split the interval at each midnight, and add each piece to its day.
	for from = max(from, to-RetentionDays*dayMs); from < to; {
		end := min((from/dayMs+1)*dayMs, to)
		d := a.ensureDay(int(from / dayMs))
		for k := range d.StaticBaseline {
			d.StaticBaseline[k] += a.StaticBaseline[k] * (end - from)
			d.Allocated[k] += a.Allocated[k] * (end - from)
		}
		d.OccupiedGPUMicros += 1000 * a.OccupiedGPUs * (end - from)
		d.PeakStatic = max(d.PeakStatic, a.StaticBaseline.Sum()/1000)
		d.PeakOccupiedGPUs = max(d.PeakOccupiedGPUs, a.OccupiedGPUs)
		from = end
	}
}

// findDay returns the index at which a day is or belongs. It is the last, unless the clock was set back.
func (a *Account) findDay(day int) (i int, found bool) {
	if last := len(a.Days) - 1; last >= 0 && a.Days[last].Day == day {
		return last, true
	}
	return slices.BinarySearchFunc(a.Days, day, func(d Day, day int) int { return d.Day - day })
}

// ensureDay returns the record of a day, and adds it if necessary. It bounds the days by their number, so that a wrong
// date does not delete them.
func (a *Account) ensureDay(day int) *Day {
	i, found := a.findDay(day)
	if !found {
		a.Days = slices.Insert(a.Days, i, Day{Day: day})
		if i >= RetentionDays {
			a.Days, i = a.Days[1:], i-1
		}
	}
	return &a.Days[i]
}

// prune deletes the days up to and including upTo.
func (a *Account) prune(upTo int) {
	for len(a.Days) > 0 && a.Days[0].Day <= upTo {
		a.Days = a.Days[1:]
	}
	a.teams.prune(upTo)
}

// today returns the counters of the current day.
func (a *Account) today(now work.Time) *Counts {
	a.advance(now)
	return &a.ensureDay(DayOf(now)).Counts
}

// adjust adds delta, which may be negative, to the current allocation.
func (a *Account) adjust(k Utilisation, delta allocation, now work.Time) {
	a.advance(now)
	a.StaticBaseline[k] += delta.StaticBaseline
	a.Allocated[k] += delta.Allocated
}

// reclassify moves alloc from one kind to another. The change is backdated to since, because idleness is detected only
// after a delay.
func (a *Account) reclassify(alloc allocation, oldKind, newKind Utilisation, since, now work.Time) {
	a.adjust(oldKind, allocation{-alloc.StaticBaseline, -alloc.Allocated}, now)
	a.adjust(newKind, alloc, now)
	a.forEachDay(since, now, func(d *Day, ms int64) {
		// An account by GPU model begins at an upgrade, which may be after since.
		static, allocated := min(alloc.StaticBaseline*ms, d.StaticBaseline[oldKind]), min(alloc.Allocated*ms, d.Allocated[oldKind])
		d.StaticBaseline[oldKind] -= static
		d.StaticBaseline[newKind] += static
		d.Allocated[oldKind] -= allocated
		d.Allocated[newKind] += allocated
	})
}

// forEachDay calls change with each recorded day of a past period, and the milliseconds of the period that fall into it.
func (a *Account) forEachDay(since, until work.Time, change func(d *Day, ms int64)) {
	if a.step != 0 && since < a.steppedAt {
		a.forEachDate(since.Add(-a.step), min(until, a.steppedAt).Add(-a.step), change)
		since = a.steppedAt
	}
	a.forEachDate(since, until, change)
}

// forEachDate is forEachDay for a period without a step of the clock.
func (a *Account) forEachDate(since, until work.Time, change func(d *Day, ms int64)) {
	to := toMillis(until)
	for from := max(toMillis(since), to-RetentionDays*dayMs); from < to; {
		end := min((from/dayMs+1)*dayMs, to)
		if i, found := a.findDay(int(from / dayMs)); found {
			change(&a.Days[i], end-from)
		}
		from = end
	}
}

// daysAsOf returns a copy of the days with usage accrued up to now.
func (a *Account) daysAsOf(now work.Time) []Day {
	clone := *a
	clone.Days, clone.kinds = slices.Clone(a.Days), nil
	clone.advance(now)
	return clone.Days
}
