package queue

import (
	"math"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
)

// The classes of Rank, first to last. No user can choose one.
const (
	Woken      = iota // a parked task that takes back its GPUs
	Guaranteed        // within its tenant's guaranteed quota
	Granted           // of high priority, where an admin restricts that
	Newcomer          // its tenant has used next to nothing
	BelowShare        // its tenant is below its fair share
	AboveShare
)

// Standing is the class of a tenant that has taken this fraction of its fair share.
func Standing(ofShare float64) int {
	const margin = 0.001 // Rounding errors must not decide between tenants that have exactly their share.
	switch {
	case ofShare < margin:
		return Newcomer
	case ofShare < 1-margin:
		return BelowShare
	}
	return AboveShare
}

// The score that orders the tasks of one class, higher first, is
//
//	score = w·priority + (1−w)·(share − length/2) + waited/Horizon
//
// priority is 1 (high), 0 (normal) or −1 (low), plus 0.5 for inference and interactive work. share,
// from −1 to 1, is how far the tenant's decayed usage is below its fair share. length, from 0 to 1, is
// the predicted run time as a fraction of Long. All tasks age at the same rate, so a task's score is
// stored as a constant, its turn: the submission time at which age alone would give that score. Only
// age is unbounded, and a tenant that gets nothing falls below its share, so no task starves.
const (
	// Horizon is how long a task waits for one point of score.
	Horizon = 4 * 24 * time.Hour
	// DefaultWeight is w, the weight of priority.
	DefaultWeight = 0.7
	// Long caps the predicted run time in the score.
	Long = 6 * time.Hour
)

// Job holds the inputs of Turn.
type Job struct {
	Since    work.Time // when it began to wait for the first time
	Priority work.Priority
	Rank     int32
	Latency  bool          // inference or interactive
	Length   time.Duration // as predicted: its median
	Latest   work.Time     // when it must start to meet its deadline; 0 = none
}

// Turn returns a task's sort key before fair share is applied; lower goes first. An approaching deadline moves the
// task forward, at most to the position of a new high-priority task.
func Turn(j Job, weight float64) work.Time {
	urgency := float64(work.Normal - j.Priority)
	if j.Latency {
		urgency += 0.5
	}
	if j.Rank != 0 { // Ranks span nine orders of magnitude, and together stay within half a priority.
		urgency += math.Copysign(math.Log2(1+math.Abs(float64(j.Rank)))/64, float64(j.Rank))
	}
	length := float64(min(j.Length, Long)) / float64(Long)
	turn := j.Since - points(weight*urgency-(1-weight)/2*length)
	if j.Latest != 0 { // no earlier than that of a new task of high priority: age wins
		turn = min(turn, max(j.Latest, j.Since)-points(weight))
	}
	return turn
}

// points converts a score to the equivalent waiting time.
func points(score float64) work.Time { return work.Time(score * float64(Horizon)) }

// HeadStart is how far fair share moves a tenant's tasks forward. used is its decayed usage and entitled its fair
// share, both as fractions of the pool. The penalty stops growing at twice the fair share.
func HeadStart(used, entitled, weight float64) work.Time {
	if entitled <= 0 {
		return 0
	}
	return points((1 - weight) * max(1-used/entitled, -1))
}
