package load

import (
	"math"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
)

// Arrivals are counted in several windows, each a fifth as long as the one before.
const (
	windows        = 4
	longestWindow  = 2 * time.Hour
	windowDivisor  = 5
	rateSigmas     = 3                // A shorter window overrules a longer one only if chance cannot explain it.
	shortestPeriod = 20 * time.Second // The first request says little about a rate.
	trustRequests  = 30               // With so many recent requests, a model's own rate counts as much as its usual share.
	storedPeriod   = 5 * time.Minute  // A rate from before a restart counts as if it had been seen for this long.
)

// arrivals holds a decayed count of requests for each window.
type arrivals struct {
	counts [windows]float64
	at     work.Time
}

func (a *arrivals) advance(now work.Time) {
	decay := math.Exp(-float64(now-a.at) / float64(longestWindow))
	for i := range a.counts {
		a.counts[i] *= decay
		decay *= decay * decay * decay * decay // windowDivisor factors
	}
	a.at = now
}

func (a *arrivals) add(now work.Time) {
	a.advance(now)
	for i := range a.counts {
		a.counts[i]++
	}
}

// windowSeconds returns the effective length of each window, for traffic that has lasted so long.
func windowSeconds(lasted time.Duration) (seconds [windows]float64) {
	length := longestWindow.Seconds()
	for i := range seconds {
		seconds[i] = -length * math.Expm1(-(lasted+shortestPeriod).Seconds()/length)
		length /= windowDivisor
	}
	return seconds
}

// plausible moves a rate as little as is needed to agree with each window. A steady load therefore gives a steady
// estimate, and a change is followed as soon as it is certain. The shortest window only raises it, since it sees pauses.
func (a *arrivals) plausible(rate float64, seconds [windows]float64) float64 {
	for i := 1; i < windows; i++ {
		n := a.counts[i]
		margin := rateSigmas * math.Sqrt(n/2) // Decay halves the variance of a count.
		rate = max(rate, (n-margin)/seconds[i])
		if i < windows-1 {
			rate = min(rate, (n+margin+rateSigmas)/seconds[i])
		}
	}
	return rate
}

// estimateRates sets each model's requests a second. One model has too few requests to show that a morning has begun,
// so it starts from its usual share of all models' rate.
func estimateRates(now work.Time, all []Replicated) {
	var total arrivals
	var stored float64
	began := now
	for _, t := range all {
		t.windows.advance(now)
		for i, n := range t.windows.counts {
			total.counts[i] += n
		}
		if t.firstUsed != 0 {
			began = min(began, t.firstUsed)
		}
		stored += t.storedRate
	}
	seconds := windowSeconds(now.Sub(began))
	storedSeconds := 0.0
	if stored > 0 {
		storedSeconds = storedPeriod.Seconds() * math.Exp(-float64(now-began)/float64(storedPeriod))
	}
	totalRate := total.plausible((total.counts[1]+stored*storedSeconds)/(seconds[1]+storedSeconds), seconds)
	for _, t := range all {
		counts := t.windows.counts
		usual := totalRate * (counts[0] + t.storedRate*storedSeconds + 1) / (total.counts[0] + stored*storedSeconds + float64(len(all)))
		own := totalRate * counts[1] / max(total.counts[1], 1e-9)
		t.totalRate = t.windows.plausible(usual+(own-usual)*counts[1]/(counts[1]+trustRequests), seconds)
		if counts[1] >= 1 { // It is stored as it was while the model was in use.
			t.usualRate = t.totalRate
		}
	}
}
