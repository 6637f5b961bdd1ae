package engine

import (
	"cmp"
	"context"
	_ "embed" // gpupool_offload.py
	"fmt"
	"regexp"
	"slices"

	"github.com/gpupool/gpupool/internal/fsutil"
)

// A sleep discards vLLM's KV cache on the GPU. Its OffloadingConnector keeps a copy in host memory, from which
// conversations and paused requests continue without a new prefill. The copy is keyed by the same block hashes, so it
// tells adapters and cache salts apart, but not weights: reloadVLLM clears it.
//
// The Python files that comments cite here are in the source of vLLM 0.36.

//go:embed gpupool_offload.py
var offloadSource string

const (
	vllmConnector = "--kv-transfer-config"

	// vllmOffloadConfig takes the size in bytes for all ranks together (v1/kv_offload/cpu/spec.py). It overrides
	// three of vLLM's defaults:
	//   - Generated tokens are kept too, because they are part of the next turn's prompt.
	//   - Loads are synchronous, because an asynchronous one can fail a sleep (see trySleepVLLM). vLLM ignores this for
	//     models with recurrent layers (offloading/state.py).
	//   - Blocks whose asynchronous load fails are recomputed, so that their request does not fail. A synchronous load
	//     that cannot be submitted ends the engine instead (start_kv_transfers in offloading/worker.py).
	vllmOffloadConfig = `{"kv_connector":"OffloadingConnector","kv_role":"kv_both","kv_load_failure_policy":"recompute",` +
		`"kv_connector_module_path":"gpupool_offload",` +
		`"kv_connector_extra_config":{"cpu_bytes_to_use":%[1]d,"offload_prompt_only":false,"sync_load_budget_bytes":%[1]d}}`

	// minOffloadMiB holds about 7,000 tokens of an 8B model. Fewer are recomputed in a fraction of a second.
	minOffloadMiB = 1024
)

// readVLLMOffload sets HostKVMiB and CanOffloadKV from the user's flags. Each data-parallel replica has its own host
// cache. gpupool never adds a host cache under data parallelism, because a sleep could then fail on some replicas and
// succeed on the others.
//
// A "|" in an option's name marks its shortest accepted abbreviation; see flag.matches.
func (o *Options) readVLLMOffload(f flags) {
	o.HostKVMiB = parseCount(f.value("--kv-offloading-s|ize") + "K") // The option is in GiB, and "K" multiplies it by 1024.

	// The size can also be given as cpu_bytes_to_use, either inside a JSON value or as the last part of a dotted
	// option. Searching the text of all options finds both.
	if size := regexp.MustCompile(`cpu.bytes.to.use\W+([\d.e+]+)`).FindStringSubmatch(fmt.Sprint(f.options)); size != nil {
		o.HostKVMiB = cmp.Or(o.HostKVMiB, parseCount(size[1])>>20)
	}
	o.HostKVMiB = min(o.HostKVMiB, 1<<40) * int64(max(o.DataParallel, 1))
	o.CanOffloadKV = o.DataParallel == 0 && // It is 0 for a single replica.
		f.value("--runner") != "pooling" && // A pooling model generates no tokens.
		!f.has("--kv-offloading-s|ize", "--kv-tr|ansfer-config", // The user has set up a connector.
			"--config", // gpupool does not read this file, which could set any of these.
			"--convert", "--no-enable-prefix|-caching", "--no-enable-sleep|-mode")
}

// offloadVLLM gives the engine a host cache on vLLM 0.36 or later. If both the installed and the last reported version
// are known, both must qualify. Offloading with sleep crashed 0.22 (vLLM issue 45268), and 0.35 also loads the state of
// Mamba layers synchronously, which 0.36 avoids because those loads are not ordered
// (distributed/kv_transfer/kv_connector/v1/offloading/state.py).
//
// The cache takes at most half of the free /dev/shm, which NCCL and other engines also use. vLLM unlinks the files
// before it fills them, so an engine that is killed leaks no memory (v1/kv_offload/cpu/shared_offload_region.py).
func offloadVLLM(c *Command, shmFreeMiB int64) {
	c.Files["gpupool_offload.py"] = offloadSource // A script's real command may qualify where its traced one does not.
	mib := min(c.setup.OffloadMiB, shmFreeMiB/2)
	if mib < minOffloadMiB ||
		!vllmOptions(c.userFlags, nil).CanOffloadKV ||
		slices.Contains(c.setup.RejectedOptions, "--enable-sleep-mode") {
		return
	}
	if c.isVLLMAtLeast(36) && c.addOptional(vllmConnector, fmt.Sprintf(vllmOffloadConfig, mib<<20)) {
		c.OffloadMiB = mib
	}
}

func freeSharedMemoryMiB() int64 {
	return int64(fsutil.FreeBytes("/dev/shm")) >> 20 // A host without it has none free.
}

// sleepVLLM puts the engine to sleep. With requests in flight it keeps the host cache, whether gpupool or the user
// configured that. Releases that lack reset_connector ignore it.
func sleepVLLM(ctx context.Context, c *Client, abilities Abilities) error {
	if !abilities.CanSleepMidRequest {
		return trySleepVLLM(ctx, c, "/sleep?level=1")
	}
	return trySleepVLLM(ctx, c, "/sleep?level=1&reset_connector=false&mode=keep")
}

// trySleepVLLM posts a sleep request, and resumes the engine if it refuses.
//
// A request that loads from the host cache asynchronously holds blocks that a sleep cannot free, until it runs. The sleep
// then fails, and leaves the engine paused on its GPU (reset_prefix_cache in v1/core/sched/scheduler.py).
func trySleepVLLM(ctx context.Context, c *Client, path string) error {
	const wantAsleep = true
	err := sleepOrWakeVLLM(ctx, c, path, wantAsleep)
	return c.resumeIfRefused(ctx, err, "Failed to reset KV cache", "/wake_up")
}
