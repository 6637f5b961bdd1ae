package load

import (
	"math"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
)

// HalfLife is how fast a Counter forgets. It spans several cold starts, so that placement does not chase bursts.
const HalfLife = 10 * time.Minute

// Counter counts events with exponential decay.
type Counter struct {
	count float64
	last  work.Time
}

// Recent is the decayed number of events.
func (c *Counter) Recent(now work.Time) float64 {
	if c.count == 0 { // Most counters of faults are, and the power is slow.
		return 0
	}
	return c.count * math.Exp2(-float64(now-c.last)/float64(HalfLife))
}

// Add counts an event.
func (c *Counter) Add(now work.Time) { c.AddShare(now, 1) }

// AddShare counts a part of an event.
func (c *Counter) AddShare(now work.Time, share float64) { c.count, c.last = c.Recent(now)+share, now }

// Halve discounts the events so far.
func (c *Counter) Halve() { c.count /= 2 }

// Peak is the maximum over the last one to two windows.
type Peak struct {
	since             work.Time
	current, previous int
}

// Add records a value, and returns the maximum.
func (p *Peak) Add(now work.Time, window time.Duration, n int) int {
	if now >= p.since.Add(window) {
		*p = Peak{now, 0, p.current}
	}
	p.current = max(p.current, n)
	return max(p.current, p.previous)
}
