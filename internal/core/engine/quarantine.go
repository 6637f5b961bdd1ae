package engine

import (
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine/inventory"
	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/placement"
	"github.com/gpupool/gpupool/internal/core/work"
)

// quarantine takes GPUs out of service that misbehave although their driver reports no fault. Such a
// GPU is always free, so it would attract one task after another. After a pause that grows with each
// failure, one task at a time tries it again (docs/nvidia.md).
type quarantine struct {
	*step
	inventory *inventory.Inventory
	taskStore *taskStore
}

const (
	earlyFailure        = 10 * time.Second // a failure this soon after the start may be the GPU's fault
	crashesToQuarantine = 3                // consecutive early failures that put a GPU under suspicion
	crashWindow         = 10 * time.Minute // older exits are ignored
	crashHistory        = 256              // the most ended tasks that are examined
	probation           = time.Minute      // how long one task has a quarantined GPU to itself
)

func (qu *quarantine) updateHealth(n int, update func(*GPUChanged)) {
	qu.emit(qu.inventory.Updated(qu.now, n, update))
}

// quarantinePart quarantines the GPUs of a part whose allocation failed. Slices that fail while their GPU is paused
// were placed before the pause, so they are part of the same strike.
func (qu *quarantine) quarantinePart(p *Part, why string) {
	for _, s := range p.Slices {
		if x := qu.inventory.Health(s.GPU); qu.cluster.GPUs[s.GPU].Health != gpu.HealthBroken && (x.Strikes == 0 || x.Until <= qu.now) {
			qu.updateHealth(s.GPU, func(x *GPUChanged) {
				x.Strikes++
				x.Until = qu.now.Add(backoff(x.Strikes))
				x.QuarantineReason = why
			})
		}
	}
}

// failedEarly reports whether a task failed so soon that its GPU may be at fault.
func failedEarly(ran time.Duration, x *work.Exit) bool {
	return x != nil && !x.OK() && !x.OOM && x.Lost == "" && x.Code != 126 && x.Code != 127 && ran <= earlyFailure
}

// blameGPU reports whether a task's failure is its GPU's fault, and quarantines the GPU if so.
func (qu *quarantine) blameGPU(l *Lease, x *work.Exit) bool {
	t := l.task
	n := t.SoleGPU - 1
	if n < 0 || l.Runs != 0 || !failedEarly(qu.now.Sub(t.Started), x) {
		return false
	}
	if qu.inventory.Health(n).Crashes > 0 { // the task was the GPU's probation
		if healthy, failing := qu.outcomesElsewhere(n, t); failing > 0 && failing >= healthy {
			return false
		}
	} else if !qu.onlyFailsHere(t, n) {
		return false
	}
	qu.updateHealth(n, func(x *GPUChanged) {
		x.Crashes++
		x.Until = qu.now.Add(min(time.Minute<<min(x.Crashes-1, 10), time.Hour))
		x.QuarantineReason = "tasks fail within seconds on this GPU but not on others; quarantined until " + x.Until.Text()
	})
	return true
}

// onlyFailsHere reports whether the last tasks on a GPU all failed early although most of them are known to run on
// other GPUs. Without such evidence the failures must come from several tenants, so that one user's broken programs
// cannot quarantine a GPU.
func (qu *quarantine) onlyFailsHere(t *Task, n int) bool {
	here := []*Task{t}
	for _, o := range qu.recentlyEnded() {
		if o.SoleGPU != n+1 {
			continue
		}
		if len(here) == crashesToQuarantine || !failedEarly(o.lastRunTime(qu.now), o.Exit) {
			break
		}
		here = append(here, o)
	}
	if len(here) < crashesToQuarantine {
		return false
	}
	if healthy, failing := qu.outcomesElsewhere(n, here...); failing > 0 && failing >= healthy {
		return false
	}
	proven := 0
	for _, o := range here {
		if healthy, failing := qu.outcomesElsewhere(n, o); healthy > failing {
			proven++
		}
	}
	if 2*proven > len(here) {
		return true
	}
	return slices.ContainsFunc(here, func(o *Task) bool { return o.Spec.Tenant != t.Spec.Tenant }) &&
		slices.ContainsFunc(qu.cluster.GPUs, func(g *placement.GPU) bool {
			return g.Number != n && g.Model == qu.cluster.GPUs[n].Model && qu.cluster.Usable(g.Number)
		})
}

