package forecast

import (
	"math/bits"
	"slices"
	"time"
)

// Histogram buckets are linear up to about two seconds, and then there are eight for each doubling. Only integer
// arithmetic is used, so that all machines compute the same forecasts.
const (
	firstBucketBits = 27
	maxRunTimeBits  = 53

	firstBucketWidth = 1 << firstBucketBits               // in nanoseconds, about an eighth of a second
	octaveBits       = 3                                  // log2 of the number of buckets for each doubling
	fractionBits     = 16                                 // bits of a logTime that give the position within its bucket
	maxRunTime       = time.Duration(1) << maxRunTimeBits // 104 days; longer run times are capped
	maxLogTime       = logTimeLimit - 1

	logTimeLimit logTime = (maxRunTimeBits - firstBucketBits - octaveBits + 1) << (fractionBits + octaveBits)

	// unitWeight is the weight of the first sample. A bucket is dropped when it decays below minWeight.
	unitWeight = 1 << 10
	minWeight  = unitWeight / 64
	// maxWeight is an upper bound on a bucket's weight, for validating snapshots.
	maxWeight = 4 * unitWeight * maxDecaySamples
)

// logTime is a run time on the histogram's scale, a piecewise-linear approximation of its logarithm. The mean of
// such values is close to the geometric mean.
//
// It is laid out like a floating-point number: an exponent, then octaveBits that select a bucket within that doubling,
// then fractionBits of position within the bucket. So p >> fractionBits is the bucket's index. For example, 2^30 ns
// (about a second) is the start of bucket 8, 2^31 ns of bucket 16, and 2^32 ns of bucket 24.
type logTime int64

func toLogTime(d time.Duration) logTime {
	d = min(max(d, 0), maxRunTime-1)
	// The bucket of d is firstBucketWidth << shift wide.
	shift := max(bits.Len64(uint64(d)/firstBucketWidth)-octaveBits-1, 0)
	return logTime(shift)<<(fractionBits+octaveBits) + logTime(d)>>(firstBucketBits-fractionBits+shift)
}

// duration is the inverse of toLogTime.
func (t logTime) duration() time.Duration {
	t = min(max(t, 0), maxLogTime)
	shift := max(t>>(fractionBits+octaveBits)-1, 0)
	// Subtract the exponent from t, and scale the rest to nanoseconds. In Go, << binds more tightly than - and +.
	return time.Duration((t - shift<<(fractionBits+octaveBits)) << (firstBucketBits - fractionBits + shift))
}

type bucket struct {
	index  uint8
	weight uint32
}

// histogram is an exponentially decaying histogram of run times. Each sample weighs 1/window more than the previous
// one, and all weights are halved whenever that weight has doubled.
type histogram struct {
	buckets []bucket // sorted by index, without empty ones
	total   uint32
	newest  uint32 // weight of the newest sample
}

func (h *histogram) add(p logTime, window int) {
	h.newest = max(h.newest+h.newest/uint32(window), unitWeight)
	if h.newest >= 2*unitWeight {
		h.halve()
	}
	index := uint8(p >> fractionBits)
	i, found := slices.BinarySearchFunc(h.buckets, index, func(b bucket, at uint8) int { return int(b.index) - int(at) })
	if !found {
		h.buckets = slices.Insert(h.buckets, i, bucket{index: index})
	}
	h.buckets[i].weight += h.newest
	h.total += h.newest
}

func (h *histogram) halve() {
	h.newest /= 2
	h.total = 0
	kept := h.buckets[:0]
	for _, b := range h.buckets {
		b.weight /= 2
		if b.weight >= minWeight {
			kept = append(kept, b)
			h.total += b.weight
		}
	}
	h.buckets = kept
}

// weightBelow returns the weight of the samples that are shorter than p.
func (h *histogram) weightBelow(p logTime) uint32 {
	sum := uint32(0)
	index := uint8(p >> fractionBits)
	for _, b := range h.buckets {
		if b.index < index {
			sum += b.weight
		} else if b.index == index {
			// Count p's own bucket in proportion to p's position within it.
			sum += uint32(uint64(b.weight) * uint64(p&(1<<fractionBits-1)) >> fractionBits)
		}
	}
	return sum
}

// quantile returns a quantile, given in ten-thousandths, after dropping the shortest samples up to a weight of
// skip. It interpolates linearly within a bucket.
func (h *histogram) quantile(skip uint32, q int) logTime {
	want := skip + uint32(uint64(h.total-skip)*uint64(q)/10_000)
	for _, b := range h.buckets {
		if want <= b.weight {
			// The result is the start of the bucket plus the fraction want/b.weight, in fixed point. For example, with
			// want 256 and a weight of 1024, it lies a quarter of the way into the bucket.
			return logTime(b.index)<<fractionBits + logTime(want)<<fractionBits/logTime(b.weight)
		}
		want -= b.weight
	}
	return 0
}
