package main

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"
)

// garbage names invalid weights, such as those of an engine that was woken from sleep level 2 and not reloaded.
const garbage = "garbage"

// engine is the state of a mock of vLLM's engine core. It computes nothing: weights are only a name, which appears in
// every generated token. The Python files in the comments are the parts of vLLM that each rule comes from.
type engine struct {
	env  settings
	opts *options

	// Set at start.
	model       *model
	maxModelLen int64
	ranks       []*rank
	size        footprint
	maxRunning  int    // --max-num-seqs
	kvTokens    int    // capacity of the KV cache
	extension   string // the module of --worker-extension-cls

	hostCacheMiB int64 // host memory for KV offloading; 0 if that is off
	promptOnly   bool  // only prompts are offloaded, and not generated tokens

	// control serialises sleeping, waking and loading, as the core's single loop does. It guards heldMiB.
	control sync.Mutex
	heldMiB int64  // GPU memory allocated on each device
	source  string // of the last reload
	lazyMiB int64  // activations that the first long prompt will allocate
	pinned  bool   // it has a host copy of its weights

	resident [][]byte // see showResident
	realCopy []byte   // see keepRealCopy
	entries  sync.Map // by ledger, its open *os.File

	mu        sync.Mutex
	changed   *sync.Cond
	weights   string            // name of the loaded weights, or garbage
	pause     string            // mode of the current sleep: "abort", "wait" or "keep"; "" while awake
	unmapped  []string          // GPU memory that a sleep has released: "weights", "kv_cache" or both
	aborts    int               // number of sleeps in mode abort; a request ends when this changes
	sleeps    int               // number of completed cycles of sleeping and waking
	running   int               // number of admitted requests
	computing bool              // other engines currently see this one as busy on its GPUs
	adapters  map[string]string // path by name
	prefixes  map[string]string // the prefix cache: for each prompt, the weights that computed it

	hostPrefixes map[string]string // the copy of the prefix cache in host memory
	waiting      int               // number of admitted requests that wait for KV blocks
	heldTokens   int               // tokens that requests hold in the KV cache
	stats        cacheStats
	loading      int // waiting requests that hold blocks for a load from the host cache

	copiesOnce    bool // gpupool's extension is on
	copyIsCurrent bool // the weights have not been loaded since they were copied to the host
}

func (e *engine) record(kind, detail string) {
	e.mu.Lock()
	weights := e.weights
	e.mu.Unlock()
	e.env.record(event{Kind: kind, Model: weights, Detail: detail})
}

// update changes the state and lets waiting requests look at it.
func (e *engine) update(change func()) {
	e.mu.Lock()
	defer e.mu.Unlock()
	change()
	e.noteComputing()
	e.changed.Broadcast()
}

func (e *engine) start() (err error) {
	e.changed = sync.NewCond(&e.mu)
	e.adapters = map[string]string{}
	e.prefixes = map[string]string{}
	if e.model, err = readModel(e.opts.model, e.env.hub); err != nil {
		return err
	}
	if name := e.opts.text("--worker-extension-cls", ""); name != "" { // v1/worker/worker_base.py, init_worker
		if e.extension, err = importModule(name); err != nil {
			return err
		}
	}
	e.weights = e.model.name
	e.maxModelLen = cmp.Or(e.model.Positions, 2048)
	if e.opts.maxModelLen > e.maxModelLen && !envEnabled("VLLM_ALLOW_LONG_MAX_MODEL_LEN") { // config/model.py, _get_and_verify_max_len
		return fmt.Errorf("ValueError: User-specified max_model_len (%d) is greater than the derived max_model_len (%d)", e.opts.maxModelLen, e.maxModelLen)
	}
	if e.opts.maxModelLen > 0 {
		e.maxModelLen = e.opts.maxModelLen
	}
	if e.ranks, err = startRanks(e.opts.ranks, e.die); err != nil {
		return err
	}
	for _, r := range e.ranks {
		e.record("rank", fmt.Sprint(r.pid))
	}
	e.hostPrefixes = map[string]string{}
	if err := e.startHostCache(); err != nil {
		return err
	}
	e.reserveHostMemory(processMiB)
	if err := e.allocateAtStart(); err != nil {
		return err
	}
	for _, module := range e.opts.values["--lora-modules"] {
		name, path, _ := strings.Cut(module, "=")
		if err := e.loadAdapter(name, path); err != nil {
			return err
		}
	}
	return nil
}

