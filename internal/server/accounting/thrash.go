package accounting

import (
	"cmp"
	"fmt"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
)

// bucket holds the counters for one interval of thrashDetector's sliding window. A move is a park (suspend), wake
// (resume), resize or restart of a task. The JSON keys are persisted; do not rename them.
type bucket struct {
	Index         int64         `json:"part"` // start time divided by the bucket width
	Moves         int           `json:"moves,omitempty"`
	Failed        int           `json:"failed,omitempty"` // failed moves
	SliceFailures int           `json:"-"`                // failed GPU slice creations; thrashDetector.add stores them separately
	Wakes         int           `json:"wakes,omitempty"`  // woken tasks that resumed
	WaitTime      time.Duration `json:"waited,omitempty"` // their total wait
	RunTime       time.Duration `json:"ran,omitempty"`    // total run time of woken tasks
	TaskTime      time.Duration `json:"tasks,omitempty"`  // time with a lease (GPU allocation), summed over tasks
}

func (b *bucket) add(x bucket) {
	b.Moves += x.Moves
	b.Failed += x.Failed
	b.Wakes += x.Wakes
	b.WaitTime += x.WaitTime
	b.RunTime += x.RunTime
	b.TaskTime += x.TaskTime
}

// thrashDetector measures a pool's moves over a sliding window, in bounded memory.
type thrashDetector struct {
	Since             work.Time   `json:"since"` // when counting began
	At                work.Time   `json:"at"`    // task time is accrued up to here
	Buckets           []bucket    `json:"parts,omitempty"`
	SliceFailureTimes []work.Time `json:"carves,omitempty"` // times of failed slice creations

	LeasedTasks int `json:"-"` // tasks that have a lease, including parked ones
	Woken       int `json:"-"` // running tasks that had been parked
}

const (
	bucketsPerWindow    = 12 // the window slides by one bucket at a time
	sliceFailureWindow  = 10 * time.Minute
	maxSliceFailures    = 100 // above the highest configurable limit
	minMoves            = 20  // minimum sample for the move rate
	minMovesForFailures = 10  // minimum sample, in moves, for the failure ratio
	minWakes            = 20  // minimum sample for the ratio of wait time to run time
)

// guardWithDefaults returns g with defaults for its zero fields.
// A negative value disables a limit.
func guardWithDefaults(g work.Guard) work.Guard {
	return work.Guard{
		Window:              cmp.Or(g.Window, 30*time.Minute),
		MaxMovesPerTaskHour: cmp.Or(g.MaxMovesPerTaskHour, 30),
		MaxFailedMoveRatio:  cmp.Or(g.MaxFailedMoveRatio, 0.2),
		MaxSliceFailures:    cmp.Or(g.MaxSliceFailures, 10),   // per sliceFailureWindow
		MaxWaitToRunRatio:   cmp.Or(g.MaxWaitToRunRatio, 0.5), // of woken tasks
	}
}

// reset clears the history and keeps the task counts.
func (d *thrashDetector) reset(now work.Time) {
	*d = thrashDetector{Since: now, At: now, LeasedTasks: d.LeasedTasks, Woken: d.Woken}
}

// advance accrues task time up to now. Call it before changing LeasedTasks or Woken.
func (d *thrashDetector) advance(now work.Time, window time.Duration) {
	width := window / bucketsPerWindow
	from := max(d.At, now.Add(-window))
	for from < now {
		b := d.bucketAt(int64(from) / int64(width))
		to := min(now, work.Time((b.Index+1)*int64(width)))
		b.TaskTime += time.Duration(d.LeasedTasks) * to.Sub(from)
		b.RunTime += time.Duration(d.Woken) * to.Sub(from)
		from = to
	}
	d.At = max(d.At, now)
}

// bucketAt returns the bucket with the given index, which must not precede the newest. It evicts expired buckets.
func (d *thrashDetector) bucketAt(index int64) *bucket {
	if n := len(d.Buckets); n > 0 && d.Buckets[n-1].Index == index {
		return &d.Buckets[n-1]
	}
	for len(d.Buckets) > 0 && d.Buckets[0].Index <= index-bucketsPerWindow {
		d.Buckets = d.Buckets[1:]
	}
	d.Buckets = append(d.Buckets, bucket{Index: index})
	return &d.Buckets[len(d.Buckets)-1]
}

