package state

import (
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
)

// The engine's time is wall time. When the wall clock is stepped, or the machine wakes from a suspend, the engine's time
// jumps with it. There are three kinds of times:
//
//   - One that a duration is measured from or to, such as a task's start or a lease's expiry, is shifted by the step. So
//     the duration counts only time that has passed.
//   - An appointment stays: a booking, a start time, a deadline, the expiry of a token or of a temporary quota.
//   - A record of the past stays, such as the times of an ended task.
//
// TestEveryTimeIsShiftedOrStays finds a field that is none of these.

// ClockSet states that the wall clock was stepped, or that the server runs in another boot.
type ClockSet struct {
	Boot Boot          `json:"boot,omitzero"`
	Step time.Duration `json:"step,omitempty"` // how far the clock has jumped forward, beyond the time that has passed
}

// Kind names the fact in the journal and in the event stream.
func (ClockSet) Kind() string { return "clock.set" }

// Boot ties the engine's time to a machine's monotonic clock, so that a restarted server knows how much time has passed.
type Boot struct {
	ID   string    `json:"id"`
	Zero work.Time `json:"zero"` // the engine's time when the monotonic clock read 0
}

// Leap is the least step forward that may be a mistake of the date, and for how long the date is then in doubt.
const Leap = 30 * 24 * time.Hour

// Clock is what is stored about the wall clock.
type Clock struct {
	Boot      Boot          `json:"boot,omitzero"`
	Step      time.Duration `json:"step,omitempty"`       // the last one
	SteppedAt work.Time     `json:"stepped_at,omitempty"` // what the clock read after it

	// DoubtedUntil is when the date is trusted again after a Leap. Until then, nothing may be deleted for its age.
	DoubtedUntil work.Time `json:"doubted_until,omitempty"`
}

// TimeSince corrects the age of a time stamp that may have been written before the last step.
func (c Clock) TimeSince(age time.Duration, now work.Time) time.Duration {
	lastReading := c.SteppedAt.Add(-min(c.Step, Leap)) // of the clock before the step; a leap leaves room for doubt
	if now.Add(-age) <= lastReading && (c.Step > 0 || age < 0) {
		age -= c.Step
	}
	return max(age, 0)
}

// AdvanceTo moves the engine's time forward to now, unless it is later already.
func (s *Stores) AdvanceTo(now work.Time) { s.Env.Now = max(s.Env.Now, now) }

// RestoreClock sets the engine's time and clock to those of another copy of the state.
func (s *Stores) RestoreClock(now work.Time, c Clock) { s.Env.Now, s.Env.Clock = now, c }

// ApplyClockSet steps the engine's time, and shifts the times of all stores.
func (s *Stores) ApplyClockSet(f ClockSet) {
	en := s.Env
	en.Clock.Boot = f.Boot
	if f.Step == 0 {
		return
	}
	en.Now = en.Now.Add(f.Step)
	en.Clock.Step, en.Clock.SteppedAt = f.Step, en.Now
	work.Shift(f.Step, &en.RecoveryGraceEnd, &en.Clock.DoubtedUntil)
	if f.Step >= Leap {
		en.Clock.DoubtedUntil = en.Now.Add(Leap)
	}

	en.Timers.Shift(f.Step)
	s.Inventory.Shift(f.Step)
	s.Quota.Shift(f.Step)
	s.Bookings.FollowClock(en.Now, f.Step)
	for _, p := range s.Pools.All {
		s.Pools.shift(p, f.Step)
	}
	for _, l := range s.Leases.ByKey { // map order is irrelevant: the leases are independent
		l.shift(f.Step)
	}
	for _, t := range en.Tasks { // map order is irrelevant: the tasks are independent
		if !t.HasEnded() {
			s.TaskStore.shift(t, f.Step)
			s.Leases.shiftMoves(t, f.Step)
		}
	}
	s.TaskStore.keepAppointments()
}

// keepAppointments updates what depends on the distance to a queued task's start time or deadline.
func (ts *TaskStore) keepAppointments() {
	for _, t := range ts.SortedTasks() {
		if t.InQueue && t.Spec.Deadline != 0 {
			ts.pools.Dequeue(t)
			ts.pools.Enqueue(t)
			ts.pools.StartTTL(t)
		}
		if t.IsQueued() && t.StartedAt == 0 && !t.Deferred && t.Spec.Begin > ts.Now {
			ts.deferStart(t)
			ts.UpdateGate(t)
		}
	}
}

// shift replaces what a snapshot or a fact may share.
func (ts *TaskStore) shift(t *Task, by time.Duration) {
	work.Shift(by, &t.Submitted, &t.EligibleSince, &t.StartedAt, &t.CheckpointedAt, &t.DetachedAt,
		&t.AnnouncedDeadlines.RunDeadline, &t.AnnouncedDeadlines.IdleDeadline, &t.Backfill.Until,
		&t.QueuedAt, &t.FirstSince, &t.LegacyDue, &t.Utilisation.Since, &t.SortKey, &t.Item.SortKey,
		&t.NextPreemptAt, &t.FailedSearch.Until, &t.TTL.QueuedAt, &t.TTL.Due, &t.ExpectedEnd, &t.PredictedAt)
	ts.shiftAttempts(t, by)
	if t.PlannedRestart != nil {
		t.PlannedRestart = new(*t.PlannedRestart)
		work.Shift(by, &t.PlannedRestart.At)
	}
	if t.Window != nil {
		t.Window.Shift(by)
	}
}

func (*LeaseStore) shiftMoves(t *Task, by time.Duration) {
	work.Shift(by, &t.LastMovedAt)
	t.Restarts = work.Shifted(by, t.Restarts)
}

func (l *Lease) shift(by time.Duration) {
	work.Shift(by, &l.Since, &l.LastProgressAt, &l.Expires, &l.RenewedAt, &l.SignalledAt, &l.Notice.ClosedWithoutSignalAt,
		&l.Claim.IdleSince, &l.Claim.ChangedAt)
	for _, p := range l.Parts {
		work.Shift(by, &p.RetryAt)
	}
}

func (*PoolStore) shift(p *Pool, by time.Duration) {
	work.Shift(by, &p.NextResizeAt, &p.ScaleOutAt)
	p.Preemptions = work.Shifted(by, p.Preemptions)
	p.Restarts = work.Shifted(by, p.Restarts)
	p.Queue.Shift(by)
	for i := range p.Departures.at {
		work.Shift(by, &p.Departures.at[i])
	}
	for _, r := range p.Reservations {
		work.Shift(by, &r.CreatedAt, &r.At, &r.Since, &r.ReviewAt, &r.OpenUntil)
	}
}
