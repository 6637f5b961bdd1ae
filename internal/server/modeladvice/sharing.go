package modeladvice

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/internal/models/cost"
	"github.com/gpupool/gpupool/internal/models/layout"
	"github.com/gpupool/gpupool/internal/models/phase"
	"github.com/gpupool/gpupool/internal/models/resolve"
	"github.com/gpupool/gpupool/internal/models/shorten"
)

// adviseOnSharing says which shorter context would end the swaps in a model's pool, or returns "". The context in the way
// may be a neighbour's, if that was added first.
func (a *Adviser) adviseOnSharing(rm *resolve.Model, all []*resolve.Model) string {
	dev := a.likelyDevice(rm)
	models := []*resolve.Model{rm}
	for _, other := range all {
		if mayShareGPUWith(rm, other) && dev.Size(other.Scheduling.Memory).AwakeMiB > 0 {
			models = append(models, other)
		}
	}
	sharing := a.describeSharing(models, dev)
	for _, tokens := range shorten.Lengths() {
		var shorterMiB []int64
		for _, m := range models {
			shorterMiB = append(shorterMiB, a.awakeMiBWith(m, dev, tokens))
		}
		changed, beside := sharing.Shorten(0, shorterMiB)
		if changed == nil {
			continue
		}
		other, neighbours := models[changed[len(changed)-1]], listNeighbours(models, beside)
		switch {
		case other == rm:
			return fmt.Sprintf("With a shorter context it would take %s, and could be awake beside %s. %s",
				cost.GiB(shorterMiB[0]), neighbours, a.offerContext(tokens, rm))
		case len(changed) == 1:
			return fmt.Sprintf("It could be awake beside %s if that had a shorter context. %s", other.Name, a.offerContext(tokens, other))
		}
		return fmt.Sprintf("It could be awake beside %s if both had a shorter context. %s", other.Name, a.offerContext(tokens, rm, other))
	}
	return ""
}

// describeSharing says where some models of a pool run, and what they hold there. A slot is as wide as the widest of them.
func (a *Adviser) describeSharing(models []*resolve.Model, dev resolve.Device) layout.Sharing {
	sharing, width := layout.Sharing{CapacityMiB: cost.Usable(dev.SliceMiB)}, 1
	index := map[string]int{}
	for i, m := range models {
		index[m.Name], width = i, max(width, m.Scheduling.Memory.Devices)
		sharing.Models = append(sharing.Models, layout.Sharer{MiB: dev.Size(m.Scheduling.Memory).AwakeMiB, Pinned: m.StaysAwake()})
	}
	slots := map[[2]uint64]int{} // by worker, and place in it
	for _, worker := range a.Endpoint.Ledgers() {
		for _, e := range worker.Engines {
			i, isListed := index[e.Model]
			if !isListed || e.Changes == string(phase.Cold) {
				continue
			}
			id := [2]uint64{worker.Task, uint64(e.Device / width)}
			if _, isKnown := slots[id]; !isKnown {
				slots[id] = len(slots)
			}
			sharing.Models[i].Slot, sharing.Models[i].HeldMiB = slots[id], e.AwakeMiB
		}
	}
	gpus := 0
	for _, h := range a.Loop.ModelGPUs(a.Loop.PoolOrFirst(models[0].Scheduling.Workers.Pool)) {
		gpus += h.ForModels
	}
	sharing.Slots = max(gpus/width, len(slots), 1)
	return sharing
}

// mayShareGPUWith reports whether only their sizes decide if two models can be awake on one GPU.
func mayShareGPUWith(rm *resolve.Model, other *resolve.Model) bool {
	if other == rm || other.Base != "" {
		return false
	}
	if slices.Contains(rm.Unloads, other.Name) || slices.Contains(other.Unloads, rm.Name) {
		return false
	}
	return rm.Scheduling.CanRunOnWorkersOf(&other.Scheduling) || other.Scheduling.CanRunOnWorkersOf(&rm.Scheduling)
}

// awakeMiBWith returns a model's size with a shorter context, or its present size if that context should not be suggested.
func (a *Adviser) awakeMiBWith(rm *resolve.Model, dev resolve.Device, tokens int) int64 {
	m, memory := a.shortenable(rm), rm.Scheduling.Memory
	// An owner who has chosen a context, perhaps on this advice, is not urged to go ever lower.
	ownerChose := rm.EngineKind.FixedContext(rm.Options) > 0 && !rm.EngineKind.ChoseContext(rm.Launching.Env, rm.Options)
	suitsOwner := !ownerChose || tokens >= shorten.Usual
	suitsRequests := m.UsesLittle() && tokens >= m.Enough()
	if suitsOwner && suitsRequests && m.CanShortenTo(tokens) {
		memory = m.Resize(memory, tokens)
	}
	return dev.Size(memory).AwakeMiB
}

func listNeighbours(models []*resolve.Model, beside []int) string {
	const maxNamed = 3
	if len(beside) > maxNamed {
		return fmt.Sprintf("the %d others at once", len(beside))
	}
	var names []string
	for _, i := range beside {
		names = append(names, models[i].Name)
	}
	return strings.Join(names, " and ")
}

// offerContext gives the way to a context, in a line for each model.
func (a *Adviser) offerContext(tokens int, models ...*resolve.Model) string {
	lines := []string{fmt.Sprintf("If no request needs more than %d tokens:", tokens)}
	for _, rm := range models {
		lines = append(lines, cmp.Or(a.howToShorten(rm, tokens)))
	}
	return strings.Join(lines, "\n  ")
}
