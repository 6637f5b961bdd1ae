package forecast

import (
	"math"
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"
)

func runTime() *rapid.Generator[time.Duration] {
	return rapid.Custom(func(t *rapid.T) time.Duration {
		up := rapid.IntRange(1, 53).Draw(t, "octave")
		return time.Duration(rapid.Int64Range(0, 1<<up-1).Draw(t, "ran"))
	})
}

func TestLogTime(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		a, b := runTime().Draw(t, "a"), runTime().Draw(t, "b")
		p := toLogTime(a)
		if p < 0 || p > maxLogTime {
			t.Fatalf("toLogTime(%s) = %d, out of range", a, p)
		}
		if a <= b && p > toLogTime(b) {
			t.Errorf("%s is at %d, after %s at %d", a, p, b, toLogTime(b))
		}
		if back := p.duration(); back > a || a-back > max(a/time.Duration(1<<fractionBits)*2, 1<<12) {
			t.Errorf("%s came back as %s", a, back)
		}
		bottom := p >> fractionBits << fractionBits
		if width := (bottom + 1<<fractionBits).duration() - bottom.duration(); width > max(a/8, firstBucketWidth) && bottom+1<<fractionBits < logTimeLimit {
			t.Errorf("the bucket of %s is %s wide", a, width)
		}
	})
}

func TestLogTimeExtremes(t *testing.T) {
	for _, d := range []time.Duration{math.MinInt64, -1, 0, 1, maxRunTime - 1, maxRunTime, math.MaxInt64} {
		if p := toLogTime(d); p < 0 || p > maxLogTime || p.duration() < 0 || p.duration() > maxRunTime {
			t.Errorf("toLogTime(%d) = %d, out of range", d, p)
		}
	}
}

// naive keeps every sample with its weight.
type naive struct {
	samples []time.Duration
	memory  int
}

// weights are of all samples; each weighs 1/memory more than the one before.
func (n *naive) weights() (w []float64, total float64) {
	for i := range n.samples {
		w = append(w, math.Pow(1+1/float64(n.memory), float64(i-len(n.samples))))
		total += w[i]
	}
	return w, total
}

// share is the weight of the samples up to d, of those that are not below least.
func (n *naive) share(d, least time.Duration) float64 {
	w, _ := n.weights()
	sum, all := 0.0, 0.0
	for i, s := range n.samples {
		if s < least {
			continue
		}
		all += w[i]
		if s <= d {
			sum += w[i]
		}
	}
	return sum / all
}

// TestQuantile: a quantile is within a bucket of that of the samples themselves.
func TestQuantile(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		n := naive{memory: rapid.IntRange(4, maxDecaySamples).Draw(t, "memory")}
		n.samples = rapid.SliceOfN(runTime(), 1, 400).Draw(t, "samples")
		var h histogram
		for _, s := range n.samples {
			h.add(toLogTime(s), n.memory)
		}
		sum := uint32(0)
		for i, b := range h.buckets {
			sum += b.weight
			if b.weight < minWeight || i > 0 && h.buckets[i-1].index >= b.index {
				t.Fatalf("bars %v", h.buckets)
			}
		}
		if sum != h.total {
			t.Fatalf("bucket weights sum to %d, total is %d", sum, h.total)
		}
		q := rapid.IntRange(100, 9900).Draw(t, "share")
		p := h.quantile(0, q)
		bottom, top := (p >> fractionBits << fractionBits).duration(), (p>>fractionBits<<fractionBits + 1<<fractionBits).duration()
		if p&(1<<fractionBits-1) == 0 { // on an edge, it may be of the bucket below
			bottom = (p - 1<<fractionBits).duration()
		}
		if p>>fractionBits<<fractionBits+1<<fractionBits > maxLogTime { // the last bucket holds all that is longer
			top = maxRunTime
		}
		// This allows for rounding and for dropped buckets.
		const slack = 0.06
		if low, high := n.share(bottom-1, 0), n.share(top, 0); float64(q)/10_000 < low-slack || float64(q)/10_000 > high+slack {
			t.Errorf("quantile %d of %d samples is in %s..%s, which samples say is %.3f..%.3f", q, len(n.samples), bottom, top, low, high)
		}
	})
}

// TestSurvivors checks that conditioning on a minimum run time is accurate to one bucket.
func TestSurvivors(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		n := naive{memory: 128, samples: rapid.SliceOfN(runTime(), 1, 60).Draw(t, "samples")}
		var h histogram
		for _, s := range n.samples {
			h.add(toLogTime(s), n.memory)
		}
		ran := rapid.SampledFrom(n.samples).Draw(t, "ran")
		p := toLogTime(ran)
		skip := h.weightBelow(p)
		if skip > h.total {
			t.Fatalf("%d of %d below", skip, h.total)
		}
		edge, next := (p >> fractionBits << fractionBits).duration(), (p>>fractionBits<<fractionBits + 1<<fractionBits).duration()
		if p>>fractionBits<<fractionBits+1<<fractionBits > maxLogTime { // the last bucket holds all that is longer
			next = maxRunTime
		}
		low, high := n.share(edge-1, 0), n.share(next, 0)
		if got := float64(skip) / float64(h.total); got < low-0.06 || got > high+0.06 {
			t.Errorf("below %s: %.3f, samples say %.3f..%.3f", ran, got, low, high)
		}
		if q := h.quantile(skip, medianQuantile); p-q > 1<<fractionBits/unitWeight {
			t.Errorf("the median of samples above log time %d is %d", p, q)
		}
	})
}

func TestNewerWeighMore(t *testing.T) {
	var h histogram
	for range 1000 {
		h.add(toLogTime(time.Hour), 32)
	}
	for range 32 {
		h.add(toLogTime(time.Minute), 32)
	}
	if got := h.quantile(0, medianQuantile).duration(); got > 2*time.Minute {
		t.Errorf("after many short runs the median is %s", got)
	}
	for range 300 {
		h.add(toLogTime(time.Minute), 32)
	}
	if !slices.ContainsFunc(h.buckets, func(b bucket) bool { return b.index == uint8(toLogTime(time.Minute)>>fractionBits) }) || len(h.buckets) != 1 {
		t.Errorf("old samples did not decay: %v", h.buckets)
	}
}
