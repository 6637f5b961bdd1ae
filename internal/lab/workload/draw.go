package workload

import (
	"math"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/lab/stats"
)

// dist samples from a distribution.
type dist func(*rand.Rand) float64

// lognormal samples from the lognormal distribution with the given median. sd is the standard deviation of the
// logarithm.
func lognormal(rng *rand.Rand, median, sd float64) float64 {
	return median * math.Exp(sd*rng.NormFloat64())
}

// pareto samples from the distribution with P(X > x) = (scale/x)^alpha.
func pareto(rng *rand.Rand, scale, alpha float64) float64 {
	return scale * math.Pow(1-rng.Float64(), -1/alpha)
}

// gamma samples from the Gamma distribution with mean 1 (Marsaglia and Tsang, 2000). For a shape below 1 it
// samples with shape+1, and multiplies by U^(1/shape).
func gamma(rng *rand.Rand, shape float64) float64 {
	boost := 1.0
	a := shape
	if a < 1 {
		boost = math.Pow(1-rng.Float64(), 1/a)
		a++
	}
	d := a - 1.0/3
	c := 1 / math.Sqrt(9*d)
	for {
		x := rng.NormFloat64()
		v := 1 + c*x
		if v <= 0 {
			continue
		}
		v = v * v * v
		if math.Log(1-rng.Float64()) < x*x/2+d-d*v+d*math.Log(v) {
			return d * v * boost / shape
		}
	}
}

// oneOf returns the empirical distribution of values.
func oneOf(values []float64) dist {
	return func(rng *rand.Rand) float64 { return values[rng.IntN(len(values))] }
}

// seconds converts seconds to a duration, capped at maxSeconds.
func seconds(s float64) time.Duration {
	return work.Seconds(min(s, maxSeconds))
}

// Zipf returns n probabilities, proportional to rank^-s.
func Zipf(n int, s float64) []float64 {
	out := make([]float64, n)
	for i := range out {
		out[i] = math.Pow(float64(i+1), -s)
	}
	return normalize(out)
}

// normalize scales shares to a sum of 1.
func normalize(shares []float64) []float64 {
	sum := stats.Sum(shares)
	for i := range shares {
		shares[i] /= sum
	}
	return shares
}

// fitZipf returns the maximum-likelihood exponent for counts in descending order: the one whose expected ln(rank)
// equals the observed mean.
func fitZipf(counts []float64) float64 {
	shares := normalize(slices.Clone(counts))
	meanLogRank := func(p []float64) (sum float64) {
		for i, x := range p {
			sum += x * math.Log(float64(i+1))
		}
		return sum
	}
	want := meanLogRank(shares)
	low, high := bisect(0, 10, 60, func(s float64) bool { return meanLogRank(Zipf(len(counts), s)) > want })
	return (low + high) / 2
}

// bisect halves [low, high] the given number of times, and returns the remaining interval. It contains the point at
// which tooLow changes from true to false.
func bisect(low, high float64, times int, tooLow func(float64) bool) (float64, float64) {
	for range times {
		if mid := (low + high) / 2; tooLow(mid) {
			low = mid
		} else {
			high = mid
		}
	}
	return low, high
}
