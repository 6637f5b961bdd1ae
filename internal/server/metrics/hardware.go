package metrics

import (
	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/server/loop"
)

const mib = 1 << 20

// gpuGroup groups the GPUs of one model in one pool.
type gpuGroup struct{ pool, model string }

// sliceGroup groups the slices of one profile. A slice is an allocation on one GPU: the whole GPU, a MIG instance, or
// an MPS or time-sliced share.
type sliceGroup struct {
	gpuGroup
	profile string
}

// verdictKey is a health verdict (cordon, drain or broken) with its source.
type verdictKey struct {
	by      string // operator, driver or external
	verdict gpu.Verdict
}

// verdictKeys lists the valid combinations.
func verdictKeys() []verdictKey {
	return []verdictKey{
		{"operator", gpu.VerdictCordon},
		{"operator", gpu.VerdictDrain},
		{"driver", gpu.VerdictCordon},
		{"driver", gpu.VerdictDrain},
		{"driver", gpu.VerdictBroken},
		{"external", gpu.VerdictCordon},
	}
}

// groupSums holds the totals of a gpuGroup. A milli is a thousandth of a GPU.
type groupSums struct {
	states                       map[string]int
	verdicts                     map[verdictKey]int
	heldMilli, measuredGPUs      int // measuredGPUs counts those with samples
	freeMilli, strandedMilli     int // stranded: free, but on partly allocated GPUs
	maxFreeOnHost                int
	busyMeasured, busyUnmeasured int              // allocated GPUs with samples, and without
	compute                      float64          // sum over the measured GPUs
	memory, used                 int64            // MiB
	masks                        map[gpu.Mask]int // number of GPUs by their occupied MIG slots
	profiles                     map[string]int   // number of allocated slices by profile
}

// reading is the measured usage of one GPU.
type reading struct {
	heldMilli int
	usable    bool
	compute   float64 // fraction of the whole GPU; negative if unknown
	memMiB    int64
}

// sliceSums holds the total usage of the n measured slices of a sliceGroup.
type sliceSums struct {
	n       int
	compute float64
	memMiB  int64
}

// plus adds a sample. A negative compute means not measured, and makes the sum so too.
func (s sliceSums) plus(compute float64, memMiB int64) sliceSums {
	s.n++
	s.memMiB += memMiB
	if compute < 0 || s.compute < 0 {
		s.compute = -1
	} else {
		s.compute += compute
	}
	return s
}

// readings aggregates a view's samples by GPU and by slice profile.
// The first result is indexed like v.GPUs.
//
// A sample is relative to its slice, so it is weighted by the slice's size: half a GPU at 80 % adds 0.4 to the GPU's
// utilisation. If the utilisation of any slice is unknown, so is that of its GPU.
func readings(v *loop.View) ([]reading, map[sliceGroup]sliceSums) {
	type key struct {
		owner work.Owner
		gpu   string
	}

	// Sum the samples of each owner (a member of a task) on each GPU.
	samples := map[key]sliceSums{} // An owner may hold several slices of a GPU, which are averaged.
	for _, siteSamples := range v.Samples {
		for _, s := range siteSamples {
			k := key{s.Owner, s.GPUID}
			samples[k] = samples[k].plus(s.Compute, max(0, s.MemMiB))
		}
	}

	// Add the mean sample of each allocated slice to the totals of its GPU and of its profile.
	out := make([]reading, len(v.GPUs))
	bySlice := map[sliceGroup]sliceSums{}
	for i := range v.GPUs {
		g := &v.GPUs[i]
		r := &out[i]
		r.heldMilli = g.Milli
		r.usable = g.ID != "" && v.Hosts[g.Host].Up && g.Health == gpu.HealthOK
		for _, slice := range v.Slices[g.FirstSlice : g.FirstSlice+g.SliceCount] {
			sampled, ok := samples[key{slice.Owner, g.ID}]
			if !ok || sampled.compute < 0 {
				r.compute = -1 // unknown
				break
			}
			compute := sampled.compute / float64(sampled.n)
			r.compute += compute * float64(slice.Milli) / 1000
			r.memMiB += sampled.memMiB / int64(sampled.n)
			group := sliceGroup{gpuGroup{v.Hosts[g.Host].Pool, g.Model}, profileOf(slice.Mode, slice.Profile)}
			bySlice[group] = bySlice[group].plus(compute, sampled.memMiB/int64(sampled.n))
		}
		r.compute = min(r.compute, 1)
	}
	return out, bySlice
}

// stateOf returns a GPU's value for the label "state".
func stateOf(v *loop.View, g *loop.GPUView) string {
	switch {
	case !v.Hosts[g.Host].Up:
		return "unreachable"
	case g.Health != gpu.HealthOK:
		return string(g.Health)
	case g.SliceCount == 0:
		return "free"
	case g.Milli >= 1000 || g.Mode == gpu.ModeWhole:
		return "full"
	}
	return "part" // partly allocated
}

func gpuStates() []string {
	return []string{"free", "part", "full", string(gpu.HealthSuspect), string(gpu.HealthCordoned), string(gpu.HealthDraining), string(gpu.HealthDrained), string(gpu.HealthBroken), "unreachable"}
}

