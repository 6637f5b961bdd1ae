package lease

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/gpupool/gpupool/internal/core/engine/inventory"
	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
)

// SetOperatorVerdict cordons, drains or uncordons a GPU for an operator. A verdict is a request to take a GPU out of
// service. Each GPU can have one from an operator and one from its driver.
func (hw *Hardware) SetOperatorVerdict(ev SetGPUVerdict) error {
	if ev.GPU < 0 || ev.GPU >= len(hw.Cluster.GPUs) || hw.GPUAt(ev.GPU).Removed() {
		return work.NotFoundf("GPU %d not found: gpupool gpus lists them", ev.GPU)
	}
	health := hw.inventory.Health(ev.GPU)
	switch {
	case ev.Action != gpu.VerdictNone && ev.Action != gpu.VerdictCordon && ev.Action != gpu.VerdictDrain:
		return work.Invalidf("unknown GPU action %q: expected cordon, drain or uncordon", ev.Action)
	case ev.Action == gpu.VerdictNone && health.DriverVerdict.IsPrecaution():
		hw.overrulePrecaution(ev)
		return nil
	case ev.Action == gpu.VerdictNone && health.OperatorVerdict == nil && health.DriverVerdict != nil:
		remedy := health.DriverVerdict.Remedy
		if remedy == "" && health.DriverVerdict.By == inventory.ByCluster {
			remedy = "lift its node's cordon or taint, or end what uses it; kubectl describe node " + hw.HostAt(hw.GPUAt(ev.GPU).Host).Info.Name + " shows which"
		}
		return work.Conflictf("GPU %d is %s according to its driver (%s), which an operator cannot override: "+
			"it returns to service once the cause is fixed%s",
			ev.GPU, hw.GPUAt(ev.GPU).Health, health.DriverVerdict.Reason, strings.TrimSuffix(": "+remedy, ": "))
	case ev.Action == gpu.VerdictNone && health.OperatorVerdict == nil:
		return nil // There is nothing to lift.
	case health.OperatorVerdict != nil &&
		health.OperatorVerdict.Action == ev.Action && health.OperatorVerdict.Reason == ev.Reason:
		return nil // The verdict is a repeat.
	}

	hw.quarantine.updateHealth(ev.GPU, func(x *state.GPUHealthChanged) {
		x.OperatorVerdict = nil
		if ev.Action != gpu.VerdictNone {
			x.OperatorVerdict = &state.VerdictRecord{Action: ev.Action, Reason: ev.Reason, By: ev.By, At: hw.Now}
		}
	})
	return nil
}

// overrulePrecaution returns a GPU to service although another GPU of its host has failed. The driver keeps reporting
// the precaution, so the record says which faults were accepted.
func (hw *Hardware) overrulePrecaution(ev SetGPUVerdict) {
	hw.quarantine.updateHealth(ev.GPU, func(x *state.GPUHealthChanged) {
		overruled := *x.DriverVerdict
		overruled.By = ev.By
		overruled.At = hw.Now
		x.Overruled = &overruled
		x.DriverVerdict = nil
		x.OperatorVerdict = nil
	})
}

// syncVerdicts records the driver's verdict for each GPU of the reported hosts. A GPU that is missing counts as broken,
// except on a node. That reports only a count and labels, which do not say whose GPU has gone, or that any has failed.
func (hw *Hardware) syncVerdicts(ev Inventory) {
	verdicts := map[string]Verdict{}
	for _, v := range ev.Verdicts {
		verdicts[v.GPUID] = v
	}
	for _, info := range ev.Hosts {
		h := hw.Cluster.HostByName(info.Name)
		if h == nil || h.Info.Driver != ev.Site {
			continue
		}
		for i, g := range h.Info.GPUs {
			v := verdicts[g.ID]
			switch {
			case info.Has(g), hw.isNode(h) && v.Action == gpu.VerdictBroken:
			case hw.isNode(h):
				v = Verdict{Action: gpu.VerdictCordon, Reason: "the GPU labels or capacity of node " + info.Name + " have changed", External: true}
			default:
				v = Verdict{Action: gpu.VerdictBroken, Reason: "host " + info.Name + " no longer reports it"}
			}
			hw.syncVerdict(h.GPUs[i], v, ev.Site)
		}
	}
}

