package engine

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
)

// Usage is the load of an engine, over all its data-parallel replicas.
type Usage struct {
	KV      float64 // share of the KV cache that running requests hold, from 0 to 1; cached prefixes count as free
	Waiting int

	// Prompt tokens since the engine started, and those that it found in its cache, on the GPU or in host memory.
	PrefixQueries, PrefixHits int64
}

// metrics is one scrape, in Prometheus' text format.
type metrics string

// scrape fails unless the engine has one of the required metrics.
func (c *Client) scrape(ctx context.Context, required ...string) (metrics, error) {
	b, err := c.Get(ctx, "/metrics")
	if err == nil && len(metrics(b).series(required...)) == 0 {
		err = fmt.Errorf("the engine's metrics lack %s", strings.Join(required, " and "))
	}
	return metrics(b), err
}

// series returns the values of metrics under all their labels. It leaves out what cannot be a count, such as NaN.
func (m metrics) series(names ...string) (values []float64) {
	for line := range strings.Lines(string(m)) {
		name, rest, _ := strings.Cut(line, " ")
		name, _, labelled := strings.Cut(name, "{")
		if !slices.Contains(names, name) {
			continue
		}
		if labelled { // labels may contain spaces
			rest = line[strings.LastIndexByte(line, '}')+1:]
		}
		if value, err := strconv.ParseFloat(first(strings.Fields(rest)), 64); err == nil && value >= 0 && value < 1e15 {
			values = append(values, value)
		}
	}
	return values
}

func (m metrics) sum(names ...string) (total float64) {
	for _, value := range m.series(names...) {
		total += value
	}
	return total
}

// meanFraction averages a gauge in the range 0 to 1 over the data-parallel replicas.
func (m metrics) meanFraction(names ...string) float64 {
	return min(m.sum(names...)/float64(max(len(m.series(names...)), 1)), 1)
}

// Progress returns a number that changes as the engine processes tokens, and false if the engine exports none. It looks
// for the metrics of every known kind, because a custom command may start any of them. Some counters move only when a
// request ends, so KV cache gauges are included.
func (c *Client) Progress(ctx context.Context) (float64, bool) {
	var names []string
	for _, k := range kinds() {
		names = append(names, k.progressMetrics...)
	}
	m, err := c.scrape(ctx, names...)
	return m.sum(names...), err == nil
}

func (c *Client) sumMetrics(ctx context.Context, names ...string) (int, error) {
	m, err := c.scrape(ctx, names...)
	return int(m.sum(names...)), err
}

// vllmUsage reads the load of a vLLM engine. Older releases name the metrics gpu_*, and some export both names.
//
// The "external" prefix cache is in host memory. vLLM queries it only for the tokens that missed on the GPU
// (v1/core/sched/scheduler.py). So its hits are added, but not its queries, which would count those tokens twice.
func vllmUsage(ctx context.Context, c *Client) (Usage, error) {
	gauges := []string{"vllm:kv_cache_usage_perc", "vllm:gpu_cache_usage_perc"}
	m, err := c.scrape(ctx, gauges...)
	return Usage{
		KV:            m.meanFraction(gauges...),
		Waiting:       int(m.sum("vllm:num_requests_waiting")),
		PrefixQueries: int64(cmp.Or(m.sum("vllm:prefix_cache_queries_total"), m.sum("vllm:gpu_prefix_cache_queries_total"))),
		PrefixHits: int64(cmp.Or(m.sum("vllm:prefix_cache_hits_total", "vllm:external_prefix_cache_hits_total"),
			m.sum("vllm:gpu_prefix_cache_hits_total"))),
	}, err
}

// sglangUsage can lag by half a minute after the engine falls idle, because its gauges do.
func sglangUsage(ctx context.Context, c *Client) (Usage, error) {
	m, err := c.scrape(ctx, "sglang:token_usage")
	return Usage{
		KV:            m.meanFraction("sglang:token_usage"),
		Waiting:       int(m.sum("sglang:num_queue_reqs")),
		PrefixQueries: int64(m.sum("sglang:prompt_tokens_total")),
		PrefixHits:    int64(m.sum("sglang:cached_tokens_total")),
	}, err
}
