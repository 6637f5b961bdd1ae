package bench

import (
	"time"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/queue"
	"github.com/gpupool/gpupool/internal/core/work"
)

// These functions configure the engine as the baseline schedulers of the queue benchmark. The engine orders its queue
// by a sort key of type work.Time, lowest first, and moves a tenant's tasks forward by its head start. The "by"
// functions are sort keys. Their parameter length is a task's predicted run time, and attained is the GPU time that it
// has received.

// byArrival is first come, first served.
func byArrival(t *engine.Task, _, _ time.Duration) work.Time { return t.EligibleSince }

// fairShareHeadStart favours the tenant with the lowest usage relative to its entitlement.
func fairShareHeadStart(usage, entitled float64) work.Time {
	if entitled <= 0 {
		return 0
	}
	// The negative head start is scaled up so that usage outweighs arrival time, and capped to avoid overflow.
	return -work.Time(min(usage/entitled, 1000) * float64(10*queue.WaitPerScorePoint))
}

// byShortestRunTime is shortest job first, by the task's own estimate or else by the prediction.
func byShortestRunTime(t *engine.Task, length, _ time.Duration) work.Time {
	if t.Spec.Estimate > 0 {
		length = t.Spec.Estimate
	}
	return work.Time(length)
}

// byAttained is least attained service (LAS), first come, first served within a level.
func byAttained(t *engine.Task, _, attained time.Duration) work.Time {
	// A level adds 2^55 ns, over a year, which outweighs the differences in arrival time.
	return t.EligibleSince + work.Time(lasLevel(attained))*work.Time(1<<55)
}

// lasPreempts reports whether LAS preempts a task, given the attained service of the victim and of the preemptor.
func lasPreempts(victim, preemptor time.Duration) bool { return lasLevel(victim) > lasLevel(preemptor) }

// lasLevel discretises attained service as Tiresias does (Gu et al., NSDI '19), with one threshold at a GPU hour.
func lasLevel(attained time.Duration) int {
	if attained < time.Hour {
		return 0
	}
	return 1
}