// sleep pauses the engine (sleep and pause_scheduler in v1/engine/core.py). Level 0 does no more, level 1 also releases
// GPU memory, and level 2 also discards the weights. mode says whether to abort the running requests, wait for them or
// keep them for after the sleep. resetConnector clears the host cache together with the prefix cache.
func (e *engine) sleep(level int, mode string, resetConnector bool) error {
	e.control.Lock()
	defer e.control.Unlock()
	if os.Getenv("STANDIN_WAKE_FAULT") == "sleep" {
		return errors.New("CUDA error: an illegal memory access was encountered")
	}
	var running int
	var refused bool
	var tags []string // the memory that this call releases
	e.update(func() {
		e.pause = mode
		running = e.running
		if mode == "abort" {
			e.aborts++
		}
		for mode == "wait" && e.running > 0 {
			e.changed.Wait()
		}
		if refused = mode == "keep" && e.loading > 0; refused {
			return
		}
		if level > 0 && !slices.Contains(e.unmapped, "weights") {
			tags = slices.DeleteFunc([]string{"weights", "kv_cache"}, func(tag string) bool { return slices.Contains(e.unmapped, tag) })
			e.unmapped = append(e.unmapped, tags...)
			if e.copiesOnce && e.copyIsCurrent && os.Getenv("STANDIN_WAKE_FAULT") == "stale" {
				e.weights = garbage
			}
			e.copyIsCurrent = level == 1
			clear(e.prefixes)
			if resetConnector {
				clear(e.hostPrefixes)
			}
		}
	})
	if refused { // It stays paused (reset_prefix_cache in v1/core/sched/scheduler.py).
		e.record("refusal", fmt.Sprintf("running=%d", running))
		return errors.New("Failed to reset KV cache even when all the running requests are preempted and moved to the waiting queue") //nolint:staticcheck // vLLM's wording
	}
	if level < 2 {
		e.transfer(true /* toHost */) // Wait as long as copying the weights would take.
		e.keepRealCopy(level == 1 || e.realCopy != nil)
	} else if tags != nil { // An earlier copy is freed (_put_to_sleep in device_allocator/cumem.py of 0.36).
		e.pinned = false
		e.keepRealCopy(false)
		e.reserveHostMemory(processMiB)
	}
	for _, tag := range tags {
		if err := e.allocate(-e.releasable(tag)); err != nil { // A negative amount frees memory.
			return err
		}
	}
	if envEnabled("STANDIN_LIGHT_LOAD") { // A sleep empties PyTorch's cache (device_allocator/cumem.py), and only full batches refill it.
		e.size.activations = 0
	}
	e.record("sleep", fmt.Sprintf("level=%d mode=%s running=%d", level, mode, running))
	// The weights are lost only if this call has freed their memory, which needs --enable-sleep-mode.
	if level == 2 && tags != nil && e.releasable("weights") > 0 {
		e.update(func() { e.weights = garbage })
	}
	return nil
}

// wake allocates the released memory that tags names, or all of it if tags is nil. The engine resumes once it has all
// its memory back. After a failure the process stays asleep, and keeps what it has allocated so far (wake_up in
// v1/engine/core.py and v1/executor/abstract.py).
func (e *engine) wake(tags []string) error {
	e.control.Lock()
	defer e.control.Unlock()
	for _, tag := range slices.Clone(e.unmapped) {
		if tags != nil && !slices.Contains(tags, tag) {
			continue
		}
		if err := e.remap(tag); err != nil {
			e.record("oom", err.Error())
			return err
		}
		e.update(func() { e.unmapped = slices.DeleteFunc(e.unmapped, func(t string) bool { return t == tag }) })
	}
	if e.pinned || e.env.shared == "" {
		e.transfer(false /* toHost */)
	}
	switch os.Getenv("STANDIN_WAKE_FAULT") {
	case "garbage":
		e.update(func() { e.weights = garbage })
	case "exit":
		e.die(errors.New("STANDIN_WAKE_FAULT"))
	}
	if len(e.unmapped) == 0 {
		e.record("wake", "")
		e.update(func() {
			e.pause = ""
			e.sleeps++
		})
	}
	return nil
}

func (e *engine) sleeping() bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.pause != ""
}

// touchWeights simulates a write to the weights' GPU memory. It crashes the engine if a sleep has released that memory,
// because vLLM does not check.
func (e *engine) touchWeights() {
	if slices.Contains(e.unmapped, "weights") && e.releasable("weights") > 0 {
		e.die(errors.New("torch.AcceleratorError: CUDA error: an illegal memory access was encountered"))
	}
}

// reload follows reload_weights in model_executor/model_loader/reload/inplace.py. It leaves the served
// names, the adapters and the prefix cache as they are, and running requests go on with the new weights.
func (e *engine) reload(modelName string) error {
	e.control.Lock()
	defer e.control.Unlock()
	e.source = cmp.Or(modelName, e.source, e.opts.model) // A path replaces the model's for later reloads too.
	next, err := readModel(e.source, e.env.hub)
	if err != nil {
		return err
	}
	e.touchWeights()
	sameShape := next.Layers == e.model.Layers && next.Hidden == e.model.Hidden &&
		next.Intermediate == e.model.Intermediate && next.KVHeads == e.model.KVHeads
	if !sameShape {
		e.update(func() { e.weights = garbage })
		return errors.New("AssertionError: the shape of a weight differs from that of its parameter")
	}
	time.Sleep(e.env.switchTime)
	e.readFromDisk()
	e.loadRealWeights(next)
	if os.Getenv("STANDIN_WAKE_FAULT") == "reload" {
		next.name = garbage
	}
	e.update(func() { e.weights, e.copyIsCurrent = next.name, false })
	e.record("reload", "")
	return nil
}

var errNoAdapter = errors.New("No adapter found") //nolint:staticcheck // vLLM's wording

// loadAdapter follows _load_adapter in lora/worker_manager.py and validate_legal in lora/peft_helper.py.
func (e *engine) loadAdapter(name, path string) error {
	e.control.Lock()
	defer e.control.Unlock()
	if !e.opts.enabled("--enable-lora") {
		return errors.New("LoRA is not enabled")
	}
	var config struct {
		Rank int64 `json:"r"`
	}
	if readJSON(filepath.Join(path, "adapter_config.json"), &config) != nil {
		return fmt.Errorf("Loading lora %s failed: %w for %s", name, errNoAdapter, path) //nolint:staticcheck // vLLM's wording
	}
	if config.Rank > e.opts.maxLoRARank {
		return fmt.Errorf("LoRA rank %d is greater than max_lora_rank %d", config.Rank, e.opts.maxLoRARank)
	}
	if !exists(filepath.Join(path, "adapter_model.safetensors")) {
		return fmt.Errorf("%s doesn't contain tensors", path)
	}
	e.touchWeights()
	e.update(func() { e.adapters[name] = path })
	e.record("load-adapter", name)
	return nil
}
