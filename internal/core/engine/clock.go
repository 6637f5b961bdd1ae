package engine

import (
	"time"

	"github.com/gpupool/gpupool/internal/core/engine/control"
	"github.com/gpupool/gpupool/internal/core/engine/lease"
	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/work"
)

type (
	// ClockSet is the fact of a step of the wall clock. state/clock.go says what a step changes.
	ClockSet = state.ClockSet
	// Boot ties the engine's time to a machine's monotonic clock.
	Boot = state.Boot
	// Clock is what is stored about the wall clock.
	Clock = state.Clock
)

// SetClock reports a step of the wall clock, or another boot. The time of its Step is on the new clock. All facts of a
// commit have the same time, so it must be the first event of one.
type SetClock struct {
	ClockSet
	// WasSlewed says that the step is the offset which a release up to 0.14.0 had not caught up with.
	WasSlewed bool
}

// apply follows setClock and the timers.
func (ev SetClock) apply(e *Engine) {
	e.bookingPolicy.RestoreMissed()
	if e.quota.HasMissedOverrideAfter(e.env.Now) {
		e.reviewOverrides()
	}
}

// Clock returns what is stored about the wall clock.
func (e *Engine) Clock() Clock { return e.env.Clock }

// setClock runs before any timer fires.
func (e *Engine) setClock(now work.Time, ev SetClock) {
	e.stores.AdvanceTo(now.Add(-ev.Step))
	e.step.Emit(ev.ClockSet)
	if ev.WasSlewed {
		e.migrateSlewedTimes(ev.Step)
	}
}

func (e *Engine) applyClockSet(f ClockSet) {
	e.stores.ApplyClockSet(f)
	e.ttl.Shift(f.Step)
	work.Shift(f.Step, &e.claims.NextEnd, &e.scheduler.NextKeptLimitReview)
	e.taskControl.Postponed = control.PostponedPurge{}
}

// migrateSlewedTimes converts appointments to wall time. After a step, releases up to 0.14.0 ran their clock 10 % fast or
// slow, and stored new appointments as what it would read then. People give whole seconds, and that conversion gave
// tenths. So a whole second is taken to date from before the step, and the others get the time that was shown for them.
func (e *Engine) migrateSlewedTimes(step time.Duration) {
	now := e.env.Now
	wasConverted := func(t work.Time) bool { return t%work.Time(time.Second) != 0 }
	toWall := func(t work.Time) work.Time {
		ahead := t.Sub(now.Add(-step))
		if step > 0 {
			t = max(t, now.Add(ahead/11*10))
		} else {
			t = min(t, now.Add(ahead/9*10))
		}
		return work.TimeOf(t.Std().Round(time.Second))
	}
	for _, b := range e.Bookings() {
		if !wasConverted(b.From) {
			continue
		}
		length := b.To.Sub(b.From) // It could be converted only to a shorter one.
		b.From = toWall(b.From)
		b.To = max(toWall(b.To), b.From.Add(length))
		if !e.bookings.Conflicts(&b) {
			e.step.Emit(Booked{Booking: b})
		}
	}
	for _, t := range e.env.SortedTasks() {
		if t.IsQueued() && t.Deferred && wasConverted(t.Spec.Begin) && t.Spec.Begin > now.Add(-step) {
			change := lease.SpecChangeFromCurrent(t, "")
			change.Begin, change.Amended, change.By = new(toWall(t.Spec.Begin)), t.Amended, "the upgrade"
			e.step.Emit(change)
		}
	}
}
