package loop

import (
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
)

// clock is the engine's time source. It advances with the monotonic clock and slews towards the wall clock. It
// never goes backwards, and a jump of the wall clock changes a lease, TTL or timeout by at most the slew rate.
type clock struct {
	at      work.Time
	elapsed time.Duration // monotonic time since the start
}

// slew is the fraction by which the clock may run fast or slow. Catching up with a jump takes ten times the size
// of the jump.
const slew = 0.1

// newClock starts at the wall clock, or at the newest time in the state if that is later. The wall clock may have
// been set back while the server was down.
func newClock(newest, wall work.Time) clock { return clock{at: max(newest, wall)} }

// now advances the clock, given the wall clock and the monotonic time since the start.
func (c *clock) now(wall work.Time, elapsed time.Duration) work.Time {
	passed := max(elapsed-c.elapsed, 0)
	c.elapsed += passed
	maxSlew := time.Duration(slew * float64(passed))
	// Move as close to the wall clock as the slew allows: after 10 s, the clock advances by 9 to 11 s.
	earliest := c.at.Add(passed - maxSlew)
	latest := c.at.Add(passed + maxSlew)
	c.at = min(max(wall, earliest), latest)
	return c.at
}
