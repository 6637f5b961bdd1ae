package state

import "github.com/gpupool/gpupool/internal/core/work"

// MilliReservedForInference is how much of its pool a task may not use, in thousandths of GPUs.
// It is positive only for a training task in a pool with a reserve, which is what MilliReservedForInference() > 0 tests below.
func (t *Task) MilliReservedForInference() int {
	if t.Spec.Class.LatencySensitive() {
		return 0
	}
	return int(t.Pool.LatencyReserveGPUs * 1000)
}

// TrainingCapacity is how much of a pool training may use, in thousandths of GPUs.
func (en *Env) TrainingCapacity(p *Pool) int {
	total, _, _ := en.Cluster.Capacity(p.Name)
	return total - int(p.LatencyReserveGPUs*1000)
}

// BlockedByLatencyReserve reports whether a queued training task could start only by using the latency reserve.
func (en *Env) BlockedByLatencyReserve(t *Task) bool {
	return t.MilliReservedForInference() > 0 && en.MinMilli(t) > 0 && en.OverLatencyReserve(t, en.MinMilli(t))
}

// OverLatencyReserve reports whether giving t another milli thousandths of a GPU would cut into the latency reserve.
func (en *Env) OverLatencyReserve(t *Task, milli int) bool {
	return t.MilliReservedForInference() > 0 && en.TrainingCommitted(t)+milli > en.TrainingCapacity(t.Pool)
}

// TrainingCommitted is the capacity of t's pool that training tasks hold, plus what is reserved for training tasks
// other than t, in thousandths of a GPU.
func (en *Env) TrainingCommitted(t *Task) int {
	milli := t.Pool.TrainingMilli
	for _, r := range t.Pool.Reservations {
		if owner := en.Tasks[r.Task]; r.InForce && owner != t && owner.MilliReservedForInference() > 0 {
			// A reservation that waits for tasks to end counts the unallocated part of its GPUs, up to its owner's
			// request. A reservation that preempts tasks counts the whole request.
			reserved := 0
			for _, g := range GPUsOf(r.Parts) {
				reserved += 1000 - en.GPUAt(g).AllocatedMilli
			}
			if r.Preempts() {
				reserved = en.MinMilli(owner)
			}
			milli += min(reserved, en.MinMilli(owner))
		}
	}
	return milli
}

// CheckLatencyReserve rejects training that would need the latency reserve even if all hosts were up and empty.
func (en *Env) CheckLatencyReserve(p *Pool, s *work.Spec) error {
	if p.LatencyReserveGPUs == 0 || s.Class.LatencySensitive() {
		return nil
	}
	total := 0 // Both total and need are in GPUs.
	need := MilliToGPUs(en.Cluster.MinMilli(p.Name, p.EffectiveRequest(s, s.Request)))
	for _, h := range en.Cluster.Hosts {
		if h.Pool == p.Name {
			total += len(h.GPUs)
		}
	}
	if total == 0 || need <= max(float64(total)-p.LatencyReserveGPUs, 0) {
		return nil
	}
	return work.Errorf(work.CodeImpossible, "pool %s reserves %g of its %d GPUs for inference and interactive work, "+
		"and this task needs %g: request fewer, or ask an admin to lower reserve_gpus",
		p.Name, p.LatencyReserveGPUs, total, need)
}

// TrainsIn reports whether a lease counts as training in a pool.
func (en *Env) TrainsIn(p *Pool, l *Lease) bool {
	return l.OwningTask.Pool == p && !l.OwningTask.Spec.Class.LatencySensitive() && !en.Borrows(l)
}
