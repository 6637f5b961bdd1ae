package serving

import (
	"math"
	"slices"
	"time"
)

// MinGPUs returns a lower bound on the GPUs with which any policy delivers every token on time. It assumes the best case:
//
//   - Swapping models takes no time.
//   - Overlapping requests to one model, or to its LoRA adapters, batch perfectly. So each model is charged only for
//     its most expensive set of requests that do not overlap.
//   - If o.GoodputGoal is set, the most expensive requests may go unserved: with a goal of 0.9, the top 10 %.
func MinGPUs(t *Traffic, o Objectives) int {
	var gpuTimes []time.Duration
	type span struct{ from, to, gpuTime time.Duration }
	spansByModel := make([][]span, len(t.Models))
	end := time.Duration(0)
	for _, r := range t.Requests {
		m := &t.Models[r.Model]
		// The span ends at the last token's deadline. Each token needs at least one uncontended step.
		x := span{
			from:    r.At,
			to:      r.At + o.TTFT + time.Duration(r.Output)*o.ITL,
			gpuTime: m.Prefill.duration(r.Prompt, 1) + time.Duration(r.Output-1)*m.Decode.duration(0, 1),
		}
		spansByModel[t.base(r.Model)] = append(spansByModel[t.base(r.Model)], x)
		end = max(end, x.to)
		gpuTimes = append(gpuTimes, x.gpuTime)
	}
	totalGPUTime := time.Duration(0)
	for _, list := range spansByModel {
		// Weighted interval scheduling finds the heaviest set of disjoint spans.
		slices.SortFunc(list, func(a, b span) int { return int(a.to - b.to) })
		// best[i] is the most GPU time of any disjoint spans among the first i.
		best := make([]time.Duration, len(list)+1)
		for i, x := range list {
			// before is the number of spans that have ended when x begins.
			before, _ := slices.BinarySearchFunc(list[:i], x.from, func(s span, at time.Duration) int {
				if s.to <= at {
					return -1
				}
				return 1
			})
			best[i+1] = max(best[i], best[before]+x.gpuTime)
		}
		totalGPUTime += best[len(list)]
	}
	slices.Sort(gpuTimes)
	if o.GoodputGoal > 0 {
		for _, x := range gpuTimes[int(o.GoodputGoal*float64(len(gpuTimes))):] {
			totalGPUTime -= x
		}
	}
	// The GPU time divided by the length of the run is the mean number of busy GPUs.
	return max(1, int(math.Ceil(float64(totalGPUTime)/float64(end-t.From))))
}

// MaxAttainment returns an upper bound on the SLO attainment of one GPU under Steady traffic, which is one endless
// request for each model. It charges decode steps but no model swaps.
func MaxAttainment(t *Traffic, o Objectives) Score {
	busy := 0.0 // the fraction of the GPU's time that all requests need to meet the inter-token latency SLO
	for i := range t.Requests {
		busy += t.Models[t.Requests[i].Model].Decode.duration(t.Requests[i].Prompt, 1).Seconds() / o.ITL.Seconds()
	}
	return Score{Attainment: min(1, 1/busy)}
}
