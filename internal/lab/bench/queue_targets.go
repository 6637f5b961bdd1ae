package bench

import (
	"fmt"
	"sort"
	"strings"

	"github.com/gpupool/gpupool/internal/lab/htmlreport"
)

// A task is starved if it waits longer than starvationFactor times fifo's p99.
const starvationFactor = 10

// queueGoal is a target, with functions to compute and format its value.
type queueGoal struct {
	Target
	head   string // column heading
	value  func(r *QueueRun) *float64
	format func(x float64) string
}

// queueGoals returns gpupool's targets. Each Target has a name, a minimum and a maximum, where nil means no limit.
func queueGoals() []queueGoal {
	return []queueGoal{
		// The mean wait is at least 50 % shorter than under FIFO.
		{Target{"mean_below_fifo", new(0.5), nil}, "mean below fifo", func(r *QueueRun) *float64 { return r.MeanBelowFIFO }, htmlreport.Percent},
		// The p99 wait is at most 1.1 times that under FIFO.
		{Target{"p99_over_fifo", nil, new(1.10)}, "p99 over fifo", func(r *QueueRun) *float64 { return r.P99OverFIFO },
			func(x float64) string { return fmt.Sprintf("%.2f", x) }},
		// No task is starved.
		{Target{"starved", nil, new(0.0)}, "starved", func(r *QueueRun) *float64 { return new(float64(r.policy(policyGpupool).Starved)) },
			func(x float64) string { return fmt.Sprintf("%.0f", x) }},
		// gpupool closes at least half the gap in mean wait between FIFO and shortest job first with exact run times.
		{Target{"way_to_oracle", new(0.5), nil}, "way to oracle", func(r *QueueRun) *float64 { return r.OracleGapClosed }, htmlreport.Percent},
		// Between 85 and 95 % of the tasks with a prediction finish within their predicted p90 run time.
		{Target{"p90_coverage", new(0.85), new(0.95)}, "within p90", func(r *QueueRun) *float64 {
			return r.policy(policyGpupool).P90Coverage
		}, htmlreport.Percent},
	}
}

// computeSummary computes the run's starvation counts and ratios, and checks the targets.
func (r *QueueRun) computeSummary() {
	fifo := r.policy(policyFIFO)
	oracle := r.policy(policyOracle)
	ours := r.policy(policyGpupool)
	limit := starvationFactor * fifo.WaitP99
	for i := range r.Policies {
		p := &r.Policies[i]
		// waits is sorted, so this counts the waits above the limit.
		p.Starved = len(p.waits) - sort.Search(len(p.waits), func(k int) bool { return p.waits[k] > limit })
	}
	r.MeanBelowFIFO = ratio(fifo.WaitMean-ours.WaitMean, fifo.WaitMean)
	r.MeanBelowBackfill = ratio(r.policy(policyBackfill).WaitMean-ours.WaitMean, r.policy(policyBackfill).WaitMean)
	r.OracleGapClosed = ratio(fifo.WaitMean-ours.WaitMean, fifo.WaitMean-oracle.WaitMean)
	r.P99OverFIFO = ratio(ours.WaitP99, fifo.WaitP99)
	r.MetByTarget = map[string]bool{}
	for _, g := range queueGoals() {
		if x := g.value(r); x != nil {
			r.MetByTarget[g.Name] = g.missedBy(*x) == 0
		}
	}
}

// misses describes each missed target.
func (r *QueueRun) misses() (out []string) {
	for _, g := range queueGoals() {
		if x := g.value(r); x != nil {
			if shortfall := g.missedBy(*x); shortfall > 0 {
				out = append(out, fmt.Sprintf("missed: %s at %g: %s %s, wanted %s: off by %s",
					r.Trace, r.TargetLoad, g.head, g.format(*x), g.describe(g.format),
					strings.Replace(g.format(shortfall), "%", "points", 1)))
			}
		}
	}
	return out
}
