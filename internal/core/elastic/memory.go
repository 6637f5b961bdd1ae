package elastic

import (
	"cmp"
	"slices"

	"github.com/gpupool/gpupool/internal/core/work"
)

// MemoryShare is one task's claim on the memory of a shared GPU.
type MemoryShare struct {
	Task         work.TaskID
	PromisedMiB  int64 // its current share
	RequestedMiB int64 // its share before the scheduler shrank it; 0 if it was not shrunk
	UsedMiB      int64 // the latest measurement; 0 or less if there is none
}

// excessMiB returns how far the task's memory use exceeds its entitlement. If the scheduler shrank its share, it is
// still entitled to what it requested.
func (s MemoryShare) excessMiB() int64 { return s.UsedMiB - max(s.PromisedMiB, s.RequestedMiB) }

// Overrun is a task to preempt for exceeding its memory share.
type Overrun struct {
	Task   work.TaskID
	Reason work.Reason
}

// Overruns returns the tasks to preempt so that every other task on a GPU can still allocate the memory
// it was promised. Exceeding a share is tolerated while the excess fits into memory that is promised to
// no task. The largest excess goes first, and the youngest task on a tie.
func Overruns(capacityMiB int64, shares []MemoryShare) (victims []Overrun) {
	var neededMiB int64
	for _, s := range shares {
		neededMiB += max(s.PromisedMiB, s.UsedMiB)
	}
	if neededMiB <= capacityMiB {
		return nil
	}
	remaining := slices.SortedFunc(slices.Values(shares), func(a, b MemoryShare) int {
		return cmp.Or(cmp.Compare(b.excessMiB(), a.excessMiB()), cmp.Compare(b.Task, a.Task))
	})
	for len(remaining) > 1 && neededMiB > capacityMiB && remaining[0].excessMiB() > 0 {
		s := remaining[0]
		remaining = remaining[1:]
		victims = append(victims, Overrun{s.Task, work.Preempted.Reasonf(
			"it used %s of GPU memory with a share of %s, which left the other tasks on its GPU %s short of their shares; "+
				"request more with --gpu-memory",
			work.FormatMiB(s.UsedMiB), work.FormatMiB(s.PromisedMiB), work.FormatMiB(neededMiB-capacityMiB))})
		neededMiB -= s.UsedMiB
	}
	return victims
}
