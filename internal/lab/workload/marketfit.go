package workload

import (
	"math"
	"math/rand/v2"

	"github.com/gpupool/gpupool/internal/lab/stats"
)

// Parameters fitted to genai2026, Alibaba's public inference trace. MLE marks maximum-likelihood estimates. Names
// ending in SD are standard deviations of the logarithm.
const (
	fitZipfS     = 1.43  // Zipf exponent (MLE); 26,798 requests for 86 base models
	fitService   = 30.5  // s, median inference time (MLE); 6,254 samples
	fitServiceSD = 0.75  // so the mean is 40 s; measured: 39 s
	fitLoad      = 22.7  // s, median of a base model's load; 7,531 samples
	fitLoadSD    = 0.42  // from p95: ln(45.4/22.7)/1.645; ignores the 25 % of loads that take 3 s
	fitMemory    = 38000 // MiB, median peak of 144 containers
	fitMemorySD  = 0.13  // from the 95th percentile: ln(47,142/38,000)/1.645
	fitMemoryMax = 48478 // MiB, the highest sample
	fitDuty      = 0.07  // mean GPU duty cycle; 157,417 samples of 143 containers
)

// Parameters fitted to m-small, a trace in the public ServeGen data set. It describes 43 API clients in windows of 10
// minutes. Each window has a request rate and a CV, the coefficient of variation of the times between requests.
const (
	fitClients        = 43
	fitWindows        = 2016  // 14 days
	fitHalfActiveRank = 0.5   // relative rank of a client that is active in half its windows; a rough fit
	fitSlope          = 0.08  // logistic scale, a rough fit: 98 % active at rank 0.2, 2 % at 0.8
	fitMinActive      = 0.003 // lower limit on the fraction of windows in which a client is active
	fitDailyAmplitude = 0.3   // daily amplitude; steady clients have 0.56 of their mean at 05:00 and 1.3 at 21:00
	fitPeakHour       = 18    // the middle of the busier half of the day
	fitNoiseSD        = 0.91  // of the rate, around its daily cycle
	fitCorrelation    = 0.9   // correlation of a window with the next: assumed
	fitCV             = 1.69  // median CV of inter-arrival times (MLE); 40,095 windows
	fitCVSD           = 0.78
	minCV             = 0.05 // the lowest measured
)

// fittedParams returns distributions for Market that need no data files. Popularity is Zipf; service time, load time
// and memory are lognormal.
func fittedParams(seed uint64) *marketParams {
	cappedLognormal := func(median, sd, limit float64) dist {
		return func(rng *rand.Rand) float64 { return min(lognormal(rng, median, sd), limit) }
	}
	s := &marketParams{
		zipf:            fitZipfS,
		serviceTime:     cappedLognormal(fitService, fitServiceSD, 3600),
		meanServiceTime: fitService * math.Exp(fitServiceSD*fitServiceSD/2),
		loadTime:        cappedLognormal(fitLoad, fitLoadSD, 600),
		memory:          cappedLognormal(fitMemory, fitMemorySD, fitMemoryMax),
		duty:            fitDuty,
	}
	rng := stats.NewRand(seed, 0xf17)
	for i := range fitClients {
		s.clients = append(s.clients, fittedClient(rng, (float64(i)+0.5)/fitClients))
	}
	return s
}

// fittedClient generates the pattern of the client at relative rank u, from 0 (busiest) to 1. Only the shape of
// its rate matters, because each model rescales it.
//
// The client is an on/off Markov chain. Its active fraction a is logistic in u, and active runs average 100·a
// windows (measured: 152 at a = 0.98, 2 at a < 0.01). While it is active, its rate is a daily cosine times
// lognormal AR(1) noise. All its windows share one lognormal CV.
func fittedClient(rng *rand.Rand, u float64) arrivalPattern {
	activeFraction := max(fitMinActive, 1/(1+math.Exp((u-fitHalfActiveRank)/fitSlope)))
	meanActiveWindows := max(2, 100*activeFraction)
	// These are the probabilities of switching off and on after a window.
	offChance := 1 / meanActiveWindows
	onChance := min(1, activeFraction/(1-activeFraction)/meanActiveWindows)
	c := arrivalPattern{make([]float64, fitWindows), make([]float64, fitWindows)}
	cv := min(max(lognormal(rng, fitCV, fitCVSD), minCV), maxCV)
	on := rng.Float64() < activeFraction
	noise := rng.NormFloat64()
	for i := range c.rate {
		hour := float64(i%144) / 6 // A day has 144 windows, and an hour has 6.
		if on {
			c.rate[i] = (1 + fitDailyAmplitude*math.Cos(2*math.Pi*(hour-fitPeakHour)/24)) * math.Exp(fitNoiseSD*noise)
		}
		c.cv[i] = cv
		noise = fitCorrelation*noise + math.Sqrt(1-fitCorrelation*fitCorrelation)*rng.NormFloat64()
		if on {
			on = rng.Float64() >= offChance
		} else {
			on = rng.Float64() < onChance
		}
	}
	if c.mean() == 0 {
		c.rate[rng.IntN(fitWindows)] = 1 // Every client has some requests.
	}
	return c
}
