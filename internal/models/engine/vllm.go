package engine

import (
	"cmp"
	"context"
	_ "embed" // guard.py
	"errors"
	"math/bits"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/gpupool/gpupool/internal/models/modelfile"
)

//go:embed guard.py
var authMiddlewareSource string

// Options that gpupool both reads and sets. vLLM accepts abbreviated options, so throughout this file a "|" marks the
// shortest accepted prefix: "--gpu-mem|ory-utilization" matches anything from --gpu-mem to --gpu-memory-utilization.
const (
	vllmSleepModeFlag   = "--enable-sleep|-mode"      // --enable-sleep-mode
	vllmMemFractionFlag = "--gpu-mem|ory-utilization" // --gpu-memory-utilization
	vllmKVBytesFlag     = "--kv-cache-mem|ory-bytes"  // --kv-cache-memory-bytes
	vllmSequencesFlag   = "--max-num-s|eqs"           // --max-num-seqs
	servedNameFlag      = "--served|-model-name"      // --served-model-name
)

// vLLM describes vLLM. Sleep and weight reloads use its development-mode endpoints, which its API key does not protect,
// so gpupool installs an authentication middleware (guard.py). While it sleeps, its weights and adapters are in host
// memory and its KV cache is discarded, except for what it has offloaded (see offload.go).
func vLLM() Kind {
	return Kind{
		Name:                 "vllm",
		Program:              "vllm",
		Install:              "python3 -m venv ~/vllm && . ~/vllm/bin/activate && " + installVLLM + " (with Python 3.11 to 3.14)",
		HealthPath:           "/health", // also answers 200 while it sleeps
		CanSetKVSize:         true,
		PreallocatesKV:       true,
		MustFitGPU:           true,
		Python:               true,
		CanSleep:             true,
		SupportsLoRA:         true,
		FP8:                  true,
		SplitsExperts:        true,
		TensorParallelOption: "--tensor-parallel-size",
		ContextOption:        "--max-model-len",
		Isolation:            Isolation{SaltsGeneration: true, SaltsPooling: true, TrustsMediaUUID: true},
		KVSetup:              vllmKVSetup,
		compose:              composeVLLM,
		Layout:               modelfile.Mistral, // vLLM uses Mistral's tokenizer only with weights in this layout (tokenizers/registry.py).
		Inspect:              inspectVLLM,
		Usage:                vllmUsage,
		Sleep:                sleepVLLM,
		// Level 2 also frees the copy of an earlier sleep (_put_to_sleep in device_allocator/cumem.py).
		SleepToDisk: func(ctx context.Context, c *Client, _ Abilities) error {
			return trySleepVLLM(ctx, c, "/sleep?level=2&reset_connector=false&mode=keep")
		},
		WakeWeights: func(ctx context.Context, c *Client, _ Abilities) error {
			return c.post(ctx, "/wake_up?tags=weights", nil, nil)
		},
		Wake: func(ctx context.Context, c *Client, _ Abilities) error {
			return sleepOrWakeVLLM(ctx, c, "/wake_up", false)
		},
		CountRequests: func(ctx context.Context, c *Client) (int, error) {
			return c.sumMetrics(ctx, "vllm:num_requests_running", "vllm:num_requests_waiting")
		},
		LoadAdapter:     adapterAPI("/v1/").load,
		UnloadAdapter:   adapterAPI("/v1/").unload,
		Reload:          reloadVLLM,
		TryLoader:       tryVLLMLoader,
		progressMetrics: []string{"vllm:generation_tokens_total", "vllm:prompt_tokens_total", "vllm:kv_cache_usage_perc"},
		isModule:        func(word string) bool { return strings.HasPrefix(word, "vllm.entrypoints.") },
		entrypoint:      []string{"vllm", "serve"},
		tritonBackend:   "TRITON_ATTN",
		hasOneKeySource: true,
		kernelAdvice:    "; for FlashInfer alone, vllm download-kernels may do",
		hostTablesMiB:   func(t modelfile.Tables) int64 { return t.PLEMiB + t.EngramMiB },
		parseOptions:    vllmOptions,
		prepare:         prepareVLLM,
	}
}

