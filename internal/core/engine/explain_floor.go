package engine

import (
	"fmt"
	"slices"

	"github.com/gpupool/gpupool/internal/core/work"
)

// describeOversized says what happens to a task that cannot fit beside the floor, or returns "" for any other.
func (pl *placer) describeOversized(t *Task) string {
	if !pl.oversized(t) {
		return ""
	}
	outcome := "it is not preempted for them, so requests that need its GPUs are refused until it ends"
	quiet := "for " + work.FormatDuration(work.FloorQuiet)
	if !pl.awaitsQuiet(t) {
		quiet = "for a moment"
	}
	if pl.pools.floorIsGuaranteed() {
		quiet = "for long enough that their GPUs are lent (2h)"
		outcome = "the floor is guaranteed, so it is preempted when a request needs its GPUs"
	}
	if t.pool.Floor.Busy {
		outcome += "; they have had no such pause lately, so it may wait until an admin stops their traffic, or runs " +
			"gpupool quota set models --guarantee 0"
	}
	return fmt.Sprintf("it does not fit beside the models' floor of %d GPU(s), and starts once the models are idle %s; %s",
		len(pl.floorGPUs(t.pool)), quiet, outcome)
}

// whyFloor explains why a task waits if it would fit but for the floor. Otherwise it returns the zero Reason.
func (pl *placer) whyFloor(t *Task) work.Reason {
	kept := pl.keptFrom(t, t.pool)
	if len(kept) == 0 || pl.find(t, pl.query(t)) != nil {
		return work.Reason{}
	}
	if plan, ok := pl.fitWithout(t, func(l *Lease) bool { return l.task.IsModelWorker() }); !ok || !anyGPU(plan.Parts, func(g int) bool { return slices.Contains(kept, g) }) {
		return work.Reason{}
	}
	if pl.oversized(t) { // It need not opt in to borrowing; describeOversized says when it starts.
		return work.WaitGPUs.Reasonf("needs %s, and %s kept for models (their floor; see gpupool gpus)", t.request(), gpusAre(kept))
	}
	if p := t.pool; t.inQueue && p.queue.Ahead(p.queue.SubQueue(t.subQueueKey), t.item, pl.pools.rank(p)) >= len(kept) {
		return work.WaitGPUs.Reasonf("needs %s, and other tasks are ahead of it for the next free GPUs", t.request())
	}
	remedy := "a task with " + t.requeueOption() + " and a grace period of at most " + work.FormatDuration(pl.borrowerGrace())
	if pl.mayBorrowFloor(t) {
		remedy = "this task"
	}
	return work.WaitGPUs.Reasonf("needs %s, and %s kept for models (their floor; see gpupool gpus); once they have been unused for 2h, "+
		"%s can borrow them", t.request(), gpusAre(kept), remedy)
}
