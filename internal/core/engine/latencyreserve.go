package engine

import (
	"slices"

	"github.com/gpupool/gpupool/internal/core/recall"
	"github.com/gpupool/gpupool/internal/core/work"
)

// A pool can keep GPUs for inference and interactive work (work.Pool.ReserveGPUs). To training they are missing
// capacity: a task that lacks them preempts, reserves and is rejected as it would be in a smaller pool.

// latencyReserve is how much of its pool a task may not use, in thousandths of GPUs.
func (t *Task) latencyReserve() int {
	if t.Spec.Class.Latency() {
		return 0
	}
	return int(t.pool.ReserveGPUs * 1000)
}

// trainingCapacity is how much of a pool training may use, in thousandths of GPUs.
func (en *env) trainingCapacity(p *pool) int {
	all, _, _ := en.cluster.Capacity(p.Name)
	return all - int(p.ReserveGPUs*1000)
}

// lacksReserve reports whether only the latency reserve is left for a queued task.
func (en *env) lacksReserve(t *Task) bool {
	return t.latencyReserve() > 0 && en.minMilli(t) > 0 && en.overLatencyReserve(t, en.minMilli(t))
}

// overLatencyReserve reports whether milli more for a task would use the latency reserve.
func (en *env) overLatencyReserve(t *Task, milli int) bool {
	return t.latencyReserve() > 0 && en.trainingBefore(t)+milli > en.trainingCapacity(t.pool)
}

// trainingBefore is what training holds of a task's pool, and what other training has reserved beyond that.
func (en *env) trainingBefore(t *Task) int {
	milli := t.pool.training
	for _, r := range t.pool.Reservations {
		if owner := en.tasks[r.Task]; r.inForce && owner != t && owner.latencyReserve() > 0 {
			idle := 0
			for _, g := range gpusOf(r.Parts) {
				idle += 1000 - en.cluster.GPUs[g].Milli
			}
			if r.preempts() {
				idle = en.minMilli(owner)
			}
			milli += min(idle, en.minMilli(owner))
		}
	}
	return milli
}

// latencyGPUs picks GPUs without training that make up the latency reserve, so that t does not reserve them.
func (en *env) latencyGPUs(t *Task) (out []int) {
	trains := func(l *Lease) bool { return !l.task.Spec.Class.Latency() }
	for _, g := range slices.Backward(en.cluster.GPUs) {
		if 1000*len(out) >= t.latencyReserve() {
			break
		}
		if en.cluster.Hosts[g.Host].Pool == t.pool.Name && en.cluster.Usable(g.Number) && !slices.ContainsFunc(en.leasesOnGPU(g.Number), trains) {
			out = append(out, g.Number)
		}
	}
	return out
}

// checkLatencyReserve rejects training that would need the latency reserve even if all hosts were up and empty.
func (en *env) checkLatencyReserve(p *pool, s *work.Spec) error {
	if p.ReserveGPUs == 0 || s.Class.Latency() {
		return nil
	}
	all, need := 0, gpus(en.cluster.MinMilli(p.Name, p.grants(s, s.Request)))
	for _, h := range en.cluster.Hosts {
		if h.Pool == p.Name {
			all += len(h.GPUs)
		}
	}
	if all == 0 || need <= max(float64(all)-p.ReserveGPUs, 0) {
		return nil
	}
	return work.Errorf(work.CodeImpossible, "pool %s reserves %g of its %d GPUs for inference and interactive work, and this task needs %g: request fewer, or ask an admin to lower reserve_gpus",
		p.Name, p.ReserveGPUs, all, need)
}

// trainsIn reports whether a lease counts as training in a pool.
func (en *env) trainsIn(p *pool, l *Lease) bool {
	return l.task.pool == p && !l.task.Spec.Class.Latency() && !en.borrows(l)
}

// leavesReserve reports whether the preemptor stays out of the latency reserve once the victims have left.
func (x *preemptor) leavesReserve(victims []recall.Victim, parts []work.Part) bool {
	more := work.TotalMilli(parts)
	for _, v := range victims {
		if v.RestartAs == nil && x.pe.trainsIn(x.task.pool, x.pe.leaseAt(v.Task, v.Epoch)) {
			more -= work.TotalMilli(v.Parts) - milli(v.ShrinkTo)
		}
	}
	return !x.pe.overLatencyReserve(x.task, more)
}
