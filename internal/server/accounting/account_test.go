package accounting

import (
	"math"
	"slices"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
)

const day = work.Time(DayLength)

// An account stays bounded, even after a clock jump.
func TestRetention(t *testing.T) {
	var a Account
	a.adjust(Busy, allocation{StaticBaseline: 1000, Allocated: 500}, 0)
	for d := range work.Time(3 * RetentionDays) {
		a.advance(d * day)
	}
	if len(a.Days) != RetentionDays || a.Days[RetentionDays-1].Day != 3*RetentionDays-2 || a.Days[0].Allocated[Busy] != 500*dayMs {
		t.Errorf("%d days from %+v to %+v, want %d", len(a.Days), a.Days[0], a.Days[len(a.Days)-1], RetentionDays)
	}
	a.advance(math.MaxInt64)
	if len(a.Days) > RetentionDays+1 {
		t.Errorf("%d days after a jump", len(a.Days))
	}
}

// Reclassification is retroactive across midnights, preserves totals, and skips pruned days.
func TestReclassify(t *testing.T) {
	var a Account
	h := allocation{StaticBaseline: 2000, Allocated: 300}
	a.adjust(Unknown, h, day/2)
	a.reclassify(h, Unknown, Idle, day/2+day/4, 2*day+day/2)
	want := []Amounts{{dayMs / 4 * 2000, dayMs / 4 * 2000}, {0, dayMs * 2000}, {0, dayMs / 2 * 2000}}
	for i, d := range a.Days {
		if d.StaticBaseline != want[i] || d.Allocated[Idle]*2000 != d.StaticBaseline[Idle]*300 {
			t.Errorf("day %d: %+v, want %v", i, d, want[i])
		}
	}
	if a.StaticBaseline != (Amounts{Idle: 2000}) || a.Allocated != (Amounts{Idle: 300}) {
		t.Errorf("now %v and %v", a.StaticBaseline, a.Allocated)
	}
	a.prune(1)
	a.reclassify(h, Idle, Busy, 0, 2*day+day/2)
	if len(a.Days) != 1 || a.Days[0].StaticBaseline[Busy] != dayMs/2*2000 {
		t.Errorf("%+v", a.Days)
	}
}

// Rounding to milliseconds loses no time, a shorter spike is not a peak, and reading changes nothing.
func TestMillisecondRounding(t *testing.T) {
	var a Account
	a.adjust(Busy, allocation{StaticBaseline: 1000, Allocated: 1000}, 1)
	for now := work.Time(1); now < 10_000_000; now += 777 {
		a.advance(now)
		if now == 1+777*1000 {
			a.adjust(Busy, allocation{StaticBaseline: 1000}, now)
			a.adjust(Busy, allocation{StaticBaseline: -1000}, now+10)
		}
	}
	a.advance(work.Time(10 * time.Millisecond))
	if d := a.Days[0]; d.Allocated[Busy] != 10_000 || d.StaticBaseline[Busy] != 10_000 || d.PeakStatic != 1 {
		t.Errorf("%+v, want 10 ms of one GPU", d)
	}
	before := slices.Clone(a.Days)
	if got := a.daysAsOf(3 * day); len(got) != 3 || !slices.Equal(before, a.Days) || a.At != work.Time(10*time.Millisecond) {
		t.Errorf("daysAsOf returned %d days and left the account with %+v", len(got), a.Days)
	}
}
