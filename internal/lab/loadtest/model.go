package loadtest

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"
)

// This file runs two scenarios of MLPerf's load generator (LoadGen) against a served model. Server sends requests with
// Poisson arrivals at a target rate, and checks their p99 latency. Offline keeps a fixed number of requests outstanding,
// and measures throughput.

// ModelOptions configure a load test of a model. From the embedded Options only the scenario (Server or Offline) and
// the arrival settings apply. No field has a default.
type ModelOptions struct {
	Options
	Model                      string
	TTFT, TPOT                 time.Duration // limits of the p99 in Server
	PromptTokens, OutputTokens int

	// OnTrial, if not nil, is called after each run of FindPeak.
	OnTrial func(Trial)
}

// ModelResult is the outcome of a load test of a model.
type ModelResult struct {
	Model    string   `json:"model"`
	Scenario Scenario `json:"scenario"`
	QPS      float64  `json:"qps,omitempty"`     // target rate in Server
	Clients  int      `json:"clients,omitempty"` // in Offline

	Queries       int     `json:"queries"`
	Failed        int     `json:"failed"`
	FirstError    string  `json:"first_error,omitempty"`
	DurationS     float64 `json:"lasted_s"`
	CompletedPerS float64 `json:"completed_per_s"`
	TokensPerS    float64 `json:"tokens_per_s"` // output tokens

	PromptTokens float64 `json:"prompt_tokens"` // mean; 0 if the engine reports no usage
	OutputTokens float64 `json:"output_tokens"` // mean
	WarmUpMS     float64 `json:"warm_up_ttft_ms"`

	TTFT        Latency `json:"ttft_ms"`
	TPOT        Latency `json:"tpot_ms"`
	Latency     Latency `json:"latency_ms"` // of whole responses
	TTFTLimitMS float64 `json:"ttft_limit_ms,omitempty"`
	TPOTLimitMS float64 `json:"tpot_limit_ms,omitempty"`
	Good        int     `json:"good"` // requests within both limits at every token, with no gap over 1 s
	LateTTFT    int     `json:"late_ttft"`
	LateTPOT    int     `json:"late_tpot"`
	Verdict     Verdict `json:"verdict"`

	PeakQPS float64 `json:"peak_qps,omitempty"` // the highest rate that passed
	Trials  []Trial `json:"trials,omitempty"`   // the runs of the search, in order
}

// Trial summarises one run of FindPeak.
type Trial struct {
	QPS     float64 `json:"qps"`
	Queries int     `json:"queries"`
	Failed  int     `json:"failed"`
	TTFTMS  float64 `json:"ttft_p99_ms"`
	TPOTMS  float64 `json:"tpot_p99_ms"`
	Passed  bool    `json:"passed"`
}

// Passed reports whether the run is valid.
func (r *ModelResult) Passed() bool { return r.Verdict.Valid }

// RunModel runs one scenario against a model. It fails if ctx ends, or if the model cannot answer at all.
func RunModel(ctx context.Context, api ModelAPI, o ModelOptions) (*ModelResult, error) {
	r, _, err := runModel(ctx, api, o, -1) // -1: never stop early
	return r, err
}

// runModel is like RunModel, but stops early and sets stopped once a request fails or more than maxLate requests miss
// the TTFT or the TPOT limit. A negative maxLate disables this.
func runModel(ctx context.Context, api ModelAPI, o ModelOptions, maxLate int) (r *ModelResult, stopped bool, err error) {
	// The warm-up request loads the model if necessary, and queues behind any requests left by an earlier run.
	warmUp, err := streamChat(ctx, api, o, time.Now())
	if err != nil {
		return nil, false, fmt.Errorf("the warm-up request to model %s failed: %w", o.Model, err)
	}
	r = &ModelResult{Model: o.Model, Scenario: o.Scenario, WarmUpMS: millis(warmUp.ttft)}

	runCtx, stop := context.WithCancel(ctx)
	defer stop()
	var mu sync.Mutex
	var samples []sample
	query := func(due time.Time) {
		s, err := streamChat(runCtx, api, o, due)
		mu.Lock()
		defer mu.Unlock()
		switch {
		case runCtx.Err() != nil: // The run has been stopped, so this request does not count.
			return
		case err != nil:
			r.Failed++
			r.FirstError = cmp.Or(r.FirstError, err.Error())
		default:
			samples = append(samples, s)
			r.countLate(o, s)
		}
		if maxLate >= 0 && (r.Failed > 0 || max(r.LateTTFT, r.LateTPOT) > maxLate) {
			stop()
		}
	}

	began := time.Now()
	run := o.runServer
	if o.Scenario == Offline {
		run = o.runOffline
	}
	elapsed, err := run(runCtx, query)
	stopped = err != nil
	stop()
	// With early stopping enabled, an overloaded server is a failed trial rather than an error.
	if ctx.Err() != nil || errors.Is(err, errOverloaded) && maxLate < 0 {
		return nil, false, cmp.Or(ctx.Err(), err)
	}

	mu.Lock() // After errOverloaded, queries are still running.
	defer mu.Unlock()
	r.summarise(o, samples, time.Since(began))
	r.setVerdict(o, len(samples), elapsed)
	return r, stopped, nil
}

