package main

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"os"
	"strconv"
	"strings"
	"time"
)

const (
	mebibyte    = 1 << 20
	blockTokens = 16 // config/cache.py, DEFAULT_BLOCK_SIZE
)

// This file imitates how vLLM allocates GPU memory at startup, releases it for sleep and takes it back on waking. The
// Python files and functions in the comments are the parts of vLLM that each rule comes from.

// footprint is an engine's memory on each device, in MiB.
type footprint struct {
	context, graphs int64 // the CUDA context and CUDA graphs, which by default stay allocated during sleep
	weights, kv     int64
	activations     int64
}

// overheads makes up the sizes that cannot be computed from vLLM's source. It derives them from a checksum of the
// model's configuration, so that they are repeatable and differ between models. The context and the graphs add up to
// 1-2 GiB, which is what llm-d's fast-model-actuation reports for a sleeping engine.
func (e *engine) overheads() footprint {
	seed := e.model.checksum
	f := footprint{
		context:     520,
		graphs:      504 + seed%1024,
		activations: 600 + (seed>>10)%800 + e.env.extraMiB,
	}
	if e.opts.enabled("--enforce-eager") {
		f.graphs = 0
	}
	return f
}

// outOfMemory is a failure for lack of free GPU memory.
type outOfMemory string

func (m outOfMemory) Error() string { return string(m) }

func failureKind(err error) string {
	if _, is := errors.AsType[outOfMemory](err); is {
		return "oom"
	}
	if errors.Is(err, errRankDied) {
		return "killed"
	}
	return "failed"
}

// gib formats MiB as format_gib in utils/mem_utils.py formats bytes.
func gib(mib float64) string {
	text := strconv.FormatFloat(math.Round(mib/1024*100)/100, 'f', -1, 64)
	if !strings.Contains(text, ".") {
		text += ".0"
	}
	return text
}

// allocate takes mib more on every device, or releases it if mib is negative. The error is PyTorch's.
func (e *engine) allocate(mib int64) error {
	for i, r := range e.ranks {
		fits, err := r.resize(e.heldMiB + mib)
		if err != nil {
			e.die(errors.Join(errRankDied, err))
		}
		if !fits {
			return outOfMemory(fmt.Sprintf("torch.OutOfMemoryError: CUDA out of memory. Tried to allocate %s GiB. GPU %d has a total capacity of %s GiB of which %s GiB is free.",
				gib(float64(mib)), i, gib(float64(r.totalMiB)), gib(float64(r.freeMiB))))
		}
	}
	e.heldMiB += mib
	return nil
}

// freeMiB is the free memory of the fullest device after the last allocation.
func (e *engine) freeMiB() int64 {
	free := int64(math.MaxInt64)
	for _, r := range e.ranks {
		free = min(free, r.freeMiB)
	}
	return free
}

// extensible reports whether the engine uses vLLM's extensible KV cache, which takes the memory that is free instead
// of requiring a fixed share of the GPU. It is the default from 0.34 on, unless the size of the cache is given
// (_resolve_extensible_kv_cache in config/vllm.py).
func (e *engine) extensible() bool {
	return e.env.extensibleRelease() && e.opts.kvBytes == 0 && e.opts.text("--enable-extensible-kv-cache", "true") == "true"
}

// requestMemory returns the MiB that --gpu-memory-utilization allows on each device. Without the extensible cache, it
// fails unless that much is free (request_memory in v1/worker/utils.py). The check applies even if
// --kv-cache-memory-bytes is given, because init_device in v1/worker/gpu_worker.py always calls it.
func (e *engine) requestMemory() (int64, error) {
	share := cmp.Or(e.opts.utilization, 0.92)
	if e.extensible() {
		share = cmp.Or(e.opts.utilization, 1)
	}
	total := float64(e.ranks[0].totalMiB)
	if free := float64(e.freeMiB()); free < total*share && !e.extensible() {
		return 0, outOfMemory(fmt.Sprintf("ValueError: Free memory on device cuda:0 (%s/%s GiB) on startup is less than desired GPU memory utilization (%v, %s GiB).",
			gib(free), gib(total), share, gib(total*share)))
	}
	return int64(total * share), nil
}

