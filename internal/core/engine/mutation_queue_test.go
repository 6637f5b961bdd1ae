package engine

import (
	"github.com/gpupool/gpupool/internal/core/engine/quota"
	"github.com/gpupool/gpupool/internal/core/engine/state"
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
	{"reservations belong to queued tasks", "a reservation names the wrong task", after(func(e *Engine, f ReservationSet) {
		if r := e.env.Tasks[f.Task].Reservation(); r != nil {
			r.Task = 1
		}
	}), "which is not in its queue", false},
	{"a GPU is reserved at most once", "a reservation is duplicated", after(func(e *Engine, f ReservationSet) {
		p := e.env.Tasks[f.Task].Pool
		if r := e.env.Tasks[f.Task].Reservation(); r != nil {
			p.Reservations = append(p.Reservations, r)
		}
	}), "GPU", false},
	{"reserved capacity is not allocatable", "a reserved GPU is released", after(func(e *Engine, f ReservationSet) {
		if r := e.env.Tasks[f.Task].Reservation(); r != nil && r.Parts[0].CPUMilli == 0 {
			e.env.Cluster.Unreserve(r.Parts[0])
		}
	}), "is reserved: true", true},
	{"reserved capacity is not allocatable", "reserved CPU is released twice", after(func(e *Engine, f ReservationSet) {
		if r := e.env.Tasks[f.Task].Reservation(); r != nil && r.Parts[0].CPUMilli > 0 {
			e.env.Cluster.Unreserve(work.Part{Host: r.Parts[0].Host, CPUMilli: r.Parts[0].CPUMilli})
		}
	}), "mCPU", false},
	{"the lender index matches the parked tasks", "a resumed task stays in the index", after(func(e *Engine, f Placed) {
		if f.ResumedFromEpoch != 0 {
			e.leases.ParkedTasksByGPU[f.Parts[0].Slices[0].GPU] = append(e.leases.ParkedTasksByGPU[f.Parts[0].Slices[0].GPU], e.env.Tasks[f.Task])
		}
	}), "parked tasks:", false},
	{"the lender index matches the parked tasks", "a parked task is missing", after(func(e *Engine, f Freed) {
		if _, p := e.env.Part(f.Owner); p != nil && p.Phase == PhaseParked {
			delete(e.leases.ParkedTasksByGPU, p.ParkedSlices[0].GPU)
		}
	}), "parked tasks:", false},
	{"borrowers are preemptible", "a non-preemptible task gets a parked task's GPU", func(e *Engine) func(Fact) Fact {
		return func(f Fact) Fact {
			if s, ok := f.(Freed); ok {
				e.record(f)
				if _, p := e.env.Part(s.Owner); p != nil && p.Phase == PhaseParked {
					for _, t := range e.Tasks() {
						if t.InQueue {
							t.Spec.NoPreempt = false
						}
					}
				}
				return nil
			}
			if p, ok := f.(Placed); ok {
				e.record(f)
				if t := e.env.Tasks[p.Task]; p.ResumedFromEpoch == 0 && state.AnyGPU(p.Parts, e.leases.IsClaimed) {
					t.Spec.NoPreempt = true
				}
				return nil
			}
			return f
		}
	}, "cannot be preempted", true},
	{"the idle list matches the idle tasks", "a suspended task stays in the list", after(func(e *Engine, f Suspending) {
		t := e.env.Tasks[f.Owner.Task]
		t.Pool.Idle = append(t.Pool.Idle, t)
	}), "idle [", false},
	{"counters match a recount", "a placed task still counts as queued", after(func(e *Engine, f Placed) { e.env.Tasks[f.Task].Pool.Waiting++ }), "a recount", false},
	{"counters match a recount", "a tenant's running count is not decremented", after(func(e *Engine, f StateChanged) {
		if f.State.Terminal() && e.env.Tasks[f.Task].Epoch > 0 {
			e.quota.AddUsage(e.env.Tasks[f.Task].Spec.Tenant, quota.Usage{Running: 1})
		}
	}), "a recount", true},
	{"counters match a recount", "an account is charged twice", after(func(e *Engine, f Placed) {
		if t := e.env.Tasks[f.Task]; len(t.CurrentLease.Parts[0].Slices) > 0 {
			e.pools.Charge(t, t.CurrentLease.Parts[0].Part, 1)
		}
	}), "a recount", false},
	{"counters match a recount", "a pool's training usage is not released", after(func(e *Engine, f Freed) {
		for _, p := range e.pools.All {
			p.TrainingMilli = max(p.TrainingMilli, 143)
		}
	}), "thousandths of training", false},
	{"counters match a recount", "the borrower count is not decremented", after(func(e *Engine, f Freed) {
		if l, _ := e.env.Part(f.Owner); l != nil && e.env.Borrows(l) {
			e.pools.ByName[e.env.Cluster.Hosts[l.Parts[0].Host].Pool].Borrowers++
		}
	}), "borrowers", false},
	{"counters match a recount", "pool weights are stale after a tenant update", func(e *Engine) func(Fact) Fact {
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
			e.pools.RequestPassInAllPools()
			return nil
		}
	}, "weights", false},
	{"an array stays within its concurrency limit", "running tasks are not counted", after(func(e *Engine, f Placed) {
		if a := e.env.Arrays[e.env.Tasks[f.Task].Array]; a != nil {
			a.Running--
		}
	}), "array", false},
	{"held tasks are not placed", "a held task is enqueued", after(func(e *Engine, f HoldChanged) {
		if t := e.env.Tasks[f.Task]; f.On {
			e.pools.Enqueue(t)
		}
	}), "queued: true", false},
	{"a task waits for its dependencies", "a finished dependency is counted twice", before(func(e *Engine, f StateChanged) {
		if f.State.Terminal() {
			for _, id := range e.taskStore.Dependents[f.Task] {
				if o := e.env.Tasks[id]; o != nil && o.State == work.Queued {
					o.PendingDependencies--
				}
			}
		}
	}), "but a recount gives", true},
	{"a task waits for its dependencies", "dependencies are ignored on submission", func(e *Engine) func(Fact) Fact {
		return func(f Fact) Fact {
			s, ok := f.(Submitted)
			if !ok || len(s.Spec.After)+len(s.Spec.AfterAny) == 0 {
				return f
			}
			e.record(f)
			if t := e.env.Tasks[s.Task]; t.PendingDependencies > 0 {
				t.PendingDependencies = 0
				if !t.Gated() {
					e.taskStore.UpdateGate(t)
				}
			}
			return nil
		}
	}, "comes after 0", true},
	{"a tenant stays within its running task limit", "MaxRunning is ignored", func(*Engine) func(Fact) Fact {
		return func(f Fact) Fact {
			if t, ok := f.(TenantSet); ok {
				t.Tenant.MaxRunning = 0
				return t
			}
			return f
		}
	}, "running tasks before one more is placed", true},
	{"a task that has run never expires", "a requeue clears the start time", after(func(e *Engine, f StateChanged) {
		if f.State == work.Queued {
			t := e.env.Tasks[f.Task]
			t.StartedAt = 0
			e.pools.StartTTL(t)
		}
	}), "has run and is expired", true},
	{"a lender keeps its guaranteed quota", "another tenant's quota is ignored", func(*Engine) func(Fact) Fact {
		return func(f Fact) Fact {
			if t, ok := f.(TenantSet); ok && t.Tenant.Name == "b" {
				t.Tenant.GuaranteeGPUs = 0
				return t
			}
			return f
		}
	}, "and is guaranteed", true},
	{"no preemption within the minimum run time", "MinRuntime is ignored", func(*Engine) func(Fact) Fact {
		return func(f Fact) Fact {
			if p, ok := f.(PoolSet); ok {
				p.Pool.MinRuntime = 0
				return p
			}
			return f
		}
	}, "within the minimum run time of", true},
	{"a restored engine makes the same decisions", "a sort key differs from the journal", func(e *Engine) func(Fact) Fact {
		return func(f Fact) Fact {
			s, ok := f.(Submitted)
			if !ok {
				return f
			}
			e.record(f)
			if t := e.env.Tasks[s.Task]; t.InQueue {
				e.pools.Dequeue(t)
				e.pools.Enqueue(t)
				t.Pool.Queue.Remove(t.SubQueueKey, t.Item)
				t.Item.SortKey = -t.Item.SortKey
				t.Pool.Queue.Push(t.SubQueueKey, t.Item)
			}
			return nil
		}
	}, "a restored engine decides otherwise", false},
	{"no schedulable task stays queued", "a lender's idle GPUs trigger no scheduling pass", func(e *Engine) func(Fact) Fact {
		return func(f Fact) Fact {
			e.record(f)
			for _, p := range e.pools.All {
				p.NeedsPass = p.NeedsPass && p.Queue.Len() > 0
			}
			return nil
		}
	}, "waits and could be placed", false},
	{"no schedulable task stays queued", "a finished array task triggers no scheduling pass", func(e *Engine) func(Fact) Fact {
		return func(f Fact) Fact {
			b, ok := f.(StateChanged)
			if !ok || !b.State.Terminal() {
				return f
			}
			full := make([]bool, len(e.pools.All))
			for i, p := range e.pools.All {
				full[i] = p.NeedsPass
			}
			e.record(f)
			for i, p := range e.pools.All {
				p.NeedsPass = full[i]
			}
			return nil
		}
	}, "waits and could be placed", false},
}
