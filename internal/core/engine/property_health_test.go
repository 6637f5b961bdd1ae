package engine

import (
	"fmt"
	"slices"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
)

// healthEvent draws an operator's or a driver's verdict on a GPU, or a program's fault.
func (w *world) healthEvent() Event {
	host := w.hosts[w.health.IntN(len(w.hosts))]
	g := w.e.env.Cluster.GPUByID(host.GPUs[w.health.IntN(len(host.GPUs))].ID)
	if g == nil {
		return nil // its host has not been seen yet
	}
	switch n := w.health.IntN(10); {
	case n < 4:
		do := []gpu.Verdict{gpu.VerdictNone, gpu.VerdictNone, gpu.VerdictNone, gpu.VerdictCordon, gpu.VerdictDrain, gpu.VerdictBroken}[w.health.IntN(6)]
		return SetGPUVerdict{GPU: g.Number, Action: do, Reason: []string{"", "a fan", "a cable"}[w.health.IntN(3)], By: "ann"}
	case n < 7:
		v := Verdict{GPUID: g.ID, Action: []gpu.Verdict{gpu.VerdictCordon, gpu.VerdictDrain}[w.health.IntN(2)], Reason: "XID 48", Remedy: "a reset"}
		if _, ails := w.driverVerdicts[g.ID]; ails {
			delete(w.driverVerdicts, g.ID)
		} else {
			w.driverVerdicts[g.ID] = v
		}
	case n < 9:
		f := Fault{GPUID: g.ID, At: w.now - work.Time(w.health.IntN(1e9)), Code: "XID 31", Description: "page fault"}
		if len(g.Allocations) > 0 && w.health.IntN(2) == 0 {
			f.Owner = g.Allocations[w.health.IntN(len(g.Allocations))].Owner
		} else if len(w.tasks) > 0 && w.health.IntN(2) == 0 { // of a slice that is gone, or that never was
			f.Owner = work.Owner{Task: w.tasks[w.health.IntN(len(w.tasks))] + work.TaskID(w.health.IntN(2)), Epoch: uint32(w.health.IntN(3))}
		}
		w.faults = append(w.faults, f)
		w.faults = w.faults[max(0, len(w.faults)-5):]
	default:
		switch n := w.health.IntN(len(w.hosts)); w.health.IntN(4) {
		case 0:
			w.sharing = []string{"", gpu.SharingMPS}[w.health.IntN(2)]
		case 1:
			return RemoveHost{Host: w.hosts[n].Name, By: "ann"}
		default:
			w.refit(&w.hosts[n])
		}
	}
	return w.inventory()
}

// refit gives a host a little less memory or a little more, and other GPUs.
func (w *world) refit(h *gpu.HostInfo) {
	h.MemMiB += int64(w.health.IntN(3) - 1)
	h.CPUMilli = []int64{h.CPUMilli, 4000, 16000}[w.health.IntN(3)]
	h.GPUs = slices.Clone(h.GPUs)
	i := w.health.IntN(len(h.GPUs))
	w.made++
	fresh := gpu.GPUInfo{ID: fmt.Sprintf("GPU-new-%d", w.made), Model: h.GPUs[0].Model}
	switch w.health.IntN(4) {
	case 0:
		h.GPUs[i] = fresh
	case 1:
		if len(h.GPUs) < 5 {
			h.GPUs = append(h.GPUs, fresh)
		}
	case 2:
		if len(h.GPUs) > 1 {
			h.GPUs = slices.Delete(h.GPUs, i, i+1)
		}
	}
}

// verdictPair is the operator's and the driver's verdicts on a GPU.
type verdictPair struct{ operator, driver VerdictRecord }

func (w *world) said() map[string]verdictPair {
	out := map[string]verdictPair{}
	for _, x := range w.e.inventory.SnapshotDevices().GPUs {
		out[w.e.env.Cluster.GPUs[x.GPU].ID] = w.wordOn(x.GPU)
	}
	return out
}

func (w *world) wordOn(n int) (x verdictPair) {
	if s := w.e.inventory.Health(n).OperatorVerdict; s != nil {
		x.operator = *s
	}
	if s := w.e.inventory.Health(n).DriverVerdict; s != nil {
		x.driver = *s
	}
	return x
}

// checkVerdictsKept checks that operators and drivers never change each other's verdicts.
func (w *world) checkVerdictsKept(was map[string]verdictPair, ev Event) error {
	_, operator := ev.(SetGPUVerdict)
	_, driver := ev.(Inventory)
	for _, g := range w.e.GPUs() {
		if g.Removed() {
			continue
		}
		is := w.wordOn(g.Number)
		if is.operator != was[g.ID].operator && !operator {
			return fmt.Errorf("after %T: operators said %+v of GPU %d, now it is %+v", ev, was[g.ID].operator, g.Number, is.operator)
		}
		if is.driver != was[g.ID].driver && !driver {
			return fmt.Errorf("after %T: the driver said %+v of GPU %d, now it is %+v", ev, was[g.ID].driver, g.Number, is.driver)
		}
	}
	return nil
}