// countLate adds a completed request to the counters Good, LateTTFT and LateTPOT, where they apply.
func (r *ModelResult) countLate(o ModelOptions, s sample) {
	if s.stream.Good() {
		r.Good++
	}
	if o.Scenario == Server && s.ttft > o.TTFT {
		r.LateTTFT++
	}
	if o.Scenario == Server && s.tpot() > o.TPOT {
		r.LateTPOT++
	}
}

func (r *ModelResult) summarise(o ModelOptions, samples []sample, elapsed time.Duration) {
	var ttft, tpot, latency []time.Duration
	var prompt, output float64
	for _, s := range samples {
		ttft = append(ttft, s.ttft)
		tpot = append(tpot, s.tpot())
		latency = append(latency, s.latency)
		prompt += float64(s.promptTokens)
		output += float64(s.outputTokens)
	}
	r.TTFT = latencyOf(ttft)
	r.TPOT = latencyOf(tpot)
	r.Latency = latencyOf(latency)
	r.Queries = len(samples) + r.Failed
	r.DurationS = elapsed.Seconds()
	if n := float64(len(samples)); n > 0 && elapsed > 0 {
		r.CompletedPerS = n / r.DurationS
		r.TokensPerS = output / r.DurationS
		r.PromptTokens = prompt / n
		r.OutputTokens = output / n
	}
	if o.Scenario == Offline {
		r.Clients = o.Clients
	} else {
		r.QPS = o.QPS
		r.TTFTLimitMS = millis(o.TTFT)
		r.TPOTLimitMS = millis(o.TPOT)
	}
}

// setVerdict applies LoadGen's conditions for token latencies (results.cc): TTFT and TPOT must each pass on their own.
func (r *ModelResult) setVerdict(o ModelOptions, completed int, elapsed time.Duration) {
	v := &r.Verdict
	if r.Failed > 0 {
		v.reject("%d requests failed", r.Failed)
	}
	if o.Scenario == Server {
		v.checkLimit("TTFT", o.TTFT, r.TTFT.P99, r.LateTTFT, completed)
		v.checkLimit("TPOT", o.TPOT, r.TPOT.P99, r.LateTPOT, completed)
	}
	v.finalize(o.Options, r.Queries, elapsed)
}

// The bounds of FindPeak's search.
const (
	peakPrecision = 0.05 // stop when the lowest failing rate is within this fraction of the highest passing rate
	peakRange     = 64   // try rates up to this factor above and below the offline throughput
)

// FindPeak searches for the highest rate at which the Server scenario passes, and returns the run at that
// rate, or at the lowest rate that it tried if none passed.
//
// LoadGen's own search widens upward from a rate that must pass. Low rates take longest to collect enough queries, so
// FindPeak starts at the offline throughput instead, and stops a run as soon as it cannot pass.
func FindPeak(ctx context.Context, api ModelAPI, o ModelOptions) (*ModelResult, error) {
	probe := o
	probe.Scenario = Offline
	probe.Duration = time.Nanosecond // Only the number of queries ends the probe.
	probe.Queries = min(o.Queries, 2*o.Clients)
	offline, err := RunModel(ctx, api, probe)
	if err != nil {
		return nil, err
	}
	if offline.CompletedPerS == 0 {
		return nil, fmt.Errorf("no request to model %s succeeded: %s", o.Model, offline.FirstError)
	}

	var best *ModelResult
	var trials []Trial
	var passing, failing float64 // the highest rate that passed and the lowest that failed; 0 if none has yet
	minQPS := offline.CompletedPerS / peakRange
	maxQPS := offline.CompletedPerS * peakRange
	o.QPS = offline.CompletedPerS
	for o.QPS >= minQPS && o.QPS <= maxQPS {
		r, stopped, err := runModel(ctx, api, o, o.allowedLate())
		if err != nil {
			return nil, err
		}
		trial := Trial{QPS: o.QPS, Queries: r.Queries, Failed: r.Failed, TTFTMS: r.TTFT.P99, TPOTMS: r.TPOT.P99, Passed: !stopped}
		trials = append(trials, trial)
		if o.OnTrial != nil {
			o.OnTrial(trial)
		}

		if trial.Passed || passing == 0 { // Until a rate passes, keep the latest failure, which has the lowest rate.
			best = r
		}
		if trial.Passed {
			passing = o.QPS
		} else {
			failing = o.QPS
		}
		if failing > 0 && failing <= passing*(1+peakPrecision) {
			break
		}
		// Bisect. Until a rate has failed, 3*passing stands in for the upper end, which doubles the rate.
		o.QPS = (passing + cmp.Or(failing, 3*passing)) / 2
	}

	best.PeakQPS = passing
	best.Trials = trials
	best.WarmUpMS = offline.WarmUpMS
	return best, nil
}

// allowedLate returns how many queries of a Server run may miss a limit. A run that is too short to be valid
// is allowed none, so that a quick search still gives an estimate.
func (o Options) allowedLate() int {
	o.Progress = nil
	n := 0
	for range o.arrivalTimes() {
		n++
	}
	return maxSlow(n, Server.percentile())
}
