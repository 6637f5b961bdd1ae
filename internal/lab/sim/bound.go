package sim

import (
	"cmp"
	"math"
	"slices"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/lab/stats"
	"github.com/gpupool/gpupool/internal/lab/workload"
)

// demandRow is a task as the lower bound sees it.
type demandRow struct {
	submit, end float64 // seconds; end as if it never waited
	milli       float64 // the request, in thousandths of a GPU
}

// lowerBound returns a number of GPUs below which no scheduler can meet the given mean and p99 waits, in seconds.
// It assumes that each task runs uninterrupted at its requested size.
//
// At time t, every submitted task that cannot have finished is either running or has waited t - submit. The cluster
// must hold their demand, less what can be deferred (left in the queue). Each target limits that:
//
//   - The waits of n tasks sum to at most n × mean, the wait budget. Deferring the most demand within this budget is
//     a fractional knapsack problem.
//   - At most n/100 waits exceed p99. At best, all tasks younger than p99 and the n/100 largest older ones are deferred.
//
// For example, take ten one-GPU tasks of 100 s that are submitted together, and a mean wait of 20 s. The budget of
// 200 s can keep two of them queued until t = 100 s, so at least eight GPUs are needed.
//
// Only end times need checking, because between them demand only grows and deferring only gets more expensive.
//
// The same argument over time windows bounds long overloads. Both are relaxations, so the bound may not be
// achievable.
func lowerBound(t *workload.Trace, hosts []gpu.HostInfo, mean, p99 float64) int {
	rows := demandRows(t, hosts)
	milli := max(instantBound(rows, mean*float64(len(rows)), p99), windowBound(rows, mean*float64(len(rows))))
	for _, r := range rows { // The largest task must fit too.
		milli = max(milli, r.milli)
	}
	return int(math.Ceil(milli/1000 - 1e-9))
}

func demandRows(t *workload.Trace, hosts []gpu.HostInfo) []demandRow {
	var memMiB int64
	if models, _ := modelsOf(hosts); len(models) > 0 {
		memMiB = models[0].MemoryMiB
	}
	rows := make([]demandRow, 0, len(t.Tasks))
	for i := range t.Tasks {
		x := &t.Tasks[i]
		milli := requestedMilli(work.Request{GPUs: x.GPUs, Milli: x.Milli, GPUMemMiB: x.GPUMemoryMiB}, memMiB)
		rows = append(rows, demandRow{x.Submit.Seconds(), (x.Submit + x.Duration).Seconds(), float64(milli)})
	}
	return rows
}

// instant is the total demand just before a task's earliest possible end.
type instant struct{ at, demand float64 }

// instantBound returns the highest demand that cannot be deferred at any instant, in thousandths of a GPU. It visits
// instants in descending order of demand, and stops once none can raise the bound.
func instantBound(rows []demandRow, budget, p99 float64) float64 {
	best := 0.0
	for _, in := range instants(rows) {
		if in.demand <= best {
			break
		}
		var active []demandRow
		for _, r := range rows {
			if r.submit < in.at && r.end >= in.at {
				active = append(active, r)
			}
		}
		deferred := min(deferrableByMean(active, in.at, budget), deferrableByTail(active, in.at, p99, len(rows)/100))
		best = max(best, in.demand-deferred)
	}
	return best
}

// instants returns the demand just before each end time, highest first. The list is truncated, which can weaken
// the bound but not invalidate it.
func instants(rows []demandRow) []instant {
	const maxInstants = 4000
	starts, ends := slices.Clone(rows), slices.Clone(rows)
	slices.SortFunc(starts, func(a, b demandRow) int { return cmp.Compare(a.submit, b.submit) })
	slices.SortFunc(ends, func(a, b demandRow) int { return cmp.Compare(a.end, b.end) })
	var out []instant
	demand, next := 0.0, 0
	for i, e := range ends {
		for next < len(starts) && starts[next].submit < e.end {
			demand += starts[next].milli
			next++
		}
		if i == 0 || ends[i-1].end != e.end {
			out = append(out, instant{e.end, demand})
		}
		demand -= e.milli
	}
	slices.SortFunc(out, func(a, b instant) int {
		return cmp.Or(cmp.Compare(b.demand, a.demand), cmp.Compare(a.at, b.at))
	})
	return out[:min(len(out), maxInstants)]
}

// deferrableByMean returns the most demand that can be queued at an instant within a budget of wait seconds.
func deferrableByMean(active []demandRow, at, budget float64) float64 {
	slices.SortFunc(active, func(a, b demandRow) int { // descending by demand per second of wait
		return cmp.Compare(b.milli*(at-a.submit), a.milli*(at-b.submit))
	})
	deferred := 0.0
	for _, r := range active {
		cost := at - r.submit
		if cost > budget {
			return deferred + r.milli*budget/cost
		}
		budget -= cost
		deferred += r.milli
	}
	return deferred
}

// deferrableByTail returns the most demand that can be queued if no more than maxLate tasks may wait longer than p99.
func deferrableByTail(active []demandRow, at, p99 float64, maxLate int) float64 {
	deferred := 0.0
	var overdue []float64
	for _, r := range active {
		if at-r.submit <= p99 { // It can still start in time.
			deferred += r.milli
		} else {
			overdue = append(overdue, r.milli)
		}
	}
	slices.SortFunc(overdue, func(a, b float64) int { return cmp.Compare(b, a) })
	return deferred + stats.Sum(overdue[:min(maxLate, len(overdue))])
}

// windowBound checks windows of an hour or more. The work that falls into a window, minus the work that waiting
// can defer past it, must fit the cluster.
func windowBound(rows []demandRow, budget float64) float64 {
	from, to := math.Inf(1), 0.0
	for _, r := range rows {
		from, to = min(from, r.submit), max(to, r.end)
	}
	bySize := slices.Clone(rows)
	slices.SortFunc(bySize, func(a, b demandRow) int { return cmp.Compare(b.milli, a.milli) })
	best := 0.0
	// Start with the whole trace and halve the length, down to 1/256 of it. Consecutive windows overlap by half.
	for length := to - from; length >= 3600; length /= 2 {
		for windowStart := from; windowStart < to; windowStart += length / 2 {
			windowEnd := windowStart + length
			windowWork, deferredWork, budgetLeft := 0.0, 0.0, budget
			for _, r := range bySize {
				overlap := min(r.end, windowEnd) - max(r.submit, windowStart)
				if overlap <= 0 {
					continue
				}
				windowWork += r.milli * overlap
				deferred := min(overlap, budgetLeft) // A second of wait defers at most a second of work.
				budgetLeft -= deferred
				deferredWork += r.milli * deferred
			}
			best = max(best, (windowWork-deferredWork)/length)
		}
		if (to-from)/length > 128 {
			break
		}
	}
	return best
}
