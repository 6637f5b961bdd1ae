package layout

import (
	"cmp"
	"math"
	"slices"
)

// FitPins is the one answer to what fits beside the engines that must stay awake. Warnings, refusals, placement,
// displacement, cache sizes and the floor all use it. The other models swap, so each needs room only beside the pins.

// PinInput is some GPUs, and the models that count for them.
type PinInput struct {
	CapacityMiB []int64   // by GPU
	Places      [][]Place // by class
	Pins        []Pin
	Others      []Size
}

// Place is a set of GPUs, of which an engine can use any Width.
type Place struct {
	GPUs     []int
	Width    int
	SliceMiB int64 // the part of each that it can use; 0 means all

	NeedsNewWorker bool // the engines on the GPUs that it uses must start again
}

// Size is what an engine takes on each of its GPUs.
type Size struct {
	Class               int   // an index of PinInput.Places
	LeastMiB, NeededMiB int64 // with the smallest KV cache, and with the one that its load needs
}

// Pin is an engine that must stay awake.
type Pin struct {
	Size
	Model   int   // Copies of one model share no GPU.
	GPUs    []int // where it runs; nil if it has yet to start
	HeldMiB int64 // what it holds there

	runs bool // it has started, on GPUs that are not known
}

// Packing is where the pins should be.
type Packing struct {
	PinInput
	At [][]int // the GPUs of each pin; nil if it does not fit

	squeezed bool // the pins have their least sizes
	usedMiB  []int64
	loss     loss
}

// loss is what a packing costs, the worst first.
type loss struct{ running, firstCopies, furtherCopies, others, moves int }

func (a loss) compareUnserved(b loss) int {
	return cmp.Or(a.running-b.running, a.firstCopies-b.firstCopies, a.furtherCopies-b.furtherCopies, a.others-b.others)
}

func (a loss) isBelow(b loss) bool { return cmp.Or(a.compareUnserved(b), a.moves-b.moves) < 0 }

// searchEffort bounds the steps of a search times its GPUs. That is exhaustive for a few pins on a few GPUs.
const searchEffort = 1 << 13

// FitPins packs the pins so that the most other models keep a place, and the fewest pins move. A running pin always keeps
// one. Pins get the size that their load needs, unless more models fit beside their least sizes.
func FitPins(in PinInput) *Packing {
	var best *Packing
	for _, squeezed := range []bool{false, true} {
		for _, spreads := range []bool{true, false} {
			s := newPinSearch(in, squeezed, spreads)
			s.place(0, loss{})
			if best == nil || s.best != nil && s.best.loss.compareUnserved(best.loss) < 0 {
				best = s.best
			}
			if best != nil && best.FitsAll() {
				return best
			}
		}
	}
	return best
}

// FitsAll reports whether every pin and every other model has a place.
func (p *Packing) FitsAll() bool { return p.loss.compareUnserved(loss{}) == 0 }

// PackedMiB is the size at which a pin was packed.
func (p *Packing) PackedMiB(pin int) int64 {
	if p.squeezed {
		return p.Pins[pin].LeastMiB
	}
	return max(p.Pins[pin].NeededMiB, p.Pins[pin].LeastMiB)
}

// PlaceFor returns the GPUs on which a model that is not pinned should run, or nil if it fits nowhere. It prefers those
// where no pin has to shrink, and then those where none has to restart.
func (p *Packing) PlaceFor(x Size) (gpus []int) {
	for _, try := range []struct {
		usedMiB    []int64
		mayRestart bool
	}{{p.heldMiB(NoPin), false}, {p.usedMiB, false}, {p.usedMiB, true}} {
		mostMiB := x.LeastMiB - 1
		for _, place := range p.Places[x.Class] {
			mib := p.roomAt(place, try.usedMiB)
			restartsPins := place.NeedsNewWorker && mib < anySize
			if mib > mostMiB && (try.mayRestart || !restartsPins) {
				mostMiB = mib
				gpus = p.emptiestFirst(place, try.usedMiB)[:place.Width]
			}
		}
		if gpus != nil {
			break
		}
	}
	return gpus
}

// anySize is the room on a GPU without pins. An engine that seems too large for that is not their fault.
const anySize = math.MaxInt32

func (in *PinInput) roomOn(gpu int, place Place, usedMiB []int64) int64 {
	if usedMiB[gpu] == 0 {
		return anySize
	}
	return cmp.Or(place.SliceMiB, in.CapacityMiB[gpu]) - usedMiB[gpu]
}

func (in *PinInput) emptiestFirst(place Place, usedMiB []int64) []int {
	if len(place.GPUs) == place.Width { // There is no choice.
		return place.GPUs
	}
	return slices.SortedStableFunc(slices.Values(place.GPUs), func(a, b int) int {
		return cmp.Compare(in.roomOn(b, place, usedMiB), in.roomOn(a, place, usedMiB))
	})
}

// roomAt is the largest engine that fits a place.
func (in *PinInput) roomAt(place Place, usedMiB []int64) int64 {
	mib := int64(anySize)
	for _, gpu := range in.emptiestFirst(place, usedMiB)[:place.Width] {
		mib = min(mib, in.roomOn(gpu, place, usedMiB))
	}
	return mib
}

