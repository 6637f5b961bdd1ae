// Package load estimates the models' traffic. The scheduler reports arrivals and ends, and its policies read the
// estimates, which they cannot change. An update costs time in proportion to the models.
package load

import (
	"cmp"
	"math"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
)

// The estimator's own parameters. Those of the policies are in the scheduler's tuning.go.
const (
	window         = 200  // The means cover this many requests, because their lengths have a long tail.
	priorRequests  = 10   // A model needs this many before its own mean counts as much as its class's.
	longTermFactor = 24   // Popularity halves in four hours, so that a night does not erase it.
	baseDuty       = 0.04 // Even a model without requests so far is likely to get some.
)

// Traffic holds one model's statistics.
type Traffic struct {
	arrivals  Counter
	longTerm  Counter // the same, on a slower clock
	windows   arrivals
	firstUsed work.Time
	finished  int

	seconds, soloSeconds, tokenSeconds float64 // means for each request; see Finish
	rate, inFlight, dutyCycle          float64 // for each replica, as of the last Estimate
	totalRate                          float64 // of all replicas
	usualRate, storedRate              float64 // while it was last in use, and before a restart
}

// Arrive counts a request.
func (t *Traffic) Arrive(now work.Time) {
	t.firstUsed = cmp.Or(t.firstUsed, now)
	t.windows.add(now)
	t.arrivals.Add(now)
	t.longTerm.Add(now / longTermFactor)
}

// Finish counts a request that held KV tokens on an awake engine for some seconds. It would have taken soloSeconds if
// the engine had not shared its GPUs.
func (t *Traffic) Finish(seconds, soloSeconds float64, tokens int) {
	t.finished++
	weight := 1 / float64(min(t.finished, window))
	t.seconds += weight * (seconds - t.seconds)
	t.soloSeconds += weight * (soloSeconds - t.soloSeconds)
	t.tokenSeconds += weight * (seconds*float64(tokens) - t.tokenSeconds)
}

// Recent is the decayed number of requests.
func (t *Traffic) Recent(now work.Time) float64 { return t.arrivals.Recent(now) }

// Popularity is the number of requests over the last hours, and never 0.
func (t *Traffic) Popularity(now work.Time) float64 {
	return priorRequests + t.longTerm.Recent(now/longTermFactor)
}

// Rate is a replica's requests per second.
func (t *Traffic) Rate() float64 { return t.rate }

// TotalRate is the model's requests per second.
func (t *Traffic) TotalRate() float64 { return t.totalRate }

// UsualRate is TotalRate as it was while the model was last in use.
func (t *Traffic) UsualRate() float64 { return t.usualRate }

// Restore takes the UsualRate of the server's last run as a first guess.
func (t *Traffic) Restore(rate float64) { t.storedRate, t.usualRate = rate, rate }

// RequestSeconds is a request's mean time on an awake engine, or 0 before the first has finished.
func (t *Traffic) RequestSeconds() float64 { return t.seconds }

// InFlight is a replica's mean number of concurrent requests if it did not share its GPUs.
func (t *Traffic) InFlight() float64 { return t.inFlight }

// DutyCycle is the share of the time for which a replica must be awake.
func (t *Traffic) DutyCycle() float64 { return t.dutyCycle }

// PeakTokens estimates the KV cache that a replica's running requests need, once enough have finished. Their number is
// modelled as Poisson, with its mean from Little's law. Five standard deviations are added, since lengths vary too.
func (t *Traffic) PeakTokens() (tokens int, known bool) {
	n := t.rate * t.seconds
	return int((n + 5*math.Sqrt(n)) * t.tokenSeconds / t.seconds), t.finished >= priorRequests && t.seconds > 0
}

// Replicated is a model's traffic, and the number of replicas that share it.
type Replicated struct {
	*Traffic
	Replicas int
}

// Estimate updates the models of one class. typical is the request time to assume at first.
func Estimate(now work.Time, all []Replicated, typical time.Duration) {
	classSeconds, samples := typical.Seconds(), 1
	for _, t := range all {
		classSeconds += t.soloSeconds
		samples += min(t.finished, 1)
	}
	classSeconds /= float64(samples)
	estimateRates(now, all)
	for _, t := range all {
		t.rate = t.totalRate / float64(t.Replicas)
		t.inFlight = t.rate * (t.soloSeconds + (classSeconds-t.soloSeconds)*priorRequests/float64(priorRequests+t.finished))
		// With Poisson arrivals, an engine has requests for 1 - exp(-inFlight) of the time. Here each request counts as
		// 1.5 times its length plus half a second.
		t.dutyCycle = baseDuty - math.Expm1(-1.5*t.inFlight-t.rate/2)
	}
}