// vllmKVSetup describes how vLLM caches sliding-window layers. Beyond the window, they hold two batches of tokens. The
// default batch size depends on the GPU's memory (EngineArgs.get_batch_defaults).
func vllmKVSetup(o Options, deviceMiB int64) modelfile.KVSetup {
	batch := 8192
	if deviceMiB >= 160<<10 {
		batch = 16384
	} else if deviceMiB > 0 && deviceMiB < 70<<10 {
		batch = 2048
	}
	return modelfile.KVSetup{HybridKVManager: true, InFlightTokens: 2 * cmp.Or(o.BatchTokens, batch)}
}

// composeVLLM builds the "vllm serve" command line for a recipe.
func composeVLLM(c *Command, r Recipe) {
	if r.ContextMayNotFit {
		r.ContextTokens = -1 // the longest that fits
	}
	c.Args = append(c.Args, "serve", r.Path)
	c.addCommon(r, "--max-model|-len")
	if r.Files.Task == modelfile.Rerank && r.Files.Architecture == "Qwen3ForCausalLM" { // Its score is the logit of "yes" against "no".
		c.add("--hf-overrides", `{"architectures":["Qwen3ForSequenceClassification"],"classifier_from_token":["no","yes"],"is_original_qwen3_reranker":true}`)
	}
	p := r.parsers()
	if tools := vllmName(p.tools); tools != "" {
		c.add(autoToolChoice)
		c.addGuess(toolParser, tools)
	}
	c.addGuess(reasoningParser, vllmName(p.reasoning))
}

// prepareVLLM adds the options and variables that gpupool needs to control the engine. c.add leaves an option alone if
// the user has given it. c.addOptional does the same, and also omits an option that this engine has rejected.
func prepareVLLM(c *Command, s Setup) error {
	if IsScript(c.Args) {
		return errors.New("expected vLLM's own command, got a shell script, to which the options that protect it cannot be added: remove the shell")
	}

	// Install the authentication middleware, and enable the development-mode endpoints that it protects.
	c.Files = map[string]string{"gpupool_guard.py": authMiddlewareSource}
	path := c.Dir
	if inherited := c.getenv("PYTHONPATH"); inherited != "" {
		path += string(os.PathListSeparator) + inherited
	}
	c.addEnv("VLLM_API_KEY="+s.Key, "VLLM_SERVER_DEV_MODE=1", "PYTHONPATH="+path)
	c.Args = append(c.Args, "--middleware", "gpupool_guard.Guard")
	c.AuthCheckPath = "/is_sleeping"
	if !c.userFlags.has("--log-error|-stack") { // Development mode turns it on, and it logs the whole body of a malformed request.
		c.addOptional("--no-log-error|-stack")
	}
	c.disableUsageStats()

	c.add("--host", "127.0.0.1") // the default is every address
	c.add("--port", "$PORT")
	if !s.FakeGPU && !s.NoSleep && !c.userFlags.has("--no-enable-sleep|-mode") {
		c.addOptional(vllmSleepModeFlag)
		prepareVLLMSleep(c)
		addCopyOnce(c)
		offloadVLLM(c, freeSharedMemoryMiB())
	}
	c.prepareKernels()
	if c.Kernels.AreReplaced() {
		c.setEnvDefault(vllmSamplerVariable, "0")
	}
	prepareVLLMLoader(c)
	sizeVLLM(c, s)
	limitVLLMSequences(c, s)
	if !s.LoRA.IsZero() {
		enableVLLMAdapters(c, s.LoRA)
	}
	return nil
}

// PinnedMemoryRoundingOption is the option of PyTorch's allocator, since 2.13, that stops it from rounding each pinned
// block up to a power of two. vLLM before 0.35 would otherwise take up to twice its weights in host memory. It is
// listed in Command.Optional, because an older PyTorch refuses to start with it.
const PinnedMemoryRoundingOption = "pinned_max_round_threshold_mb"

