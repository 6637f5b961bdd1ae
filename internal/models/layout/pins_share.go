package layout

import (
	"slices"
	"sort"
)

// Share describes a model to FitPins where there are no workers to look at, only a number of like GPUs.
type Share struct {
	Width  int
	Least  float64 // the part of each GPU that it takes with its smallest KV cache
	Pinned int     // copies that must stay awake
	Awake  int     // copies that run, and so keep their memory if the pins do not all fit
}

// wholeGPU is the capacity that stands for a share of 1.
const wholeGPU = 1 << 20

// maxCopies bounds the work for a mistyped number of copies.
const maxCopies = 256

// LacksRoom reports for each model whether the pins leave it, or one of its pinned copies, no room on so many GPUs.
func LacksRoom(models []Share, gpus int) []bool {
	p := fitShares(models, gpus)
	lacks := make([]bool, len(models))
	for i, pin := range p.Pins {
		lacks[pin.Model] = lacks[pin.Model] || p.At[i] == nil
	}
	for i, m := range models {
		if m.Pinned == 0 {
			lacks[i] = p.PlaceFor(m.size()) == nil
		}
	}
	return lacks
}

// FewestGPUs returns the fewest GPUs on which as many models have room as on the most that there are.
func FewestGPUs(models []Share, most int) int {
	pinned, widest := 0, 0
	for _, m := range models {
		pinned += m.Width * min(m.Pinned, maxCopies)
		widest = max(widest, m.Width)
	}
	most = min(most, pinned+2*widest) // More are of no use.
	best := fitShares(models, most).loss
	return sort.Search(most, func(gpus int) bool { return fitShares(models, gpus).loss.compareUnserved(best) <= 0 })
}

// size uses the model's width as its class.
func (m Share) size() Size { return Size{Class: m.Width, LeastMiB: max(int64(m.Least*wholeGPU), 1)} }

func fitShares(models []Share, gpus int) *Packing {
	in := PinInput{CapacityMiB: slices.Repeat([]int64{wholeGPU}, gpus)}
	all := make([]int, gpus)
	for i := range all {
		all[i] = i
	}
	for i, m := range models {
		for len(in.Places) <= m.Width {
			in.Places = append(in.Places, nil)
		}
		if in.Places[m.Width] == nil {
			for slot := range slices.Chunk(all[:gpus/m.Width*m.Width], m.Width) {
				in.Places[m.Width] = append(in.Places[m.Width], Place{GPUs: slot, Width: m.Width})
			}
		}
		if m.Pinned == 0 {
			in.Others = append(in.Others, m.size())
		}
		for n := range min(m.Pinned, maxCopies) {
			in.Pins = append(in.Pins, Pin{Size: m.size(), Model: i, runs: n < m.Awake})
		}
	}
	return FitPins(in)
}