// roomByClass is the largest engine of each class that fits anywhere.
func (in *PinInput) roomByClass(usedMiB []int64) []int64 {
	room := make([]int64, len(in.Places))
	for class, places := range in.Places {
		for i := 0; i < len(places) && room[class] < anySize; i++ {
			room[class] = max(room[class], in.roomAt(places[i], usedMiB))
		}
	}
	return room
}

func book(usedMiB []int64, gpus []int, mib int64) {
	for _, gpu := range gpus {
		usedMiB[gpu] += mib
	}
}

// pinSearch is a branch-and-bound search. Its Packing holds the pins that are placed so far.
type pinSearch struct {
	Packing
	best      *Packing
	order     []int // of the pins: the running, the widest, the largest
	spreads   bool  // it tries the emptiest GPUs first, rather than the fullest
	stepsLeft int
}

func newPinSearch(in PinInput, squeezed, spreads bool) *pinSearch {
	s := &pinSearch{spreads: spreads, stepsLeft: len(in.Pins) + 1 + searchEffort/(len(in.CapacityMiB)+1)}
	s.Packing = Packing{PinInput: in, At: make([][]int, len(in.Pins)), squeezed: squeezed, usedMiB: make([]int64, len(in.CapacityMiB))}
	for i := range in.Pins {
		s.order = append(s.order, i)
	}
	width := func(pin int) int {
		if places := in.Places[in.Pins[pin].Class]; len(places) > 0 {
			return places[0].Width
		}
		return 0
	}
	slices.SortStableFunc(s.order, func(a, b int) int {
		return cmp.Or(len(in.Pins[b].GPUs)-len(in.Pins[a].GPUs), width(b)-width(a), cmp.Compare(s.PackedMiB(b), s.PackedMiB(a)))
	})
	return s
}

// place tries the places of the nth pin, and of those after it.
func (s *pinSearch) place(n int, sofar loss) {
	s.stepsLeft--
	sofar.others = s.countShutOut()
	mayWin := func() bool { return s.stepsLeft >= 0 && (s.best == nil || sofar.isBelow(s.best.loss)) }
	if !mayWin() {
		return
	}
	if n == len(s.order) {
		s.best = &Packing{s.PinInput, slices.Clone(s.At), s.squeezed, slices.Clone(s.usedMiB), sofar}
		return
	}
	i := s.order[n]
	pin := s.Pins[i]
	try := func(gpus []int, l loss) {
		s.At[i] = gpus
		book(s.usedMiB, gpus, s.PackedMiB(i))
		s.place(n+1, l)
		book(s.usedMiB, gpus, -s.PackedMiB(i))
		s.At[i] = nil
	}
	if pin.GPUs != nil {
		isAsItRuns := s.squeezed && sofar.moves == 0 // That fits, whatever the sizes say, so there is always a result.
		if isAsItRuns || len(s.withRoom(i, Place{GPUs: pin.GPUs})) == len(pin.GPUs) {
			try(pin.GPUs, sofar)
		}
		sofar.moves++
	}
	if !mayWin() {
		return
	}
	for _, gpus := range s.choices(i) {
		if mayWin() && !slices.Equal(gpus, pin.GPUs) {
			try(gpus, sofar)
		}
	}
	if pin.GPUs != nil {
		return
	}
	switch {
	case pin.runs:
		sofar.running++
	case s.gpusOfModel(pin.Model) == nil:
		sofar.firstCopies++
	default:
		sofar.furtherCopies++
	}
	try(nil, sofar)
}

func (s *pinSearch) countShutOut() (n int) {
	room := s.roomByClass(s.usedMiB)
	for _, x := range s.Others {
		if x.LeastMiB > room[x.Class] {
			n++
		}
	}
	return n
}

func (s *pinSearch) gpusOfModel(model int) (gpus []int) {
	for i := range s.Pins {
		if s.Pins[i].Model == model {
			gpus = append(gpus, s.At[i]...)
		}
	}
	return gpus
}

// withRoom returns the GPUs of a place that could take a pin.
func (s *pinSearch) withRoom(pin int, place Place) []int {
	taken := s.gpusOfModel(s.Pins[pin].Model)
	return slices.DeleteFunc(slices.Clone(place.GPUs), func(gpu int) bool {
		return slices.Contains(taken, gpu) || s.roomOn(gpu, place, s.usedMiB) < s.PackedMiB(pin)
	})
}

// choices lists where a pin fits, in the order in which to try that.
func (s *pinSearch) choices(pin int) (all [][]int) {
	for _, place := range s.Places[s.Pins[pin].Class] {
		place.GPUs = s.withRoom(pin, place)
		for gpus := s.emptiestFirst(place, s.usedMiB); len(gpus) >= place.Width; gpus = gpus[1:] {
			all = append(all, gpus[:place.Width])
		}
	}
	slices.SortStableFunc(all, func(a, b []int) int {
		if !s.spreads {
			a, b = b, a
		}
		return cmp.Compare(s.usedMiB[a[len(a)-1]], s.usedMiB[b[len(b)-1]])
	})
	return all
}