// prepareVLLMSleep makes a sleep cheaper, and safe for requests in flight.
func prepareVLLMSleep(c *Command) {
	c.addOptional("--sleep-mode-offload-cudagraph") // The graphs would keep 0.5-0.7 GiB of the GPU.

	// A sleep clears the multimodal cache of both the API server and the engine core, even in mode keep
	// (v1/engine/async_llm.py). A request in transit between the two then refers to an image that the engine no longer
	// has, and fails.
	c.addOptional("--mm-processor-cache-gb", "0")

	// Append PinnedMemoryRoundingOption to the allocator settings that are in effect.
	name := "PYTORCH_CUDA_ALLOC_CONF" // If both are set, PyTorch prefers it to the newer PYTORCH_ALLOC_CONF.
	if c.getenv(name) == "" && c.getenv("PYTORCH_ALLOC_CONF") != "" {
		name = "PYTORCH_ALLOC_CONF"
	}
	if given := c.getenv(name); !strings.Contains(given, PinnedMemoryRoundingOption) &&
		!slices.Contains(c.setup.RejectedOptions, PinnedMemoryRoundingOption) {
		c.addEnv(name + "=" + strings.TrimPrefix(given+","+PinnedMemoryRoundingOption+":1", ","))
		c.Optional = append(c.Optional, PinnedMemoryRoundingOption)
	}
}

// sizeVLLM sets the size of the KV cache if it is known. --gpu-memory-utilization is needed either way: vLLM refuses to
// start unless that fraction of the device is free (0.92 by default), and without a KV size it fills the fraction,
// which since 0.34 is the whole device by default.
func sizeVLLM(c *Command, s Setup) {
	if c.userFlags.has(vllmMemFractionFlag, "--device-memory-utilization") { // a KV size would override the user's fraction
		return
	}
	m := s.Memory
	hasKVSize := c.userFlags.has(vllmKVBytesFlag)
	// From 0.34 on, vLLM measures its own overhead and keeps a margin, unless it is given a size. That beats an estimate,
	// but another engine that allocates meanwhile would distort it.
	c.SizesItself = m.WholeGPU && !hasKVSize && c.isVLLMAtLeast(34)
	if !hasKVSize && m.KVMiB > 0 && !c.SizesItself {
		hasKVSize = c.addOptional(vllmKVBytesFlag, strconv.FormatInt(m.KVMiB<<20, 10))
	}
	switch {
	case s.FakeGPU: // There is no GPU memory to divide.
	case m.TotalMiB > 0 && m.BudgetMiB > 0:
		// The fraction covers the budget, capped at the free memory if that is known, minus the CUDA context.
		c.add(vllmMemFractionFlag, formatShare(min(m.BudgetMiB, cmp.Or(m.FreeMiB, m.BudgetMiB))-cudaContextMiB, m.TotalMiB))
	case hasKVSize:
		c.add(vllmMemFractionFlag, "0.05") // The fraction only has to pass the check at start.
	default:
		c.add(vllmMemFractionFlag, "0.7")
	}
}

// limitVLLMSequences lets a model with recurrent layers start. vLLM needs a cache block for each of --max-num-seqs, which
// is 1,024 by default on large GPUs (config/compilation.py). Powers of two keep compile caches valid across resizes.
func limitVLLMSequences(c *Command, s Setup) {
	blocks := int64(cmp.Or(s.MaxSequences, defaultPythonSlots))
	if m := s.Memory; m.StateKiB > 0 && m.KVMiB > 0 {
		blocks = min(blocks, m.KVMiB<<10/m.StateKiB)
	}
	if s.Memory.StateKiB > 0 || s.MaxSequences > 0 {
		c.addOptional(vllmSequencesFlag, strconv.Itoa(min(1<<bits.Len64(uint64(blocks/2)), defaultPythonSlots)))
	}
}

// RoundRank rounds an adapter's rank up to one that vLLM accepts.
func RoundRank(rank int) int {
	ranks := []int{8, 16, 32, 64, 128, 256, 320, 512}
	i, _ := slices.BinarySearch(ranks, rank)
	return ranks[min(i, len(ranks)-1)]
}

func enableVLLMAdapters(c *Command, lora LoRA) {
	c.addEnv("VLLM_ALLOW_RUNTIME_LORA_UPDATING=1")
	c.add("--enable-lora")
	c.add("--max-loras", strconv.Itoa(max(lora.Slots, 1)))
	c.add("--max-lora-r|ank", strconv.Itoa(RoundRank(cmp.Or(lora.Rank, 16))))
	if c.userFlags.has("-dp", "--data-parallel-size") && !c.userFlags.has("-asc") { // several API servers cannot load adapters
		c.addOptional("--api-server-count", "1")
	}
}

