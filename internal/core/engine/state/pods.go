package state

import (
	"slices"

	"github.com/gpupool/gpupool/internal/core/work"
)

type (

	// PodBindingChanged is the journal record (fact) that replaces a member's allocation to match where its pod is.
	PodBindingChanged struct {
		Owner work.Owner `json:"owner"`
		Part  work.Part  `json:"part"`
	}
	// StatusNoted replaces the message of a running task's reason.
	StatusNoted struct {
		Task   work.TaskID `json:"task"`
		Status string      `json:"status"`
	}
)

// Kind names the fact in the journal and in the event stream.
func (PodBindingChanged) Kind() string { return "member.rebound" }

func (StatusNoted) Kind() string { return "task.status" } // see PodBindingChanged.Kind

// ApplyPodBindingChanged moves a part to where Kubernetes has bound its pod.
func (ls *LeaseStore) ApplyPodBindingChanged(f PodBindingChanged) {
	l, p := ls.MustPart(f.Owner)
	ls.deallocate(l, f.Owner.Member)
	ls.inventory.MarkDirtyIfOutOfService(p.Slices)
	oldHost := p.Host
	p.Part = f.Part
	p.Devices = ls.GPUIDs(p.Slices)
	if !l.HasPart(func(p *Part) bool { return p.Host == oldHost }) {
		ls.OnHost[oldHost] = Without(ls.OnHost[oldHost], l)
	}
	ls.allocate(l, f.Owner.Member)
	ls.index(l)
	ls.recordSharing(p)
	if l == l.OwningTask.CurrentLease {
		l.OwningTask.SoleGPUPlusOne = 0 // The GPU is only a placeholder, so do not blame it for early failures.
	}
}

// maxAvoidedHosts bounds Task.AvoidHosts.
const maxAvoidedHosts = 8

// avoidFailedHosts records the hosts on which the task's lease has just failed, so that the next attempt prefers
// others. It applies only to Kubernetes, where a host can look healthy and still fail, for example if its kubelet
// rejects pods.
func (*TaskStore) avoidFailedHosts(t *Task, code work.Code) {
	if !t.Pool.RunsPods() || t.CurrentLease == nil || !IsAllocFailure(code) && code != work.HostLost {
		return
	}
	avoid := slices.Clone(t.AvoidHosts) // snapshots share the old slice
	for _, p := range t.CurrentLease.Parts {
		failed := code == work.AllocTimeout || p.Exit != nil && p.Exit.LostReason != ""
		if failed && !slices.Contains(avoid, p.Host) {
			avoid = append(avoid, p.Host)
		}
	}
	t.AvoidHosts = avoid[max(0, len(avoid)-maxAvoidedHosts):]
}

// LongTermination returns the grace period of a stopping lease's pods, if it is longer than the one that the engine
// gave. Otherwise, and once it has ended, it returns the zero value.
func (en *Env) LongTermination(l *Lease) work.Termination {
	if end := en.PodObstacles.Terminating[l.Task]; l.Closing && end.Grace > en.Grace(l.OwningTask) && end.Until > en.Now {
		return end
	}
	return work.Termination{}
}

// LastTermination returns the LongTermination that ends last on the GPUs of some parts.
func (en *Env) LastTermination(parts []work.Part) (last work.Termination) {
	for _, g := range GPUsOf(parts) {
		for _, l := range en.LeasesOnGPU(g) {
			if end := en.LongTermination(l); end.Until > last.Until {
				last = end
			}
		}
	}
	return last
}
