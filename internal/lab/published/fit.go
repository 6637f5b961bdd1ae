package published

import (
	"math"
	"math/rand/v2"
)

// These rules treat CPU and GPU as scalar capacities, and ignore fragmentation within a host.
const (
	// Random picks uniformly among the hosts that fit, and then among their GPUs that fit. It is the weakest
	// baseline in Weng et al. (ATC '23).
	Random Rule = "random"

	// BestFit takes the host that leaves the least free, as Protean does (Hadary et al., OSDI '20) and as a heuristic
	// for vector bin packing (Panigrahy et al., 2011). Its score is
	//
	//	100 · (1 − ½·(free CPU − CPU)/128 cores − ½·(free GPU − GPU)/8 GPUs)
	//
	// rounded down; memory is not weighed. A fractional task gets the fullest GPU that fits.
	BestFit Rule = "best-fit"

	// DotProduct weights free capacity by the request, as Tetris does (Grandl et al., SIGCOMM '14). Its score is
	//
	//	100 · (1 − ½·(free CPU·CPU/(128 cores)² + free GPU·GPU/(8 GPUs)²))
	//
	// rounded down. Note the sign: Tetris prefers the largest product, but this rule follows the simulator of Weng et
	// al. and prefers the smallest. A fractional task gets the fullest GPU that fits.
	DotProduct Rule = "dot-product"
)

// Sizes are normalised by the largest host of the published experiment. A larger host scores outside 0 to 100, but
// still ranks correctly.
const (
	maxCPU          = 128_000 // thousandths of a core
	maxHostMilliGPU = 8 * milliGPU
)

// tightest puts a fractional task on the fullest GPU that fits. Ties go to the first.
type tightest struct{}

func (tightest) gpu(h *host, t *Task) int {
	best := -1
	for g, f := range h.free {
		if f >= t.Milli && (best < 0 || f < h.free[best]) {
			best = g
		}
	}
	return best
}

type random struct{ rng *rand.Rand }

func (random) score(*host, *Task) int { return 0 } // Cluster breaks the tie at random.

func (r random) gpu(h *host, t *Task) int {
	chosen, n := -1, 0
	for g, f := range h.free {
		if f < t.Milli {
			continue
		}
		n++
		if r.rng.IntN(n) == 0 { // Reservoir sampling picks uniformly among the GPUs that fit.
			chosen = g
		}
	}
	return chosen
}

type bestFit struct{ tightest }

// score wraps each product in float64(), as dotProduct.score does. That prevents fused multiply-add, whose
// rounding would differ between platforms.
func (bestFit) score(h *host, t *Task) int {
	cpu := float64(h.cpu-t.CPUMilli) / maxCPU
	gpu := float64(h.totalFree-t.TotalMilli()) / maxHostMilliGPU
	return int((1 - (float64(cpu*0.5) + float64(gpu*0.5))) * 100)
}

type dotProduct struct{ tightest }

func (dotProduct) score(h *host, t *Task) int {
	cpu := float64(h.cpu) / maxCPU * (float64(t.CPUMilli) / maxCPU)
	gpu := float64(h.totalFree) / maxHostMilliGPU * (float64(t.TotalMilli()) / maxHostMilliGPU)
	return int(max((1-(float64(cpu)+float64(gpu))/2)*100, math.MinInt32)) // clamped, because huge sizes could overflow int
}
