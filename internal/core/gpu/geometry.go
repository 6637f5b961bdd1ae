package gpu

import (
	"math/bits"
	"slices"
)

// Geometry holds precomputed tables of the MIG instances that still fit on a GPU model in each state. A state is
// the Mask of the memory units in use.
//
// A memory unit is what NVIDIA calls a memory slice. An H100-80GB has 8, and a 3g.40gb takes 4 of them, starting at
// unit 0 or 4. One at unit 0 gives the state 0b00001111, in which only the start 4 is still free.
type Geometry struct {
	Model     Model
	starts    [][]Mask // [profile][state] -> bit s set when start s is legal and free
	count     [][]int8 // [profile][state] -> the most instances of the profile that fit
	freeScore []int16  // [state] -> FreeScore
}

// NewGeometry computes the tables of a model. The model must be valid.
func NewGeometry(m Model) *Geometry {
	g := &Geometry{Model: m}
	if !m.HasMIG() {
		return g
	}
	n := 1 << m.MemoryUnits
	g.freeScore = make([]int16, n)
	for _, p := range m.Profiles {
		starts, count := make([]Mask, n), make([]int8, n)
		for i := range n { // With 16 memory units, n does not fit in a Mask.
			state := Mask(i)
			for _, s := range p.Starts {
				if state&p.Mask(s) == 0 {
					starts[state] |= 1 << s
				}
			}
			count[state] = int8(p.maxInstances(state))
			if p.Variant == "" {
				g.freeScore[state] += int16(p.MemoryUnits * bits.OnesCount16(uint16(starts[state])))
			}
		}
		g.starts = append(g.starts, starts)
		g.count = append(g.count, count)
	}
	return g
}

// FreeStartsMask returns a bit set of the memory units at which profile i can be placed in a state.
func (g *Geometry) FreeStartsMask(i int, state Mask) Mask {
	return g.starts[i][state]
}

// FreeScore counts the placements of plain profiles (those without a suffix such as +me) that are still possible in a
// state, each weighted by its memory units. It is meaningful only for comparing states.
func (g *Geometry) FreeScore(state Mask) int {
	if !g.Model.HasMIG() {
		return 0
	}
	return int(g.freeScore[state])
}

// Count returns the maximum number of instances of profile i that fit in a state.
func (g *Geometry) Count(i int, state Mask) int { return int(g.count[i][state]) }

// maxInstances counts the instances of the profile that fit in a state. Greedy placement from the lowest start is
// optimal for intervals of equal length.
func (p Profile) maxInstances(state Mask) int {
	n := 0
	for _, s := range slices.Sorted(slices.Values(p.Starts)) {
		if state&p.Mask(s) == 0 && n < p.MaxPerGPU {
			state |= p.Mask(s)
			n++
		}
	}
	return n
}

// ProfileIndex returns the number of a profile by name, or -1.
func (g *Geometry) ProfileIndex(profile string) int {
	return slices.IndexFunc(g.Model.Profiles, func(p Profile) bool { return p.Name == profile })
}

// MIGInstance is a MIG instance: a profile at a position.
type MIGInstance struct {
	Profile string
	Start   int
}

// Mask is the memory units that a profile takes at a start.
func (g *Geometry) Mask(profile string, start int) Mask {
	if i := g.ProfileIndex(profile); i >= 0 {
		return g.Model.Profiles[i].Mask(start)
	}
	return 0
}

// LayoutViolation returns "" if the instances can coexist on one GPU, and otherwise the rule that they violate.
func (g *Geometry) LayoutViolation(instances []MIGInstance) string {
	var taken Mask
	compute := 0
	count := make([]int, len(g.Model.Profiles))
	for _, pl := range instances {
		i := g.ProfileIndex(pl.Profile)
		if i < 0 {
			return "no profile " + pl.Profile + " on " + g.Model.Key
		}
		p := g.Model.Profiles[i]
		switch {
		case !slices.Contains(p.Starts, pl.Start):
			return p.Name + " may not start there"
		case taken&p.Mask(pl.Start) != 0:
			return p.Name + " overlaps another slice"
		}
		taken |= p.Mask(pl.Start)
		compute += p.ComputeSlices
		count[i]++
		if count[i] > p.MaxPerGPU {
			return "too many of " + p.Name
		}
	}
	if compute > g.Model.ComputeSlices {
		return "more compute slices than the board has"
	}
	return ""
}
