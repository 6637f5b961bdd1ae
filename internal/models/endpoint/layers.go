package endpoint

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/models/cost"
	"github.com/gpupool/gpupool/internal/models/phase"
	"github.com/gpupool/gpupool/internal/models/resolve"
	"github.com/gpupool/gpupool/internal/models/schedule/event"
	"github.com/gpupool/gpupool/internal/models/sizing"
	"github.com/gpupool/gpupool/internal/models/worker/protocol"
)

// llama.cpp does not fail when GPU memory is short or CUDA is broken: it runs layers on the CPU, many times slower. This
// file finds that in a worker's reports, and explains it.

func (l *workerLink) indexes() (all []int) {
	for _, g := range l.GPUs {
		all = append(all, g.Index)
	}
	return all
}

// usableByDevice returns event.WorkerUpdated.UsableByDevice.
func (l *workerLink) usableByDevice() (all []int64) {
	for _, mib := range l.report.DeviceMiB {
		all = append(all, max(cost.Usable(mib), 1))
	}
	if len(all) != len(l.Devices) || all == nil || slices.Min(all) == slices.Max(all) {
		return nil
	}
	return all
}

func otherPrograms(gpus []sizing.GPU) string {
	for _, g := range gpus {
		if g.OtherPrograms != "" {
			return fmt.Sprintf("GPU %d has %.1f GiB less, because %s", g.Index, float64(g.TotalMiB-g.FreeMiB)/1024, g.OtherPrograms)
		}
	}
	return ""
}

func (l *workerLink) gpusOf(s protocol.Status) []sizing.GPU {
	if s.DeviceCount == 0 || s.FirstDevice+s.DeviceCount > len(l.GPUs) {
		return l.GPUs
	}
	return l.GPUs[s.FirstDevice:][:s.DeviceCount]
}

// heldMiB is an engine's memory on all its GPUs.
func (l *workerLink) heldMiB(s protocol.Status) (sum int64) {
	for _, mib := range s.DeviceMiB {
		sum += mib
	}
	return cmp.Or(sum, s.GPUMiB*int64(len(l.gpusOf(s))))
}

// hasNeighbour reports whether another engine holds memory on one of an engine's GPUs.
func (l *workerLink) hasNeighbour(s protocol.Status) bool {
	return slices.ContainsFunc(l.report.Engines, func(x protocol.Status) bool {
		return x.ReplicaName != s.ReplicaName && (x.GPUMiB > cost.NoGPUMiB || x.ChangingTo != "") &&
			slices.ContainsFunc(l.gpusOf(x), func(g sizing.GPU) bool { return slices.Contains(l.gpusOf(s), g) })
	})
}

// addSplit completes the event of an engine that splits layers.
func (l *workerLink) addSplit(ev *event.EngineObserved, s protocol.Status) {
	m := l.e.modelOf(s.ReplicaName)
	if m == nil || s.State != phase.Awake || s.LeftMiB == 0 {
		return
	}
	if usable := l.usableByDevice(); s.DeviceMiB != nil && s.FirstDevice+len(s.DeviceMiB) <= len(usable) {
		ev.GPUMiB = 1 // schedule/place_unlike_gpus.go explains the unit.
		for i, mib := range s.DeviceMiB {
			ev.GPUMiB = max(ev.GPUMiB, mib*slices.Min(usable)/usable[s.FirstDevice+i])
		}
	}
	if s.Launch != m.Launching.Launch || s.GPUMiB == 0 {
		return
	}
	// Newer builds log their layers only if asked, so memory counts too.
	x, held := m.Scheduling.Memory, l.heldMiB(s)
	lacksLayers := x.FitMarginMiB > 0 && (s.Layers.OnGPU < s.Layers.Total || s.Layers.Overflow)
	filled := x.FitMarginMiB > 0 && s.LeftMiB < x.FitMarginMiB+cost.CUDAContextMiB+max(x.WeightsMiB, held)/20
	expected := x.ResidentMiB + (cmp.Or(x.UserKVMiB, s.KVMiB)+cost.CUDAContextMiB/2)*int64(max(x.Devices, 1))
	ev.Squeezed = filled && (lacksLayers || s.Layers.Total == 0 && x.ResidentMiB > 0 && held < expected && !s.SizedItself || held < x.ResidentMiB)
	// A file may have tensors that are never loaded.
	ev.PartlyOnCPU = ev.Squeezed || lacksLayers || held < x.ResidentMiB*4/5 || s.GPUMiB == cost.NoGPUMiB
}

