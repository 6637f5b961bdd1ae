package forecast

import (
	"math/bits"
	"time"
)

// ratioOne represents a ratio of 1. Ratios of run time to estimate are scaled to durations, so that they can use
// the same histograms as run times.
const ratioOne = time.Duration(1) << 40

// ratio returns ran/estimate, scaled by ratioOne.
func ratio(ran, estimate time.Duration) time.Duration { return mulDiv(ran, ratioOne, estimate) }

// applyRatio multiplies an estimate by a ratio.
func applyRatio(ratio, estimate time.Duration) time.Duration {
	return mulDiv(ratio, estimate, ratioOne)
}

// mulDiv returns a*b/c without overflow, capped at maxRunTime. a may be 0; b and c must be positive.
func mulDiv(a, b, c time.Duration) time.Duration {
	high, low := bits.Mul64(uint64(a), uint64(b))
	if high >= uint64(c) {
		return maxRunTime
	}
	q, _ := bits.Div64(high, low, uint64(c))
	return time.Duration(min(q, uint64(maxRunTime)))
}

// estimateRatios returns the statistics on the accuracy of the tenant's estimates, as an entry whose run times are
// ratios. It is nil if there are none, or if the job has no estimate.
func (f *Forecaster) estimateRatios(j *Job, k *features) *entry {
	if j.Estimate <= 0 {
		return nil
	}
	return f.store.entries[k.ratiosKey()]
}

// prefersEstimate reports whether to use the user's estimate rather than history. The first rule that applies
// decides:
//   - The estimate wins if history has too few samples, or does not come from runs of the same command.
//   - If neither is known to be more accurate, history wins once it has enoughSamples.
//   - The one with the smaller error on the tenant's past tasks wins.
func (f *Forecaster) prefersEstimate(j *Job, history, ratios *entry) bool {
	if j.Estimate <= 0 {
		return false
	}
	const enoughSamples = 8
	switch {
	case !f.hasEnoughSamples(history) || !history.key.Basis.taskSpecific():
		return true
	case !f.hasEnoughSamples(ratios) || ratios.EstimateError == ratios.HistoryError:
		return history.samples < enoughSamples
	}
	return ratios.EstimateError < ratios.HistoryError
}

// fromEstimate predicts the total run time from the user's estimate, corrected by the tenant's past ratios. Without
// enough of them, the median is the estimate and the p90 is twice that.
func (f *Forecaster) fromEstimate(j *Job, ratios *entry, ran time.Duration) Forecast {
	estimate := min(j.Estimate, maxRunTime)
	if !f.hasEnoughSamples(ratios) {
		return Forecast{P50: estimate, P90: min(2*estimate, maxRunTime), Typical: estimate, Basis: Estimate}
	}
	// A task that has already run cannot end with a ratio below ran/estimate. floor is that ratio on the logarithmic
	// scale of the histogram, and skip is the weight of the samples below it.
	floor, skip := logTime(0), uint32(0)
	if ran > 0 {
		floor = toLogTime(ratio(ran, estimate))
		skip = ratios.runTimes.weightBelow(floor)
	}
	x := f.fromHistory(ratios, skip, floor) // Its fields are ratios until they are converted below.
	x.P50 = applyRatio(x.P50, estimate)
	x.P90 = applyRatio(x.P90, estimate)
	x.Typical = applyRatio(x.Typical, estimate)
	return x
}
