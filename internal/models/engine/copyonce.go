package engine

import (
	"cmp"
	"context"
	_ "embed" // copyonce.py
	"slices"
	"strings"
)

// vLLM copies all its weights to the host at every sleep. The extension in copyonce.py skips those that are there
// already. Wrong weights would be far worse than a slow sleep, so this file confines it to options that have been
// tested, and the extension checks every wake.

var (
	//go:embed copyonce.py
	copyOnceSource string
	//go:embed gpupool_hostcopy.py
	hostCopySource string
	//go:embed gpupool_packing.py
	packingSource string
)

const (
	copyOnceModule = "gpupool_copyonce"
	vllmExtension  = "--worker-extension-cls"
)

// allowsCopyOnce reports whether an option has run in make test-cuda, or has no bearing on what is done to the weights.
func (f flag) allowsCopyOnce() bool {
	if f.matches(attentionFlag) { // gpupool itself adds this one where a toolkit is missing.
		return strings.EqualFold(first(f.values), "TRITON_ATTN")
	}
	return f.matches("-tp", "--tensor-p|arallel-size", "-q", "--quantization", "--dtype", "--runner", "--enforce-eager",
		"--enable-lora", "--max-loras", "--max-lora-r|ank", vllmSleepModeFlag, "--sleep-mode-offload-cudagraph",
		// These select files.
		"--model", "--rev|ision", "--download-dir", "--hf-token", "--tokenizer", "--tokenizer-mode", "--lora-mod|ules", vllmLoaderFlag,
		// These size the batches and the KV cache.
		"--max-model|-len", "--max-num-b|atched-tokens", vllmSequencesFlag, vllmMemFractionFlag, vllmKVBytesFlag,
		"--enable-prefix-caching", "--no-enable-prefix-caching", "--enable-chunked-prefill",
		"--max-cudagraph-capture-size", "--cudagraph-capture-sizes",
		// These concern the API server.
		"--host", "--port", "--api-key", servedNameFlag, toolParser, reasoningParser, autoToolChoice, "--chat-template",
		"--default-chat-template-kwargs", "--generation-config", "--override-generation-config", "--disable-log-stats",
		"--enable-log-requests", "--uvicorn-log-level", "--disable-uvicorn-access-log", "--enable-prompt-tokens-details")
}

// copyOnceObstacle says why a vLLM must keep its stock sleep, or returns "". An unknown version is no obstacle yet.
func copyOnceObstacle(f flags, version string) string {
	if version != "" && !versionAtLeast(version, 0, 36) {
		return "the faster one needs vLLM 0.36 or later"
	}
	if !hasTestedLoader(f, vllmOptions(f, nil)) {
		return "its command has --load-format " + f.value(vllmLoaderFlag)
	}
	if i := slices.IndexFunc(f.options, func(o flag) bool { return !o.allowsCopyOnce() }); i >= 0 {
		return "its command has " + f.options[i].name
	}
	return ""
}

// addCopyOnce ships the extension, which does nothing until enableCopyOnce calls it.
func addCopyOnce(c *Command) {
	if !c.setup.CopyOnce {
		return
	}
	c.Files[copyOnceModule+".py"] = copyOnceSource // A script's real command may qualify where its traced one does not.
	c.Files["gpupool_hostcopy.py"], c.Files["gpupool_packing.py"] = hostCopySource, packingSource
	if copyOnceObstacle(c.userFlags, c.installed) == "" {
		c.addOptional(vllmExtension, copyOnceModule+".Extension")
	}
}

// enableCopyOnce turns the extension on in a ready engine. Each rank decides for itself, so both results may be set.
func enableCopyOnce(ctx context.Context, c *Client, started Command, version string) (on bool, whyNot string) {
	if why := copyOnceObstacle(started.userFlags, cmp.Or(version, "unknown")); why != "" || !slices.Contains(started.Optional, vllmExtension) {
		return false, cmp.Or(why, "it was started without gpupool's extension")
	}
	var response struct{ Results []string }
	if err := c.post(ctx, "/collective_rpc", map[string]string{"method": "gpupool_copy_once"}, &response); err != nil {
		return false, "its internals differ: " + err.Error()
	}
	on = slices.Contains(response.Results, "on")
	whyNot = first(slices.DeleteFunc(response.Results, func(result string) bool { return result == "on" }))
	if !on {
		whyNot = cmp.Or(whyNot, "its internals differ: the extension gave no answer")
	}
	return on, whyNot
}

// StockSleepReason returns why the extension has turned itself off, if a line of the engine's output says so.
func StockSleepReason(line string) string {
	_, why, _ := strings.Cut(line, "gpupool: using the stock sleep, because ")
	return why
}
