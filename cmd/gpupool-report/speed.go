package main

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/cli/doctor"
	"github.com/gpupool/gpupool/internal/lab/serving"
)

// The sizes, in tokens, of the requests that are timed.
const (
	timedTokens                           = 64
	shortPrompt, mediumPrompt, longPrompt = 16, 1000, 6000
	batchSize                             = 32
)

// assumptions returns the simulator's times for this model on this GPU.
func (r *run) assumptions() (_ serving.Assumptions, isKnownGPU bool) {
	m, g := r.model, r.gpus[0]
	const bytesPerParameter = 2
	d := serving.Definition{
		GiB: float64(m.weightsMiB) / 1024, ReadGiB: float64(m.weightsMiB) / 1024,
		Billions: m.gb() / bytesPerParameter, AttentionWidth: float64(m.layers * m.heads * m.headSize),
	}
	config, _ := os.ReadFile(filepath.Join(r.modelDir, "config.json")) // An engine has started with it.
	_ = json.Unmarshal(config, &d.Config)
	kind, isKnownGPU, _ := serving.FindGPU(fmt.Sprintf("%s %dGB", g.Name, max(g.Model.MemoryMiB>>10, 1))) // With a size, any name is accepted.
	return d.AssumptionsOn(kind), isKnownGPU
}

func (r *run) addMilliseconds(name string, measured, assumed time.Duration) {
	r.report.AddFigure(name, fmt.Sprintf("%.1f ms", measured.Seconds()*1000), fmt.Sprintf("%.1f ms", assumed.Seconds()*1000))
}

// timeRequests sends one request to each named model at once. It returns the times to the first token and between
// tokens, as the best of three rounds, since the first may compile kernels.
func (s *server) timeRequests(ctx context.Context, promptTokens int, models ...string) (ttft, step time.Duration, err error) {
	for range 3 {
		answers := make([]answer, len(models))
		var all sync.WaitGroup
		for i, model := range models {
			all.Go(func() { answers[i] = s.ask(ctx, request{model, filler(promptTokens), rand.Text(), timedTokens}) })
		}
		all.Wait()
		var sum time.Duration
		for _, a := range answers {
			if a.err != nil {
				return 0, 0, a.err
			}
			sum += a.Last - a.First
		}
		mean := sum / time.Duration(len(answers)*(timedTokens-1))
		ttft, step = min(cmp.Or(ttft, answers[0].First), answers[0].First), min(cmp.Or(step, mean), mean)
	}
	return ttft, step, nil
}

// filler is a prompt of so many tokens.
func filler(tokens int) string { return strings.Repeat(" a", tokens) }

// measureSpeed times the second copy, which has just started, for the simulator's step times.
func (r *run) measureSpeed(ctx context.Context) doctor.Result {
	assumed, isKnownGPU := r.assumptions()
	for _, c := range []struct {
		step, prefill    string
		prompt, requests int
	}{
		{"step", "", shortPrompt, 1},
		{"step-32-requests", "", shortPrompt, batchSize},
		{"", "prefill-1k", mediumPrompt, 1},
		{"step-6k-context", "prefill-6k", longPrompt, 1},
	} {
		ttft, step, err := r.server.timeRequests(ctx, c.prompt, slices.Repeat([]string{second}, c.requests)...)
		if err != nil {
			return failure("the request for "+cmp.Or(c.prefill, c.step), err)
		}
		if c.prefill != "" {
			r.addMilliseconds(c.prefill, ttft, assumed.Prefill(c.prompt))
		}
		if c.step != "" {
			r.addMilliseconds(c.step, step, assumed.Step(c.requests, c.prompt+timedTokens/2, 0))
		}
	}
	if r.server.engineOf(ctx, first).State == "awake" {
		_, step, err := r.server.timeRequests(ctx, shortPrompt, first, second)
		if err != nil {
			return failure("the request to both copies at once", err)
		}
		r.addMilliseconds("step-beside-another", step, assumed.Step(1, shortPrompt+timedTokens/2, 1))
	}
	if !isKnownGPU {
		return said(doctor.OK, "see the figures; the simulator does not know this GPU, and assumes the speeds of an L40S")
	}
	return said(doctor.OK, "see the figures, which are taken at the client")
}

// measureHostCache times a long prompt again after a sleep, if the engine has a prefix cache in host memory. An error
// leaves the figure out, since the other steps judge sleeps.
func (r *run) measureHostCache(ctx context.Context, name string) {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Minute)
	defer cancel()
	s, again := r.server, request{name, filler(longPrompt), rand.Text(), timedTokens}
	if s.engineOf(ctx, name).OffloadMiB == 0 || s.ask(ctx, again).err != nil {
		return
	}
	isAsleep := func(m apitype.Model) bool { return m.State != "awake" }
	if _, err := s.await(ctx, name, func(m apitype.Model) bool { return m.Running == 0 }); err != nil {
		return
	}
	_, _ = s.api.SleepModel(ctx, name)
	if m, err := s.await(ctx, name, isAsleep); err != nil || m.State != "asleep" || s.load(ctx, name) != nil {
		return
	}
	if a := s.ask(ctx, again); a.err == nil {
		assumed, _ := r.assumptions()
		r.addMilliseconds("host-cache-6k", a.First, assumed.HostCacheLoad(longPrompt))
	}
}

// measureStop times the unload of an engine.
func (r *run) measureStop(ctx context.Context, name string) {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	if r.server.engineOf(ctx, name).State != "awake" {
		return
	}
	began := time.Now()
	_, _ = r.server.api.UnloadModel(ctx, name) // On error, the wait times out.
	if _, err := r.server.await(ctx, name, func(m apitype.Model) bool { return m.State == "cold" && !m.Unloading }); err == nil {
		assumed, _ := r.assumptions()
		r.report.AddFigure("stop", fmt.Sprintf("%.2f s", time.Since(began).Seconds()), fmt.Sprintf("%.2f s", assumed.Stop().Seconds()))
	}
}
