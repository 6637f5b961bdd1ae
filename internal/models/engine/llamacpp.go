package engine

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/gpupool/gpupool/internal/lazyregexp"
	"github.com/gpupool/gpupool/internal/models/modelfile"
	"github.com/gpupool/gpupool/internal/site/program"
)

// llamaCPP describes llama.cpp's llama-server. Its API key protects every endpoint except health and the model list.
func llamaCPP() Kind {
	return Kind{
		Name:                 "llama.cpp",
		Program:              "llama-server",
		Install:              "conda install -c conda-forge llama.cpp",
		HealthPath:           "/health",
		CanSetKVSize:         true,
		PreallocatesKV:       true,
		SupportsLoRA:         true,
		LoRAFixedAtStart:     true,
		GGUF:                 true,
		SharedContext:        true,
		QuickStart:           true,
		TensorParallelOption: "--gpus",
		ContextOption:        "--ctx-size",
		SplitsLayers:         true,
		Dialect:              Dialect{OwnedBy: "llamacpp", UnnumberedEvents: true, RerankV1Only: true, StreamsTimings: true},
		Isolation:            Isolation{NoRAMCache: "LLAMA_ARG_CACHE_RAM=0"},
		// With sliding-window attention, llama.cpp caches one window per slot, plus one batch of tokens.
		KVSetup: func(Options, int64) modelfile.KVSetup { return modelfile.KVSetup{InFlightTokens: 4096} },
		compose: composeLlamaCPP,
		SlotsEnv: func(n int) []string { // 256 is LLAMA_MAX_SEQ.
			return []string{"LLAMA_ARG_N_PARALLEL=" + strconv.Itoa(min(n, 256)), "LLAMA_ARG_KV_UNIFIED=1"}
		},
		embeddingEnv: llamaEmbeddingEnv,
		Configure: func(ctx context.Context, c *Client, started Command) error {
			if started.setup.LoRA.IsZero() {
				return nil
			}
			// The server applies every adapter by default, even with --lora-init-without-apply. This sets their scales
			// to 0.
			return c.post(ctx, "/lora-adapters", []struct{}{}, nil)
		},
		Inspect: func(ctx context.Context, c *Client, _ Command) Abilities {
			var props struct {
				Build string `json:"build_info"`
			}
			c.getJSON(ctx, "/props", &props) //nolint:errcheck // the version is only shown
			return Abilities{Version: props.Build}
		},
		LoadAdapter:     findLlamaAdapter,
		adapterPaths:    []string{"/v1/chat/completions", "/v1/completions", "/v1/responses"},
		progressMetrics: []string{"llamacpp:n_decode_total"},
		entrypoint:      []string{"llama-server"},
		parseOptions:    llamaOptions,
		prepare:         prepareLlamaCPP,
		setTarget:       setLlamaCPPTarget,
	}
}

// composeLlamaCPP generates the command for a model that was added without one. It sets no tool-call or reasoning
// parser, because llama.cpp finds those formats in the chat template itself.
//
// A "|" in an option's name marks its shortest accepted abbreviation; see flag.matches.
func composeLlamaCPP(c *Command, r Recipe) {
	task := r.Files.Task
	c.add("-m", r.Path)
	c.add("--port", "$PORT")
	switch task {
	case modelfile.Generate:
		c.add("--jinja")
	case modelfile.Rerank:
		c.add("--rerank|ing")
	default:
		c.add("--embedding|s")
	}
	if task == modelfile.Embed || task == modelfile.Rerank { // An input must fit in one batch, whose buffers grow with its size.
		batch := strconv.Itoa(min(max(r.Files.ContextTokens, 512), 8192))
		c.add("--batch-size", batch)
		c.add("--ubatch-size", batch)
	}
	if !c.userFlags.has("-mm", "--no-mmproj") {
		c.addGuess("--mmproj", r.Files.Projector)
	}
}

