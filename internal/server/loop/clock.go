package loop

import (
	"time"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
)

// Machine says in which boot the server runs. With the zero value, all downtime is wall time.
type Machine struct {
	BootID string
	Uptime func() time.Duration // the monotonic clock, which counts neither a suspend nor a step

	// Downtime is for a journal of 0.14.0 or earlier, which does not name its boot. It is how long ago that was last
	// written, if that was in this boot, and otherwise 0.
	Downtime time.Duration
	// MaxDowntime takes its place for a shared journal, or is nil. It returns how long ago this machine last saw a write.
	MaxDowntime func() time.Duration
}

const (
	// minStep is the least difference from the wall clock that counts as a step.
	minStep = time.Second
	// minSlewedOffset is minStep for Machine.Downtime, which is less exact.
	minSlewedOffset = time.Minute
	// maxDowntime is the most that is believed of another boot's clock. More is rather a wrong year, and counts as a step.
	maxDowntime = 180 * 24 * time.Hour
)

// clock is the engine's time source. It runs with the monotonic clock. When the wall clock departs from it, it jumps
// there, and tells the engine which part of the difference was no time.
type clock struct {
	engine.Boot
	wasSlewed bool // see engine.SetClock
}

// newClock goes on from the journal's newest time, by the time that has passed since.
func newClock(stored engine.Boot, newest work.Time, m Machine, wall work.Time, uptime time.Duration) clock {
	at := func(now work.Time) engine.Boot { return engine.Boot{ID: m.BootID, Zero: now.Add(-uptime)} }
	downtime := wall.Sub(newest)
	switch {
	case newest == 0:
		return clock{Boot: at(wall)}
	case m.BootID != "" && m.BootID == stored.ID && stored.Zero.Add(uptime+minStep) > newest: // A restored VM keeps its ID.
		return clock{Boot: stored}
	case stored.ID == "" && m.Downtime > 0 && (downtime-m.Downtime).Abs() >= minSlewedOffset:
		return clock{Boot: at(newest.Add(m.Downtime)), wasSlewed: true}
	case stored.ID == "" && m.MaxDowntime != nil && downtime-m.MaxDowntime() >= minSlewedOffset:
		return clock{Boot: at(newest.Add(m.MaxDowntime())), wasSlewed: true}
	case downtime < 0 || downtime > maxDowntime:
		return clock{Boot: at(newest)}
	}
	return clock{Boot: at(wall)}
}

// stepTo returns how far the wall clock has departed, or 0.
func (c *clock) stepTo(wall work.Time, uptime time.Duration) time.Duration {
	if step := wall.Sub(c.Zero.Add(uptime)); step.Abs() >= minStep {
		return step
	}
	return 0
}

// startClock must run before the loop's goroutines.
func (l *Loop) startClock() {
	if l.cfg.Machine.Uptime == nil {
		started := time.Now()
		l.cfg.Machine.Uptime = func() time.Duration { return time.Since(started) }
	}
	wall, uptime := l.readClocks()
	e := l.writer.Engine
	l.clock.Store(new(newClock(e.Clock().Boot, e.Now(), l.cfg.Machine, wall, uptime)))
}

// readClocks reads both clocks at one moment. A pause of the process between the two would look like a step.
func (l *Loop) readClocks() (wall work.Time, uptime time.Duration) {
	for {
		uptime, wall = l.cfg.Machine.Uptime(), work.TimeOf(l.wall())
		if l.cfg.Machine.Uptime()-uptime < minStep/10 {
			return wall, uptime
		}
	}
}

// advanceClock returns the time of the next batch. If the engine must learn of a step or of this boot, it puts that
// event first.
func (l *Loop) advanceClock(batch []request) (work.Time, []request) {
	wall, uptime := l.readClocks()
	c := l.clock.Load()
	step := c.stepTo(wall, uptime)
	boot := engine.Boot{ID: c.ID, Zero: c.Zero.Add(step)}
	if step != 0 || boot.ID != "" && boot != l.writer.Engine.Clock().Boot {
		set := engine.SetClock{ClockSet: engine.ClockSet{Boot: boot, Step: step}, WasSlewed: c.wasSlewed}
		batch = append([]request{{ev: set}}, batch...)
		l.clock.Store(&clock{Boot: boot})
	}
	if step != 0 {
		l.cfg.Log.Info("the system clock was stepped, or the machine was suspended: time limits, GPU hours and waits do not count that",
			"by", step.Round(time.Second))
	}
	return boot.Zero.Add(uptime), batch
}

// hasStepped reports whether the engine has yet to learn of a step.
func (l *Loop) hasStepped() bool {
	c := l.clock.Load()
	return c != nil && c.stepTo(l.readClocks()) != 0
}

// now reads the engine's clock without advancing it.
func (l *Loop) now() work.Time {
	if c := l.clock.Load(); c != nil {
		return c.Zero.Add(l.cfg.Machine.Uptime())
	}
	return work.TimeOf(l.wall())
}