// provedTooSmallMiB returns the free memory of an engine's GPUs if it had them to itself and needed more, or else 0.
func (l *workerLink) provedTooSmallMiB(ev event.EngineObserved, noRemedyLeft bool) int64 {
	s := statusOf(l.report, ev.EngineName)
	if ev.OutOfMemory && noRemedyLeft || ev.Squeezed && (s.KVMiB == 0 || s.SizedItself) && !l.hasNeighbour(s) {
		// The driver's verdict lags, so a program that has just come must not make its whole GPU seem too small.
		gpus := l.gpusOf(s)
		if len(l.GPUs) == 1 && cost.Crowded(l.report.GPUMiB, sizing.FreeMiB(gpus)*3/4) {
			return l.report.GPUMiB
		}
		return sizing.FreeMiB(gpus)
	}
	return 0
}

// whyOnCPU says how much of a model runs on the CPU and why, or returns "".
func whyOnCPU(m *resolve.Model, workers []*workerLink) (why string) {
	for _, l := range workers {
		for _, s := range l.report.Engines {
			switch {
			case event.ModelOf(s.ReplicaName) != m.Name || s.State != phase.Awake:
			case m.Scheduling.Memory.SplitsLayers:
				why = max(why, l.whyOnCPU(m, s))
			case s.GPUMiB == cost.NoGPUMiB && m.GPUs == "" && !m.Scheduling.Class.Request.NeedsNoGPU():
				why = "it holds no GPU memory yet: reserve what it will take with --gpus, or give --gpus 0"
			}
		}
	}
	return why
}

func (l *workerLink) whyOnCPU(m *resolve.Model, s protocol.Status) string {
	ev, part := l.engineEvent(s), "partly on the CPU"
	if n := s.Layers.Total - s.Layers.OnGPU; n > 0 {
		part = fmt.Sprintf("%d of %d layers on the CPU", n, s.Layers.Total)
	}
	switch {
	case !ev.PartlyOnCPU && m.Scheduling.AsksForCPU:
		return part + ", as its command says"
	case !ev.PartlyOnCPU:
		return ""
	case l.SliceMiB < l.DeviceMiB && s.GPUMiB > cost.NoGPUMiB:
		return part + ": its slice is too small; raise --gpus, or leave it out"
	case !ev.Squeezed && s.GPUMiB == cost.NoGPUMiB:
		return "on the CPU: CUDA failed, or its build has none; see gpupool models logs, then unload it to try again"
	case !ev.Squeezed:
		return part + ", although GPU memory was free; see gpupool models logs, then unload it to try again"
	}
	part += fmt.Sprintf(": only %.1f GiB fit on %d GPU(s)", float64(l.heldMiB(s))/1024, len(l.gpusOf(s)))
	if l.hasNeighbour(s) {
		part += " beside other models"
	}
	return part + "; " + cmp.Or(otherPrograms(l.gpusOf(s)), "a shorter context (-c) or a smaller quantisation needs less")
}

// withOtherPrograms extends the reason of a model that lacks GPU memory with a program that holds some.
func (e *Endpoint) withOtherPrograms(reason, class string) string {
	var others string
	for _, l := range e.workers { // map order is irrelevant: a maximum
		if l.serves(class) {
			others = max(others, otherPrograms(l.GPUs))
		}
	}
	return strings.TrimSuffix(reason+"; "+others, "; ")
}

// addDeviceSizes converts a ledger of unlike GPUs to their real sizes.
func (l *workerLink) addDeviceSizes(g *apitype.ModelGPU) {
	if g.DeviceCapacityMiB = l.usableByDevice(); g.DeviceCapacityMiB == nil || g.CapacityMiB == 0 {
		return
	}
	clear(g.DeviceBookedMiB)
	for i := range g.Engines {
		x, sum := &g.Engines[i], int64(0)
		for d := x.Device; d < x.Device+x.Devices; d++ {
			mib := x.GPUMiB
			if m := l.e.models[x.Model]; m != nil && m.Scheduling.Memory.SplitsLayers {
				mib = mib * g.DeviceCapacityMiB[d] / g.CapacityMiB
			}
			x.DeviceMiB, sum = append(x.DeviceMiB, mib), sum+mib
			g.DeviceBookedMiB[d] += mib
		}
		x.GPUMiB = sum / int64(max(x.Devices, 1))
	}
}
