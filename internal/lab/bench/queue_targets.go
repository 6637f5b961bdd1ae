package bench

import (
	"fmt"
	"sort"
	"strings"

	"github.com/gpupool/gpupool/internal/lab/htmlreport"
)

// starvedAfter times fifo's 99th percentile is when a task counts as starved.
const starvedAfter = 10

// queueGoal is a target with how it is told and shown.
type queueGoal struct {
	Target
	head  string // of its column
	value func(r *QueueRun) *float64
	text  func(x float64) string
}

func queueGoals() []queueGoal {
	return []queueGoal{
		{Target{"mean_below_fifo", new(0.5), nil}, "mean below fifo", func(r *QueueRun) *float64 { return r.MeanBelowFIFO }, htmlreport.Percent},
		{Target{"p99_over_fifo", nil, new(1.10)}, "p99 over fifo", func(r *QueueRun) *float64 { return r.P99OverFIFO },
			func(x float64) string { return fmt.Sprintf("%.2f", x) }},
		{Target{"starved", nil, new(0.0)}, "starved", func(r *QueueRun) *float64 { return new(float64(r.of(policyOurs).Starved)) },
			func(x float64) string { return fmt.Sprintf("%.0f", x) }},
		{Target{"way_to_oracle", new(0.5), nil}, "way to oracle", func(r *QueueRun) *float64 { return r.WayToOracle }, htmlreport.Percent},
		{Target{"p90_coverage", new(0.85), new(0.95)}, "within p90", func(r *QueueRun) *float64 { return r.of(policyOurs).Coverage }, htmlreport.Percent},
	}
}

// derive fills in what follows from the policies' numbers.
func (r *QueueRun) derive() {
	fifo, oracle, ours := r.of(policyFIFO), r.of(policyOracle), r.of(policyOurs)
	limit := starvedAfter * fifo.WaitP99
	for i := range r.Policies {
		p := &r.Policies[i]
		p.Starved = len(p.waits) - sort.Search(len(p.waits), func(k int) bool { return p.waits[k] > limit })
	}
	r.MeanBelowFIFO = ratio(fifo.WaitMean-ours.WaitMean, fifo.WaitMean)
	r.MeanBelowBackfill = ratio(r.of(policyBackfill).WaitMean-ours.WaitMean, r.of(policyBackfill).WaitMean)
	r.WayToOracle = ratio(fifo.WaitMean-ours.WaitMean, fifo.WaitMean-oracle.WaitMean)
	r.P99OverFIFO = ratio(ours.WaitP99, fifo.WaitP99)
	r.Met = map[string]bool{}
	for _, g := range queueGoals() {
		if x := g.value(r); x != nil {
			r.Met[g.Name] = g.missedBy(*x) == 0
		}
	}
}

// misses says in words which targets a run misses, and by how much.
func (r *QueueRun) misses() (out []string) {
	for _, g := range queueGoals() {
		if x := g.value(r); x != nil {
			if short := g.missedBy(*x); short > 0 {
				out = append(out, fmt.Sprintf("missed: %s at %g: %s %s, wanted %s: off by %s", r.Trace, r.Demand, g.head, g.text(*x), g.describe(g.text),
					strings.Replace(g.text(short), "%", "points", 1)))
			}
		}
	}
	return out
}