// llamaEmbeddingEnv puts llama-server into its embedding mode. /v1/embeddings also needs a pooling type, which a GGUF that
// does not declare itself an embedder lacks. Such a model is a decoder, in which only the last token has seen the whole input.
func llamaEmbeddingEnv(f flags, env []string, files modelfile.Info) []string {
	isSet := func(name string) bool { return program.Getenv(env, "LLAMA_ARG_"+name) != "" }
	isPreset := slices.ContainsFunc(f.options, func(x flag) bool { return strings.HasPrefix(x.name, "--embd-") && len(x.values) == 0 })
	if f.has("--embedding|s", "--rerank|ing") || isPreset || isSet("EMBEDDINGS") || isSet("RERANKING") {
		return nil
	}
	added := []string{"LLAMA_ARG_EMBEDDINGS=1"}
	if files.Path != "" && files.Task == modelfile.Generate && !f.has("--pooling") && !isSet("POOLING") {
		added = append(added, LastTokenPooling)
	}
	return added
}

// PoolingAdvice is for an encoder. gpupool does not guess its pooling type, since a wrong one gives poor vectors and no error.
const PoolingAdvice = "its GGUF names no pooling type, without which llama.cpp serves no /v1/embeddings: " +
	"add the flag --pooling mean or --pooling cls to its command, as its model card says"

// LacksPooling reports whether neither an encoder's file nor its command has a pooling type.
func (k Kind) LacksPooling(command, env []string, files modelfile.Info) bool {
	args, env := k.Unwrap(command, env)
	isChosen := parseFlags(args, k.isProgram).has("--pooling", "--rerank|ing") || program.Getenv(env, "LLAMA_ARG_POOLING") != ""
	return k.embeddingEnv != nil && files.LacksPooling && !IsScript(args) && !isChosen
}

// LastTokenPooling is the entry of EmbeddingEnv that is a guess.
const LastTokenPooling = "LLAMA_ARG_POOLING=last" //nolint:gosec // It is no credential.

// prepareLlamaCPP adds the API key, port, memory limits and LoRA adapters to a command.
// It prefers environment variables to flags: they pass through a shell, old versions ignore unknown ones,
// and the user's flags override them.
func prepareLlamaCPP(c *Command, s Setup) error {
	c.addEnv("LLAMA_API_KEY="+s.Key, "LLAMA_ARG_ENDPOINT_METRICS=1")
	if !c.userFlags.has("--port") { // llama.cpp logs a warning if it gets both the flag and the variable.
		c.setEnvDefault("LLAMA_ARG_PORT", c.getenv("PORT"))
	}
	renumberLlamaDevices(c)
	askForLayers(c)
	c.SizesItself = s.Memory.KVMiB > 0 && s.Memory.KVTokens == 0
	if m := s.Memory; m.KVTokens > 0 {
		c.setEnvDefault("LLAMA_ARG_CTX_SIZE", strconv.Itoa(m.KVTokens))
		c.setEnvDefault("LLAMA_ARG_KV_UNIFIED", "1") // Otherwise -np would divide the cache among the slots.
	} else if margin := m.FreeMiB - m.SliceMiB; m.SliceMiB > 0 && margin > defaultFitMarginMiB {
		// llama.cpp's --fit fills the GPU except for a margin. The rest of this GPU belongs to other tasks.
		c.setEnvDefault("LLAMA_ARG_FIT_TARGET", strconv.FormatInt(margin, 10))
	}
	if s.LoRA.IsZero() || IsScript(c.Args) { // Flags cannot be appended to sh -c.
		return nil
	}
	c.setEnvDefault("LLAMA_ARG_CACHE_RAM", "0") // the host prompt cache would reuse a prompt across adapters
	loaded := llamaOptions(c.userFlags, nil).StaticAdapters
	for _, a := range s.LoRA.All {
		samePath := func(b Adapter) bool { return a.Path == b.Path }
		if !slices.ContainsFunc(loaded, samePath) &&
			!slices.Contains(s.RejectedOptions, a.Path) && // An earlier start must not have failed on it.
			!strings.Contains(a.Path, ",") { // --lora would split the path at a comma.
			c.Args = append(c.Args, "--lora", a.Path)
			c.Optional = append(c.Optional, a.Path)
			loaded = append(loaded, a)
		}
	}
	c.addOptional("--lora-init-without-apply")
	return nil
}

