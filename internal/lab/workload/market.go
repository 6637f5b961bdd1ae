package workload

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/lab/stats"
)

// MarketOptions configures Market. Zero values select the defaults.
type MarketOptions struct {
	Models int           // default 200
	Length time.Duration // default a day
	Seed   uint64
}

// marketParams are the distributions from which Market generates a workload of many inference services (a market).
type marketParams struct {
	requestsPerModel []float64        // requests per model, most popular first; nil = use a Zipf law
	zipf             float64          // exponent of popularity
	clients          []arrivalPattern // request rates over time of individual API clients, the busiest first
	serviceTime      dist             // GPU seconds per request
	meanServiceTime  float64
	loadTime         dist    // seconds until a model can serve
	memory           dist    // MiB in use
	duty             float64 // mean duty cycle: the fraction of time that a GPU is busy
}

// Parameters of generated workloads. A model gets more replicas once each would be busier than maxDuty.
const (
	tenants = 8
	maxDuty = 0.25
)

// Limits on the size of a generated workload.
const (
	maxModels   = 100_000
	maxRequests = 5_000_000 // 80 MB
	maxLength   = 366 * 24 * time.Hour
)

// Market generates the workload of a model marketplace: always-on inference services of one GPU each, with their
// requests. It samples from two public data sets in dir, Alibaba's genai2026 and ServeGen. If dir is empty, it uses
// distributions fitted to them (see fittedParams).
//
//   - Popularity follows the request counts of genai2026's 86 base models, ignoring 25 rows without one. A smaller
//     market takes the most popular, and a larger one uses a fitted Zipf law.
//   - The mean number of busy GPUs, W, solves W = duty·GPUs for the measured duty cycle. A model with share p has
//     load w = W·p and max(1, ⌈w/maxDuty⌉) replicas, which get its requests round-robin.
//   - Service times are genai2026's inference latencies. A model gets w·Length/E[service time] requests.
//   - Arrivals follow one client of ServeGen's m-small per model. Popular models get the busy, steady clients.
//     Time of day is preserved, so that models peak together.
//   - Load times are genai2026's: median 22.7 s, p95 45.4 s, and 3 s for the quarter cached in host memory.
//   - UsedMiB is a genai2026 container's daily peak. The median sample is 38 % lower.
//
// It assumes that these are otherwise independent, that a client is equally bursty at lower rates, and that a service
// has the duty cycle of genai2026's containers, which each serve many models.
func Market(dir string, o MarketOptions) (*Trace, error) {
	if err := o.check(); err != nil {
		return nil, err
	}
	params := fittedParams(o.Seed)
	t := &Trace{Name: "market", Source: "gpupool's formulas, fitted to Alibaba's genai2026 and ServeGen", Licence: "Apache-2.0"}
	description := "a market of models drawn from formulas fitted to Alibaba's genai2026 and ServeGen"
	if dir != "" {
		var err error
		if params, err = readMarketParams(dir); err != nil {
			return nil, err
		}
		t.Source = "Alibaba genai2026 (GenTD26) and ServeGen"
		t.Licence = "genai2026: research and study only, do not ship; ServeGen: Apache-2.0"
		description = "a market of models drawn from measured popularity, times, memory (genai2026) and arrivals (ServeGen)"
	}
	if params.duty >= maxDuty {
		return nil, fmt.Errorf("a market of mean duty %g whose services have at most %g is not possible",
			params.duty, maxDuty)
	}

	shares, source := params.popularity(o.Models)
	busy := busyGPUs(shares, params.duty)
	if n := busy * o.Length.Seconds() / params.meanServiceTime; n > maxRequests {
		return nil, fmt.Errorf("this market has %.0f requests: expected at most %d; draw fewer models or a shorter time", n, maxRequests)
	}
	for i, share := range shares {
		t.Tasks = append(t.Tasks, params.modelTasks(i, busy*share, o)...)
	}
	t.Synthetic = fmt.Sprintf("%s: %d models as %d services of one GPU, mean duty %.3g, popularity %s (seed %d)",
		description, o.Models, len(t.Tasks), params.duty, source, o.Seed)
	return t.finalize("market")
}