// syncVerdict records the driver's verdict for GPU n if its action, reason or remedy has changed. An operator's
// overruling ends when the host has a new fault, or none.
func (hw *Hardware) syncVerdict(n int, v Verdict, driver string) {
	health := hw.inventory.Health(n)
	isOverruled := health.Overrules(v.HostFaults)
	overrulingEnds := health.Overruled != nil && !isOverruled
	switch {
	case isOverruled && v.Precaution:
		v = Verdict{}
	case !isOverruled && v.HostFaults != "":
		v.ForeignMiB = 0 // Other programs are not the only reason, so models stay away too.
	}

	var previous state.VerdictRecord
	if d := health.DriverVerdict; d != nil {
		previous = *d
	}
	if v.External {
		driver = inventory.ByCluster
	}
	next := state.VerdictRecord{Action: v.Action, Reason: v.Reason, By: driver, Remedy: v.Remedy, At: previous.At, ForeignMiB: v.ForeignMiB}
	next.Excluded = v.Excluded
	if v.Precaution {
		next.HostFaults = v.HostFaults
	}
	unchanged := next == previous || v.Action == gpu.VerdictNone && previous.Action == gpu.VerdictNone
	if unchanged && !overrulingEnds {
		return
	}
	hw.quarantine.updateHealth(n, func(x *state.GPUHealthChanged) {
		if overrulingEnds {
			x.Overruled = nil
		}
		x.DriverVerdict = nil
		if v.Action != gpu.VerdictNone {
			if v.Action != previous.Action {
				next.At = hw.Now
			}
			x.DriverVerdict = &next
		}
		if v.Action == gpu.VerdictBroken { // this supersedes a quarantine
			x.AllocFailures = 0
			x.Crashes = 0
			x.QuarantinedUntil = 0
			x.QuarantineReason = ""
		}
	})
	if v.Action == gpu.VerdictBroken {
		hw.handleBrokenGPU(n, v.Reason)
	}
}

// handleBrokenGPU requeues the tasks on a broken GPU. A task fails instead if Config.AllocRetries GPUs in a row have
// failed soon after it started.
func (hw *Hardware) handleBrokenGPU(n int, reason string) {
	for _, l := range hw.LeasesOnGPU(n) {
		switch streak := l.OwningTask.GPUFailureStreak(hw.Now); {
		case l.Closing: // It is already being released.
		case streak >= hw.Cfg.AllocRetries:
			hw.lifecycle.Close(l, work.Failed, work.GPUFailed.Reasonf(
				"GPU %d failed (%s); %d GPUs in a row have failed soon after this task started, so it may be the cause and is not requeued",
				n, reason, streak))
		default:
			hw.lifecycle.RequeueOrFailLost(l, work.GPUFailed.Reasonf("GPU %d failed: %s", n, reason))
		}
	}
}

// ReconcileHealth evicts tasks from draining GPUs. An external client is only asked to release its lease (allocation),
// and that request is withdrawn if the GPU recovers. It visits only the GPUs that changed during the current event.
func (hw *Hardware) ReconcileHealth() {
	for dirty := hw.inventory.TakeDirty(); len(dirty) > 0; dirty = hw.inventory.TakeDirty() {
		for _, n := range dirty {
			hw.reconcileGPU(n)
		}
	}
}

func (hw *Hardware) reconcileGPU(n int) {
	g := hw.GPUAt(n)
	switch g.Health {
	case gpu.HealthDraining:
		for _, l := range hw.LeasesOnGPU(n) {
			hw.drainLease(l, n)
		}
		if g.IsUnallocated() {
			hw.quarantine.updateHealth(n, func(*state.GPUHealthChanged) {}) // recomputes the state: draining becomes drained
		}
	case gpu.HealthOK, gpu.HealthSuspect, gpu.HealthCordoned:
		for _, l := range hw.LeasesOnGPU(n) {
			hw.lifecycle.CancelReleaseRequest(l, "GPU "+strconv.Itoa(n)+" is no longer being drained")
		}
	}
	for _, t := range slices.Clone(hw.leases.ParkedTasksByGPU[n]) {
		hw.requeueIfStranded(t, n)
	}
}