// findLlamaAdapter looks up the number that llama.cpp gave an adapter when it started.
func findLlamaAdapter(ctx context.Context, c *Client, a LoadedAdapter) (string, error) {
	var loaded []struct {
		ID   int    `json:"id"`
		Path string `json:"path"`
	}
	if err := c.getJSON(ctx, "/lora-adapters", &loaded); err != nil {
		return "", err
	}
	for _, l := range loaded {
		if l.Path == a.Path {
			return strconv.Itoa(l.ID), nil
		}
	}
	return "", fmt.Errorf("llama.cpp did not load %s when it started: expected a GGUF adapter for this base model, with no comma in its path", a.Path)
}

// llamaVariables pairs the suffixes of LLAMA_ARG_ with their options.
func llamaVariables() [][2]string {
	return [][2]string{
		{"MODEL", "-m"}, {"HF_REPO", "-hf"}, {"MODEL_URL", "-mu"}, {"CTX_SIZE", "-c"}, {"N_GPU_LAYERS", "-ngl"},
		{"CACHE_TYPE_K", "-ctk"}, {"CACHE_TYPE_V", "-ctv"}, {"CPU_MOE", "-cmoe"}, {"N_CPU_MOE", "-ncmoe"},
		{"OVERRIDE_TENSOR", "-ot"}, {"MMPROJ", "-mm"}, {"SPEC_DRAFT_MODEL", "-md"}, {"MODEL_DRAFT", "-md"},
		{"SPEC_DRAFT_HF_REPO", "-hfd"}, {"DEVICE", "-dev"}, {"N_PARALLEL", "-np"}, {"SWA_FULL", "--swa-full"}, {"KV_UNIFIED", "-kvu"},
		{"TENSOR_SPLIT", "-ts"}, {"SPLIT_MODE", "-sm"}, {"MAIN_GPU", "-mg"}, {"FIT", "-fit"}, {"FIT_TARGET", "-fitt"},
		{"N_CPU_FFN", "-ncffn"}, {"LAZY_MODE", "-lzm"}, {"KV_UNIFIED_PER_SLOT", "--kv-unified-per-slot"},
		{"N_PREDICT", "-n"},
	}
}

// withLlamaEnv adds the options that llama.cpp reads from its environment. Those on the command line win.
func withLlamaEnv(f flags, env []string) flags {
	var options []flag
	for _, v := range llamaVariables() {
		if value := program.Getenv(env, "LLAMA_ARG_"+v[0]); value != "" {
			options = append(options, flag{v[1], []string{value}})
		}
	}
	f.options = append(options, f.options...)
	return f
}

// defaultFitMarginMiB is the default of --fit-target.
const defaultFitMarginMiB = 1024

// allExpertsOnCPU matches the usual ways to write --cpu-moe as an override, such as ".ffn_.*_exps.=CPU".
var allExpertsOnCPU = lazyregexp.New(`^[\\.*]*(ffn_\.\*)?_?exps[\\.*]*=CPU$`)