// allocateAtStart goes through the steps of v1/worker/gpu_worker.py: init_device, load_model,
// determine_available_memory, and the allocation of the cache.
func (e *engine) allocateAtStart() error {
	if e.opts.enabled("--enable-extensible-kv-cache") && e.opts.kvBytes != 0 {
		return errors.New("ValueError: enable_extensible_kv_cache: kv_cache_memory_bytes overrides it")
	}
	e.size = e.overheads()
	e.size.weights = (e.model.weightsBytes + e.model.loraBytes(e.opts)) / e.opts.ranks / mebibyte
	if os.Getenv("STANDIN_WAKE_FAULT") == "load" && e.opts.enabled("--enable-sleep-mode") { // vLLM issues 48680 and 34877
		return errors.New("RuntimeError: CUDA Error: invalid argument at /workspace/csrc/cumem_allocator.cpp:119")
	}
	if err := e.allocate(e.size.context); err != nil {
		return outOfMemory("torch.AcceleratorError: CUDA error: out of memory")
	}
	initialFree := e.freeMiB()
	requested, err := e.requestMemory()
	if err != nil {
		return err
	}
	if err := e.allocate(e.size.weights); err != nil {
		return err
	}
	e.record("loading", "")
	e.loadRealWeights(e.model)
	e.waitForLoad()
	if err := e.allocate(e.size.activations + e.size.graphs); err != nil {
		return err
	}
	if !e.model.generates() { // An encoder has no KV cache.
		return nil
	}
	available, err := e.availableKVBytes(initialFree, requested)
	if err != nil {
		return err
	}
	if err := e.sizeKVCache(available); err != nil {
		return err
	}
	if e.extensible() && e.env.version == "0.36.0" {
		e.lazyMiB, e.size.activations = e.size.activations, 0
	}
	return e.allocate(e.size.kv - e.lazyMiB)
}

// growFor allocates the activations of a long prompt. An engine that sizes itself empties PyTorch's cache before it
// measures (v1/worker/extensible_kv_cache.py), so that memory looks free until then. TestEngineContract checks this.
func (e *engine) growFor(promptTokens int) {
	const longPrompt = 2048
	if promptTokens < longPrompt || !e.extensible() {
		return
	}
	e.control.Lock()
	defer e.control.Unlock()
	if e.lazyMiB == 0 || e.sleeping() {
		return
	}
	if err := e.allocate(e.lazyMiB); err != nil {
		e.die(err)
	}
	e.size.activations, e.lazyMiB = e.lazyMiB, 0
}

// waitForLoad simulates the time to load the weights. It counts ticks instead of reading the clock, so that loading
// makes no progress while the process is stopped.
func (e *engine) waitForLoad() {
	const tick = 10 * time.Millisecond
	for left := e.env.startTime; left > 0; left -= tick {
		time.Sleep(tick)
		if left%time.Second < tick { // Print progress once a second, like model_executor/model_loader/weight_utils.py.
			fmt.Fprintf(os.Stderr, "Loading safetensors checkpoint shards: %d%% Completed\n", 100-100*left/e.env.startTime)
		}
	}
	for exists(e.env.stall) { // Loading hangs for as long as this file exists.
		time.Sleep(10 * tick) // A stalled engine uses next to no CPU.
	}
}

// availableKVBytes follows determine_available_memory, and measure_kv_cache_bytes in
// v1/worker/extensible_kv_cache.py. Both take the engine's own use from the device's free memory, so
// other processes that allocate or release meanwhile distort it.
func (e *engine) availableKVBytes(initialFree, requested int64) (int64, error) {
	if e.opts.kvBytes > 0 {
		return e.opts.kvBytes, nil
	}
	free := e.freeMiB()
	if free > initialFree {
		return 0, fmt.Errorf("AssertionError: Error in memory profiling. Initial free memory %s GiB, current free memory %s GiB", gib(float64(initialFree)), gib(float64(free)))
	}
	used := initialFree - free
	available := requested - used
	if e.extensible() {
		margin := max(1024, e.size.activations*3/4)
		available = min(available, free-margin)
	}
	return available * mebibyte, nil
}

