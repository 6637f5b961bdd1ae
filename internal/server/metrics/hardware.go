package metrics

import (
	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/server/loop"
)

const mib = 1 << 20

// kind groups the GPUs of one model in one pool.
type kind struct{ pool, model string }

// sliceKind groups the slices of one profile.
type sliceKind struct {
	kind
	profile string
}

// verdictKey is a health verdict with its source.
type verdictKey struct {
	by      string // operator or driver
	verdict gpu.Verdict
}

// verdictKeys lists the valid combinations.
func verdictKeys() []verdictKey {
	return []verdictKey{{"operator", gpu.VerdictCordon}, {"operator", gpu.VerdictDrain}, {"driver", gpu.VerdictCordon}, {"driver", gpu.VerdictDrain}, {"driver", gpu.VerdictBroken}}
}

type kindSums struct {
	states         map[string]int
	verdicts       map[verdictKey]int
	held, measured int // thousandths allocated; number of GPUs with samples
	free           int // whole GPUs
	idle, stranded int // unallocated thousandths: in total, and on partly allocated GPUs
	largest        int
	compute        float64 // sum over the measured GPUs
	memory, used   int64   // MiB
	masks          map[gpu.Mask]int
	profiles       map[string]int
}

// reading is the measured usage of one GPU.
type reading struct {
	compute float64 // fraction of the whole GPU; negative if unknown
	memMiB  int64
}

type sliceSums struct {
	n       int
	compute float64
	memMiB  int64
}

// readings aggregates a view's samples by GPU and by slice profile.
func readings(v *loop.View) ([]reading, map[sliceKind]*sliceSums) {
	type key struct {
		owner work.Owner
		gpu   string
	}
	samples := map[key]int{} // index in all
	type flat struct {
		compute float64
		memMiB  int64
		n       int
	}
	var all []flat
	for _, ss := range v.Samples {
		for _, s := range ss {
			k := key{s.Owner, s.GPUID}
			i, is := samples[k]
			if !is { // An owner may hold several slices of a GPU, which are averaged.
				i = len(all)
				samples[k], all = i, append(all, flat{})
			}
			all[i].n++
			if s.Compute < 0 || all[i].compute < 0 {
				all[i].compute = -1
			} else {
				all[i].compute += s.Compute
			}
			all[i].memMiB += max(0, s.MemMiB)
		}
	}
	out := make([]reading, len(v.GPUs))
	bySlice := map[sliceKind]*sliceSums{}
	for i := range v.GPUs {
		g := &v.GPUs[i]
		r := &out[i]
		for _, h := range v.Held[g.First : g.First+g.Held] {
			k, is := samples[key{h.Owner, g.ID}]
			if !is || all[k].compute < 0 {
				r.compute = -1
				break
			}
			x := all[k]
			compute := x.compute / float64(x.n)
			r.compute += compute * float64(h.Milli) / 1000
			r.memMiB += x.memMiB / int64(x.n)
			c := sliceKind{kind{v.Hosts[g.Host].Pool, g.Model}, profileOf(h.Mode, h.Profile)}
			s := bySlice[c]
			if s == nil {
				s = &sliceSums{}
				bySlice[c] = s
			}
			s.n = s.n + 1
			s.compute = s.compute + compute
			s.memMiB = s.memMiB + x.memMiB/int64(x.n)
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
	case g.Held == 0:
		return "free"
	case g.Milli >= 1000 || g.Mode == gpu.ModeWhole:
		return "full"
	}
	return "part"
}

func gpuStates() []string {
	return []string{"free", "part", "full", string(gpu.HealthSuspect), string(gpu.HealthCordoned), string(gpu.HealthDraining), string(gpu.HealthDrained), string(gpu.HealthBroken), "unreachable"}
}

func sumKinds(v *loop.View, rs []reading) map[kind]*kindSums {
	kinds := map[kind]*kindSums{}
	type place struct {
		kind
		host int
	}
	freeOn := map[place]int{}
	for i := range v.GPUs {
		g := &v.GPUs[i]
		if g.ID == "" { // The GPU was removed.
			continue
		}
		k := kind{v.Hosts[g.Host].Pool, g.Model}
		x := kinds[k]
		if x == nil {
			x = &kindSums{states: map[string]int{}, verdicts: map[verdictKey]int{}, masks: map[gpu.Mask]int{}, profiles: map[string]int{}}
			kinds[k] = x
		}
		state := stateOf(v, g)
		x.states[state]++
		x.verdicts[verdictKey{"operator", g.Operator}]++
		x.verdicts[verdictKey{"driver", g.Driver}]++
		x.held += g.Milli
		for _, h := range v.Held[g.First : g.First+g.Held] {
			x.profiles[profileOf(h.Mode, h.Profile)]++
		}
		x.measure(v, g, state, rs[i])
		if state == "free" {
			x.free++
			freeOn[place{k, g.Host}]++
			x.largest = max(x.largest, freeOn[place{k, g.Host}])
		}
	}
	return kinds
}

// measure adds the capacity and usage of a GPU, if it is schedulable.
func (x *kindSums) measure(v *loop.View, g *loop.GPUView, state string, r reading) {
	if state != "free" && state != "part" && state != "full" {
		return
	}
	x.memory += v.Models[g.Model].Model.MemoryMiB
	x.used += r.memMiB
	if r.compute >= 0 {
		x.compute += r.compute
		x.measured++
	}
	switch state {
	case "free":
		x.idle += 1000
		x.masks[0]++
	case "part":
		x.idle += 1000 - g.Milli
		x.stranded += 1000 - g.Milli
		if g.Mode == gpu.ModeMIG {
			x.masks[g.Mask]++
		}
	}
}

func (m *Metrics) collectHardware(s sink) {
	v := m.view
	rs, bySlice := readings(v)
	m.gpus.read(v, rs)
	for k, x := range sumKinds(v, rs) {
		for _, state := range gpuStates() {
			s.gauge(m.state.gpus, float64(x.states[state]), k.pool, k.model, state)
		}
		for _, w := range verdictKeys() {
			s.gauge(m.state.wanted, float64(x.verdicts[w]), k.pool, k.model, w.by, string(w.verdict))
		}
		s.gauge(m.state.heldGPUs, float64(x.held)/1000, k.pool, k.model)
		s.gauge(m.state.largest, float64(x.largest), k.pool, k.model)
		s.gauge(m.state.fragmentation, ratio(float64(x.stranded), float64(x.idle)), k.pool, k.model)
		s.gauge(m.state.memUsed, float64(x.used)*mib, k.pool, k.model)
		s.gauge(m.state.mem, float64(x.memory)*mib, k.pool, k.model)
		if x.measured > 0 {
			s.gauge(m.state.util, x.compute/float64(x.measured), k.pool, k.model)
		}
		for profile, n := range x.profiles {
			s.gauge(m.state.slicesHeld, float64(n), k.pool, k.model, profile)
		}
		s.gauge(m.state.placeable, float64(x.free), k.pool, k.model, "whole")
		geo := v.Models[k.model]
		for i, p := range geo.Model.Profiles {
			n := 0
			for mask, gpus := range x.masks {
				n += gpus * geo.Count(i, mask)
			}
			s.gauge(m.state.placeable, float64(n), k.pool, k.model, p.Name)
		}
	}
	for c, x := range bySlice {
		s.gauge(m.state.sliceUtil, x.compute/float64(x.n), c.pool, c.model, c.profile)
		s.gauge(m.state.sliceMem, float64(x.memMiB)*mib, c.pool, c.model, c.profile)
	}
}

func ratio(a, b float64) float64 {
	if b == 0 {
		return 0
	}
	return a / b
}
