// Package stats has the summary statistics that the experiments report. Median sorts a copy of its
// sample, Quantile takes constant time, and the rest is linear.
package stats

import (
	"math"
	"math/rand/v2"
	"slices"
)

// Sum adds the values in order, so that a sum of floats is reproducible.
func Sum[T ~int | ~int64 | ~float64](values []T) (sum T) {
	for _, x := range values {
		sum += x
	}
	return sum
}

// Bucket returns the index of the weight that covers x when the weights are laid end to end. For a uniform x
// below their sum that is a weighted draw. The last weight takes whatever rounding leaves over.
func Bucket[T ~int | ~float64](weights []T, x T) int {
	for i, w := range weights {
		x -= w
		if x < 0 {
			return i
		}
	}
	return len(weights) - 1
}

// Mean returns the arithmetic mean, or 0 for an empty sample.
func Mean(values []float64) float64 { return Sum(values) / float64(max(len(values), 1)) }

// MeanSD returns the mean and the sample standard deviation, which is 0 for a single value.
func MeanSD(values []float64) (mean, sd float64) {
	mean, squares := Mean(values), 0.0
	for _, x := range values {
		squares += (x - mean) * (x - mean)
	}
	return mean, math.Sqrt(squares / float64(max(len(values)-1, 1)))
}

// Median returns the middle value, or the upper of the two in the middle. The sample must not be empty.
func Median(values []float64) float64 { return slices.Sorted(slices.Values(values))[len(values)/2] }

// Quantile returns the nearest-rank quantile of a sorted sample: the smallest value that at least a
// fraction q of the sample does not exceed. It returns zero for an empty sample.
func Quantile[T any](sorted []T, q float64) (value T) {
	if len(sorted) == 0 {
		return value
	}
	rank := int(math.Ceil(q * float64(len(sorted))))
	return sorted[min(max(rank, 1), len(sorted))-1]
}

// NewRand returns a reproducible generator. Each use of a seed takes its own stream, so that it does not shift the others.
func NewRand(seed, stream uint64) *rand.Rand { return rand.New(rand.NewPCG(seed, stream)) }
