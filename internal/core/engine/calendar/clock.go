package calendar

import (
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
)

// missedRetention is how long an admin has to set the clock right.
const missedRetention = 30 * 24 * time.Hour

// FollowClock reschedules the reviews after a step of the clock. Bookings keep their times, and the step does not count
// as time in which they were unused.
func (c *Calendar) FollowClock(now work.Time, step time.Duration) {
	earlier, later := min(now, now.Add(-step)), max(now, now.Add(-step))
	for _, b := range c.All() {
		switch {
		case b.From <= earlier: // It has begun by both clocks.
			work.Shift(step, &b.UnusedSince, &b.ReviewAt)
			b.ReviewAt = min(b.ReviewAt, b.To)
			for n, at := range b.ReleasedAt { // map order is irrelevant: the GPUs are independent
				b.ReleasedAt[n] = at.Add(step)
			}
		case b.From > later && b.From.Add(-Notice) <= earlier: // Its notice stands.
			b.ReviewAt = max(b.ReviewAt, now)
		default:
			b.awaitStart(now)
		}
		c.setTimer(b)
	}
	for _, b := range c.state.Missed {
		work.Shift(step, &b.ReviewAt)
	}
}

func (c *Calendar) keepMissed(now work.Time, b *Entry) {
	c.state.Missed = slices.DeleteFunc(c.state.Missed, func(o *Entry) bool { return now.Sub(o.ReviewAt) > missedRetention })
	c.state.Missed = append(c.state.Missed, &Entry{Booking: b.Booking, ReviewAt: now})
}

// Missed returns a copy of Entries.Missed.
func (c *Calendar) Missed() []*Entry { return slices.Clone(c.state.Missed) }

// ForgetMissed keeps a removed tenant's bookings from returning, to a later tenant of the same name.
func (c *Calendar) ForgetMissed(tenant string) {
	c.state.Missed = slices.DeleteFunc(c.state.Missed, func(b *Entry) bool { return b.Tenant == tenant })
}

// Conflicts reports whether another booking has one of b's GPUs at the same time.
func (c *Calendar) Conflicts(b *work.Booking) bool {
	return slices.ContainsFunc(c.All(), func(o *Entry) bool {
		return o.ID != b.ID && o.Overlaps(b) && slices.ContainsFunc(b.GPUs, func(n int) bool { return slices.Contains(o.GPUs, n) })
	})
}
