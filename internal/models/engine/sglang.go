package engine

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/gpupool/gpupool/internal/models/modelfile"
)

// Options that gpupool both reads and sets. SGLang accepts abbreviated options, so throughout this file a "|" marks the
// shortest accepted prefix: "--max-total|-tokens" matches anything from --max-total to --max-total-tokens.
const (
	sglangMemFractionFlag = "--mem-f|raction-static" // --mem-fraction-static
	sglangMaxTokensFlag   = "--max-total|-tokens"    //nolint:gosec // not a credential
)

// sgLang describes SGLang. Its API key protects every endpoint except health and metrics.
func sgLang() Kind {
	return Kind{
		Name:                 "sglang",
		Program:              "sglang",
		Install:              "python3 -m venv ~/sglang && . ~/sglang/bin/activate && pip install sglang",
		HealthPath:           "/health",      // generates a token, and takes at least a second
		PingPath:             "/server_info", // asks the scheduler, and waits for no token
		CanSetKVSize:         true,
		PreallocatesKV:       true,
		MustFitGPU:           true,
		Python:               true,
		CanSleep:             true,
		SupportsLoRA:         true,
		FP8:                  true,
		TensorParallelOption: "--tp",
		ContextOption:        "--context-length",
		// It aborts every request whose ID begins with that of a cancelled one (AbortReq in srt/managers/io_struct.py).
		// /v1/responses takes the ID from request_id. Embeddings use its radix cache, and have no salt
		// (handle_embedding_request in srt/managers/scheduler.py).
		Isolation: Isolation{SaltsGeneration: true, IDFields: []string{"rid", "request_id"}, NoPrefixCache: "--disable-radix-cache"},
		// By default its sliding-window KV pool holds 80 % as many tokens as the full-attention pool, so count it as
		// full.
		KVSetup:         func(Options, int64) modelfile.KVSetup { return modelfile.KVSetup{FullWindows: true} },
		compose:         composeSGLang,
		Inspect:         inspectSGLang,
		Sleep:           sleepSGLang,
		Wake:            wakeSGLang,
		CountRequests:   countSGLangRequests,
		Usage:           sglangUsage,
		LoadAdapter:     adapterAPI("/").load,
		UnloadAdapter:   adapterAPI("/").unload,
		adapterPaths:    []string{"/v1/chat/completions", "/v1/completions", "/v1/embeddings", "/v1/score", "/v1/messages"},
		progressMetrics: []string{"sglang:generation_tokens_total", "sglang:num_used_tokens"},
		isModule:        func(word string) bool { return word == "sglang.launch_server" },
		entrypoint:      []string{"sglang", "serve"},
		tritonBackend:   "triton",
		hasOneKeySource: true,
		hostTablesMiB:   func(t modelfile.Tables) int64 { return t.PLEMiB }, // srt/arg_groups/model_overrides/qwen4_exp.py
		parseOptions:    sglangOptions,
		prepare:         prepareSGLang,
		setTarget:       setSGLangTarget,
	}
}

func composeSGLang(c *Command, r Recipe) {
	c.Args = append(c.Args, "serve", "--model-path", r.Path)
	c.addCommon(r, "--context-l|ength")
	if r.Files.Task == modelfile.Embed || strings.HasSuffix(r.Files.Architecture, "Classification") {
		c.add("--is-embedding")
	}
	p := r.parsers()
	c.addGuess(toolParser, sglangName(p.tools))
	c.addGuess(reasoningParser, sglangName(p.reasoning))
}

