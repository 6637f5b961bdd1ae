package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"runtime"
	"slices"
	"sync"
	"time"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
)

const (
	maxRate     = 1.0 // requests a second
	loadSeconds = 25
	minRequests = 8
	ttftSLO     = 10 * time.Second
	prompt      = "What is a GPU?"
)

// runLoad measures the speed of this machine, sends as many requests as it can serve, and prints the result.
func runLoad(ctx context.Context, url, token string, out io.Writer) error {
	api, err := client.New(url, token)
	if err != nil {
		return err
	}
	models, err := api.Models(ctx)
	if err != nil {
		return err
	}
	if len(models) < 2 {
		return fmt.Errorf("expected at least two models, got %d; run make demo, which adds them", len(models))
	}
	// The first request also starts a worker and reads the weights from disk, so only the second is timed.
	var probe reply
	for _, m := range models[:2] {
		if probe, err = chat(ctx, api, m.ID, prompt); err != nil {
			return fmt.Errorf("model %s did not answer: %w", m.ID, err)
		}
	}
	fmt.Fprintf(out, "%s, asked %q: %q\n", models[1].ID, prompt, probe.text)
	rate, requests := planLoad(probe.total, runtime.GOMAXPROCS(0))
	if rate < maxRate {
		fmt.Fprintf(out, "That took %.1f s: this machine is slow or busy, so the request rate is lowered from %g to %.2f a second.\n",
			probe.total.Seconds(), maxRate, rate)
	}
	fmt.Fprintf(out, "Sending %d requests over %.0f s.\n", requests, float64(requests-1)/rate)
	ttfts, failures := sendLoad(ctx, api, models, rate, requests)
	if models, err = api.Models(ctx); err != nil {
		return err
	}
	fmt.Fprint(out, summary(models, requests, ttfts))
	return failures
}

// planLoad chooses a rate that keeps the cores half busy, given the time of one request with a cold start.
func planLoad(requestTime time.Duration, cores int) (rate float64, requests int) {
	const engines = 3 // awake at a time, with one thread each
	rate = min(maxRate, 0.5*float64(min(cores, engines))/requestTime.Seconds())
	return rate, max(minRequests, int(rate*loadSeconds))
}

// sendLoad sends each request on time, whether or not earlier ones have finished. Every fourth goes to
// the first model, and the others to all models in turn.
func sendLoad(ctx context.Context, api *client.Client, models []apitype.Model, rate float64, requests int) (ttfts []time.Duration, failures error) {
	var clients sync.WaitGroup
	var mu sync.Mutex
	for i := range requests {
		model := models[0].ID
		if i%4 != 3 {
			// i-i/4 counts the earlier requests of this kind. Start at 2, because runLoad has just used 0 and 1.
			model = models[(2+i-i/4)%len(models)].ID
		}
		clients.Go(func() {
			select {
			case <-ctx.Done():
				return
			case <-time.After(time.Duration(float64(i) / rate * float64(time.Second))):
			}
			r, err := chat(ctx, api, model, prompt)
			mu.Lock()
			defer mu.Unlock()
			if err != nil {
				failures = errors.Join(failures, fmt.Errorf("model %s: %w", model, err))
				return
			}
			ttfts = append(ttfts, r.ttft)
		})
	}
	clients.Wait()
	return ttfts, failures
}

func summary(models []apitype.Model, requests int, ttfts []time.Duration) string {
	workers := map[uint64]bool{} // the tasks that run engines; in the demo, each holds one GPU
	served := 0
	for _, m := range models {
		for _, replica := range m.Copies {
			workers[replica.Task] = true
		}
		if len(m.Usage) > 0 {
			served++
		}
	}
	text := fmt.Sprintf("\nRequests went to %d of the %d models, on %d GPUs. %d of %d were answered",
		served, len(models), len(workers), len(ttfts), requests)
	if len(ttfts) == 0 {
		return text + ".\n"
	}
	slices.Sort(ttfts)
	withinSLO, _ := slices.BinarySearch(ttfts, ttftSLO+1) // the number of TTFTs up to and including the SLO
	return text + fmt.Sprintf(",\n%d within the TTFT SLO of %s (median %.1f s, maximum %.1f s).\n",
		withinSLO, ttftSLO, ttfts[(len(ttfts)-1)/2].Seconds(), ttfts[len(ttfts)-1].Seconds())
}
