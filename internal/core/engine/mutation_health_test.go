package engine

import (
	"strings"

	"github.com/gpupool/gpupool/internal/core/engine/inventory"
	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
)

// healthMutations has the bugs of the health of GPUs.
var healthMutations = []mutation{
	{"the most severe verdict sets GPU health", "a cordon does not reach placement", after(func(e *Engine, f GPUHealthChanged) {
		if f.Health == gpu.HealthCordoned {
			e.env.Cluster.SetHealth(f.GPU, gpu.HealthOK, "")
		}
	}), "its verdicts make it cordoned", true},
	{"no task is placed on an unschedulable GPU", "placement ignores cordons on submission", func(e *Engine) func(Fact) Fact {
		return func(f Fact) Fact {
			for _, x := range e.inventory.SnapshotDevices().GPUs {
				n, is := x.GPU, e.inventory.Updated(e.env.Now, x.GPU, func(*GPUHealthChanged) {})
				health, why := is.Health, is.Reason
				if _, looks := f.(Submitted); looks && health == gpu.HealthCordoned {
					health, why = gpu.HealthOK, ""
				}
				e.env.Cluster.SetHealth(n, health, why)
			}
			return f
		}
	}, ", which is cordoned", true},
	{"a drain evicts every task", "a task on a draining GPU is not stopped", drop(func(f Fact) bool {
		x, ok := f.(LeaseClosing)
		return ok && strings.Contains(x.Reason.Msg, "is being drained")
	}), ", which is being drained", true},
	{"a drain evicts every task", "an external lease holder is not notified", drop(func(f Fact) bool {
		x, ok := f.(ReleaseRequested)
		return ok && !x.Cancelled
	}), ", which is being drained", true},
	{"a lease is preempted only while its GPU is draining", "the preemption is never cancelled", drop(func(f Fact) bool {
		x, ok := f.(ReleaseRequested)
		return ok && x.Cancelled
	}), "is being preempted, but none of its GPUs", true},
	{"a drained GPU has no tasks", "the GPU is marked drained before it is empty", after(func(e *Engine, f GPUHealthChanged) {
		if f.Health == gpu.HealthDraining {
			e.env.Cluster.SetHealth(f.GPU, gpu.HealthDrained, f.Reason)
		}
	}), "its verdicts make it draining", true},
	{"a suspended task can resume", "the task stays on a host with too few GPUs", drop(func(f Fact) bool {
		x, ok := f.(LeaseClosing)
		return ok && strings.Contains(x.Reason.Msg, "too few GPUs remain")
	}), "is suspended where", true},
	{"retries stay within the limit", "one retry takes the count over the limit", after(func(e *Engine, f StateChanged) {
		if t := e.env.Tasks[f.Task]; f.Reason.Code == work.Retried && f.State == work.Queued {
			t.RetryCount = t.Spec.Retries + 1
		}
	}), "was retried", true},
	{"consecutive GPU failures per task are bounded", "a task over the limit is requeued", func(e *Engine) func(Fact) Fact {
		return func(f Fact) Fact {
			x, ok := f.(LeaseClosing)
			if !ok || x.Reason.Code != work.GPUFailed || x.NextState != work.Queued {
				return f
			}
			e.record(f)
			e.env.Tasks[x.Task].GPUFailures += e.env.Cfg.AllocRetries
			return nil
		}
	}, "consecutive GPU failures", true},
	{"only its source clears a verdict", "driver recovery clears an operator's cordon", func(*Engine) func(Fact) Fact {
		return func(f Fact) Fact {
			if x, ok := f.(GPUHealthChanged); ok && x.DriverVerdict == nil && x.OperatorVerdict != nil && x.OperatorVerdict.At != x.Since {
				x.OperatorVerdict = nil
				x.Health = gpu.HealthOK
				x.Reason = ""
				return x
			}
			return f
		}
	}, "operators said", true},
	{"only its source clears a verdict", "an uncordon clears the driver's verdict", func(*Engine) func(Fact) Fact {
		return func(f Fact) Fact {
			if x, ok := f.(GPUHealthChanged); ok && x.OperatorVerdict == nil && x.DriverVerdict != nil && x.DriverVerdict.Action != gpu.VerdictBroken && x.DriverVerdict.At != x.Since {
				x.DriverVerdict = nil
				x.Health = gpu.HealthOK
				x.Reason = ""
				return x
			}
			return f
		}
	}, "the driver said", true},
	{"host capacity = free + allocated + reserved", "free memory is wrong after a host update", after(func(e *Engine, f HostInfoReplaced) {
		e.env.Cluster.Hosts[f.Host].FreeMemMiB--
	}), "MiB left", true},
	{"infrastructure errors do not fail a task", "a slice creation error fails the task", func(*Engine) func(Fact) Fact {
		return func(f Fact) Fact {
			if x, ok := f.(LeaseClosing); ok && x.Reason.Code == work.CreateSlicesFailed {
				x.NextState = work.Failed
				return x
			}
			return f
		}
	}, "has failed for its site's fault", true},
	{"a fault is counted once", "the time of the last fault is lost", after(func(e *Engine, f Faulted) {
		x := e.inventory.Faults(f.GPU)
		x.Last.At = 0
		e.inventory.Restore(nil, inventory.Devices{Faults: []GPUFaults{x}})
	}), "is counted after one at", true},
}
