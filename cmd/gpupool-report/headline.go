package main

import (
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/cli/doctor"
	"github.com/gpupool/gpupool/internal/lab/loadtest"
	"github.com/gpupool/gpupool/internal/lab/serving"
	"github.com/gpupool/gpupool/internal/models/cost"
	"github.com/gpupool/gpupool/internal/models/slo"
)

// The headline, on one GPU: the benchmark has forty models on five, so each has eight, and their requests.
const (
	mostCopies   = 8
	headlineRate = mostCopies * serving.DefaultRatePerModel
	headlineTime = 5 * time.Minute

	// fewestRequests keeps a load that a test has shortened from being empty.
	fewestRequests = 10
)

// crowd is how many copies share the GPU.
type crowd struct {
	copies, awake   int
	awakeMiB, kvMiB int64 // of each
}

// planCrowd fits as many copies as RAM and the GPU hold. Each gets so large a KV cache that no third fits awake.
func planCrowd(size cost.Model, gpu apitype.ModelGPU, asleepMiB int64) crowd {
	const percentEach = 38 // This is still over a third if an engine's overhead is less than assumed.
	f, capacity := size.Size(gpu.CapacityMiB, gpu.CapacityMiB), gpu.CapacityMiB
	c := crowd{awake: 2, kvMiB: max(capacity*percentEach/100-size.BaseMiB(), size.RequiredKVMiB())}
	if 2*(size.BaseMiB()+c.kvMiB)+f.AsleepMiB > capacity {
		c.awake, c.kvMiB = 1, f.KVMiB
	}
	c.awakeMiB = size.BaseMiB() + c.kvMiB
	sleepers := (capacity - int64(c.awake)*c.awakeMiB) / f.AsleepMiB
	c.copies = min(mostCopies, c.awake+int(sleepers), int(gpu.HostCapacityMiB*9/10/cmp.Or(asleepMiB, f.HostMiB)))
	return c
}

func (r *run) runHeadline(ctx context.Context) doctor.Result {
	s := r.server
	list, err := s.api.ModelList(ctx)
	if err != nil {
		return failure("listing the models", err)
	}
	if r.lists == nil || len(list.GPUs) == 0 {
		return notTested("the copies did not answer in run-turns")
	}
	c := planCrowd(r.model.memory(), list.GPUs[0], r.asleepMiB)
	if c.copies <= c.awake {
		return notTested("RAM and the GPU hold no sleeping copy beside %d that are awake", c.awake)
	}
	names, err := r.startCrowd(ctx, c)
	if err != nil {
		return failure("starting the copies", err)
	}

	r.progress("sending the benchmark's requests")
	began, duration := time.Now(), loadTime(headlineTime)
	rate := max(headlineRate, fewestRequests/duration.Seconds())
	replay, t, err := s.replay(ctx, names, r.lists, rate, duration)
	if err != nil {
		return failure("the benchmark's load", err)
	}
	r.addHeadlineFigures(replay)
	s.countSwaps(ctx, began, &t)
	result := t.result(time.Since(began))
	result.Text += fmt.Sprintf(" (%d copies, %d awake at a time, %.2f requests a second; these counts include the warm-up, and the figures do not)",
		c.copies, c.awake, rate)
	return result
}

// startCrowd replaces the two copies, and returns once each of the new ones has started.
func (r *run) startCrowd(ctx context.Context, c crowd) (names []string, _ error) {
	s := r.server
	for _, name := range []string{first, second} {
		if _, err := s.api.ForceUnloadModel(ctx, name); err != nil {
			return nil, err
		}
	}
	r.progress(fmt.Sprintf("starting %d copies", c.copies))
	for i := range c.copies {
		names = append(names, fmt.Sprint("copy-", i+1))
		if err := r.addModel(ctx, names[i], "--kv-cache-memory-bytes", fmt.Sprint(c.kvMiB<<20)); err != nil {
			return nil, err
		}
	}
	for batch := range slices.Chunk(names, c.awake) { // A request for a later one would time out behind these starts.
		errs := make([]error, len(batch))
		var all sync.WaitGroup
		for i, name := range batch {
			all.Go(func() { errs[i] = s.load(ctx, name) })
		}
		all.Wait()
		if err := cmp.Or(errs...); err != nil {
			return nil, err
		}
	}
	return names, nil
}

// replay sends the benchmark's requests, with prompts whose answers are known.
func (s *server) replay(ctx context.Context, models []string, lists []controlledList, rate float64, duration time.Duration) (*loadtest.ReplayResult, tally, error) {
	var mu sync.Mutex
	t := tally{mayNotPause: true}
	result, err := loadtest.Replay(ctx, s.api, loadtest.ReplayOptions{
		Models: models, QPS: rate, Duration: duration, Seed: 1, Progress: func(int, int) {},
		Send: func(ctx context.Context, m apitype.Model, prompt, output int, _ time.Time) (slo.Stream, error) {
			list := lists[prompt%len(lists)]
			a := s.ask(ctx, request{m.ID, list.PromptOf(prompt), rand.Text(), output})
			mu.Lock()
			defer mu.Unlock()
			t.add(a, list, output)
			return a.Stream, a.err
		},
	})
	return result, t, err
}

// addHeadlineFigures has the simulator's prediction in the place of an assumed value.
func (r *run) addHeadlineFigures(replay *loadtest.ReplayResult) {
	for _, f := range []struct {
		name   string
		format func(slo.Summary) string
	}{
		{"headline-good", func(s slo.Summary) string { return fmt.Sprintf("%.1f %% of %d", 100*s.Good, s.Requests) }},
		{"headline-first-token", func(s slo.Summary) string { return formatWaits(s.TTFT) }},
		{"headline-whole-answer", func(s slo.Summary) string { return formatWaits(s.Total) }},
	} {
		predicted := ""
		if replay.Predicted != nil {
			predicted = f.format(*replay.Predicted)
		}
		r.report.AddFigure(f.name, f.format(replay.Measured), predicted)
	}
}

func formatWaits(p slo.Percentiles) string {
	return fmt.Sprintf("p50 %.2f s, p90 %.2f s", p.P50, p.P90)
}
