package engine

import (
	"strings"

	"github.com/gpupool/gpupool/internal/core/engine/inventory"
	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
)

// healthMutations has the bugs of the health of GPUs.
var healthMutations = []mutation{
	{"the heaviest word counts", "a cordon is not told to placement", after(func(e *Engine, f GPUChanged) {
		if f.Health == gpu.HealthCordoned {
			e.cluster.SetHealth(f.GPU, gpu.HealthOK, "")
		}
	}), "its verdicts make it cordoned", true},
	{"nobody is placed on a GPU out of use", "placement forgets cordons while it looks for a place", func(e *Engine) func(Fact) Fact {
		return func(f Fact) Fact {
			for _, x := range e.inventory.SnapshotDevices().GPUs {
				n, is := x.GPU, e.inventory.Updated(e.now, x.GPU, func(*GPUChanged) {})
				health, why := is.Health, is.Reason
				if _, looks := f.(Submitted); looks && health == gpu.HealthCordoned {
					health, why = gpu.HealthOK, ""
				}
				e.cluster.SetHealth(n, health, why)
			}
			return f
		}
	}, ", which is cordoned", true},
	{"who has to leave does", "a task on a GPU that is being drained stays", drop(func(f Fact) bool {
		x, ok := f.(Closing)
		return ok && strings.Contains(x.Reason.Msg, "is being drained")
	}), ", which is being drained", true},
	{"who has to leave does", "an outside client is not told", drop(func(f Fact) bool {
		x, ok := f.(Recalled)
		return ok && !x.Cancelled
	}), ", which is being drained", true},
	{"a lease is recalled while its GPU is drained", "it stays so", drop(func(f Fact) bool {
		x, ok := f.(Recalled)
		return ok && x.Cancelled
	}), "is being preempted, but none of its GPUs", true},
	{"nobody is on a GPU that is drained", "it is drained before it is empty", after(func(e *Engine, f GPUChanged) {
		if f.Health == gpu.HealthDraining {
			e.cluster.SetHealth(f.GPU, gpu.HealthDrained, f.Reason)
		}
	}), "its verdicts make it draining", true},
	{"who is suspended can wake", "it is left where no GPU is", drop(func(f Fact) bool {
		x, ok := f.(Closing)
		return ok && strings.Contains(x.Reason.Msg, "too few GPUs remain")
	}), "is suspended where", true},
	{"no task starts again more often than it may", "each time counts as all of them", after(func(e *Engine, f StateChanged) {
		if t := e.tasks[f.Task]; f.Reason.Code == work.Retried && f.State == work.Queued {
			t.Retried = t.Spec.Retries + 1
		}
	}), "was retried", true},
	{"no task goes on breaking GPUs", "GPUs that failed under it are not held against it", func(e *Engine) func(Fact) Fact {
		return func(f Fact) Fact {
			x, ok := f.(Closing)
			if !ok || x.Reason.Code != work.GPUFailed || x.NextState != work.Queued {
				return f
			}
			e.record(f)
			e.tasks[x.Task].GPUFailures += e.cfg.AllocRetries
			return nil
		}
	}, "consecutive GPU failures", true},
	{"nobody lifts what another said", "the driver's all-clear lifts an operator's cordon", func(*Engine) func(Fact) Fact {
		return func(f Fact) Fact {
			if x, ok := f.(GPUChanged); ok && x.Driver == nil && x.Operator != nil && x.Operator.At != x.Since {
				x.Operator = nil
				x.Health = gpu.HealthOK
				x.Reason = ""
				return x
			}
			return f
		}
	}, "operators said", true},
	{"nobody lifts what another said", "an operator's uncordon lifts the driver's word", func(*Engine) func(Fact) Fact {
		return func(f Fact) Fact {
			if x, ok := f.(GPUChanged); ok && x.Operator == nil && x.Driver != nil && x.Driver.Action != gpu.VerdictBroken && x.Driver.At != x.Since {
				x.Driver = nil
				x.Health = gpu.HealthOK
				x.Reason = ""
				return x
			}
			return f
		}
	}, "the driver said", true},
	{"what a host has is free, held or kept", "one that has less now still counts what it had as free", after(func(e *Engine, f HostSet) {
		e.cluster.Hosts[f.Host].MemMiB--
	}), "MiB left", true},
	{"no task fails for its site's fault", "it fails once slices could not be made", func(*Engine) func(Fact) Fact {
		return func(f Fact) Fact {
			if x, ok := f.(Closing); ok && x.Reason.Code == work.CarveFailed {
				x.NextState = work.Failed
				return x
			}
			return f
		}
	}, "has failed for its site's fault", true},
	{"a fault is counted once", "its time is not kept", after(func(e *Engine, f Faulted) {
		x := e.inventory.Faults(f.GPU)
		x.Last.At = 0
		e.inventory.Restore(nil, inventory.Devices{Faults: []GPUFaults{x}})
	}), "is counted after one at", true},
}
