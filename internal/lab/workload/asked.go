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
)

// Ask is a request to a language model.
type Ask struct {
	At     time.Duration
	Model  int
	Prompt int // tokens
	Answer int // tokens

	Session uint64 // its prompt continues the last request of this conversation; 0 means none
	Shared  int    // leading tokens that all requests of its model have in common
	Next    *Ask   // what its client sends after the answer; the At of that counts from then
}

// Asked is what language models are asked, in order of time.
type Asked struct {
	Models   int
	Requests []Ask
	How      string // where it is from, and what of it is made up

	// A log also has these.
	Names []string // of the models, in the order of their first rows
	Notes []string // what was skipped or filled in
}

// AskedOptions say what to draw.
type AskedOptions struct {
	Models int
	Rate   float64 // requests a second for each model, on average
	Length time.Duration
	Seed   uint64
}

// Tokens of prompts and answers at each twentieth, as in the workloads of Aegaeon's artifact at 0.1
// requests a second (Apache-2.0; 16,702 requests). The last is at 99.9 %.
var (
	promptTokens = []float64{1, 8, 14, 24, 53, 118, 189, 288, 368, 451, 543, 660, 756, 836, 962, 1061, 1216, 1326, 1506, 1704, 2600}
	answerTokens = []float64{16, 28, 50, 78, 108, 130, 158, 183, 212, 239, 267, 290, 311, 339, 373, 410, 451, 503, 577, 767, 1309}
)

func atQuantile(rng *rand.Rand, values []float64) int {
	x := rng.Float64() * float64(len(values)-1)
	i := int(x)
	return max(1, int(values[i]+(x-float64(i))*(values[i+1]-values[i])))
}

// Tokens draws the length of a prompt and of its answer.
func Tokens(rng *rand.Rand) (prompt, answer int) {
	return atQuantile(rng, promptTokens), atQuantile(rng, answerTokens)
}

// DrawAsked draws requests whose popularity is that of the base models of genai2026 and whose bursts are
// those of ServeGen's clients, as Market does. What the folder lacks comes from formulas fitted to the
// same data; with "" all does.
func DrawAsked(dir string, o AskedOptions) (*Asked, error) {
	if o.Models < 1 || o.Models > maxModels || o.Rate <= 0 || float64(o.Models)*o.Rate*o.Length.Seconds() > maxRequests {
		return nil, fmt.Errorf("%d models that are asked %g times a second for %s: expected 1 to %d models and at most %d requests", o.Models, o.Rate, o.Length, maxModels, maxRequests)
	}
	s, from := fitted(o.Seed), []string{"popularity by formula", "bursts by formula"}
	if dir != "" {
		counts, err := parseFile(filepath.Join(dir, popularityFile), readPopularity)
		if err == nil {
			s.counts, s.zipf, from[0] = counts, fitZipf(counts), "measured popularity (genai2026)"
		} else if !errors.Is(err, fs.ErrNotExist) {
			return nil, err
		}
		name := filepath.Join(dir, clientsFile)
		if _, err := os.Stat(name); err == nil {
			if s.clients, err = readClients(name); err != nil {
				return nil, err
			}
			from[1] = "measured bursts (ServeGen)"
		}
	}
	shares, how := s.popularity(o.Models)
	out := &Asked{Models: o.Models, How: fmt.Sprintf("%s, %s; shares %s; tokens as in Aegaeon's workloads", from[0], from[1], how)}
	total := o.Rate * float64(o.Models) * o.Length.Seconds()
	for i, share := range shares {
		rng := rand.New(rand.NewPCG(o.Seed, 0xa5ced<<32|uint64(i)))
		c := s.clients[min(i*len(s.clients)/o.Models, len(s.clients)-1)].anyDay(rng, o.Length)
		for _, at := range c.arrivals(rng, int(total*share+rng.Float64()), o.Length) {
			prompt, answer := Tokens(rng)
			out.Requests = append(out.Requests, Ask{At: at, Model: i, Prompt: prompt, Answer: answer})
		}
	}
	SortByTime(out.Requests)
	return out, nil
}

// SortByTime keeps the order of simultaneous requests.
func SortByTime(all []Ask) {
	slices.SortStableFunc(all, func(x, y Ask) int { return cmp.Compare(x.At, y.At) })
}
