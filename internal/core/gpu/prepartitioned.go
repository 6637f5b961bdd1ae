package gpu

import (
	"fmt"
	"maps"
	"math/bits"
	"slices"
	"strings"
)

// StaticLayouts returns a model for each GPU of a node with a static MIG layout. The node reports only its number of
// instances of each profile and roughly its number of GPUs, so the instances are distributed round-robin. The
// profiles of each resulting model can start only where such an instance is. It reports false for an unknown
// profile.
//
// For example, two 3g and four 1g instances on two GPUs give two models, each with one 3g and two 1g instances.
func (m Model) StaticLayouts(instances map[string]int, gpus int) ([]Model, bool) {
	var all []Profile
	for _, name := range slices.Sorted(maps.Keys(instances)) {
		p, known := m.Profile(name)
		if !known {
			return nil, false
		}
		all = append(all, slices.Repeat([]Profile{p}, instances[name])...)
	}
	slices.SortStableFunc(all, largerFirst)

	boards := slices.Repeat([]layoutBuilder{{}}, max(gpus, 0))
	next := 0 // the GPU to try next
	for _, p := range all {
		for tries := 0; ; tries++ {
			if tries >= len(boards) { // The instance fits on no GPU so far, so assume that the node has one more.
				next = len(boards)
				boards = append(boards, layoutBuilder{})
			}
			index := next % len(boards)
			next = index + 1
			if boards[index].add(m, p) {
				break
			}
		}
	}

	var out []Model
	for _, b := range boards {
		if b.mask != 0 {
			out = append(out, b.model(m))
		}
	}
	return out, true
}

// PartitionedOnDemand returns the model of a GPU on which an external driver creates MIG instances on demand. It
// reports false unless every plain profile is offered at every position. whole is set if the whole GPU is offered too.
func (m Model) PartitionedOnDemand(whole bool, offers func(profile string, start int) bool) (Model, bool) {
	m.Profiles = slices.DeleteFunc(slices.Clone(m.Profiles), func(p Profile) bool { return p.Variant != "" })
	for _, p := range m.Profiles {
		if slices.ContainsFunc(p.Starts, func(start int) bool { return !offers(p.Name, start) }) {
			return Model{}, false
		}
	}
	m.OnDemand = true
	if whole {
		m.Key += "-MIG"
	} else {
		m.MIGOnlyBaseKey = m.Key // A non-empty value also marks the GPU as unavailable whole.
		m.Key += "-MIG-only"
	}
	return m, m.HasMIG()
}

// Arrange finds positions for instances on an empty GPU, the largest first. It returns the start of
// each, or -1 where one does not fit.
func (m Model) Arrange(instances []Profile) []int {
	order := make([]int, len(instances))
	for i := range order {
		order[i] = i
	}
	slices.SortStableFunc(order, func(i, k int) int { return largerFirst(instances[i], instances[k]) })
	var b layoutBuilder
	starts := slices.Repeat([]int{-1}, len(instances))
	for _, i := range order {
		before := b.mask
		if b.add(m, instances[i]) {
			starts[i] = bits.TrailingZeros16(uint16(b.mask &^ before)) // the first memory unit that add took
		}
	}
	return starts
}

// largerFirst orders profiles by descending memory units, and then by descending compute slices. A GPU has far fewer
// than 100 compute slices, so with that factor they only break ties.
func largerFirst(a, b Profile) int {
	return b.MemoryUnits*100 + b.ComputeSlices - a.MemoryUnits*100 - a.ComputeSlices
}

// layoutBuilder collects the MIG instances of one GPU.
type layoutBuilder struct {
	mask     Mask
	compute  int
	profiles []Profile // Starts lists the positions in use.
}

// add adds an instance at the position that leaves the most capacity, and reports whether it fits.
func (b *layoutBuilder) add(m Model, p Profile) bool {
	best, bestScore := -1, -1
	for _, start := range p.Starts {
		if b.mask&p.Mask(start) != 0 || b.compute+p.ComputeSlices > m.ComputeSlices {
			continue
		}
		if score := m.freePlacements(b.mask | p.Mask(start)); score > bestScore {
			best, bestScore = start, score
		}
	}
	if best < 0 {
		return false
	}
	b.mask |= p.Mask(best)
	b.compute += p.ComputeSlices
	i := slices.IndexFunc(b.profiles, func(q Profile) bool { return q.Name == p.Name })
	if i < 0 {
		i = len(b.profiles)
		p.Starts = nil
		b.profiles = append(b.profiles, p)
	}
	b.profiles[i].Starts = append(b.profiles[i].Starts, best)
	b.profiles[i].MaxPerGPU = len(b.profiles[i].Starts)
	return true
}

// freePlacements counts the placements that are still possible, each weighted by its size.
func (m Model) freePlacements(taken Mask) (n int) {
	for _, p := range m.Profiles {
		for _, start := range p.Starts {
			if taken&p.Mask(start) == 0 {
				n += p.MemoryUnits
			}
		}
	}
	return n
}

// model returns a copy of base that offers only the collected instances, with a key such as "A100-40GB-MIG-2x3g.20gb".
func (b *layoutBuilder) model(base Model) Model {
	names := make([]string, len(b.profiles))
	for i, p := range b.profiles {
		slices.Sort(p.Starts)
		names[i] = fmt.Sprintf("%dx%s", p.MaxPerGPU, p.Name)
	}
	m := base
	m.Key = base.Key + "-MIG-" + strings.Join(names, "-")
	m.MIGOnlyBaseKey = base.Key
	m.Profiles = b.profiles
	return m
}
