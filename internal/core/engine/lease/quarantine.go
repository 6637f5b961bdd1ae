package lease

import (
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine/inventory"
	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/placement"
	"github.com/gpupool/gpupool/internal/core/work"
)

// Quarantine takes GPUs out of service that misbehave although their driver reports no fault. Such a
// GPU is always free, so it would attract one task after another. After a pause that grows with each
// failure, one task at a time tries it again (docs/nvidia.md).
//
// There are two causes: a failed allocation (quarantinePart), and tasks that crash on one GPU but run on others
// (quarantineGPUIfAtFault). Only tasks with a single GPU are evidence of the second. Task.SoleGPUPlusOne is that GPU's
// number plus 1, or 0 for any other task. Throughout this file, n is a GPU number.
type Quarantine struct {
	*state.Step
	inventory *inventory.Inventory
	taskStore *state.TaskStore
}

// NewQuarantine takes the stores and components that it uses.
func NewQuarantine(st *state.Step, s *state.Stores) *Quarantine {
	return &Quarantine{Step: st, inventory: s.Inventory, taskStore: s.TaskStore}
}

const (
	earlyFailureWindow  = 10 * time.Second // a failure this soon after the start may be the GPU's fault
	crashesToQuarantine = 3                // consecutive early failures that put a GPU under suspicion
	crashWindow         = 10 * time.Minute // older exits are ignored
	crashHistory        = 256              // the most ended tasks that are examined
	probation           = time.Minute      // how long one task has a quarantined GPU to itself
)

func (qu *Quarantine) updateHealth(n int, update func(*state.GPUHealthChanged)) {
	qu.Emit(qu.inventory.Updated(qu.Now, n, update))
}

// quarantinePart quarantines the GPUs of a gang member whose allocation failed. A failure on a GPU that is already
// quarantined is not counted again, because that allocation began before the quarantine.
func (qu *Quarantine) quarantinePart(p *state.Part, reason string) {
	for _, s := range p.Slices {
		health := qu.inventory.Health(s.GPU)
		alreadyQuarantined := health.AllocFailures != 0 && health.QuarantinedUntil > qu.Now
		if qu.GPUAt(s.GPU).Health != gpu.HealthBroken && !alreadyQuarantined {
			qu.updateHealth(s.GPU, func(x *state.GPUHealthChanged) {
				x.AllocFailures++
				x.QuarantinedUntil = qu.Now.Add(state.Backoff(x.AllocFailures))
				x.QuarantineReason = reason
			})
		}
	}
}

// failedEarly reports whether a task failed so soon that its GPU may be at fault. Exit codes 126 and 127 are excluded:
// the command could not be run.
func failedEarly(ran time.Duration, exit *work.Exit) bool {
	return exit != nil && !exit.OK() && !exit.OOM &&
		exit.LostReason == "" && exit.Code != 126 && exit.Code != 127 && ran <= earlyFailureWindow
}

// quarantineGPUIfAtFault reports whether a task's failure is its GPU's fault, and quarantines the GPU if so.
func (qu *Quarantine) quarantineGPUIfAtFault(l *state.Lease, exit *work.Exit) bool {
	t := l.OwningTask
	n := t.SoleGPUPlusOne - 1
	// Ignore a task that had no single GPU, was resumed after a suspension, or did not fail early.
	if n < 0 || l.ResumedFromEpoch != 0 || !failedEarly(qu.Now.Sub(t.StartedAt), exit) {
		return false
	}

	if qu.inventory.Health(n).Crashes > 0 { // this task was testing the GPU after a quarantine
		if healthy, failing := qu.outcomesElsewhere(n, t); failing > 0 && failing >= healthy {
			return false
		}
	} else if !qu.onlyFailsHere(t, n) {
		return false
	}

	qu.updateHealth(n, func(x *state.GPUHealthChanged) {
		x.Crashes++
		// The pause starts at a minute and doubles each time, up to an hour.
		x.QuarantinedUntil = qu.Now.Add(min(time.Minute<<min(x.Crashes-1, 10), time.Hour))
		x.QuarantineReason = "tasks fail within seconds on this GPU but not on others; quarantined until " + x.QuarantinedUntil.Text()
	})
	return true
}