// sizeKVCache follows _check_enough_kv_cache_memory and _auto_fit_max_model_len in v1/core/kv_cache_planning.py.
func (e *engine) sizeKVCache(available int64) error {
	if available <= 0 {
		return outOfMemory("ValueError: No available memory for the cache blocks.")
	}
	blockBytes := blockTokens * e.model.kvBytesPerToken(e.opts)
	blocks := available / blockBytes
	if e.opts.maxModelLen == -1 { // --max-model-len=auto shortens the context to fit the cache.
		e.maxModelLen = max(1, min(e.maxModelLen, blocks*blockTokens))
	}
	blocksPerRequest := (e.maxModelLen + blockTokens - 1) / blockTokens
	if needed := blocksPerRequest * blockBytes; needed > available {
		return fmt.Errorf("ValueError: To serve at least one request with the model's max seq len (%d), (%s GiB KV cache is needed, "+
			"which is larger than the available KV cache memory (%s GiB). Based on the available memory, the estimated maximum model length is %d",
			e.maxModelLen, gib(float64(needed)/mebibyte), gib(float64(available)/mebibyte), blocks*blockTokens)
	}
	e.kvTokens = int(blocks * blockTokens)
	e.size.kv = blocks * blockBytes / mebibyte
	return e.checkStateBlocks(available)
}

// checkStateBlocks follows config/compilation.py (line 1686 in 0.36): CUDA graphs need a cache block for each sequence
// of a hybrid model. The default number of sequences is that of get_batch_defaults in engine/arg_utils.py.
func (e *engine) checkStateBlocks(available int64) error {
	fallback := "256"
	if e.ranks[0].totalMiB >= 70<<10 {
		fallback = "1024"
	}
	sequences, err := parseSize(e.opts.text("--max-num-seqs", fallback))
	e.maxRunning = int(sequences)
	if block := e.model.stateBlockBytes(e.opts); block > 0 && sequences > available/block && !e.opts.enabled("--enforce-eager") {
		return fmt.Errorf("ValueError: max_num_seqs (%d) exceeds available Mamba cache blocks (%d). "+
			"Please lower max_num_seqs to at most %[2]d or increase gpu_memory_utilization", sequences, available/block)
	}
	return err
}

// releasable returns the MiB that a sleep frees for one of vLLM's memory tags, "weights" or "kv_cache". Memory can be
// freed only with --enable-sleep-mode (gpu_worker.py, _maybe_get_memory_pool_context), except for the extensible
// cache. Activations are counted with the cache, because the first request after waking allocates them again.
func (e *engine) releasable(tag string) int64 {
	pooled := e.opts.enabled("--enable-sleep-mode")
	switch {
	case tag == "kv_cache" && (pooled || e.extensible()):
		return e.size.kv + e.size.activations
	case tag == "weights" && pooled && e.opts.enabled("--sleep-mode-offload-cudagraph"):
		return e.size.weights + e.size.graphs
	case tag == "weights" && pooled:
		return e.size.weights
	}
	return 0
}

// remap commits again exactly what a sleep released, whatever is free now (device_allocator/cumem.py,
// wake_up; extensible_kv_cache.py, recommit). The errors are those of utils/vmm_driver.py and of the
// allocator's C++ extension.
func (e *engine) remap(tag string) error {
	switch {
	case e.allocate(e.releasable(tag)) == nil:
		return nil
	case tag == "kv_cache" && e.extensible():
		return outOfMemory("GPU driver error 2: out of memory")
	}
	return outOfMemory("CUDA Error: out of memory at /workspace/csrc/cumem_allocator.cpp:139")
}