// llamaOptions reads the settings that decide llama-server's memory use from its flags and environment.
func llamaOptions(f flags, env []string) Options {
	f = withLlamaEnv(f, env)
	layers := f.value("-ngl", "--gpu-layers", "--n-gpu-layers")
	gpuLayers, err := strconv.Atoi(layers)
	partlyOnCPU := err == nil && gpuLayers >= 0 && gpuLayers < 99 // by convention, 99 means all layers
	if f.value("-dev", "--device") == "none" {
		gpuLayers, partlyOnCPU = 0, true
	}
	ffnOnCPU := parseCount(f.value("-ncffn", "--n-cpu-ffn")) > 0
	readsLazily := f.value("-lzm", "--lazy-mode") == "on" // The default, auto, applies only to rare tensors above 4 GiB.
	o := Options{
		Source:          cmp.Or(f.value("-m", "--model"), f.value("-hf", "-hfr", "--hf-repo"), f.value("-mu", "--model-url")),
		KVTokens:        int(parseCount(f.value("-c", "--ctx-size"))),
		MaxConcurrency:  f.maxConcurrency(defaultLlamaSlots, "-np", "--parallel"),
		FullWindows:     f.has("--swa-full"),
		CPUExpertLayers: int(min(parseCount(f.value("-ncmoe", "--n-cpu-moe")), 1<<10)),
		SlotTokens:      int(min(parseCount(f.value("--kv-unified-per-slot")), 1<<30)),
		EstimateUnreliable: partlyOnCPU || ffnOnCPU || readsLazily ||
			f.has("-cmoe", "--cpu-moe", "-ncmoe", "--n-cpu-moe", "-ot", "--override-tensor", "-nkvo", "--no-kv-offload", "-mm", "--mmproj",
				"-md", "--model-draft", "--spec-draft-model", "-hfd", "-hfrd", "--hf-repo-draft", "--spec-draft-hf"),
	}
	o.GPUs, o.FullContext = llamaSelection(f), f.value("-c", "--ctx-size") == "0"
	o.MovesTensors = slices.ContainsFunc(f.options, func(x flag) bool { return x.namesDevices() && strings.Contains(first(x.values), "=CPU") })
	o.MovesTensors = o.MovesTensors || ffnOnCPU
	// --fit leaves the layers alone once the user has placed any.
	placed := len(o.GPUs.Shares) > 1 || o.CPUExpertLayers > 0 || ffnOnCPU || f.has("-ot", "--override-tensor", "-cmoe", "--cpu-moe")
	if !placed && slices.Contains([]string{"", "auto", "-1"}, layers) && !slices.Contains([]string{"off", "false", "0"}, f.value("-fit", "--fit")) {
		o.FitMarginMiB = cmp.Or(min(parseCount(first(splitList(f.value("-fitt", "--fit-target")))), 1<<20), defaultFitMarginMiB)
	}
	o.SetsSlots = f.has("-np", "--parallel") && !f.has("-kvu", "--kv-unified")
	o.SplitContext = o.KVTokens > 0 && o.SetsSlots
	o.MaxTokens = int(min(parseCount(f.value("-n", "--predict", "--n-predict")), 1<<30))
	o.BatchTokens = int(min(parseCount(f.value("-ub", "--ubatch-size")), 1<<30))
	if partlyOnCPU {
		o.GPULayers = &gpuLayers
	}
	if f.has("-cmoe", "--cpu-moe") || allExpertsOnCPU().MatchString(f.value("-ot", "--override-tensor")) {
		o.CPUExpertLayers = 1 << 10 // all layers
	}
	o.KVBits = llamaKVBits(f)
	o.StaticAdapters = llamaAdapters(f)
	return o
}

// llamaKVBits returns the mean size of a key and a value, or 0 if neither has a listed type. Any other type counts as 16 bits.
func llamaKVBits(f flags) float64 {
	bitsByType := map[string]float64{"f32": 32, "q8_0": 8.5, "q5_1": 6, "q5_0": 5.5, "q4_1": 5, "q4_0": 4.5, "iq4_nl": 4.5}
	if keys, values := bitsByType[f.value("-ctk", "--cache-type-k")], bitsByType[f.value("-ctv", "--cache-type-v")]; keys+values > 0 {
		return (cmp.Or(keys, 16) + cmp.Or(values, 16)) / 2
	}
	return 0
}

// llamaAdapters lists the LoRA adapters that the flags load, each named after its file.
func llamaAdapters(f flags) (adapters []Adapter) {
	for _, option := range f.options {
		if !option.matches("--lora", "--lora-scaled") {
			continue
		}
		for path := range strings.SplitSeq(first(option.values), ",") {
			if i := strings.LastIndexByte(path, ':'); i >= 0 && option.matches("--lora-scaled") {
				path = path[:i] // PATH:SCALE
			}
			adapters = append(adapters, Adapter{
				Name: strings.TrimSuffix(filepath.Base(path), filepath.Ext(path)),
				Path: path,
			})
		}
	}
	return adapters
}

// setLlamaCPPTarget selects the adapter for a request. It always sends a non-empty "lora" list, in which omitted
// adapters have scale 0. Otherwise llama.cpp would apply its default adapters and reuse a prompt cached under another
// adapter.
func setLlamaCPPTarget(fields map[string]json.RawMessage, _ string, adapter *LoadedAdapter) {
	if adapter == nil {
		fields["lora"] = json.RawMessage(`[{"id":0,"scale":0}]`)
		return
	}
	id, err := strconv.ParseUint(adapter.ID, 10, 31)
	if err != nil { // Force an error: llama.cpp would ignore an unknown ID, but rejects a non-list.
		fields["lora"] = jsonString("not loaded")
		return
	}
	fields["lora"] = json.RawMessage(`[{"id":` + strconv.FormatUint(id, 10) + `,"scale":1}]`)
}