// inspectVLLM finds out what a running vLLM supports, and turns on the copy-once sleep where it does.
//
// Sleeping with requests in flight (mode=keep) is inferred from the version, because vLLM ignores unknown query
// parameters. It came with 0.17, but lost the first token after a wake under async scheduling (vLLM issue 42043), and a
// wake still damaged a LoRA adapter in 0.27 (issue 53888). So it is used only from 0.32, the oldest release that is tested.
func inspectVLLM(ctx context.Context, c *Client, started Command) Abilities {
	var info struct {
		Version string `json:"version"`
	}
	c.getJSON(ctx, "/version", &info) //nolint:errcheck // no version counts as an old one
	_, err := isVLLMAsleep(ctx, c)    // Probe for the development-mode endpoints.
	abilities := Abilities{Version: info.Version, Models: c.models(ctx)}
	abilities.CanSleep = err == nil && !started.userFlags.has("--no-enable-sleep|-mode")
	abilities.CanSleepMidRequest = abilities.CanSleep && versionAtLeast(info.Version, 0, 32)
	if abilities.CanSleep && !started.setup.FakeGPU && !started.setup.NoSleep {
		abilities.CopiesOnce, abilities.StockSleep = enableCopyOnce(ctx, c, started, info.Version)
	}
	o := vllmOptions(started.userFlags, nil)
	// Since 0.36, level 2 discards only what a reload rewrites (_discardable_parameters in v1/worker/gpu_worker.py).
	abilities.CanRestOnDisk = abilities.CanSleep && o.CanRestOnDisk && versionAtLeast(info.Version, 0, 36)
	abilities.CanTryLoader = abilities.CanRestOnDisk && abilities.CopiesOnce && o.Devices == 1
	loaderHasRoom := started.FastLoader.Name == "" || abilities.CanRestOnDisk // It needs the place of the sleeping KV cache.
	abilities.CanReloadWeights = err == nil && versionAtLeast(info.Version, 0, 17) && loaderHasRoom &&
		o.EngineSharingKey != "" && // The user's flags allow a reload.
		!parseFlags(started.engineArgs, vLLM().isProgram).has("--enable-lora")
	return abilities
}

func isVLLMAsleep(ctx context.Context, c *Client) (bool, error) {
	var state struct {
		Asleep *bool `json:"is_sleeping"`
	}
	if err := c.getJSON(ctx, "/is_sleeping", &state); err != nil {
		return false, err
	}
	if state.Asleep == nil {
		return false, errors.New("expected the field is_sleeping in the response to GET /is_sleeping, got none")
	}
	return *state.Asleep, nil
}

// sleepOrWakeVLLM posts a sleep or wake request and polls until it has taken effect, because old versions respond
// early.
func sleepOrWakeVLLM(ctx context.Context, c *Client, path string, wantAsleep bool) error {
	if err := c.post(ctx, path, nil, nil); err != nil {
		return err
	}
	return Poll(ctx, func() (bool, error) {
		isAsleep, err := isVLLMAsleep(ctx, c)
		return isAsleep == wantAsleep, err
	})
}

// reloadVLLM replaces the engine's weights. It then resets the prefix cache and its copy in host memory, which hold
// what the old weights computed.
func reloadVLLM(ctx context.Context, c *Client, weights string) error {
	call := map[string]any{"method": "reload_weights"}
	if weights != "" { // Without a path, vLLM keeps to the hub commit that it resolved at its start (config/model.py).
		call["kwargs"] = map[string]string{"weights_path": weights}
	}
	if err := c.post(ctx, "/collective_rpc", call, nil); err != nil || weights == "" {
		return err
	}
	return Poll(ctx, func() (bool, error) {
		reset := struct {
			Success bool `json:"success"`
		}{Success: true} // old versions respond without a body
		err := c.post(ctx, "/reset_prefix_cache?reset_external=true", nil, &reset)
		return reset.Success, err
	})
}

// withVLLMModel finds a model that follows the options, as in "vllm serve --port 80 MODEL", and makes it positional.
func withVLLMModel(f flags) flags {
	if len(f.positional) > 0 || f.has("--model") {
		return f
	}
	for i, o := range slices.Backward(f.options) {
		valueCount := 1
		if o.matches("--trust-remote-code", "--enforce-eager", "--async-scheduling") || strings.HasPrefix(o.name, "--enable-") ||
			strings.HasPrefix(o.name, "--disable-") || strings.HasPrefix(o.name, "--no-") {
			valueCount = 0 // a boolean switch
		}
		// One word too many is the model, unless the option takes a list.
		if len(o.values) == valueCount+1 && !o.matches(servedNameFlag, "--lora-mod|ules", "--api-key") {
			f.options = slices.Clone(f.options)
			f.positional = o.values[valueCount:]
			f.options[i].values = o.values[:valueCount]
			break
		}
	}
	return f
}

