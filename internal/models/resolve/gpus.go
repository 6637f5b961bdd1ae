package resolve

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/cost"
)

// Device is a kind of GPU or GPU slice that a model's workers can be allocated. It is zero if none is known.
type Device struct {
	Name               string
	TotalMiB, SliceMiB int64 // memory of the whole GPU, and of the worker's part of it
}

// Size returns what a model takes on the device.
func (d Device) Size(m cost.Model) cost.Footprint { return m.Size(d.TotalMiB, cost.Usable(d.SliceMiB)) }

func (d Device) String() string {
	if d.SliceMiB < d.TotalMiB {
		return fmt.Sprintf("a slice of %s of one %s", cost.GiB(d.SliceMiB), d.Name)
	}
	return fmt.Sprintf("one %s with %s", d.Name, cost.GiB(d.TotalMiB))
}

// Devices lists the devices that the workers of a class can be allocated, smallest first.
func (s *Server) Devices(c Class) (all []Device) {
	for _, m := range s.GPUModels(c) {
		all = append(all, Device{m.Key, m.MemoryMiB, SliceMiB(m, c.Request)})
	}
	slices.SortFunc(all, func(a, b Device) int { return cmp.Or(cmp.Compare(a.SliceMiB, b.SliceMiB), cmp.Compare(a.Name, b.Name)) })
	return all
}

// Largest returns the last of Devices, or the zero value.
func Largest(all []Device) Device {
	if len(all) == 0 {
		return Device{}
	}
	return all[len(all)-1]
}

// SliceMiB returns the memory that a request gets on one GPU of model m.
func SliceMiB(m gpu.Model, r work.Request) int64 {
	if !r.IsFractional() {
		return m.MemoryMiB
	}
	switch fits := r.FractionalFits(m); {
	case len(fits) == 0:
		return 0
	case fits[0].Profile < 0: // a share of the GPU, not a MIG instance
		return fits[0].Share.MemMiB
	default:
		return m.Profiles[fits[0].Profile].MemoryMiB
	}
}

// size chooses the GPUs of a model's workers, and estimates its memory there.
func (rm *Model) size(s *Server) {
	x := &rm.Scheduling
	// A pod without a GPU lacks the driver's libraries too, with which its engine may be linked.
	if rm.GPUs == "" && s.SeesFilesOf(x.Workers.Image) && rm.EngineKind.NeedsNoGPU(rm.Launching.Command, rm.Launching.Env) {
		x.Workers.Request.GPUs = 0
	}
	if !rm.spread(s) {
		rm.chooseGPUs(s.Devices(x.Workers))
		rm.askForLargerGPU(s)
	}
	if !s.Remote {
		rm.HostGPUs = len(s.LargestHost(x.Workers).GPUs)
	}
	if rm.HasNoGPU() {
		x.Memory.CanSetKVSize, x.Memory.MeasuredMiB, x.GPUKinds = false, cost.NoGPUMiB, nil
		x.Memory.SplitsLayers, x.Memory.FitMarginMiB = false, 0
	}
	x.Class, x.Hosts = x.Workers.ForScheduler(), s.HostsFor(x.Workers)
}

// chooseGPUs estimates the model's memory, and excludes the kinds of GPUs that are too small for it. Among the others
// the pool prefers the smallest. The largest is never excluded, because the estimate may be wrong.
func (rm *Model) chooseGPUs(all []Device) {
	biggest := Largest(all)
	rm.Scheduling.Memory = rm.estimate(biggest)
	rm.Device = biggest
	var fitting []string
	for _, dev := range all {
		m := rm.estimate(dev)
		m.MeasuredMiB = 0 // Ignore measurements, so that they never exclude a GPU that the engine has run on.
		// An engine that gpupool cannot size may use small GPUs until it has run out of memory on one.
		provedTooSmall := dev.SliceMiB <= rm.Learned.OOMDeviceMiB
		mayFit := !m.CanSetKVSize || (m.WeightsMiB > 0 && m.Fits(dev.SliceMiB))
		if dev.SliceMiB == biggest.SliceMiB || (mayFit && !provedTooSmall) {
			fitting = append(fitting, dev.Name)
		}
	}
	if len(fitting) < len(all) {
		rm.Scheduling.Workers.Request.Models = fitting
	}
	rm.Scheduling.GPUKinds = fitting
}

// askForLargerGPU makes a model that certainly fits none of the present GPUs wait for an autoscaler to add a larger one.
func (rm *Model) askForLargerGPU(s *Server) {
	x, dev := &rm.Scheduling, rm.Device
	r := &x.Workers.Request
	isCertain := rm.EngineKind.MustFitGPU && !rm.Options.EstimateUnreliable && x.Memory.MeasuredMiB == 0
	if s.Autoscaled && !r.IsFractional() && isCertain && rm.ExplainTooLarge(dev, dev.SliceMiB, "") != "" {
		r.GPUMemMiB, r.Models, x.GPUKinds = max(x.Memory.LeastDeviceMiB(), dev.SliceMiB+1), nil, nil
	}
}
