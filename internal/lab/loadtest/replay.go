package loadtest

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/lab/htmlreport"
	"github.com/gpupool/gpupool/internal/lab/serving"
	"github.com/gpupool/gpupool/internal/models/slo"
)

// ReplayAPI is the part of *client.Client that a replay uses.
type ReplayAPI interface {
	ModelAPI
	ModelList(ctx context.Context) (apitype.ModelList, error)
}

// ReplayOptions configure Replay, which sends the workload of `gpupool lab bench models` to a real server.
type ReplayOptions struct {
	Models   []string // empty selects all models that support chat completions
	QPS      float64  // total over all models; 0 means serving.DefaultRatePerModel per model
	Duration time.Duration
	Seed     uint64
	Progress func(done, total int)

	// Send, if set, replaces the chat of random words with a request of the caller's, of so many tokens. Its latencies
	// count from due.
	Send func(ctx context.Context, m apitype.Model, prompt, output int, due time.Time) (slo.Stream, error)
}

// ReplayResult compares a server's measured results with the simulator's prediction.
type ReplayResult struct {
	Models    []string     `json:"models"`
	Workers   int          `json:"workers"`
	QPS       float64      `json:"qps"`
	Measured  slo.Summary  `json:"measured"`
	Predicted *slo.Summary `json:"predicted,omitempty"`
	Notes     []string     `json:"notes,omitempty"`
}

// Passed reports whether the server met the benchmark's goal.
func (r *ReplayResult) Passed() bool {
	return r.Measured.Failed == 0 && r.Measured.Good >= serving.GoodputGoal
}

// Replay starts a server's models, times each alone, and then sends them the benchmark's requests.
func Replay(ctx context.Context, api ReplayAPI, o ReplayOptions) (*ReplayResult, error) {
	r := &ReplayResult{}
	models, err := r.startModels(ctx, api, o.Models)
	if err != nil {
		return nil, err
	}

	r.QPS = cmp.Or(o.QPS, serving.DefaultRatePerModel*float64(len(models)))
	if r.QPS*o.Duration.Seconds() > maxReplayed {
		return nil, fmt.Errorf("%g requests/s for %s are more than %d requests: lower --qps or --duration", r.QPS, o.Duration, maxReplayed)
	}
	t := serving.Poisson(o.Seed, len(models), r.QPS/float64(len(models)), o.Duration)
	if len(t.Requests) == 0 {
		return nil, fmt.Errorf("no request falls into %s at %.3g requests/s: raise --duration or --qps", o.Duration, r.QPS)
	}

	if err := calibrateTraffic(ctx, api, t, models); err != nil {
		return nil, err
	}
	if o.Send == nil {
		o.Send = func(ctx context.Context, m apitype.Model, prompt, output int, due time.Time) (slo.Stream, error) {
			s, err := sendChat(ctx, api, m, prompt, output, due)
			return s.stream, err
		}
	}
	if err := r.play(ctx, t, models, o); err != nil {
		return nil, err
	}
	list, err := api.ModelList(ctx)
	if err != nil {
		return nil, err
	}
	r.Workers = len(list.GPUs)
	if score, err := serving.Predict(t, list.GPUs); err != nil {
		r.Notes = append(r.Notes, "there is no prediction: "+err.Error())
	} else {
		r.Predicted = &score.ClientSLO
	}
	return r, nil
}

const maxReplayed = 1_000_000

// startModels sends each model a request concurrently, and returns the models that support chat.
func (r *ReplayResult) startModels(ctx context.Context, api ReplayAPI, names []string) (chat []apitype.Model, _ error) {
	list, err := api.ModelList(ctx)
	if err != nil {
		return nil, err
	}
	for _, name := range names {
		if !slices.ContainsFunc(list.Data, func(m apitype.Model) bool { return m.ID == name && m.AliasOf == "" && !m.IsSelector() }) {
			return nil, fmt.Errorf("there is no model %q: expected a name from gpupool models, and no selector", name)
		}
	}
	models := slices.DeleteFunc(list.Data, func(m apitype.Model) bool {
		return m.AliasOf != "" || m.IsSelector() || (len(names) > 0 && !slices.Contains(names, m.ID))
	})

	errs := make([]error, len(models))
	var wg sync.WaitGroup
	for i, m := range models {
		wg.Go(func() { errs[i] = awaitStart(ctx, api, m) })
	}
	wg.Wait()
	for i, m := range models {
		switch {
		case errs[i] == nil:
			chat = append(chat, m)
			r.Models = append(r.Models, m.ID)
		case len(names) > 0 || ctx.Err() != nil: // A model that the user named must not be skipped.
			return nil, fmt.Errorf("the first request to model %s failed: %w", m.ID, errs[i])
		default:
			r.Notes = append(r.Notes, fmt.Sprintf("model %s is left out, because its first request failed: %s", m.ID, errs[i]))
		}
	}
	if len(chat) == 0 {
		return nil, errors.Join(errors.Join(errs...), errors.New("no model answers chat completions: add one with gpupool models add"))
	}
	return chat, nil
}

// awaitStart retries a request after timeouts, for up to an hour. The client allows a response two minutes, and
// models that share a GPU can take far longer to start.
func awaitStart(ctx context.Context, api ModelAPI, m apitype.Model) error {
	ctx, cancel := context.WithTimeout(ctx, time.Hour)
	defer cancel()
	for {
		_, err := sendChat(ctx, api, m, 8 /* prompt */, 4 /* output */, time.Now())
		if !errors.Is(err, context.DeadlineExceeded) || ctx.Err() != nil {
			return err
		}
	}
}

