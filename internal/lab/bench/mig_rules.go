package bench

import (
	"cmp"
	"fmt"
	"math"
	"math/bits"
	"slices"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/placement"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/lab/sim"
	"github.com/gpupool/gpupool/internal/lab/workload"
)

// migPosition is the location of a MIG instance: a GPU and its first memory unit (NVIDIA's memory slice).
type migPosition struct{ gpu, start int }

// migPlacer places MIG instances on GPUs of one model. n is the request's number, and profile is an index into the
// model's profiles.
type migPlacer interface {
	take(n, profile int) (migPosition, bool)
	free(n, profile int, at migPosition)
}

// migRule is a placement rule: its name, and how to make an empty pool that follows it.
type migRule struct {
	name string
	make func(gpus int) migPlacer
}

// rules returns the placement rules to compare: gpupool's first, then baselines modelled on other projects.
func (m *migWorkload) rules() []migRule {
	baseline := func(choose migChoice) func(int) migPlacer {
		return func(n int) migPlacer { return &migBaselinePool{m.geo, make([]migGPU, n), choose} }
	}
	return []migRule{
		{migGpupool, func(n int) migPlacer { return newMIGPool(m.geo, n) }},
		{migLowest, baseline(migFirstFit)},
		{migBinpack, baseline(m.fixedOrder(+1))},
		{migTemplate, baseline(m.templateLocked())},
		{migSpread, baseline(m.fixedOrder(-1))},
	}
}

// migPool is the migPlacer that uses gpupool's own placement, on hosts of 8 GPUs.
type migPool struct {
	geo   *gpu.Geometry
	c     *placement.Cluster
	parts map[int]work.Part
}

const (
	migPoolName = "mig"
	migHostGPUs = 8
)

func newMIGPool(geo *gpu.Geometry, gpus int) *migPool {
	p := &migPool{geo: geo, c: placement.NewCluster([]*gpu.Geometry{geo}), parts: map[int]work.Part{}}
	for first := 0; first < gpus; first += migHostGPUs {
		h := sim.FakeHost(workload.Host{
			Name:  fmt.Sprintf("host-%d", first/migHostGPUs),
			GPUs:  min(migHostGPUs, gpus-first),
			Model: geo.Model.Key,
		})
		p.c.SetUsable(p.c.AddHost(h, migPoolName).Number, true /* up */, false /* cordoned */)
	}
	return p
}

func (p *migPool) owner(n int) work.Owner { return work.Owner{Task: work.TaskID(n + 1), Epoch: 1} }

func (p *migPool) take(n, profile int) (migPosition, bool) {
	r := work.Request{Profile: p.geo.Model.Profiles[profile].Name}
	p.c.RecordDemand(migPoolName, r)
	parts := p.c.Find(placement.Query{Pool: migPoolName, Request: r})
	if len(parts) == 0 {
		return migPosition{}, false
	}
	p.c.Take(placement.Holder{Owner: p.owner(n)}, parts[0])
	p.parts[n] = parts[0]
	s := parts[0].Slices[0]
	return migPosition{s.GPU, s.Start}, true
}

func (p *migPool) free(n, _ int, _ migPosition) {
	p.c.Free(p.owner(n), p.parts[n])
	delete(p.parts, n)
}

// migBaselinePool is the migPlacer for a baseline rule from another project.
type migBaselinePool struct {
	geo    *gpu.Geometry
	gpus   []migGPU
	choose migChoice
}

// migGPU is a GPU's state under a baseline rule.
type migGPU struct {
	taken        gpu.Mask // one bit for each memory unit in use
	score        int      // the sum of hamiScore over its instances
	firstProfile int      // the profile of its first slice since it was last empty
}

// migChoice picks one of a profile's legal starts on a GPU, or -1, and scores the GPU. The first GPU with the
// highest score wins.
// Bit i of starts is set if an instance of the profile can begin at memory unit i.
type migChoice func(g migGPU, profile int, starts uint16) (start, score int)

func (p *migBaselinePool) take(_, profile int) (migPosition, bool) {
	best, bestScore := migPosition{gpu: -1}, math.MinInt
	for i, g := range p.gpus {
		if starts := uint16(p.geo.FreeStartsMask(profile, g.taken)); starts != 0 {
			if start, score := p.choose(g, profile, starts); start >= 0 && score > bestScore {
				best, bestScore = migPosition{i, start}, score
			}
		}
	}
	if best.gpu < 0 {
		return migPosition{}, false
	}
	g := &p.gpus[best.gpu]
	if g.taken == 0 {
		g.firstProfile = profile
	}
	g.taken |= p.geo.Model.Profiles[profile].Mask(best.start)
	g.score += hamiScore(&p.geo.Model, profile)
	return best, true
}