// onlyFailsHere reports whether the last tasks on a GPU all failed early although most of them are known to run on
// other GPUs. Without such evidence the failures must come from several tenants, so that one user's broken programs
// cannot quarantine a GPU.
func (qu *Quarantine) onlyFailsHere(t *state.Task, n int) bool {
	failedHere := []*state.Task{t}
	for _, o := range qu.recentlyEnded() {
		if o.SoleGPUPlusOne != n+1 {
			continue
		}
		if len(failedHere) == crashesToQuarantine || !failedEarly(o.LastRunTime(qu.Now), o.Exit) {
			break
		}
		failedHere = append(failedHere, o)
	}
	if len(failedHere) < crashesToQuarantine {
		return false
	}

	// If similar tasks fail on at least half of the other GPUs that they ran on, the tasks are at fault.
	if healthy, failing := qu.outcomesElsewhere(n, failedHere...); failing > 0 && failing >= healthy {
		return false
	}

	// If most of the failed tasks run well elsewhere, the GPU is at fault.
	healthyElsewhere := 0
	for _, o := range failedHere {
		if healthy, failing := qu.outcomesElsewhere(n, o); healthy > failing {
			healthyElsewhere++
		}
	}
	if 2*healthyElsewhere > len(failedHere) {
		return true
	}

	// Otherwise, require a failure from a second tenant, and another usable GPU of the same model.
	return slices.ContainsFunc(failedHere, func(o *state.Task) bool { return o.Tenant() != t.Tenant() }) &&
		slices.ContainsFunc(qu.Cluster.GPUs, func(g *placement.GPU) bool {
			return g.Number != n && g.Model == qu.GPUAt(n).Model && qu.Cluster.Usable(g.Number)
		})
}

// outcomesElsewhere counts the other GPUs on which similar tasks run well, and those on which they fail early.
func (qu *Quarantine) outcomesElsewhere(n int, failed ...*state.Task) (healthy, failing int) {
	var longest time.Duration
	for _, o := range failed {
		longest = max(longest, o.LastRunTime(qu.Now))
	}

	healthyByGPU := map[int]bool{} // true if no similar task failed early there
	recordOutcome := func(o *state.Task, good bool) {
		if o.SoleGPUPlusOne > 0 && o.SoleGPUPlusOne != n+1 && slices.ContainsFunc(failed, o.SimilarTo) {
			wasGood, known := healthyByGPU[o.SoleGPUPlusOne]
			healthyByGPU[o.SoleGPUPlusOne] = good && (wasGood || !known)
		}
	}
	for _, o := range qu.recentlyEnded() {
		if early := failedEarly(o.LastRunTime(qu.Now), o.Exit); early || o.State == work.Succeeded {
			recordOutcome(o, !early)
		}
	}
	// A running task counts as healthy once it has lasted twice as long as the slowest of the failures.
	for _, g := range qu.Cluster.GPUs {
		for _, h := range g.Allocations {
			if o := qu.Tasks[h.Owner.Task]; o.IsRunning() && o.LastRunTime(qu.Now) >= 2*longest {
				recordOutcome(o, true)
			}
		}
	}

	for _, good := range healthyByGPU { // map order is irrelevant: counts
		if good {
			healthy++
		} else {
			failing++
		}
	}
	return healthy, failing
}

// recentlyEnded lists the tasks that ended within crashWindow, newest first.
func (qu *Quarantine) recentlyEnded() (out []*state.Task) {
	for _, id := range slices.Backward(qu.taskStore.Ended[max(0, len(qu.taskStore.Ended)-crashHistory):]) {
		t := qu.Tasks[id]
		if qu.Now.Sub(t.Ended) > crashWindow {
			break
		}
		out = append(out, t)
	}
	return out
}

// StartProbation keeps other tasks off a GPU with recent crashes while the newly placed lease tests it.
func (qu *Quarantine) StartProbation(l *state.Lease) {
	for _, p := range l.Parts {
		for _, s := range p.Slices {
			if x := qu.inventory.Health(s.GPU); x.Crashes > 0 && x.QuarantinedUntil == 0 {
				qu.updateHealth(s.GPU, func(x *state.GPUHealthChanged) {
					x.QuarantinedUntil = qu.Now.Add(probation)
					x.QuarantineReason = "tasks failed within seconds on this GPU; one task is testing it"
				})
			}
		}
	}
}

// clearCrashes clears the record of a GPU on which a task has succeeded. A task that started before the GPU's health
// last changed proves nothing.
func (qu *Quarantine) clearCrashes(t *state.Task) {
	if n := t.SoleGPUPlusOne - 1; n >= 0 && qu.inventory.Health(n).Crashes > 0 && t.StartedAt >= qu.inventory.Health(n).Since {
		qu.updateHealth(n, func(x *state.GPUHealthChanged) {
			x.Crashes = 0
			x.QuarantinedUntil = 0
			x.QuarantineReason = ""
		})
	}
}

// Release ends a GPU's quarantine, and clears its record if the task on probation still runs.
func (qu *Quarantine) Release(n int) {
	since := qu.inventory.Health(n).Since
	healthy := slices.ContainsFunc(qu.LeasesOnGPU(n), func(l *state.Lease) bool {
		return l.OwningTask.IsRunning() && l.OwningTask.StartedAt >= since && l.OwningTask.LastRunTime(qu.Now) > earlyFailureWindow
	})
	qu.updateHealth(n, func(x *state.GPUHealthChanged) {
		x.QuarantinedUntil = 0
		x.QuarantineReason = ""
		if healthy {
			x.Crashes = 0
		}
	})
}
