package engine

import (
	"github.com/gpupool/gpupool/internal/core/engine/quota"
	"github.com/gpupool/gpupool/internal/core/work"
)

// before calls a function before each fact of one type is applied. It simulates a bug in a policy rather than in a
// store.
func before[F Fact](do func(*Engine, F)) mutator {
	return func(e *Engine) func(Fact) Fact {
		return func(f Fact) Fact {
			if x, ok := f.(F); ok {
				do(e, x)
			}
			return f
		}
	}
}

// after does something with the engine once a fact of one type is applied.
func after[F Fact](do func(*Engine, F)) mutator {
	return func(e *Engine) func(Fact) Fact {
		return func(f Fact) Fact {
			x, ok := f.(F)
			if !ok {
				return f
			}
			e.record(f)
			do(e, x)
			return nil
		}
	}
}

// queueMutations has the bugs of the queue: reservations, counts, arrays, dependencies,
// quotas and restoring.
var queueMutations = []mutation{
	{"what is kept is kept for a task in line", "it is kept on after the task was placed", after(func(e *Engine, f Reserved) {
		if r := e.Reservation(e.tasks[f.Task]); r != nil {
			r.Task = 1
		}
	}), "which is not in its queue", false},
	{"what is kept is kept once", "what others keep is kept too", after(func(e *Engine, f Reserved) {
		p := e.tasks[f.Task].pool
		if r := e.Reservation(e.tasks[f.Task]); r != nil {
			p.Reservations = append(p.Reservations, r)
		}
	}), "GPU", false},
	{"what is kept is withheld", "a GPU that is kept may be given out", after(func(e *Engine, f Reserved) {
		if r := e.Reservation(e.tasks[f.Task]); r != nil && r.Parts[0].CPUMilli == 0 {
			e.cluster.Unreserve(r.Parts[0])
		}
	}), "is reserved: true", true},
	{"what is kept is withheld", "the CPU that is kept is given back twice", after(func(e *Engine, f Reserved) {
		if r := e.Reservation(e.tasks[f.Task]); r != nil && r.Parts[0].CPUMilli > 0 {
			e.cluster.Unreserve(work.Part{Host: r.Parts[0].Host, CPUMilli: r.Parts[0].CPUMilli})
		}
	}), "mCPU", false},
	{"a parked task has a right to its GPUs", "it keeps it when it wakes", after(func(e *Engine, f Placed) {
		if f.ResumedFromEpoch != 0 {
			e.leases.lendersByGPU[f.Parts[0].Slices[0].GPU] = append(e.leases.lendersByGPU[f.Parts[0].Slices[0].GPU], e.tasks[f.Task])
		}
	}), "parked tasks:", false},
	{"a parked task has a right to its GPUs", "it is forgotten that it left them", after(func(e *Engine, f Freed) {
		if _, p := e.part(f.Owner); p != nil && p.Phase == PhaseParked {
			delete(e.leases.lendersByGPU, p.ParkedSlices[0].GPU)
		}
	}), "parked tasks:", false},
	{"borrowers can be asked to leave", "one that cannot is given a GPU that a parked task left", func(e *Engine) func(Fact) Fact {
		return func(f Fact) Fact {
			if s, ok := f.(Freed); ok {
				e.record(f)
				if _, p := e.part(s.Owner); p != nil && p.Phase == PhaseParked {
					for _, t := range e.Tasks() {
						if t.inQueue {
							t.Spec.NoPreempt = false
						}
					}
				}
				return nil
			}
			if p, ok := f.(Placed); ok {
				e.record(f)
				if t := e.tasks[p.Task]; p.ResumedFromEpoch == 0 && e.leases.onLentGPU(t) {
					t.Spec.NoPreempt = true
				}
				return nil
			}
			return f
		}
	}, "cannot be preempted", true},
	{"idle tasks are known", "one that is suspended still idles", after(func(e *Engine, f Suspending) {
		t := e.tasks[f.Owner.Task]
		t.pool.idle = append(t.pool.idle, t)
	}), "idle [", false},
	{"counts are sums", "who is placed still waits", after(func(e *Engine, f Placed) { e.tasks[f.Task].pool.waiting++ }), "a recount", false},
	{"counts are sums", "a tenant's running tasks are not counted down", after(func(e *Engine, f StateChanged) {
		if f.State.Terminal() && e.tasks[f.Task].Epoch > 0 {
			e.quota.AddUsage(e.tasks[f.Task].Spec.Tenant, quota.Usage{Running: 1})
		}
	}), "a recount", true},
	{"counts are sums", "an account is charged twice", after(func(e *Engine, f Placed) {
		if t := e.tasks[f.Task]; len(t.lease.Parts[0].Slices) > 0 {
			e.pools.charge(t, t.lease.Parts[0].Part, 1)
		}
	}), "a recount", false},
	{"counts are sums", "a tenant is charged and not its pool", after(func(e *Engine, f Freed) {
		for _, p := range e.pools.all {
			p.trainingMilli = max(p.trainingMilli, 143)
		}
	}), "thousandths of training", false},
	{"counts are sums", "borrowers are not counted off", after(func(e *Engine, f Freed) {
		if l, _ := e.part(f.Owner); l != nil && e.borrows(l) {
			e.pools.byName[e.cluster.Hosts[l.Parts[0].Host].Pool].borrowers++
		}
	}), "borrowers", false},
	{"counts are sums", "the weights stand when a tenant's weight changes", func(e *Engine) func(Fact) Fact {
		return func(f Fact) Fact {
			t, ok := f.(TenantSet)
			if !ok {
				return f
			}
			old := e.quota.Tenant(t.Tenant.Name)
			if old == nil {
				return f
			}
			*old = t.Tenant
			e.pools.requestPassInAllPools()
			return nil
		}
	}, "weights", false},
	{"no more of an array than its limit", "the running ones are not counted", after(func(e *Engine, f Placed) {
		if a := e.arrays[e.tasks[f.Task].Array]; a != nil {
			a.running--
		}
	}), "array", false},
	{"what is held is not placed", "a task that is held stands in line", after(func(e *Engine, f Held) {
		if t := e.tasks[f.Task]; f.On {
			e.pools.enqueue(t)
		}
	}), "queued: true", false},
	{"what comes after others waits for them", "they are counted off twice", before(func(e *Engine, f StateChanged) {
		if f.State.Terminal() {
			for _, id := range e.taskStore.dependents[f.Task] {
				if o := e.tasks[id]; o != nil && o.State == work.Queued {
					o.PendingDependencies--
				}
			}
		}
	}), "but a recount gives", true},
	{"what comes after others waits for them", "those are not known", func(e *Engine) func(Fact) Fact {
		return func(f Fact) Fact {
			s, ok := f.(Submitted)
			if !ok || len(s.Spec.After)+len(s.Spec.AfterAny) == 0 {
				return f
			}
			e.record(f)
			if t := e.tasks[s.Task]; t.PendingDependencies > 0 {
				t.PendingDependencies = 0
				if !t.gated() {
					e.taskStore.updateGate(t)
				}
			}
			return nil
		}
	}, "comes after 0", true},
	{"a tenant has no more running than it may", "max running is not kept", func(*Engine) func(Fact) Fact {
		return func(f Fact) Fact {
			if t, ok := f.(TenantSet); ok {
				t.Tenant.MaxRunning = 0
				return t
			}
			return f
		}
	}, "running tasks before one more is placed", true},
	{"work that has run never expires", "it is forgotten that it ran", after(func(e *Engine, f StateChanged) {
		if f.State == work.Queued {
			t := e.tasks[f.Task]
			t.Started = 0
			e.pools.startTTL(t)
		}
	}), "has run and is expired", true},
	{"a lender keeps its guarantee", "others' guarantees are not known", func(*Engine) func(Fact) Fact {
		return func(f Fact) Fact {
			if t, ok := f.(TenantSet); ok && t.Tenant.Name == "b" {
				t.Tenant.GuaranteeGPUs = 0
				return t
			}
			return f
		}
	}, "and is guaranteed", true},
	{"no one yields before it ran for a while", "the least run time is not known", func(*Engine) func(Fact) Fact {
		return func(f Fact) Fact {
			if p, ok := f.(PoolSet); ok {
				p.Pool.MinRuntime = 0
				return p
			}
			return f
		}
	}, "within the minimum run time of", true},
	{"a restored engine decides alike", "a turn is not the one that is written", func(e *Engine) func(Fact) Fact {
		return func(f Fact) Fact {
			s, ok := f.(Submitted)
			if !ok {
				return f
			}
			e.record(f)
			if t := e.tasks[s.Task]; t.inQueue {
				e.pools.dequeue(t)
				e.pools.enqueue(t)
				t.pool.queue.Remove(t.kind, t.item)
				t.item.SortKey = -t.item.SortKey
				t.pool.queue.Push(t.kind, t.item)
			}
			return nil
		}
	}, "a restored engine decides otherwise", false},
	{"nobody is forgotten in line", "a lender's idle GPUs are not told of", func(e *Engine) func(Fact) Fact {
		return func(f Fact) Fact {
			e.record(f)
			for _, p := range e.pools.all {
				p.needsPass = p.needsPass && p.queue.Len() > 0
			}
			return nil
		}
	}, "waits and could be placed", false},
	{"nobody is forgotten in line", "an array's next task is not woken", func(e *Engine) func(Fact) Fact {
		return func(f Fact) Fact {
			b, ok := f.(StateChanged)
			if !ok || !b.State.Terminal() {
				return f
			}
			full := make([]bool, len(e.pools.all))
			for i, p := range e.pools.all {
				full[i] = p.needsPass
			}
			e.record(f)
			for i, p := range e.pools.all {
				p.needsPass = full[i]
			}
			return nil
		}
	}, "waits and could be placed", false},
}
