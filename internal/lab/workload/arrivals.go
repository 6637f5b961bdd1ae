package workload

import (
	"math"
	"math/rand/v2"
	"slices"
	"sort"
	"time"

	"github.com/gpupool/gpupool/internal/lab/stats"
)

// rateInterval is the length of a window, within which a client's request rate is constant.
const rateInterval = 10 * time.Minute

// maxCV caps the burstiness of arrivals. In ServeGen's m-small, 4 % of windows exceed it because of one long gap.
// Scaled to a quiet model's rate, they would put a whole day's requests into one instant.
const maxCV = 10

// arrivalPattern is one client's request rate and burstiness in consecutive windows.
type arrivalPattern struct {
	rate []float64 // of each window, in any unit
	cv   []float64 // coefficient of variation of inter-arrival times
}

func (a *arrivalPattern) mean() float64 { return stats.Mean(a.rate) }

// days returns the number of whole days in the pattern, at least 1.
func (a *arrivalPattern) days() int { return max(1, len(a.rate)/int(24*time.Hour/rateInterval)) }

// fromDay returns the windows that cover length from the start of a day, wrapping around at the end. It returns
// false if they have no requests.
func (a *arrivalPattern) fromDay(day int, length time.Duration) (arrivalPattern, bool) {
	n := int((length + rateInterval - 1) / rateInterval)
	out := arrivalPattern{make([]float64, n), make([]float64, n)}
	first, active := day*int(24*time.Hour/rateInterval), false
	for i := range n {
		k := (first + i) % len(a.rate)
		out.rate[i] = a.rate[k]
		out.cv[i] = a.cv[k]
		active = active || a.rate[k] > 0
	}
	if rest := length % rateInterval; rest > 0 {
		out.rate[n-1] *= float64(rest) / float64(rateInterval)
	}
	return out, active
}

// randomDay is fromDay for a random day that has requests.
func (a *arrivalPattern) randomDay(rng *rand.Rand, length time.Duration) arrivalPattern {
	for _, d := range rng.Perm(a.days()) {
		if out, active := a.fromDay(d, length); active {
			return out
		}
	}
	out, _ := a.fromDay(0, length)
	for i := range out.rate {
		// The pattern is empty, so fall back to Poisson.
		out.rate[i] = 1
		out.cv[i] = 1
	}
	return out
}

// arrivals generates exactly n sorted arrival times within length.
//
// Arrivals are drawn on an axis Λ, the integral of the rate, on which each window is as wide as its rate. For example,
// windows with the rates 1 and 3 cover [0, 1) and [1, 4), so evenly spread points hit the second three times as often.
//
// The gaps between points are Gamma-distributed, with shape 1/CV² for the window in which they start. A CV of 1 gives
// Poisson arrivals, and a higher one gives bursts. Gaps can span windows, which matters when a window expects less
// than one request.
func (a *arrivalPattern) arrivals(rng *rand.Rand, n int, length time.Duration) []time.Duration {
	if n == 0 {
		return nil
	}
	cumulative := make([]float64, len(a.rate)) // Λ at the end of each window
	axisLength := 0.0
	for i, r := range a.rate {
		axisLength += r
		cumulative[i] = axisLength
	}
	windowAt := func(x float64) int {
		return min(sort.Search(len(cumulative), func(i int) bool { return cumulative[i] > x }), len(cumulative)-1)
	}
	wrap := func(x float64) float64 { return math.Mod(x, axisLength) }

	// Draw n gaps, starting at a random offset and wrapping around at the end of the axis.
	offset, gapSum := rng.Float64()*axisLength, 0.0
	positions := make([]float64, n)
	for i := range positions {
		cv := a.cv[windowAt(wrap(offset+gapSum))]
		gapSum += gamma(rng, 1/(cv*cv)) * axisLength / float64(n)
		positions[i] = gapSum
	}

	// Scale the gaps to go around the axis exactly once, and convert each point to a time in its window.
	out := make([]time.Duration, n)
	for i, p := range positions {
		share := 0.0
		if gapSum > 0 { // zero only if all gaps were too small for a float
			share = p / gapSum
		}
		x := wrap(offset + share*axisLength)
		k := windowAt(x)
		fractionOfWindow := 1 - (cumulative[k]-x)/max(a.rate[k], 1e-300)
		size := min(rateInterval, length-time.Duration(k)*rateInterval) // The last window may be partial.
		out[i] = min(time.Duration(k)*rateInterval+time.Duration(min(max(fractionOfWindow, 0), 1)*float64(size)), length-1)
	}
	slices.Sort(out)
	return out
}
