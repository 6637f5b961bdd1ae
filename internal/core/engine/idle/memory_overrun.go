package idle

import (
	"slices"

	"github.com/gpupool/gpupool/internal/core/elastic"
	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/work"
)

// maxOverrunRequeues is the number of preemptions after which a task that exceeds its GPU memory share fails instead of
// being requeued.
const maxOverrunRequeues = 3

// preemptOverruns preempts tasks that use so much more than their share of a GPU's memory that a neighbour could not
// allocate its own. Neither the minimum run time nor --no-preempt protects them.
func (ip *Policy) preemptOverruns(samples []UsageSample) {
	// Find the shared GPUs on which a task uses more memory than its share. Only allocations of a single slice
	// count, and only in pools where gpupool enforces the sizes of shares (CanPartition).
	var overrunGPUs []int // GPU numbers
	for _, s := range samples {
		if lease, part := ip.Part(s.Owner); lease != nil && len(part.Slices) == 1 && lease.OwningTask.Pool.CanPartition() {
			slice := part.Slices[0]
			if slice.IsShared() && s.MemMiB > slice.Share.MemMiB && !slices.Contains(overrunGPUs, slice.GPU) {
				overrunGPUs = append(overrunGPUs, slice.GPU)
			}
		}
	}

	for _, n := range overrunGPUs {
		for _, victim := range elastic.Overruns(ip.Cluster.Geometry(n).Model.MemoryMiB, ip.memoryShares(n, samples)) {
			if t := ip.Tasks[victim.Task]; t.PreemptionCount < maxOverrunRequeues {
				// As after a lost host: requeue a task, or fail an external lease.
				ip.lifecycle.RequeueOrFailLost(t.CurrentLease, victim.Reason)
			} else {
				ip.lifecycle.Close(t.CurrentLease, work.Failed, victim.Reason)
			}
		}
	}
}

// memoryShares lists each task's share of the memory of GPU n. Measured usage is filled in only for tasks that are
// running normally (Lease.RunningSteadily).
func (ip *Policy) memoryShares(n int, samples []UsageSample) (shares []elastic.MemoryShare) {
	for _, held := range ip.GPUAt(n).Allocations {
		l, _ := ip.Part(held.Owner)
		if l == nil || l.Closing || held.Slice.Share == nil {
			continue
		}
		share := elastic.MemoryShare{Task: l.Task, PromisedMiB: held.Slice.Share.MemMiB, RequestedMiB: ip.requestedMiB(l.OwningTask, n)}
		i := slices.IndexFunc(samples, func(s UsageSample) bool { return s.Owner == held.Owner })
		// Several members of a gang may be on this GPU. Only the first with any usage is counted.
		alreadyCounted := func(s elastic.MemoryShare) bool { return s.Task == l.Task && s.UsedMiB > 0 }
		if i >= 0 && l.RunningSteadily() && !slices.ContainsFunc(shares, alreadyCounted) {
			share.UsedMiB = samples[i].MemMiB
		}
		shares = append(shares, share)
	}
	return shares
}

// requestedMiB is the memory of GPU n that a task asked for, which is more than its share if it was shrunk.
func (ip *Policy) requestedMiB(t *state.Task, n int) int64 {
	r, totalMiB := t.Request(), ip.Cluster.Geometry(n).Model.MemoryMiB
	switch {
	case !r.IsFractional():
		return totalMiB
	case r.GPUMemMiB > 0:
		return r.GPUMemMiB
	}
	return totalMiB * int64(r.Milli) / 1000
}