// prepareSGLang passes the key in a file, because every user of the host can read a command line.
func prepareSGLang(c *Command, s Setup) error {
	if IsScript(c.Args) || c.userFlags.has("--config") {
		return errors.New("SGLang takes only one --config, and gpupool passes its key in that: " +
			"give its own command with options, without a shell or --config")
	}
	keys := `"api-key":` + string(jsonString(s.Key))
	// From 1.0 on, SGLang needs an admin key to sleep or load adapters. Omit it if an earlier start rejected the option.
	if !slices.Contains(c.setup.RejectedOptions, "--admin-api-key") {
		keys += `,"admin-api-key":` + string(jsonString(s.Key))
		c.Optional = append(c.Optional, "--admin-api-key")
	}
	c.Files = map[string]string{"key.yaml": "{" + keys + "}"}
	c.Args = append(c.Args, "--config", filepath.Join(c.Dir, "key.yaml"))
	c.AuthCheckPath = "/model_info"

	c.add("--port", "$PORT")
	c.add("--enable-metrics")
	if !mediaRules(c.userFlags).Files { // The gateway refuses files too, but some models' processors have fields of their own.
		c.addOptional("--no-allow-local-media-files")
	}
	// SGLang refuses GPUs whose free memory differs by a tenth, as it does beside a one-GPU model (model_runner.py).
	c.setEnvDefault("SGLANG_ENABLE_TP_MEMORY_INBALANCE_CHECK", "0") //nolint:misspell // SGLang spells it so.
	if !s.FakeGPU && !s.NoSleep {
		for _, name := range []string{"PYTORCH_CUDA_ALLOC_CONF", "PYTORCH_ALLOC_CONF"} { // torch_memory_saver refuses this setting.
			if before, after, found := strings.Cut(c.getenv(name), "expandable_segments:True"); found {
				c.addEnv(name + "=" + before + "expandable_segments:False" + after)
			}
		}
		c.addOptional("--enable-memory-saver")
		c.addOptional("--enable-weights-cpu-backup") // without it SGLang wakes with garbage for weights

		// Otherwise torch_memory_saver frees its pinned copy at each wake (csrc/core.cpp), and a wake on an H100 takes
		// 4.85 s instead of 0.62 s (its pull request 86).
		c.setEnvDefault("TMS_RETAIN_CPU_BACKUP", "1")
	}

	c.prepareKernels()
	if c.Kernels.AreReplaced() { // Its default sampler is FlashInfer's too (srt/arg_groups/overrides.py).
		c.add("--sampling-b|ackend", "pytorch")
	}
	sizeSGLang(c, s)
	if !s.LoRA.IsZero() {
		c.add("--enable-lora")
		c.add("--max-lora-r|ank", strconv.Itoa(cmp.Or(s.LoRA.Rank, 16)))
		c.add("--lora-target|-modules", "all")
		if !c.userFlags.has("--max-device-loras") {
			c.addOptional("--max-loras-per|-batch", strconv.Itoa(max(s.LoRA.Slots, 1)+1)) // the base model takes a slot
		}
	}
	return nil
}

// sglangRuntimeMiB is left beside the weights and the KV cache, for activations and CUDA graphs.
const sglangRuntimeMiB = 2048

// sizeSGLang limits the KV cache by tokens where it can, and then sets --mem-fraction-static high enough not to matter.
// Otherwise it derives the fraction from the budget. SGLang applies the fraction to the memory that is free at start,
// not to the whole device.
func sizeSGLang(c *Command, s Setup) {
	if c.userFlags.has(sglangMemFractionFlag) {
		return
	}
	m := s.Memory
	hasTokenLimit := c.userFlags.has(sglangMaxTokensFlag)
	if !hasTokenLimit && m.KVTokens > 0 {
		hasTokenLimit = c.addOptional(sglangMaxTokensFlag, strconv.Itoa(m.KVTokens))
	}
	switch {
	case s.FakeGPU: // There is no GPU memory to divide.
	case hasTokenLimit && m.StateKiB == 0: // Recurrent states take nearly half of the fraction, whatever the token limit.
		c.add(sglangMemFractionFlag, "0.95")
	case m.BudgetMiB > 0 && m.FreeMiB > cudaContextMiB:
		// Divide the memory for weights and KV cache by the memory that is free once the CUDA context exists. A budget
		// of 20,000 MiB with 80,000 MiB free gives (20,000 - 640 - 2,048) / (80,000 - 640) = 0.218.
		c.add(sglangMemFractionFlag, formatShare(min(m.BudgetMiB, m.FreeMiB)-cudaContextMiB-sglangRuntimeMiB, m.FreeMiB-cudaContextMiB))
	default:
		c.add(sglangMemFractionFlag, "0.7")
	}
}

// inspectSGLang reports the engine's abilities. Versions from 1.0 on are assumed to be able to sleep in the middle of
// requests: SGLang moves the running requests back to its queue ("retracts" them), and then releases its GPU memory.
func inspectSGLang(ctx context.Context, c *Client, started Command) Abilities {
	var info struct {
		Version string `json:"version"`
	}
	if c.getJSON(ctx, "/server_info", &info) != nil {
		c.getJSON(ctx, "/get_server_info", &info) //nolint:errcheck // no version counts as an old one
	}
	f := parseFlags(started.engineArgs, sgLang().isProgram)
	abilities := Abilities{Version: info.Version, Models: c.models(ctx)}
	abilities.CanSleep = f.has("--enable-memory-saver") && f.has("--enable-weights-cpu-backup")
	abilities.CanSleepMidRequest = abilities.CanSleep && versionAtLeast(info.Version, 1, 0)
	return abilities
}