// add records events that occur at now.
func (d *thrashDetector) add(now work.Time, window time.Duration, x bucket) {
	d.advance(now, window)
	if x.SliceFailures > 0 {
		d.recordSliceFailure(now)
	}
	d.bucketAt(int64(now) / int64(window/bucketsPerWindow)).add(x)
}

func (d *thrashDetector) recordSliceFailure(now work.Time) {
	for len(d.SliceFailureTimes) > 0 &&
		(d.SliceFailureTimes[0] < now.Add(-sliceFailureWindow) || len(d.SliceFailureTimes) >= maxSliceFailures) {
		d.SliceFailureTimes = d.SliceFailureTimes[1:]
	}
	d.SliceFailureTimes = append(d.SliceFailureTimes, now)
}

// sum returns the totals of the window that ends at now.
func (d *thrashDetector) sum(now work.Time, window time.Duration) (out bucket) {
	for _, b := range d.Buckets {
		if b.Index > int64(now)/int64(window/bucketsPerWindow)-bucketsPerWindow {
			out.add(b)
		}
	}
	// Include the task time since the last advance, which is in no bucket yet.
	unaccrued := now.Sub(max(d.At, now.Add(-window)))
	out.TaskTime += time.Duration(d.LeasedTasks) * unaccrued
	out.RunTime += time.Duration(d.Woken) * unaccrued
	return out
}

// exceededLimit describes the first limit that is exceeded, or returns "". The move rate is always averaged over a full
// window, so a pool that has just become dynamic may park all its idle tasks at once.
func (d *thrashDetector) exceededLimit(g work.Guard, now work.Time) string {
	g = guardWithDefaults(g)
	total := d.sum(now, g.Window)
	sliceFailures := 0
	for _, at := range d.SliceFailureTimes {
		if at >= now.Add(-sliceFailureWindow) {
			sliceFailures++
		}
	}

	// For example, 40 moves by an average of 2 tasks in a window of 30 minutes are 40 moves per task and hour.
	meanTasks := float64(total.TaskTime) / float64(max(min(now.Sub(d.Since), g.Window), time.Second))
	moveRate := float64(total.Moves) / max(meanTasks, 1) / g.Window.Hours()

	within := " in " + work.FormatDuration(g.Window)
	switch {
	case g.MaxSliceFailures > 0 && sliceFailures > g.MaxSliceFailures:
		return fmt.Sprintf("%d slice creations failed in %s, the limit is %d",
			sliceFailures, work.FormatDuration(sliceFailureWindow), g.MaxSliceFailures)
	case g.MaxFailedMoveRatio > 0 && total.Moves >= minMovesForFailures &&
		float64(total.Failed) > g.MaxFailedMoveRatio*float64(total.Moves):
		return fmt.Sprintf("%d of %d moves failed%s, the limit is %.3g %%",
			total.Failed, total.Moves, within, 100*g.MaxFailedMoveRatio)
	case g.MaxMovesPerTaskHour > 0 && total.Moves >= minMoves && moveRate > g.MaxMovesPerTaskHour:
		return fmt.Sprintf("%.3g moves per task per hour, the limit is %.3g: %d moves of %.3g tasks%s",
			moveRate, g.MaxMovesPerTaskHour, total.Moves, meanTasks, within)
	case g.MaxWaitToRunRatio > 0 && total.Wakes >= minWakes &&
		float64(total.WaitTime) > g.MaxWaitToRunRatio*float64(total.RunTime):
		return fmt.Sprintf("woken tasks waited %s to resume and then ran for %s%s: a ratio of %.3g, the limit is %.3g",
			work.FormatSeconds(total.WaitTime),
			work.FormatSeconds(total.RunTime), within,
			float64(total.WaitTime)/max(float64(total.RunTime), 1), g.MaxWaitToRunRatio)
	}
	return ""
}