// outcomesElsewhere counts the other GPUs on which similar tasks run well, and those on which they fail early.
func (qu *quarantine) outcomesElsewhere(n int, failed ...*Task) (healthy, failing int) {
	var longest time.Duration
	for _, o := range failed {
		longest = max(longest, o.lastRunTime(qu.now))
	}
	seen := map[int]bool{} // by GPU: whether no such task failed there
	see := func(o *Task, good bool) {
		if o.SoleGPU > 0 && o.SoleGPU != n+1 && slices.ContainsFunc(failed, o.similarTo) {
			was, known := seen[o.SoleGPU]
			seen[o.SoleGPU] = good && (was || !known)
		}
	}
	for _, o := range qu.recentlyEnded() {
		if early := failedEarly(o.lastRunTime(qu.now), o.Exit); early || o.State == work.Succeeded {
			see(o, !early)
		}
	}
	for _, g := range qu.cluster.GPUs {
		for _, h := range g.Held {
			if o := qu.tasks[h.Owner.Task]; o.State == work.StateRunning && o.lastRunTime(qu.now) >= 2*longest {
				see(o, true)
			}
		}
	}
	for _, good := range seen { // order: counts
		if good {
			healthy++
		} else {
			failing++
		}
	}
	return healthy, failing
}

// recentlyEnded lists the tasks that ended within crashWindow, newest first.
func (qu *quarantine) recentlyEnded() (out []*Task) {
	for _, id := range slices.Backward(qu.taskStore.ended[max(0, len(qu.taskStore.ended)-crashHistory):]) {
		t := qu.tasks[id]
		if qu.now.Sub(t.Ended) > crashWindow {
			break
		}
		out = append(out, t)
	}
	return out
}

func (t *Task) lastRunTime(now work.Time) time.Duration {
	if t.State.Terminal() {
		now = t.Ended
	}
	return now.Sub(t.Started)
}

// similarTo reports whether two tasks of one tenant share an array or a command.
func (t *Task) similarTo(o *Task) bool {
	return t.Spec.Tenant == o.Spec.Tenant && (t.Array != 0 && t.Array == o.Array || slices.Equal(t.Spec.Command, o.Spec.Command) && t.Spec.Image == o.Spec.Image)
}

// startProbation leaves a GPU with recent crashes to the task that was just placed on it.
func (qu *quarantine) startProbation(l *Lease) {
	for _, p := range l.Parts {
		for _, s := range p.Slices {
			if x := qu.inventory.Health(s.GPU); x.Crashes > 0 && x.Until == 0 {
				qu.updateHealth(s.GPU, func(x *GPUChanged) {
					x.Until = qu.now.Add(probation)
					x.QuarantineReason = "tasks failed within seconds on this GPU; one task is testing it"
				})
			}
		}
	}
}

// clearCrashes clears the record of a GPU on which a task has succeeded.
func (qu *quarantine) clearCrashes(t *Task) {
	if n := t.SoleGPU - 1; n >= 0 && qu.inventory.Health(n).Crashes > 0 && t.Started >= qu.inventory.Health(n).Since {
		qu.updateHealth(n, func(x *GPUChanged) {
			x.Crashes = 0
			x.Until = 0
			x.QuarantineReason = ""
		})
	}
}

// release ends a GPU's quarantine, and clears its record if the task on probation still runs.
func (qu *quarantine) release(n int) {
	since := qu.inventory.Health(n).Since
	healthy := slices.ContainsFunc(qu.leasesOnGPU(n), func(l *Lease) bool {
		return l.task.State == work.StateRunning && l.task.Started >= since && l.task.lastRunTime(qu.now) > earlyFailure
	})
	qu.updateHealth(n, func(x *GPUChanged) {
		x.Until = 0
		x.QuarantineReason = ""
		if healthy {
			x.Crashes = 0
		}
	})
}
