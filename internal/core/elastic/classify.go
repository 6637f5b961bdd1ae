package elastic

import (
	"cmp"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
)

// Kind classifies a task's GPU utilisation.
type Kind string

// The classes of utilisation.
const (
	Unknown Kind = ""      // not measured, or not for long enough
	Idle    Kind = "idle"  // no compute
	Light   Kind = "light" // persistently below Marks.Low
	// in between
	Steady Kind = "steady" //
	Hot    Kind = "hot"    // persistently above Marks.High
)

// Use is a task's classified GPU utilisation.
type Use struct {
	Kind    Kind      `json:"kind,omitempty"`
	Since   work.Time `json:"since,omitempty"`
	Compute float64   `json:"compute,omitempty"`    // p95 over the window
	MemMiB  int64     `json:"memory_mib,omitempty"` // GPU memory in use; 0 if none or unknown
}

// Loaded reports whether an idle task still has GPU memory allocated.
func (u Use) Loaded() bool { return u.Kind == Idle && u.MemMiB > 0 }

// Thresholds are the utilisation thresholds between the classes; see work.PoolElastic.
type Thresholds struct {
	Low, High, Spare, Idle float64
}

// ThresholdsOf returns a pool's thresholds, with defaults for the unset ones.
func ThresholdsOf(p work.PoolElastic) Thresholds {
	return Thresholds{Low: cmp.Or(p.Low, 0.6), High: cmp.Or(p.High, 0.9), Spare: cmp.Or(p.Spare, 0.7), Idle: cmp.Or(p.IdleBelow, 0.05)}
}

// These minimum durations keep a single sample from changing a task's class.
const (
	minIdle      = 5 * time.Second
	minSustained = 5 * time.Minute
)

// Classify classifies a task, given its previous class. For hysteresis, a light or hot task keeps its class until it
// crosses the Spare threshold.
func (m Thresholds) Classify(w *Window, now work.Time, previous Use) Use {
	if w.At() == 0 || w.unknown || w.At() < now-work.Time(time.Minute) {
		return Use{Kind: Unknown, Since: now}
	}
	if since := w.IdleSince(); since != 0 {
		if now.Sub(since) >= minIdle {
			return Use{Kind: Idle, Since: since, MemMiB: max(w.MemMiB(), 0)}
		}
		if previous.Kind == Idle {
			return Use{Kind: Steady, Since: since}
		}
		return previous
	}
	p95, measured := w.Quantile(0.95, Horizon)
	p50, _ := w.Quantile(0.5, minSustained)
	u := Use{Kind: Steady, Since: now, Compute: p95, MemMiB: max(w.MemMiB(), 0)}
	switch {
	case measured < minSustained:
		if previous.Kind == Light || previous.Kind == Hot {
			u.Kind = previous.Kind
		}
	case p95 <= m.Low, previous.Kind == Light && p95 <= m.Spare:
		u.Kind = Light
	case p50 >= m.High, previous.Kind == Hot && p50 >= m.Spare:
		u.Kind = Hot
	}
	if u.Kind == previous.Kind {
		u.Since = previous.Since
	}
	return u
}

// Changed reports whether a classification differs enough from the previous one to affect a decision, and so must
// be journaled. Memory counts once it outgrows the 25 % headroom of a shrunk share.
func (u Use) Changed(previous Use) bool {
	const step = 0.1
	return u.Kind != previous.Kind || u.Kind == Idle && u.Since != previous.Since || u.MemMiB > previous.MemMiB*5/4 ||
		u.Kind == Light && (u.Compute > previous.Compute+step || u.Compute < previous.Compute-step)
}
