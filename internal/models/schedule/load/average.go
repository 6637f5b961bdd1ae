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
func (c *Counter) Add(now work.Time) { c.count, c.last = c.Recent(now)+1, now }

// Halve discounts the events so far.
func (c *Counter) Halve() { c.count /= 2 }

// Mean is the exponential mean of a value that changes in steps.
type Mean struct {
	mean, value float64
	at          work.Time
}

// Add folds the previous value into the mean, weighted by how long it lasted, and returns the mean.
func (m *Mean) Add(now work.Time, window time.Duration, value float64) float64 {
	m.mean += (m.value - m.mean) * -math.Expm1(-float64(now-m.at)/float64(window))
	m.value, m.at = value, now
	return m.mean
}

// Cap forgets the load above a limit.
func (m *Mean) Cap(limit float64) { m.mean = min(m.mean, limit) }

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