func (p *migBaselinePool) free(_, profile int, at migPosition) {
	p.gpus[at.gpu].taken &^= p.geo.Model.Profiles[profile].Mask(at.start)
	p.gpus[at.gpu].score -= hamiScore(&p.geo.Model, profile)
}

// migFirstFit is the rule of InstaSlice (OpenShift's dynamic accelerator slicer): the first GPU that fits, at the
// lowest legal start. Its preference for nodes with many free slices is not modelled.
func migFirstFit(_ migGPU, _ int, starts uint16) (start, score int) {
	return bits.TrailingZeros16(starts), 0
}

// fixedOrder is the rule of HAMi from v2.10. It places 1g and 3g instances from the high end, and others from the
// low end. Sign +1 prefers the fullest GPU (binpack), and -1 the emptiest (spread, HAMi's default).
func (m *migWorkload) fixedOrder(sign int) migChoice {
	return func(g migGPU, profile int, starts uint16) (start, score int) {
		if c := m.geo.Model.Profiles[profile].ComputeSlices; c == 1 || c == 3 {
			return bits.Len16(starts) - 1, sign * g.score
		}
		return bits.TrailingZeros16(starts), sign * g.score
	}
}

// migHAMISlots is HAMi's default limit on tasks per GPU.
const migHAMISlots = 10

// hamiScore returns an instance's contribution to HAMi's GPU score: the sum of its shares of the GPU's task limit,
// compute slices and memory slices. The sum is multiplied by all three denominators to make it an integer. For example,
// a 3g.40gb instance of an H100 scores (1/10 + 3/7 + 4/8) × 560 = 576.
func hamiScore(m *gpu.Model, profile int) int {
	p := m.Profiles[profile]
	return m.ComputeSlices*m.MemoryUnits + p.ComputeSlices*migHAMISlots*m.MemoryUnits + p.MemoryUnits*migHAMISlots*m.ComputeSlices
}

// templateLocked is the rule of Volcano, and of HAMi up to v2.9. A GPU's first instance fixes its template until
// the GPU is empty again.
//
// We choose templates from NVIDIA's 19 layouts. A profile selects the layout with the most instances of it, then
// with the fewest instances overall: 7×1g, 3×2g+1g, 2×3g, 4g+3g or 7g. These match the projects' defaults, which
// have none for 4g; other choices that we tried reject more requests. The fullest GPU with a free slot wins, which
// also favours the baseline.
func (m *migWorkload) templateLocked() migChoice {
	layouts := migLayouts(m.geo, m.profiles)
	templateFor := make([][]migSlot, len(m.geo.Model.Profiles))
	for _, k := range m.profiles {
		templateFor[k] = slices.MaxFunc(layouts, func(a, b []migSlot) int {
			return cmp.Or(cmp.Compare(countMIGSlots(a, k), countMIGSlots(b, k)), cmp.Compare(len(b), len(a)))
		})
	}
	return func(g migGPU, profile int, starts uint16) (start, score int) {
		if g.taken == 0 {
			g.firstProfile = profile
		}
		for _, s := range templateFor[g.firstProfile] {
			if s.profile == profile && starts&(1<<s.start) != 0 {
				return s.start, bits.OnesCount16(uint16(g.taken))
			}
		}
		return -1, 0
	}
}

// migSlot is the position of one MIG instance in a template. It is unrelated to migHAMISlots.
type migSlot struct{ profile, start int }

// countMIGSlots counts the slots for a profile in a template.
func countMIGSlots(template []migSlot, profile int) int {
	n := 0
	for _, s := range template {
		if s.profile == profile {
			n++
		}
	}
	return n
}

// migLayouts lists the maximal layouts of the given profiles on one GPU, in which no further instance fits. For 1g, 2g,
// 3g, 4g and 7g on a GPU with seven compute slices, these are the 19 in NVIDIA's MIG guide.
func migLayouts(geo *gpu.Geometry, profiles []int) (out [][]migSlot) {
	// fill extends layout t in every possible way with instances that start at memory unit from or later.
	var fill func(taken gpu.Mask, from int, t []migSlot)
	fill = func(taken gpu.Mask, from int, t []migSlot) {
		full := true
		for _, k := range profiles {
			starts := geo.FreeStartsMask(k, taken)
			full = full && starts == 0
			// The two shifts clear the bits below from.
			laterStarts := starts >> from << from      // Adding instances in ascending order visits each layout once.
			for s := laterStarts; s != 0; s &= s - 1 { // each set bit, lowest first
				at := bits.TrailingZeros16(uint16(s))
				fill(taken|geo.Model.Profiles[k].Mask(at), at+1, append(slices.Clone(t), migSlot{k, at}))
			}
		}
		if full {
			out = append(out, t)
		}
	}
	fill(0, 0, nil)
	return out
}
