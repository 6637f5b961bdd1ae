package loadtest

import (
	"fmt"
	"math"
	"slices"
	"sort"
	"strings"
	"time"

	"github.com/gpupool/gpupool/internal/lab/stats"
)

// This file decides whether a run is valid by the rules of MLPerf's LoadGen. LoadGen's "early stopping" is a binomial
// test of whether a run had enough queries to trust its latency percentile. For example, showing with 99 % confidence
// that the p99 is within a limit takes 459 queries if none exceeds the limit, and more for each one that does.

// Scenario is an arrival pattern of MLPerf's LoadGen.
type Scenario string

// The scenarios. A query is one submission, or eight at once in multi-stream.
const (
	SingleStream Scenario = "single-stream" // sequential; the metric is p90
	MultiStream  Scenario = "multi-stream"  // sequential groups of eight; p99 of the slowest in each group
	Server       Scenario = "server"        // Poisson arrivals; p99 must stay within a bound
	Offline      Scenario = "offline"       // as fast as possible; the metric is throughput
)

// Scenarios lists all scenarios.
func Scenarios() []Scenario { return []Scenario{SingleStream, MultiStream, Server, Offline} }

// percentile is the scenario's target percentile (mlperf.conf of github.com/mlcommons/inference).
func (s Scenario) percentile() float64 {
	if s == SingleStream || s == Offline {
		return 0.90
	}
	return 0.99
}

// The minimum size of a run in MLPerf Inference (mlperf.conf). Early stopping
// (loadgen/early_stopping.cc) accepts fewer queries when they are statistically sufficient.
const (
	MLPerfMinDuration       = 10 * time.Minute
	MLPerfMinOfflineSamples = 24_576
	samplesPerQuery         = 8
	confidence              = 0.99 // of early stopping
)

// Latency is how long queries took, in milliseconds.
type Latency struct {
	Mean float64 `json:"mean"`
	Min  float64 `json:"min"`
	Max  float64 `json:"max"`
	P50  float64 `json:"p50"`
	P90  float64 `json:"p90"`
	P95  float64 `json:"p95"`
	P97  float64 `json:"p97"`
	P99  float64 `json:"p99"`
	P999 float64 `json:"p99_9"`
}

// latencyOf sorts the latencies in place and summarises them.
func latencyOf(all []time.Duration) Latency {
	if len(all) == 0 {
		return Latency{}
	}
	slices.Sort(all)
	q := func(p float64) float64 { return millis(all[min(int(float64(len(all))*p), len(all)-1)]) } // LoadGen's index
	return Latency{
		Mean: millis(stats.Sum(all)) / float64(len(all)),
		Min:  millis(all[0]),
		Max:  millis(all[len(all)-1]),
		P50:  q(0.5),
		P90:  q(0.9),
		P95:  q(0.95),
		P97:  q(0.97),
		P99:  q(0.99),
		P999: q(0.999),
	}
}

func millis(d time.Duration) float64 { return float64(d) / 1e6 }

// binomialCDF is the probability that at most t of n queries are slow, if each is slow with
// probability 1-p. It sums outward from the largest term, which it computes in logarithms.
func binomialCDF(t, n int, p float64) float64 {
	if t >= n {
		return 1
	}
	q := 1 - p
	logFactorial := func(x int) float64 { v, _ := math.Lgamma(float64(x) + 1); return v }
	first := min(t, int(float64(n+1)*q)) // the largest term of those that are summed
	term := func(k int) float64 {
		return math.Exp(logFactorial(n) - logFactorial(k) - logFactorial(n-k) + float64(k)*math.Log(q) + float64(n-k)*math.Log(p))
	}
	// Sum downward and then upward. Each term follows from its neighbour, and a loop stops once they are negligible.
	sum := 0.0
	for k, x := first, term(first); k >= 0; k-- {
		sum += x
		if x < 1e-18*sum {
			break
		}
		x *= float64(k) / float64(n-k+1) * p / q
	}
	for k, x := first+1, term(first+1); k <= t; k++ {
		sum += x
		if x < 1e-18*sum {
			break
		}
		x *= float64(n-k) / float64(k+1) * q / p
	}
	return min(sum, 1)
}

