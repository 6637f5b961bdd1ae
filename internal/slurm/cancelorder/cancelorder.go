// Package cancelorder orders the calls of scancel and gpupool cancel, so that cancelling one task starts none of the
// others. A task that starts only for a moment has already truncated its output files.
package cancelorder

import (
	"cmp"
	"slices"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/work"
)

// Call cancels a task, or its whole array.
type Call struct {
	Task  *apitype.Task
	Array bool
}

// Cancelling a task can start only tasks of an earlier stage, or later dependants.
const (
	dependant = iota
	queued
	reserved
	placed
)

func stageOf(t *apitype.Task) int {
	switch {
	case t.State == string(work.Yielding): // It is about to be queued again.
		return reserved
	case t.State != string(work.Queued):
		return placed
	case t.Reason.Code == string(work.WaitDependencies):
		return dependant
	case t.Reason.Code == string(work.WaitOwnReservation):
		return reserved
	}
	return queued
}

// Batches returns the calls that cancel tasks. Those of a batch may run at once, when the batch before has finished.
// whole marks the arrays whose unfinished tasks are all listed. Such an array takes one call where that is safe.
func Batches(tasks []*apitype.Task, whole map[uint64]bool) (batches [][]Call) {
	job := func(t *apitype.Task) uint64 { return cmp.Or(t.Array, t.ID) }
	tasks = slices.SortedFunc(slices.Values(tasks), func(a, b *apitype.Task) int {
		return cmp.Or(stageOf(a)-stageOf(b), cmp.Compare(b.ID, a.ID))
	})
	lastStage, waiting, allWaiting := map[uint64]int{}, map[uint64]int{}, 0
	for _, t := range tasks {
		lastStage[job(t)] = stageOf(t)
		if stageOf(t) != placed {
			waiting[job(t)]++
			allWaiting++
		}
	}
	done, stage, previous := map[uint64]bool{}, -1, uint64(0)
	for _, t := range tasks {
		if done[job(t)] {
			continue
		}
		// The rest of an array goes at once if it is all in this stage, or if no other task could start in its place.
		array := whole[t.Array] && (lastStage[job(t)] == stageOf(t) || waiting[job(t)] == allWaiting)
		next := stageOf(t)
		if array {
			next, done[job(t)] = lastStage[job(t)], true
			allWaiting -= waiting[job(t)]
		} else if next != placed {
			waiting[job(t)]--
			allWaiting--
		}
		if next != stage || next == dependant && job(t) != previous {
			batches = append(batches, nil)
		}
		batches[len(batches)-1] = append(batches[len(batches)-1], Call{t, array})
		if stage, previous = next, job(t); next != stageOf(t) { // Its queued tasks must be gone before other GPUs are freed.
			stage = -1
		}
	}
	return batches
}
