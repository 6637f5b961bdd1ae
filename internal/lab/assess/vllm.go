package assess

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/lab/stats"
	"github.com/gpupool/gpupool/internal/lab/workload"
)

// Both of vLLM's token histograms count a request when it ends (PrometheusStatLogger.record in v1/metrics/loggers.py).
//
//nolint:gosec // These are names of metrics, not credentials.
const (
	vllmRequestCount = "vllm:request_prompt_tokens_count"
	vllmPromptTokens = "vllm:request_prompt_tokens_sum"
	vllmOutputTokens = "vllm:request_generation_tokens_sum"
)

// scrape is the values of an engine's three counters at one time.
type scrape struct{ at, requests, prompts, outputs float64 }

// VLLMRequests rebuilds the requests of the past week from the token histograms of vLLM, which keeps no log of them.
// It reads the scraped samples themselves, because rates would smooth away the bursts.
func VLLMRequests(ctx context.Context, a Access) (*workload.RequestLog, error) {
	const (
		window       = 4 * time.Hour
		keptRequests = 3_000_000 // This leaves room in the log for another window.
	)
	p, err := a.connect()
	if err != nil {
		return nil, err
	}
	log := &workload.RequestLog{Notes: []string{"Requests are rebuilt from up to 7 days of vLLM's counters: those that ended between two scrapes " +
		"arrive at random in that interval, with their mean lengths. Adapters count as their base model."}}
	previous := map[string]scrape{}
	var windowSizes []int
	for now, ago := time.Now(), 7*24*time.Hour-window; ago >= 0; ago -= window {
		if n := len(log.Requests); n > keptRequests { // Whole windows are dropped, oldest first.
			for len(windowSizes) > 1 && n > keptRequests {
				n, windowSizes = n-windowSizes[0], windowSizes[1:]
			}
			log.Requests = slices.Delete(log.Requests, 0, len(log.Requests)-n)
			log.Notes = append(log.Notes[:1], "The week has too many requests to plan, so its first part is left out.")
		}
		before := len(log.Requests)
		query := fmt.Sprintf(`{__name__=~"%s|%s|%s"}[%s]`, vllmRequestCount, vllmPromptTokens, vllmOutputTokens, window)
		m, err := p.instant(ctx, query, now.Add(-ago), 1<<30)
		if err != nil {
			return nil, err
		}
		if err := addScrapedRequests(log, m, previous); err != nil {
			return nil, err
		}
		windowSizes = append(windowSizes, len(log.Requests)-before)
	}
	if log.Requests == nil {
		return nil, p.withWarnings(fmt.Errorf("the Prometheus at %s shows no rise of %s in the past 7 days: have it scrape vLLM's /metrics",
			p.base.Redacted(), vllmRequestCount))
	}
	log.Notes = append(log.Notes, p.warningNotes()...)
	err = log.Normalize()
	return log, err
}

// addScrapedRequests adds to the log the requests by which the counters in m have risen. previous has each engine's last
// scrape, and is updated for the next window.
func addScrapedRequests(log *workload.RequestLog, m matrix, previous map[string]scrape) error {
	type key struct {
		name, engine string
		at           float64
	}
	values := map[key]float64{}
	for _, series := range m.Result {
		name := series.Metric["__name__"]
		delete(series.Metric, "__name__")
		engine := fmt.Sprint(series.Metric)
		for _, s := range series.Values {
			values[key{name, engine, s.at}] = s.value
		}
	}
	for _, series := range m.Result {
		engine := fmt.Sprint(series.Metric)
		for _, s := range series.Values {
			last, seen := previous[engine]
			if s.at <= last.at { // Another of the engine's three series has covered it.
				continue
			}
			next := scrape{
				at:       s.at,
				requests: values[key{vllmRequestCount, engine, s.at}],
				prompts:  values[key{vllmPromptTokens, engine, s.at}],
				outputs:  values[key{vllmOutputTokens, engine, s.at}],
			}
			previous[engine] = next
			if next.requests < last.requests || next.prompts < last.prompts { // The engine has restarted.
				last = scrape{at: last.at}
			}
			rng := stats.NewRand(uint64(next.prompts), uint64(next.outputs)) // The same samples give the same plan.
			// An engine's first scrape counts requests of unknown times.
			for i, n := 1.0, next.requests-last.requests; seen && i <= n; i++ {
				if err := log.Add(series.Metric["model_name"], workload.LLMRequest{
					At:     time.Duration(1e9 * (last.at + rng.Float64()*(next.at-last.at))),
					Prompt: int((next.prompts - last.prompts) / n),
					Output: int((next.outputs - last.outputs) / n),
				}); err != nil {
					return err
				}
			}
		}
	}
	return nil
}