// check replaces zero options with their defaults, and then validates them.
func (o *MarketOptions) check() error {
	o.Models = cmp.Or(o.Models, 200)
	o.Length = cmp.Or(o.Length, 24*time.Hour)
	switch {
	case o.Models < 1 || o.Models > maxModels:
		return fmt.Errorf("models: expected 1 to %d, got %d", maxModels, o.Models)
	case o.Length < rateInterval || o.Length > maxLength:
		return fmt.Errorf("length: expected %s to %s, got %s", rateInterval, maxLength, o.Length)
	}
	return nil
}

// popularity returns each of n models' share of the requests, and a description of where the shares come from.
func (p *marketParams) popularity(n int) (shares []float64, source string) {
	if n <= len(p.requestsPerModel) {
		return normalize(slices.Clone(p.requestsPerModel[:n])), fmt.Sprintf("of the first %d of %d models as counted",
			n, len(p.requestsPerModel))
	}
	source = fmt.Sprintf("as a Zipf law of exponent %.2f", p.zipf)
	if p.requestsPerModel != nil {
		source += fmt.Sprintf(" fitted to %d models", len(p.requestsPerModel))
	}
	return Zipf(n, p.zipf), source
}

// replicas returns the number of replicas for a model whose load would keep w GPUs fully busy.
// Subtracting 1e-9 keeps a rounding error from adding a replica.
func replicas(w float64) int { return max(1, int(math.Ceil(w/maxDuty-1e-9))) }

// busyGPUs returns the total load W, in fully busy GPUs, at which the market's GPUs have the given mean duty cycle.
// For example, 200 GPUs at a duty of 0.07 carry a load of 14. But the number of GPUs itself grows with the load, as
// popular models get replicas, so it solves W = duty·GPUs(W) by bisection.
//
// A model with load w has at most w/maxDuty+1 GPUs, which gives the upper limit of the search.
// An exact solution exists although GPUs(W) is a step function: its steps only go up, so W can catch up with
// duty·GPUs(W) only between two steps.
func busyGPUs(shares []float64, duty float64) float64 {
	maxLoad := duty * float64(len(shares)) / (1 - duty/maxDuty)
	_, high := bisect(0, maxLoad, 60, func(w float64) bool {
		gpus := 0
		for _, p := range shares {
			gpus += replicas(w * p)
		}
		return w < duty*float64(gpus)
	})
	return high
}

// modelTasks generates the replicas of the model of rank i, which keeps w GPUs busy. Each model has its own random
// stream.
func (p *marketParams) modelTasks(i int, w float64, o MarketOptions) []Task {
	rng := stats.NewRand(o.Seed, 0x3a4e7<<32|uint64(i))
	template := Task{
		Tenant:   fmt.Sprintf("tenant-%d", 1+rng.IntN(tenants)),
		Priority: "normal",
		Class:    Inference,
		GPUs:     1,
		Duration: o.Length,
		LoadTime: seconds(p.loadTime(rng)),
		UsedMiB:  int64(p.memory(rng)),
	}

	expectedRequests := w * o.Length.Seconds() / p.meanServiceTime
	n := int(expectedRequests)
	if rng.Float64() < expectedRequests-float64(n) { // Round at random, to preserve the mean.
		n++
	}

	// Pick the client whose relative rank matches the model's, with a jitter of one rank.
	relativeRank := (float64(i) + rng.Float64()) / float64(o.Models)
	client := min(int(relativeRank*float64(len(p.clients))), len(p.clients)-1)
	pattern := p.clients[client].randomDay(rng, o.Length)

	// Create the replicas, and distribute the requests among them round-robin.
	out := make([]Task, replicas(w))
	for r := range out {
		out[r] = template
		out[r].Name = fmt.Sprintf("model-%03d", i+1)
		if len(out) > 1 {
			out[r].Name += fmt.Sprintf("-%d", r+1)
		}
	}
	for j, at := range pattern.arrivals(rng, n, o.Length) {
		replica := &out[j%len(out)]
		replica.Requests = append(replica.Requests, Request{At: at, Duration: max(time.Millisecond, seconds(p.serviceTime(rng)))})
	}
	for r := range out {
		out[r].Utilisation = min(1, float64(totalServiceTime(out[r].Requests))/float64(o.Length))
	}
	return out
}

func totalServiceTime(list []Request) time.Duration {
	sum := time.Duration(0)
	for _, r := range list {
		sum += r.Duration
	}
	return sum
}
