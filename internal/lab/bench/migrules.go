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

// migSpot is where a slice stands.
type migSpot struct{ gpu, start int }

// migPlacer places slices on a pool of GPUs of one model. A slice goes by the number
// of its request, a profile by its index in the model.
type migPlacer interface {
	take(n, profile int) (migSpot, bool)
	free(n, profile int, at migSpot)
}

// migRule is a placement rule: its name, and how to make an empty pool that follows it.
type migRule struct {
	name string
	make func(gpus int) migPlacer
}

// rules returns the rules to compare, gpupool's first. The comment on each of the others names its project.
func (a *migAsk) rules() []migRule {
	by := func(choose migChoice) func(int) migPlacer {
		return func(n int) migPlacer { return &migFlat{a.geo, make([]migGPU, n), choose} }
	}
	return []migRule{
		{migGpupool, func(n int) migPlacer { return newMIGPool(a.geo, n) }},
		{migLowest, by(migFirst)},
		{migBinpack, by(a.fixedOrder(+1))},
		{migTemplate, by(a.templateLocked())},
		{migSpread, by(a.fixedOrder(-1))},
	}
}

// migPool is gpupool: the product's own placement, on hosts of 8 GPUs.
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
		h := sim.FakeHost(workload.Host{Name: fmt.Sprintf("host-%d", first/migHostGPUs), GPUs: min(migHostGPUs, gpus-first), Model: geo.Model.Key})
		p.c.SetUsable(p.c.AddHost(h, migPoolName).Number, true, false)
	}
	return p
}

func (p *migPool) owner(n int) work.Owner { return work.Owner{Task: work.TaskID(n + 1), Epoch: 1} }

func (p *migPool) take(n, profile int) (migSpot, bool) {
	r := work.Request{Profile: p.geo.Model.Profiles[profile].Name}
	p.c.RecordDemand(migPoolName, r)
	parts := p.c.Find(placement.Query{Pool: migPoolName, Request: r})
	if len(parts) == 0 {
		return migSpot{}, false
	}
	p.c.Take(placement.Holder{Owner: p.owner(n)}, parts[0])
	p.parts[n] = parts[0]
	s := parts[0].Slices[0]
	return migSpot{s.GPU, s.Start}, true
}

func (p *migPool) free(n, _ int, _ migSpot) {
	p.c.Free(p.owner(n), p.parts[n])
	delete(p.parts, n)
}

// migFlat is a pool under a published rule.
type migFlat struct {
	geo    *gpu.Geometry
	gpus   []migGPU
	choose migChoice
}

// migGPU is what the published rules know of a GPU.
type migGPU struct {
	taken  gpu.Mask
	worth  int // the sum of migWorth over its slices
	opener int // the profile of its first slice since it was last empty
}

// migChoice picks one of a profile's legal starts on a GPU, or -1, and scores the GPU. The highest score
// gets the slice, and of equal ones the first.
type migChoice func(g migGPU, profile int, starts uint16) (start, score int)

func (f *migFlat) take(_, profile int) (migSpot, bool) {
	best, top := migSpot{gpu: -1}, math.MinInt
	for i, g := range f.gpus {
		if starts := uint16(f.geo.Starts(profile, g.taken)); starts != 0 {
			if start, score := f.choose(g, profile, starts); start >= 0 && score > top {
				best, top = migSpot{i, start}, score
			}
		}
	}
	if best.gpu < 0 {
		return migSpot{}, false
	}
	g := &f.gpus[best.gpu]
	if g.taken == 0 {
		g.opener = profile
	}
	g.taken |= f.geo.Model.Profiles[profile].Mask(best.start)
	g.worth += migWorth(&f.geo.Model, profile)
	return best, true
}

func (f *migFlat) free(_, profile int, at migSpot) {
	f.gpus[at.gpu].taken &^= f.geo.Model.Profiles[profile].Mask(at.start)
	f.gpus[at.gpu].worth -= migWorth(&f.geo.Model, profile)
}

