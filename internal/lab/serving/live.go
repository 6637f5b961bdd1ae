package serving

import (
	"context"
	"fmt"
	"io"
	"strconv"
	"sync"
	"time"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/lab/stats"
	"github.com/gpupool/gpupool/internal/lab/workload"
)

// Live is a benchmark with real engines on this machine. Its GPUs are fake: each stands for one awake
// engine with one thread.
type Live struct {
	Program  string // the gpupool binary
	Server   string // llama.cpp's llama-server
	Model    string // a GGUF file, which is served under every model name
	Models   int
	GPUs     int
	Rate     float64       // requests per second, over all models
	Duration time.Duration // for how long requests arrive
	Seed     uint64
	Objectives
	Log io.Writer // receives a line for each failed request
}

// liveRequest is one request.
type liveRequest struct {
	at     time.Duration
	model  int
	tokens int // of its response
}

const (
	meanTokens = 60 // of a response
	maxTokens  = 400
	parallel   = 4 // concurrent requests of an engine

	requestTimeout = 10 * time.Minute
)

// requests draws Poisson arrivals, with Zipf popularity among the models.
func (l *Live) requests() (all []liveRequest) {
	rng := stats.NewRand(l.Seed, 0x11fe)
	shares := workload.Zipf(l.Models, 1)
	for at := rng.ExpFloat64() / l.Rate; at < l.Duration.Seconds(); at += rng.ExpFloat64() / l.Rate {
		q := liveRequest{at: work.Seconds(at), tokens: min(1+int(rng.ExpFloat64()*meanTokens), maxTokens)}
		q.model = stats.Bucket(shares, rng.Float64())
		all = append(all, q)
	}
	return all
}

// engineFlags are given to every llama-server, whichever system under test starts it.
func engineFlags() []string {
	return []string{"--threads", "1", "--parallel", strconv.Itoa(parallel), "--ctx-size", strconv.Itoa(parallel * 1024)}
}

func modelName(i int) string { return fmt.Sprintf("model-%02d", i+1) }

// measure sends each request at its arrival time, whether or not earlier ones have finished.
func (l *Live) measure(ctx context.Context, api *client.Client) (Score, error) {
	var clients sync.WaitGroup
	var mu sync.Mutex
	board, start := &scoreboard{}, time.Now()
	for _, q := range l.requests() {
		select {
		case <-ctx.Done():
		case <-time.After(time.Until(start.Add(q.at))):
		}
		if ctx.Err() != nil {
			break
		}
		clients.Go(func() {
			// The meter uses the simulator's clock, which begins at epoch, so real times become offsets from that.
			m := meter{arrival: epoch.Add(q.at)}
			err := streamCompletion(ctx, api, q, func() {
				mu.Lock()
				defer mu.Unlock()
				m.addTokens(&l.Objectives, epoch.Add(time.Since(start)), 0 /* interval */, 1 /* token */, board)
			})
			mu.Lock()
			defer mu.Unlock()
			if err != nil {
				board.failed++
				fmt.Fprintf(l.Log, "%s failed after %d tokens: %s\n", modelName(q.model), m.tokenCount, err)
				m = meter{arrival: m.arrival} // a failed response counts as zero SLO attainment
			}
			board.record(&m)
		})
	}
	clients.Wait()
	return board.score(), ctx.Err()
}

// streamCompletion sends a request and calls token for each token as it arrives.
func streamCompletion(ctx context.Context, api *client.Client, q liveRequest, token func()) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	body, err := api.ChatCompletion(ctx, map[string]any{
		"model": modelName(q.model), "stream": true, "max_tokens": q.tokens, "ignore_eos": true,
		"messages": []map[string]string{{"role": "user", "content": fmt.Sprintf("Tell me a story about the number %d.", q.tokens)}},
	})
	if err != nil {
		return err
	}
	defer body.Close()
	_, _, err = ReadChat(body, func(string) { token() })
	return err
}
