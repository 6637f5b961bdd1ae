package resolve

import (
	"cmp"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/models/sizing"
)

// spread gives an engine that splits layers as many GPUs as it needs. On a single server it also says which and sizes
// the model, and then reports true. None of this is stored, so it follows the files, the hardware and other programs.
func (rm *Model) spread(s *Server) bool {
	r, in := &rm.Scheduling.Workers.Request, rm.Sizing()
	if !rm.EngineKind.SplitsLayers {
		return false
	}
	o := rm.Options
	rm.Launching.Env = engine.WithoutGPUList(rm.Launching.Env)
	rm.Scheduling.AsksForCPU = o.MovesTensors || o.CPUExpertLayers > 0 && rm.Files.ExpertsMiB > 0 || o.GPULayers != nil && *o.GPULayers < rm.Files.Layers
	if r.GPUs == 0 {
		return false
	}
	host := s.LargestHost(rm.Scheduling.Workers)
	if len(host.GPUs) == 0 || len(r.Models) > 0 || r.GPUMemMiB > 0 {
		r.GPUs = max(r.GPUs, len(o.GPUs.Used))
		return false
	}
	if rm.Stored.GPUs == "" {
		in.GPUs = 0
	}
	if s.Remote || !host.Alone { // Indexes mean nothing across hosts, and a pod's GPUs are of one kind.
		best := slices.MaxFunc(host.GPUs, func(a, b sizing.GPU) int { return cmp.Compare(a.TotalMiB, b.TotalMiB) })
		alike := slices.DeleteFunc(host.GPUs, func(g sizing.GPU) bool { return g.Kind != best.Kind })
		r.GPUs = in.Spread(alike, rm.Learned.OOMDeviceMiB).Count
		return false
	}

	rm.Spread = in.Spread(host.GPUs, rm.Learned.OOMDeviceMiB)
	among := rm.Spread.Among
	if r.GPUs = rm.Spread.Count; r.GPUs > len(among) {
		return false
	}
	var indexes []int
	for _, g := range among {
		indexes, rm.Scheduling.GPUKinds = append(indexes, g.Index), append(rm.Scheduling.GPUKinds, g.Kind)
	}
	rm.Scheduling.GPUKinds = slices.Compact(slices.Sorted(slices.Values(rm.Scheduling.GPUKinds)))
	omitsOne := slices.ContainsFunc(host.GPUs, func(g sizing.GPU) bool {
		return !slices.Contains(among, g) && !g.OutOfService && g.FreeMiB >= sizing.MinFreeMiB
	})
	if omitsOne || !slices.IsSorted(indexes) || r.GPUs > 1 && (!sizing.Alike(among) || o.GPUs.Named) {
		r.Indexes = indexes
	}
	if r.GPUs == len(among) {
		rm.Scheduling.GPUIndexes = indexes
	}
	mean := sizing.FreeMiB(among[:r.GPUs]) / int64(r.GPUs)
	rm.Device = Device{among[0].Kind, mean, mean}
	if r.GPUs > 1 {
		rm.Device.Name = strings.Join(rm.Scheduling.GPUKinds, " and ")
	}
	rm.Scheduling.Memory = rm.estimate(rm.Device)
	rm.Scheduling.Memory.OverheadMiB += in.ImbalanceMiB(rm.Scheduling.Memory, among[:r.GPUs])
	rm.Scheduling.Memory.NoOtherGPUs = r.GPUs == len(among)
	return true
}
