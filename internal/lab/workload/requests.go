package workload

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/lab/stats"
)

// LLMRequest is one inference request.
type LLMRequest struct {
	At     time.Duration
	Model  int
	Prompt int // tokens
	Output int // output tokens
	User   int // whose key sends it
	Chat   int // in an office, the same for the turns of a conversation; unlike Session, it adds no history to a prompt

	Session uint64      // conversation id: the prompt extends that conversation's previous request; 0 = none
	Shared  int         // leading tokens that all requests of its model have in common
	Next    *LLMRequest // the client's follow-up; its At is relative to the end of this response
}

// RequestLog is a recorded or generated sequence of requests, in time order.
type RequestLog struct {
	Models     int
	Requests   []LLMRequest
	Provenance string // the source, and which parts are generated

	// These are set only for a recorded log.
	Names []string // of the models, in the order of their first rows
	Notes []string // about skipped rows and imputed values
}

// RequestLogOptions configures GenerateRequestLog.
type RequestLogOptions struct {
	Models int
	Rate   float64 // requests a second for each model, on average
	Length time.Duration
	Seed   uint64
}

// Prompt and output lengths at every 5th percentile, from Aegaeon's artifact at 0.1 requests a second (Apache-2.0;
// 16,702 requests). The last value is p99.9. Aegaeon is a research system for multi-model serving.
var (
	promptTokens = []float64{1, 8, 14, 24, 53, 118, 189, 288, 368, 451, 543, 660, 756, 836, 962, 1061, 1216, 1326, 1506, 1704, 2600}
	outputTokens = []float64{16, 28, 50, 78, 108, 130, 158, 183, 212, 239, 267, 290, 311, 339, 373, 410, 451, 503, 577, 767, 1309}
)

// sampleQuantiles samples from a distribution given by evenly spaced quantiles, interpolating linearly between them.
// The result is at least 1.
func sampleQuantiles(rng *rand.Rand, values []float64) int {
	x := rng.Float64() * float64(len(values)-1)
	i := int(x)
	return max(1, int(values[i]+(x-float64(i))*(values[i+1]-values[i])))
}

// Tokens samples a prompt length and an output length, in tokens.
func Tokens(rng *rand.Rand) (prompt, output int) {
	return sampleQuantiles(rng, promptTokens), sampleQuantiles(rng, outputTokens)
}

// GenerateRequestLog generates requests from two public data sets in dir, as Market does. The models' popularity comes
// from Alibaba's genai2026, and their arrival patterns from the API clients recorded in ServeGen.
// If dir is empty or lacks a data set, it uses distributions fitted to that data.
func GenerateRequestLog(dir string, o RequestLogOptions) (*RequestLog, error) {
	if o.Models < 1 || o.Models > maxModels || o.Rate <= 0 || float64(o.Models)*o.Rate*o.Length.Seconds() > maxRequests {
		return nil, fmt.Errorf("%d models at %g requests a second each for %s: expected 1 to %d models and at most %d requests",
			o.Models, o.Rate, o.Length, maxModels, maxRequests)
	}
	s := fittedParams(o.Seed)
	popularitySource := "popularity by formula"
	burstSource := "bursts by formula"
	if dir != "" {
		counts, err := parseFile(filepath.Join(dir, popularityFile), readPopularity)
		if err == nil {
			s.requestsPerModel = counts
			s.zipf = fitZipf(counts)
			popularitySource = "measured popularity (genai2026)"
		} else if !errors.Is(err, fs.ErrNotExist) {
			return nil, err
		}
		name := filepath.Join(dir, clientsFile)
		if _, err := os.Stat(name); err == nil {
			if s.clients, err = readClients(name); err != nil {
				return nil, err
			}
			burstSource = "measured bursts (ServeGen)"
		}
	}
	shares, sharesSource := s.popularity(o.Models)
	out := &RequestLog{
		Models:     o.Models,
		Provenance: fmt.Sprintf("%s, %s; shares %s; tokens as in Aegaeon's workloads", popularitySource, burstSource, sharesSource),
	}
	total := o.Rate * float64(o.Models) * o.Length.Seconds()
	for i, share := range shares {
		rng := stats.NewRand(o.Seed, 0xa5ced<<32|uint64(i))
		// Models and clients are both sorted busiest first. Pick the client with the model's relative rank.
		clientIndex := min(i*len(s.clients)/o.Models, len(s.clients)-1)
		pattern := s.clients[clientIndex].randomDay(rng, o.Length)
		count := int(total*share + rng.Float64()) // Round at random, to preserve the mean.
		for _, at := range pattern.arrivals(rng, count, o.Length) {
			prompt, output := Tokens(rng)
			out.Requests = append(out.Requests, LLMRequest{At: at, Model: i, Prompt: prompt, Output: output})
		}
	}
	SortByTime(out.Requests)
	return out, nil
}

// SortByTime sorts requests by arrival time. The sort is stable.
func SortByTime(all []LLMRequest) {
	slices.SortStableFunc(all, func(x, y LLMRequest) int { return cmp.Compare(x.At, y.At) })
}