// isConfident reports whether t slow queries out of n show, with LoadGen's confidence, that
// percentile p is within the bound.
func isConfident(t, n int, p float64) bool { return n > t && binomialCDF(t, n, p) < 1-confidence }

// maxSlow is the most slow queries out of n with which isConfident holds, or 0.
func maxSlow(n int, p float64) int {
	return sort.Search(n, func(slow int) bool { return !isConfident(slow+1, n, p) })
}

// earlyStoppingEstimate is LoadGen's upper estimate of a percentile. If isConfident allows k slow queries, the estimate
// is the latency of the k-th slowest. It returns false if there are too few queries.
func earlyStoppingEstimate(sorted []time.Duration, p float64) (time.Duration, bool) {
	if slow := maxSlow(len(sorted), p); slow > 0 {
		return sorted[len(sorted)-slow], true
	}
	return 0, false
}

// Verdict records whether a run is valid, and if not, why.
type Verdict struct {
	Valid      bool     `json:"valid"`
	Reasons    []string `json:"why,omitempty"`
	FullLength bool     `json:"by_the_rules"` // it also met MLPerf's minimum length
}

// String returns VALID or INVALID, as LoadGen prints it, with the reasons for INVALID.
func (v Verdict) String() string {
	if v.Valid {
		return "VALID"
	}
	return "INVALID: " + strings.Join(v.Reasons, "; ")
}

func (v *Verdict) reject(format string, args ...any) {
	if reason := fmt.Sprintf(format, args...); !slices.Contains(v.Reasons, reason) {
		v.Reasons = append(v.Reasons, reason)
	}
}

// checkLimit applies the Server scenario's two conditions to one latency metric: its p99 is within the limit, and
// LoadGen's early stopping test is confident of that. late is how many of the n queries exceeded the limit.
func (v *Verdict) checkLimit(metric string, limit time.Duration, p99MS float64, late, n int) {
	p := Server.percentile()
	// Find the fewest queries among which this many late ones are acceptable. The search limit is safely above that.
	needed := sort.Search(1000*(late+1), func(n int) bool { return isConfident(late, n, p) })
	switch {
	case p99MS > millis(limit):
		v.reject("the p99 %s is %.1f ms, over the limit of %s", metric, p99MS, limit)
	case n < needed && late == 0:
		v.reject("early stopping needs at least %d queries, and the run had %d: raise --queries", needed, n)
	case n < needed:
		v.reject("%d of %d queries were over the %s limit of %s, which early stopping accepts only in %d or more",
			late, n, metric, limit, needed)
	}
}

// finalize checks the minimum duration and number of queries, and sets Valid and FullLength.
func (v *Verdict) finalize(o Options, queries int, elapsed time.Duration) {
	if elapsed < o.Duration {
		v.reject("the run lasted %.1f s, less than --duration %s", elapsed.Seconds(), o.Duration)
	}
	if queries < o.Queries {
		v.reject("the run had %d queries, fewer than --queries %d", queries, o.Queries)
	}
	v.Valid = len(v.Reasons) == 0
	v.FullLength = v.Valid && elapsed >= MLPerfMinDuration && (o.Scenario != Offline || queries >= MLPerfMinOfflineSamples)
}

// setVerdict applies LoadGen's conditions to a run of submissions.
func (r *Result) setVerdict(o Options, sorted []time.Duration, elapsed time.Duration) {
	v := &r.Verdict
	p := o.Scenario.percentile()
	if n := r.Failed + r.Refused; n > 0 {
		v.reject("%d submissions were not acknowledged", n)
	}
	switch o.Scenario {
	case SingleStream, MultiStream:
		if estimate, ok := earlyStoppingEstimate(sorted, p); ok {
			r.EstimateMS = millis(estimate)
		} else {
			v.reject("%d queries are too few to estimate the p%g: raise --queries", len(sorted), 100*p)
		}
	case Server:
		// Search for one nanosecond more than the limit, because a latency equal to the limit is in time.
		inTime, _ := slices.BinarySearch(sorted, o.LatencyLimit+1)
		r.Late = len(sorted) - inTime
		v.checkLimit("latency", o.LatencyLimit, r.Latency.P99, r.Late, len(sorted))
	case Offline: // It measures throughput, and has no latency condition.
	}
	v.finalize(o, r.Queries, elapsed)
}