// MovesItsModels reports whether a lease may stay on the draining GPU n. If the GPU is healthy, the model endpoint
// moves a worker's models first, and then ends the worker.
func (hw *Hardware) MovesItsModels(l *state.Lease, n int) bool {
	verdict := hw.inventory.Health(n).DriverVerdict
	isHealthy := verdict == nil || verdict.Action == gpu.VerdictCordon // A cordon, as for another program, lets its tasks run on.
	return l.OwningTask.IsModelWorker() && l.OwningTask.State == work.StateRunning && isHealthy
}

// drainLease evicts a lease from a draining GPU. If Config.AllocRetries GPUs in a row have failed while running the
// task, the task may be the cause, so it fails instead of being requeued.
func (hw *Hardware) drainLease(l *state.Lease, n int) {
	if l.Closing || l.Phase() == state.PhaseSuspending || l.Phase() == state.PhaseVacating {
		return // The lease is already giving up its GPUs, because it is ending or its task is being suspended.
	}
	if hw.MovesItsModels(l, n) {
		return
	}
	reason := work.Drained.Reasonf("GPU %d is being drained (%s)", n, hw.inventory.OutOfServiceReason(n))
	// A drain counts as a GPU failure if the verdict in force is the driver's.
	if hw.inventory.Health(n).Verdict() == hw.inventory.Health(n).DriverVerdict && !l.External() {
		reason.Code = work.GPUFailed
		if streak := l.OwningTask.GPUFailureStreak(hw.Now); streak >= hw.Cfg.AllocRetries {
			reason.Msg += fmt.Sprintf("; %d GPUs in a row have failed soon after this task started, so it may be the cause and is not requeued", streak)
			hw.lifecycle.Close(l, work.Failed, reason)
			return
		}
	}
	hw.lifecycle.Evict(l, work.MovePreempt, reason)
}

// requeueIfStranded requeues a parked (suspended) task whose host has too few usable GPUs left for it to resume.
func (hw *Hardware) requeueIfStranded(t *state.Task, n int) {
	if !t.HasFinishedParking() || t.CurrentLease.Closing {
		return
	}
	p := t.CurrentLease.Parts[0]
	usable := hw.leases.WakeableGPUs(t.CurrentLease)
	if usable >= len(p.ParkedSlices) {
		return
	}
	hw.lifecycle.Close(t.CurrentLease, work.Queued, work.Drained.Reasonf(
		"it was parked on host %s, where GPU %d is %s (%s) and too few GPUs remain for it to wake; it is requeued",
		hw.HostAt(p.Host).Info.Name, n, hw.GPUAt(n).Health, hw.inventory.OutOfServiceReason(n)))
}

// syncFaults records the reported faults that are new.
func (hw *Hardware) syncFaults(ev Inventory) {
	for _, f := range ev.Faults {
		g := hw.Cluster.GPUByID(f.GPUID)
		if g == nil || hw.HostAt(g.Host).Info.Driver != ev.Site || // The GPU is not this driver's.
			f.At <= hw.inventory.Faults(g.Number).Last.At || // The fault is not new.
			f.At > hw.Now.Add(state.FaultAfter) { // Its time is too far in the future.
			continue
		}
		x := state.Faulted{GPU: g.Number, At: f.At, Code: f.Code, Description: f.Description, Owner: hw.faultOwner(g.Number, f.Owner)}
		// If the task's exit was reported first, add the attempt's first fault to the reason for its failure.
		t := hw.Tasks[x.Owner.Task]
		alreadyFailed := t != nil && t.State == work.Failed && t.Epoch == x.Owner.Epoch && t.Exit != nil && !t.Exit.OK()
		if alreadyFailed && (t.Fault == nil || t.Fault.Epoch != t.Epoch) {
			if note := state.FaultNote(x.Record(), t.Ended); note != "" {
				x.Reason = &work.Reason{Code: t.Reason.Code, Msg: t.Reason.Msg + note}
			}
		}
		hw.Emit(x)
	}
}

// faultOwner is the owner that the driver named if it is valid, or else the GPU's only user.
func (hw *Hardware) faultOwner(n int, o work.Owner) work.Owner {
	if t := hw.Tasks[o.Task]; t != nil && o.Epoch <= t.Epoch {
		return o
	}
	if all := hw.LeasesOnGPU(n); len(all) == 1 {
		return work.Owner{Task: all[0].Task, Epoch: all[0].Epoch}
	}
	return work.Owner{}
}