func sumGroups(v *loop.View, byGPU []reading) map[gpuGroup]*groupSums {
	groups := map[gpuGroup]*groupSums{}
	type hostGroup struct {
		gpuGroup
		host int
	}
	freeByHost := map[hostGroup]int{}
	for i := range v.GPUs {
		g := &v.GPUs[i]
		if g.ID == "" { // The GPU was removed.
			continue
		}
		k := gpuGroup{v.Hosts[g.Host].Pool, g.Model}
		sums := groups[k]
		if sums == nil {
			sums = &groupSums{
				states:   map[string]int{},
				verdicts: map[verdictKey]int{},
				masks:    map[gpu.Mask]int{},
				profiles: map[string]int{},
			}
			groups[k] = sums
		}
		state := stateOf(v, g)
		sums.states[state]++
		sums.verdicts[verdictKey{"operator", g.OperatorVerdict}]++
		if g.ExternalVerdict {
			sums.verdicts[verdictKey{"external", g.DriverVerdict}]++
		} else {
			sums.verdicts[verdictKey{"driver", g.DriverVerdict}]++
		}
		sums.heldMilli += g.Milli
		for _, slice := range v.Slices[g.FirstSlice : g.FirstSlice+g.SliceCount] {
			sums.profiles[profileOf(slice.Mode, slice.Profile)]++
		}
		sums.addGPU(v, g, state, byGPU[i])
		if state == "free" {
			freeByHost[hostGroup{k, g.Host}]++
			sums.maxFreeOnHost = max(sums.maxFreeOnHost, freeByHost[hostGroup{k, g.Host}])
		}
	}
	return groups
}

// addGPU adds the capacity and usage of a GPU, if it is schedulable.
func (sums *groupSums) addGPU(v *loop.View, g *loop.GPUView, state string, r reading) {
	if state != "free" && state != "part" && state != "full" {
		return
	}
	sums.memory += v.Models[g.Model].Model.MemoryMiB
	sums.used += r.memMiB
	if r.compute >= 0 && !g.Reclaimable { // Models keep a reclaimable GPU only because no task wants it.
		sums.compute += r.compute
		sums.measuredGPUs++
	}
	if state != "free" && r.compute >= 0 {
		sums.busyMeasured++
	} else if state != "free" {
		sums.busyUnmeasured++
	}
	switch state {
	case "free":
		sums.freeMilli += 1000
		sums.masks[0]++ // No MIG slot is occupied.
	case "part":
		sums.freeMilli += 1000 - g.Milli
		sums.strandedMilli += 1000 - g.Milli
		if g.Mode == gpu.ModeMIG {
			sums.masks[g.MIGUnits]++
		}
	}
}

func (m *Metrics) collectHardware(s sink) {
	v := m.view
	byGPU, bySlice := readings(v)
	m.gpus.setView(v, byGPU)
	for k, sums := range sumGroups(v, byGPU) {
		for _, state := range gpuStates() {
			s.gauge(m.state.gpus, float64(sums.states[state]), k.pool, k.model, state)
		}
		for _, key := range verdictKeys() {
			s.gauge(m.state.verdicts, float64(sums.verdicts[key]), k.pool, k.model, key.by, string(key.verdict))
		}
		s.gauge(m.state.heldGPUs, float64(sums.heldMilli)/1000, k.pool, k.model)
		s.gauge(m.state.maxFreeOnHost, float64(sums.maxFreeOnHost), k.pool, k.model)
		s.gauge(m.state.fragmentation, ratio(float64(sums.strandedMilli), float64(sums.freeMilli)), k.pool, k.model)
		s.gauge(m.state.memUsed, float64(sums.used)*mib, k.pool, k.model)
		s.gauge(m.state.mem, float64(sums.memory)*mib, k.pool, k.model)
		// Without dcgm-exporter only free GPUs have a reading, which would make a busy pool look idle.
		if onlyFreeAreMeasured := sums.busyUnmeasured > 0 && sums.busyMeasured == 0; sums.measuredGPUs > 0 && !onlyFreeAreMeasured {
			s.gauge(m.state.util, sums.compute/float64(sums.measuredGPUs), k.pool, k.model)
		}
		for profile, n := range sums.profiles {
			s.gauge(m.state.slicesHeld, float64(n), k.pool, k.model, profile)
		}
		s.gauge(m.state.placeable, float64(sums.states["free"]), k.pool, k.model, "whole")
		// For each MIG profile, count the instances that still fit beside the occupied slots of each GPU.
		geometry := v.Models[k.model]
		if !geometry.Model.HasMIG() { // A board whose MIG mode cannot be switched on still lists its profiles.
			continue
		}
		for i, p := range geometry.Model.Profiles {
			n := 0
			for mask, gpus := range sums.masks {
				n += gpus * geometry.Count(i, mask)
			}
			s.gauge(m.state.placeable, float64(n), k.pool, k.model, p.Name)
		}
	}
	for group, usage := range bySlice {
		s.gauge(m.state.sliceUtil, usage.compute/float64(usage.n), group.pool, group.model, group.profile)
		s.gauge(m.state.sliceMem, float64(usage.memMiB)*mib, group.pool, group.model, group.profile)
	}
}

func ratio(a, b float64) float64 {
	if b == 0 {
		return 0
	}
	return a / b
}
