package bench

import (
	"time"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/queue"
	"github.com/gpupool/gpupool/internal/core/work"
)

// These functions configure the engine as the baseline schedulers of the queue benchmark.

// byArrival is first come, first served.
func byArrival(t *engine.Task, _, _ time.Duration) work.Time { return t.EligibleSince }

// byShare favours the tenant with the lowest usage relative to its entitlement.
func byShare(usage, entitled float64) work.Time {
	if entitled <= 0 {
		return 0
	}
	return -work.Time(min(usage/entitled, 1000) * float64(10*queue.Horizon))
}

// byLength is shortest job first, by the task's own estimate or else by the prediction.
func byLength(t *engine.Task, length, _ time.Duration) work.Time {
	if t.Spec.Estimate > 0 {
		length = t.Spec.Estimate
	}
	return work.Time(length)
}

// byAttained is least attained service (LAS), first come, first served within a level.
func byAttained(t *engine.Task, _, attained time.Duration) work.Time {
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
