package main

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strconv"
)

// This file imitates vLLM's prefix cache on the GPU, and the host cache to which KV offloading copies it. e.prefixes
// and e.hostPrefixes map each cached prompt to the name of the weights that computed it, so "" is a miss. The Python
// files in the comments are the parts of vLLM that each rule comes from.

// cacheStats counts prompt tokens as schedule in v1/core/sched/scheduler.py does: the host cache is
// queried only for what the GPU lacks.
type cacheStats struct{ queries, hits, hostQueries, hostHits int }

// startHostCache sizes the host cache, if the options enable KV offloading. The size is for all ranks together, and is
// allocated at startup (_post_init_kv_transfer_config in config/vllm.py, CPUOffloadingSpec in v1/kv_offload/cpu/spec.py).
func (e *engine) startHostCache() error {
	var config struct {
		Connector string `json:"kv_connector"`
		Role      string `json:"kv_role"`
		Extra     struct {
			Bytes      float64 `json:"cpu_bytes_to_use"`
			PromptOnly bool    `json:"offload_prompt_only"`
		} `json:"kv_connector_extra_config"`
	}
	config.Extra.PromptOnly = true // v1/kv_offload/base.py, OffloadingSpec
	sizeGiB, err := strconv.ParseFloat(e.opts.text("--kv-offloading-size", "0"), 64)
	if err := errors.Join(err, json.Unmarshal([]byte(e.opts.text("--kv-transfer-config", "{}")), &config)); err != nil {
		return err
	}
	if sizeGiB == 0 && config.Connector != "OffloadingConnector" {
		return nil
	}
	e.hostCacheMiB = int64(cmp.Or(sizeGiB*1024, config.Extra.Bytes/mebibyte))
	e.promptOnly = config.Extra.PromptOnly
	switch {
	case config.Connector != "" && config.Role == "": // config/kv_transfer.py, __post_init__
		return errors.New("ValueError: kv_connector is set without kv_role")
	case !e.model.generates(): // distributed/kv_transfer/kv_connector/v1/offloading/config.py
		return errors.New("ValueError: KV offloading found no eligible cache groups")
	case e.env.shmMiB > 0 && e.hostCacheMiB > e.env.shmMiB: // distributed/device_communicators/shm_broadcast.py
		return fmt.Errorf("RuntimeError: Insufficient space in /dev/shm: %d MiB required, %d MiB free", e.hostCacheMiB, e.env.shmMiB)
	}
	return nil
}

// countLookup counts a new request's hits. A prompt is cached whole or not at all. The caller holds e.mu.
func (e *engine) countLookup(s *sequence) {
	e.stats.queries += s.promptTokens
	if e.prefixes[s.prompt] != "" {
		e.stats.hits += s.promptTokens
	} else if e.hostCacheMiB > 0 {
		e.stats.hostQueries += s.promptTokens
		if e.hostPrefixes[s.prompt] != "" {
			e.stats.hostHits += s.promptTokens
		}
	}
}

// offloaded returns how many of a sequence's tokens are in the host cache. The caller holds e.mu.
func (e *engine) offloaded(s *sequence) int {
	switch {
	case e.hostPrefixes[s.prompt] == "":
		return 0
	case e.promptOnly:
		return s.promptTokens
	}
	return s.promptTokens + s.tokens
}

// loadsAsynchronously reports whether a new request takes blocks for its prompt from the host cache while it waits. That
// is always so with recurrent layers (offloading/state.py in 0.36). The caller holds e.mu.
func (e *engine) loadsAsynchronously(s *sequence) bool {
	return e.model.stateBlockBytes(e.opts) > 0 && e.prefixes[s.prompt] == "" && e.hostPrefixes[s.prompt] != ""
}

// fits reports whether the batch has a place for a new request, and the KV cache has blocks. Otherwise it waits (schedule
// in v1/core/sched/scheduler.py, allocate_slots in v1/core/kv_cache_manager.py). The caller holds e.mu.
func (e *engine) fits(s *sequence) bool {
	if e.maxRunning > 0 && e.running-e.waiting >= e.maxRunning {
		return false
	}
	return e.heldTokens == 0 || // A request always fits into an empty cache.
		e.kvTokens == 0 || // An encoder has no KV cache.
		e.heldTokens+s.promptTokens <= e.kvTokens
}

// writeMetrics follows PrometheusStatLogger in v1/metrics/loggers.py.
func (e *engine) writeMetrics(w io.Writer) {
	e.mu.Lock()
	defer e.mu.Unlock()
	waiting := e.waiting // e.running counts all admitted requests, including these.
	held := min(e.heldTokens, e.kvTokens)
	if e.pause == "keep" { // A sleep in mode keep preempts all requests, so they wait and hold no blocks.
		waiting = e.running
		held = 0
	}
	labels := fmt.Sprintf(`{engine="0",model_name=%q}`, e.opts.servedNames()[0])
	fmt.Fprintf(w, "vllm:kv_cache_usage_perc%s %g\n", labels, float64(held)/float64(max(e.kvTokens, 1)))
	for name, value := range map[string]int{
		"num_requests_running": e.running - waiting, "num_requests_waiting": waiting,
		"prefix_cache_queries_total": e.stats.queries, "prefix_cache_hits_total": e.stats.hits,
		"external_prefix_cache_queries_total": e.stats.hostQueries, "external_prefix_cache_hits_total": e.stats.hostHits,
	} {
		fmt.Fprintf(w, "vllm:%s%s %d.0\n", name, labels, value)
	}
}