// objectivesOf returns a model's SLOs. The API shows them only to operators, so other callers get the defaults.
func objectivesOf(m apitype.Model) (o serving.Objectives) {
	o.TTFT, o.ITL, _ = cmp.Or(m.Spec, &apitype.ModelSpec{}).Objectives() // The server has checked them.
	return o
}

// sendChat streams one request with the given prompt and output token counts. Its latencies count from due.
func sendChat(ctx context.Context, api ModelAPI, m apitype.Model, prompt, output int, due time.Time) (sample, error) {
	o := objectivesOf(m)
	return streamChat(ctx, api, ModelOptions{Model: m.ID, TTFT: o.TTFT, TPOT: o.ITL, PromptTokens: prompt, OutputTokens: output}, due)
}

// fitContext shortens a request to a model's context, and returns its new prompt and output token counts. A quarter
// of the context is left for the chat template. An unknown context length counts as a million tokens.
func fitContext(m apitype.Model, prompt, output int) (int, int) {
	budget := cmp.Or(m.ContextLength, 1<<20) * 3 / 4
	output = max(min(output, budget/2), 2)
	return max(min(prompt, budget-output), 1), output
}

// calibrateTraffic replaces the traffic's synthetic models with the server's real ones, timing each without other load.
// It also shortens the requests to fit each model's context.
//
// LoRA adapters run in their base model's engines, so the prediction must treat them as one model. For the models A, B
// and an adapter of A, t.Base becomes [0, 1, 0] and the names become "A", "B" and "". If no models share engines,
// t.Base stays nil.
func calibrateTraffic(ctx context.Context, api ModelAPI, t *serving.Traffic, models []apitype.Model) error {
	bases := make([]int, len(models))
	for i, m := range models {
		prompt, output := fitContext(m, 512, 48)
		// A tiny request wakes the model first, so that the timed one does not include the wake.
		_, errWake := sendChat(ctx, api, m, 1, 4, time.Now())
		s, err := sendChat(ctx, api, m, prompt, output, time.Now())
		if err := cmp.Or(errWake, err); err != nil {
			return fmt.Errorf("timing model %s: %w", m.ID, err)
		}

		// A LoRA adapter takes its base model's name. The first entry with that name stands for their shared engines.
		t.Models[i] = serving.MeasuredModel(cmp.Or(m.Base, m.ID), objectivesOf(m), s.ttft, prompt, s.tpot())
		bases[i] = slices.IndexFunc(t.Models, func(x serving.Model) bool { return x.Name == t.Models[i].Name })
		if bases[i] != i {
			t.Models[i].Name = "" // Predict matches engines by name, and must find only the first entry.
			t.Base = bases        // The slice is shared, so later iterations fill in the rest.
		}
	}

	for i := range t.Requests {
		r := &t.Requests[i]
		r.Prompt, r.Output = fitContext(models[r.Model], r.Prompt, r.Output)
	}
	return nil
}

// play warms the server up with the first fifth of the requests, and then measures all of them. An engine's first
// sleep takes many times as long as later ones, and neither the benchmark nor the prediction scores that. Failures
// count in the warm-up too, as in the benchmark.
//
// Each request is sent at its scheduled time. Latencies count from that time even if the client sends late.
func (r *ReplayResult) play(ctx context.Context, t *serving.Traffic, models []apitype.Model, o ReplayOptions) error {
	var wg sync.WaitGroup
	var mu sync.Mutex
	var tally slo.Tally
	var firstError error
	warmUp := len(t.Requests) / 5
	requests := slices.Concat(t.Requests[:warmUp], t.Requests)
	began := time.Now()
	for i, request := range requests {
		if i == warmUp { // The prediction starts with no request in flight.
			wg.Wait()
			began = time.Now()
		}
		due := began.Add(request.At - t.From)
		select {
		case <-time.After(time.Until(due)):
		case <-ctx.Done():
			wg.Wait()
			return ctx.Err()
		}
		wg.Go(func() {
			stream, err := o.Send(ctx, models[request.Model], request.Prompt, request.Output, due)
			mu.Lock()
			defer mu.Unlock()
			if i >= warmUp || err != nil {
				tally.Add(&stream, err == nil)
			}
			firstError = cmp.Or(firstError, err)
		})
		o.Progress(i+1, len(requests))
	}
	wg.Wait()

	r.Measured = tally.Summary()
	if firstError != nil {
		r.Notes = append(r.Notes, "the first failure: "+firstError.Error())
	}
	return ctx.Err()
}

// Page shows the measurement beside the prediction.
func (r *ReplayResult) Page(bool) htmlreport.Page {
	s := htmlreport.Section{Head: append([]string{"", "requests"}, slo.Columns()...), Conclusions: []string{slo.Definition},
		Rows: [][]string{append([]string{"measured", fmt.Sprint(r.Measured.Requests)}, r.Measured.Cells()...)}}
	if p := r.Predicted; p != nil {
		s.AddTextRow(append([]string{"simulated", fmt.Sprint(p.Requests)}, p.Cells()...)...)
	}
	return htmlreport.Page{
		Title: fmt.Sprintf("The benchmark's workload for %d models on %d workers, %s requests/s",
			len(r.Models), r.Workers, formatRate(r.QPS)),
		Sections: []htmlreport.Section{s},
		Notes:    r.Notes,
	}
}