func vllmOptions(f flags, env []string) Options {
	f = withVLLMModel(f)
	o := Options{
		Source:            cmp.Or(f.value("--model"), first(f.positional)),
		Revision:          f.value("--rev|ision"),
		GPUMemoryFraction: parseShare(f.value(vllmMemFractionFlag)),
		KVMiB:             (parseCount(f.value(vllmKVBytesFlag)) + 1<<20 - 1) >> 20, // bytes to MiB, rounded up
		ContextTokens:     int(parseCount(f.value("--max-model|-len"))),
		Devices: f.product([]string{"-tp", "--tensor-p|arallel-size"}, []string{"-pp", "--pipeline|-parallel-size"},
			[]string{"-dp", "--data-parallel-size"}, []string{"-pcp", "--prefill-context-parallel-size"}),
		EstimateUnreliable: f.has("-q", "--quantization", "-sc", "--speculative|-config", "--speculative-model", "--config",
			"--num-gpu-blocks|-override", "--hf-overrides", "--offload-group-size") ||
			f.has("-dcp", "--decode-context-parallel-size", "--kv-transfer-config", "--disable-sliding-window"),
		TensorParallel: f.valueIfAboveOne("-tp", "--tensor-p|arallel-size"),
		DataParallel:   f.valueIfAboveOne("-dp", "--data-parallel-size"),
		AutoContext:    slices.Contains([]string{"auto", "-1"}, f.value("--max-model|-len")),
		BatchTokens:    int(min(parseCount(f.value("--max-num-b|atched-tokens")), 1<<30)),
		FullWindows:    f.has("--disable-hybrid|-kv-cache-manager"),
	}
	o.MaxConcurrency = f.maxConcurrency(defaultPythonSlots, vllmSequencesFlag) * max(o.DataParallel, 1)
	o.CacheBlocks = f.maxConcurrency(0, vllmSequencesFlag)
	o.readPrecision(f)
	o.readVLLMOffload(f)
	if o.Devices == 1 {
		o.FastLoader = FindFastLoader(strings.ToLower(f.value(vllmLoaderFlag)), env)
	}
	for _, module := range f.last("--lora-mod|ules") {
		o.StaticAdapters = append(o.StaticAdapters, parseAdapter(module, "name", "path"))
	}

	// A reload restores no separate draft model, offloaded weights or pooled Engram tables. Other loaders and experts
	// that move between GPUs are not known to be safe, and a configuration file could ask for any of these.
	o.CanRestOnDisk = !strings.Contains(strings.ToLower(o.Source), "gguf") && o.WeightsOffloadMiB == 0 && hasTestedLoader(f, o) &&
		!f.has("-sc", "--speculative|-config", "--spec-m|odel", "--spec-me|thod", "--offload-g|roup-size", "--engram|-config",
			"--enable-eplb", "--config", "--no-enable-sleep|-mode")

	// Models with the same EngineSharingKey can share an engine by reloading weights. A reload keeps the first model's
	// quantization, draft model and adapters, and takes no revision, so commands with such options get no key.
	if o.Source != "" && hasTestedLoader(f, o) &&
		!f.has("-q", "--quantization", "-sc", "--speculative|-config", "--speculative-model", "--config",
			"--rev|ision", "--lora-mod|ules") &&
		!strings.HasSuffix(o.Source, ".gguf") {
		o.EngineSharingKey = vllmEngineSharingKey(f)
	}
	return o
}

// vllmEngineSharingKey writes a command without its source and served name, with its options in order.
func vllmEngineSharingKey(f flags) string {
	options := slices.DeleteFunc(slices.Clone(f.options), func(o flag) bool { return o.matches("--model", servedNameFlag) })
	slices.SortStableFunc(options, func(a, b flag) int { return strings.Compare(a.name, b.name) })
	words := slices.Clone(f.program)
	for _, o := range options {
		words = append(append(words, o.name), o.values...)
	}
	for i, word := range words {
		if word == "" || strings.ContainsAny(word, " \"") {
			words[i] = strconv.Quote(word)
		}
	}
	return strings.Join(words, " ")
}
