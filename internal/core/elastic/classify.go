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
	Unknown Kind = ""       // not measured, or not for long enough
	Idle    Kind = "idle"   // no compute
	Light   Kind = "light"  // persistently below Thresholds.Low
	Steady  Kind = "steady" // between Light and Hot
	Hot     Kind = "hot"    // persistently above Thresholds.High
)

// Utilisation is a task's classified GPU utilisation.
type Utilisation struct {
	Kind    Kind      `json:"kind,omitempty"`
	Since   work.Time `json:"since,omitempty"`
	Compute float64   `json:"compute,omitempty"`    // p95 over the window
	MemMiB  int64     `json:"memory_mib,omitempty"` // GPU memory in use; 0 if none or unknown
}

// IdleWithMemory reports whether an idle task still has GPU memory allocated.
func (u Utilisation) IdleWithMemory() bool { return u.Kind == Idle && u.MemMiB > 0 }

// Thresholds are the utilisation thresholds between the classes, as fractions from 0 to 1. A task is idle below Idle,
// light up to Low, and hot from High. See work.PoolElastic.
//
// TargetUtilisation lies between Low and High. It is the utilisation that the scheduler aims for when it shrinks a
// task, and also the point at which a light or hot task becomes steady again.
type Thresholds struct {
	Low, High, TargetUtilisation, Idle float64
}

// ThresholdsOf returns a pool's thresholds, with defaults for the unset ones.
func ThresholdsOf(p work.PoolElastic) Thresholds {
	return Thresholds{
		Low:               cmp.Or(p.LowUtilisation, 0.6),
		High:              cmp.Or(p.HighUtilisation, 0.9),
		TargetUtilisation: cmp.Or(p.TargetUtilisation, 0.7),
		Idle:              cmp.Or(p.IdleBelow, 0.05),
	}
}

// These minimum durations keep a single sample from changing a task's class.
const (
	minIdle      = 5 * time.Second
	minSustained = 5 * time.Minute
)

// Classify classifies a task, given its previous class. For hysteresis, a light or hot task keeps its class until it
// crosses TargetUtilisation. By default, a task becomes light at 60 % or less, and stays light up to 70 %.
//
// Light is judged by the p95 over the whole window (Horizon), and hot by the median over the last minSustained.
func (t Thresholds) Classify(w *Window, now work.Time, previous Utilisation) Utilisation {
	if w.LastSampleAt() == 0 || w.unknown || w.LastSampleAt() < now-work.Time(time.Minute) { // no recent measurement
		return Utilisation{Kind: Unknown, Since: now}
	}
	if since := w.IdleSince(); since != 0 {
		if now.Sub(since) >= minIdle {
			return Utilisation{Kind: Idle, Since: since, MemMiB: max(w.MemMiB(), 0)}
		}
		// This idle period is too short to count. If the task was idle before, it has been active in between.
		if previous.Kind == Idle {
			return Utilisation{Kind: Steady, Since: since}
		}
		return previous
	}

	p95, measured := w.Quantile(0.95, Horizon)
	p50, _ := w.Quantile(0.5, minSustained)
	u := Utilisation{Kind: Steady, Since: now, Compute: p95, MemMiB: max(w.MemMiB(), 0)}
	switch {
	case measured < minSustained: // too few samples to become light or hot, or to stop being so
		if previous.Kind == Light || previous.Kind == Hot {
			u.Kind = previous.Kind
		}
	case p95 <= t.Low, previous.Kind == Light && p95 <= t.TargetUtilisation:
		u.Kind = Light
	case p50 >= t.High, previous.Kind == Hot && p50 >= t.TargetUtilisation:
		u.Kind = Hot
	}
	if u.Kind == previous.Kind {
		u.Since = previous.Since
	}
	return u
}

// Changed reports whether a classification differs enough from the previous one to affect a decision, and so must be
// journaled. Memory use counts as changed once it has grown by more than 25 %, the headroom that the scheduler leaves
// when it shrinks a task's GPU share.
func (u Utilisation) Changed(previous Utilisation) bool {
	const minComputeChange = 0.1
	return u.Kind != previous.Kind ||
		u.Kind == Idle && u.Since != previous.Since || // a new idle period
		u.MemMiB > previous.MemMiB*5/4 ||
		u.Kind == Light && (u.Compute > previous.Compute+minComputeChange || u.Compute < previous.Compute-minComputeChange)
}