// sleepSGLang resumes the engine if it refuses to release its memory. It does so while a request waits for its grammar to
// compile, and a paused engine never takes requests off that queue (is_fully_idle in srt/managers/scheduler.py).
func sleepSGLang(ctx context.Context, c *Client, abilities Abilities) error {
	if !abilities.CanSleepMidRequest {
		return c.post(ctx, "/release_memory_occupation", struct{}{}, nil)
	}
	if err := c.post(ctx, "/pause_generation", map[string]string{"mode": "retract"}, nil); err != nil {
		return err
	}
	err := c.post(ctx, "/release_memory_occupation", struct{}{}, nil)
	return c.resumeIfRefused(ctx, err, "requests are still running or queued", "/continue_generation")
}

func wakeSGLang(ctx context.Context, c *Client, abilities Abilities) error {
	if err := c.post(ctx, "/resume_memory_occupation", struct{}{}, nil); err != nil {
		return err
	}
	if abilities.CanSleepMidRequest {
		return c.post(ctx, "/continue_generation", struct{}{}, nil)
	}
	return Poll(ctx, func() (bool, error) { // old versions respond before they are awake
		_, err := c.Get(ctx, "/health_generate")
		return err == nil, nil
	})
}

// countSGLangRequests prefers the load endpoints: the metrics lag by up to half a minute.
func countSGLangRequests(ctx context.Context, c *Client) (int, error) {
	type rank struct {
		Running int `json:"num_running_reqs"`
		Waiting int `json:"num_waiting_reqs"`
		All     int `json:"num_reqs"` // of /get_load, which has no running count
	}
	var current struct {
		Loads []rank `json:"loads"`
	}
	var legacy []rank
	if c.getJSON(ctx, "/v1/loads", &current) != nil && c.getJSON(ctx, "/get_load", &legacy) != nil {
		return c.sumMetrics(ctx, "sglang:num_running_reqs", "sglang:num_queue_reqs")
	}
	n := 0
	for _, r := range slices.Concat(current.Loads, legacy) {
		n += max(r.All, r.Running+r.Waiting)
	}
	return n, nil
}

func sglangOptions(f flags, _ []string) Options {
	dataParallel := []string{"--dp|-size", "--data-parallel-size"}
	if f.has("--enable-dp-attention") { // the replicas are then among the tensor-parallel ranks
		dataParallel = nil
	}
	o := Options{
		Source:            cmp.Or(f.value("--model|-path"), first(f.positional)),
		Revision:          f.value("--rev|ision"),
		GPUMemoryFraction: parseShare(f.value(sglangMemFractionFlag)),
		KVTokens:          int(parseSICount(f.value(sglangMaxTokensFlag))),
		ContextTokens:     int(parseSICount(f.value("--context-l|ength"))),
		Devices: f.product([]string{"--tp|-size", "--tensor-p|arallel-size"},
			[]string{"--pp-s|ize", "--pp", "--pipeline|-parallel-size"}, dataParallel),
		EstimateUnreliable: f.has("--quantization", "--torchao-config", "--speculative-algo|rithm",
			"--speculative-draft-model|-path", "--config", "--json-model-override-args") ||
			f.has("--enable-dp-attention"),
		TensorParallel: f.valueIfAboveOne("--tp|-size", "--tensor-p|arallel-size"),
		DataParallel:   f.valueIfAboveOne(dataParallel...),
	}
	o.MaxConcurrency = f.maxConcurrency(defaultPythonSlots, "--max-running|-requests") * max(o.DataParallel, 1)
	o.readPrecision(f)
	for _, path := range f.last("--lora-path|s") {
		o.StaticAdapters = append(o.StaticAdapters, parseAdapter(path, "lora_name", "lora_path"))
	}
	return o
}

// setSGLangTarget names the adapter both ways: old versions read only lora_path, and some APIs only the model.
func setSGLangTarget(fields map[string]json.RawMessage, servedName string, adapter *LoadedAdapter) {
	if adapter != nil {
		id := cmp.Or(adapter.ID, adapter.Name)
		fields["model"], fields["lora_path"] = jsonString(servedName+":"+id), jsonString(id)
	}
}