// migFirst is the rule of InstaSlice (OpenShift's dynamic accelerator slicer): the
// first GPU in order that fits, at the lowest legal start. That it prefers nodes with
// many free slices is left out.
func migFirst(_ migGPU, _ int, starts uint16) (start, score int) {
	return bits.TrailingZeros16(starts), 0
}

// fixedOrder is the rule of HAMi (from v2.10): starts in a fixed order, those of 1g and
// 3g from the high end and those of others from the low end. With sign +1 it prefers the
// fullest GPU, which is HAMi's binpack; with -1 the emptiest, which is its default, spread.
func (a *migAsk) fixedOrder(sign int) migChoice {
	return func(g migGPU, profile int, starts uint16) (start, score int) {
		if c := a.geo.Model.Profiles[profile].Compute; c == 1 || c == 3 {
			return bits.Len16(starts) - 1, sign * g.worth
		}
		return bits.TrailingZeros16(starts), sign * g.worth
	}
}

// migHAMISlots is how many tasks share one GPU in HAMi unless set otherwise.
const migHAMISlots = 10

// migWorth is what a slice adds to HAMi's score of its GPU: its shares of slots, of compute
// and of memory, all alike, on a common denominator.
func migWorth(m *gpu.Model, profile int) int {
	p := m.Profiles[profile]
	return m.Slices*m.Units + p.Compute*migHAMISlots*m.Units + p.Units*migHAMISlots*m.Slices
}

// templateLocked is the rule of Volcano, and of HAMi up to v2.9: an empty GPU takes the
// template of its first instance, and until it is empty again only slices of that
// template may be made. Our reading: templates are NVIDIA's 19 layouts. A profile
// opens the one with most of it, of those the one with the fewest slices: seven 1g;
// three 2g and a 1g; two 3g; 4g and 3g; 7g. These are the projects' default templates,
// which lack the one for 4g; other orders that we tried refuse more. Of the GPUs whose
// template has the slice free, the fullest by memory units serves, and an empty GPU
// only when there is none: also the kindest reading.
func (a *migAsk) templateLocked() migChoice {
	layouts, opens := migLayouts(a.geo, a.kinds), make([][]migSlot, len(a.geo.Model.Profiles))
	for _, k := range a.kinds {
		opens[k] = slices.MaxFunc(layouts, func(a, b []migSlot) int {
			return cmp.Or(cmp.Compare(migSlots(a, k), migSlots(b, k)), cmp.Compare(len(b), len(a)))
		})
	}
	return func(g migGPU, profile int, starts uint16) (start, score int) {
		if g.taken == 0 {
			g.opener = profile
		}
		for _, s := range opens[g.opener] {
			if s.profile == profile && starts&(1<<s.start) != 0 {
				return s.start, bits.OnesCount16(uint16(g.taken))
			}
		}
		return -1, 0
	}
}

// migSlot is a place for a slice in a template.
type migSlot struct{ profile, start int }

// migSlots counts the slots for a profile in a template.
func migSlots(t []migSlot, profile int) int {
	n := 0
	for _, s := range t {
		if s.profile == profile {
			n++
		}
	}
	return n
}

// migLayouts lists the ways to fill a GPU with profiles so that no more fits: for 1g,
// 2g, 3g, 4g and 7g on a board of seven slices, the 19 that NVIDIA's guide shows.
func migLayouts(geo *gpu.Geometry, kinds []int) [][]migSlot {
	var out [][]migSlot
	var fill func(taken gpu.Mask, from int, t []migSlot)
	fill = func(taken gpu.Mask, from int, t []migSlot) {
		full := true
		for _, k := range kinds {
			starts := geo.Starts(k, taken)
			full = full && starts == 0
			for s := starts >> from << from; s != 0; s &= s - 1 { // rising starts: each layout is met once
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
