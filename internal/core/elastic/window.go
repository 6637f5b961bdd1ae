// Package elastic classifies the GPU utilisation of running tasks, and estimates whether parking, resizing or
// restarting one is worth its cost.
//
// Each task has one small ring buffer of samples, which a classification scans. No cost depends on the size of the
// cluster.
package elastic

import (
	"cmp"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
)

// Horizon is the period that a Window covers.
const Horizon = 10 * time.Minute

// maxSpans is the size of the ring buffer. The horizon has 120 samples at 5 s intervals, but similar consecutive
// samples are merged.
const maxSpans = 64

// span is a period of nearly constant utilisation.
type span struct {
	duration time.Duration
	compute  float64
}

// Window holds a task's recent utilisation samples. The zero value is empty.
type Window struct {
	ring           [maxSpans]span
	n              int       // the number of spans ever added
	lastSampleAt   work.Time // the time of the last sample
	memMiB         int64     // from the last sample; negative if unknown
	idleSince      work.Time // 0 unless the GPUs are idle
	unknown        bool      // the last sample had no utilisation
	reportedLoad   float64   // the load that the task last reported; see ReportLoad
	reportedAt     work.Time // when it did so; 0 if it never has
	lastActivityAt work.Time // time of the last non-GPU activity; see Touch
}

// mergeTolerance is the difference in utilisation below which consecutive samples are merged.
const mergeTolerance = 0.02

// reportedLoadTTL is how long a self-reported load overrides measurements.
const reportedLoadTTL = time.Minute

// ReportLoad records the load, from 0 to 1, that a task reports for itself. It overrides measurements, because a
// program that serves requests knows its load better than the GPU's counters do.
func (w *Window) ReportLoad(now work.Time, load, idleBelow float64) {
	w.reportedLoad = load
	w.reportedAt = now
	period := time.Duration(0)
	if w.lastSampleAt != 0 {
		period = min(now.Sub(w.lastSampleAt), reportedLoadTTL)
	}
	w.Add(now, period, load, w.memMiB, idleBelow)
}

// Add records the mean utilisation over a period that ends now. A negative value means unknown, which ends an idle
// period. A utilisation below idleBelow counts as idle.
func (w *Window) Add(now work.Time, period time.Duration, compute float64, memMiB int64, idleBelow float64) {
	if w.reportedAt != 0 && now < w.reportedAt.Add(reportedLoadTTL) {
		compute = w.reportedLoad
	}
	period = min(max(period, 0), now.Sub(w.lastSampleAt)) // Samples must not overlap.
	w.lastSampleAt = now
	w.memMiB = memMiB
	w.unknown = compute < 0
	switch {
	case compute < 0:
		w.idleSince = 0
		return
	case compute >= idleBelow:
		w.idleSince = 0
	case w.idleSince == 0:
		w.idleSince = now - work.Time(period)
	}
	// Merge a similar sample into the newest span, as a time-weighted mean, unless that span would grow too long.
	last := &w.ring[(w.n+maxSpans-1)%maxSpans]
	similar := compute-last.compute < mergeTolerance && last.compute-compute < mergeTolerance
	if w.n > 0 && similar && last.duration+period < Horizon/8 {
		last.compute = (last.compute*last.duration.Seconds() + compute*period.Seconds()) / max((last.duration+period).Seconds(), 1e-9)
		last.duration += period
		return
	}
	w.ring[w.n%maxSpans] = span{period, compute}
	w.n++
}

// LastSampleAt returns the time of the last sample, or 0.
func (w *Window) LastSampleAt() work.Time { return w.lastSampleAt }

// Touch records non-GPU activity, such as CPU use or terminal input, which restarts the task's idle time.
func (w *Window) Touch(now work.Time) { w.lastActivityAt = now }

// IdleSince returns when the task and its GPUs both became idle, or 0 if the GPUs are busy or unmeasured.
func (w *Window) IdleSince() work.Time {
	if w.idleSince == 0 {
		return 0
	}
	return max(w.idleSince, w.lastActivityAt)
}

// GPUsIdleSince is like IdleSince, but ignores non-GPU activity.
func (w *Window) GPUsIdleSince() work.Time { return w.idleSince }

// MemMiB is the GPU memory in use; negative = not known.
func (w *Window) MemMiB() int64 { return w.memMiB }

// Quantile returns the time-weighted q-quantile of utilisation over a recent period, and how much of that period
// has samples.
func (w *Window) Quantile(q float64, period time.Duration) (float64, time.Duration) {
	var buf [maxSpans]span
	seen := buf[:0]
	var sum time.Duration
	// Collect spans from the newest back, until they cover the period or the ring is exhausted.
	for i := w.n - 1; i >= 0 && i > w.n-1-maxSpans && sum < period; i-- {
		s := w.ring[i%maxSpans]
		s.duration = min(s.duration, period-sum)
		sum += s.duration
		seen = append(seen, s)
	}
	// Walk up from the lowest utilisation until the fraction q of the measured time is covered.
	slices.SortFunc(seen, func(a, b span) int { return cmp.Compare(a.compute, b.compute) })
	left := time.Duration(q * float64(sum))
	for _, s := range seen {
		left -= s.duration
		if left <= 0 {
			return s.compute, sum
		}
	}
	return 0, 0 // Nothing was measured.
}

// Shift follows a step of the clock.
func (w *Window) Shift(by time.Duration) {
	work.Shift(by, &w.lastSampleAt, &w.idleSince, &w.reportedAt, &w.lastActivityAt)
}
