package models

import (
	"errors"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/models/modelfile/modelfiletest"
	"github.com/gpupool/gpupool/test/harness"
)

// These tests run the vLLM stand-in without a server. The other tests of models mean nothing unless it
// punishes what the real vLLM punishes.

// standIn is a stand-in that a test has started itself, by default on the first GPU.
type standIn struct {
	openAIClient
	host *gpuHost
	path string // of the model, and its name in requests
	cmd  *exec.Cmd
}

// startStandIn waits until the engine is ready. If it fails to start, failure is the reason.
func (h *gpuHost) startStandIn(path string, options ...string) (e *standIn, failure string) {
	cmd := exec.Command(h.vllm, append([]string{"serve", path, "--host", "127.0.0.1", "--port", "0", "--enable-sleep-mode"}, options...)...)
	cmd.Env = slices.Concat(h.env, []string{
		"CUDA_VISIBLE_DEVICES=" + harness.ProbeGPUs(h.t, h.env)[0].UUID, "VLLM_API_KEY=key", "VLLM_SERVER_DEV_MODE=1", "VLLM_ALLOW_RUNTIME_LORA_UPDATING=1",
	}, h.standInEnv)
	harness.Must(h.t, cmd.Start())
	e = &standIn{openAIClient: openAIClient{key: "key"}, host: h, path: path, cmd: cmd}
	h.t.Cleanup(e.kill)
	h.waitFor("the stand-in is ready or has failed", func() bool {
		for _, event := range h.events("", "") {
			if event.PID == cmd.Process.Pid && event.Kind == "ready" {
				e.url = "http://" + event.Detail
			} else if event.PID == cmd.Process.Pid && (event.Kind == "oom" || event.Kind == "failed") {
				failure = event.Detail
			}
		}
		return e.url != "" || failure != ""
	})
	return e, failure
}

func (h *gpuHost) mustStartStandIn(path string, options ...string) *standIn {
	h.t.Helper()
	e, failure := h.startStandIn(path, options...)
	if failure != "" {
		h.t.Fatal(failure)
	}
	return e
}

func (e *standIn) kill() {
	e.cmd.Process.Kill() //nolint:errcheck // it may have exited
	e.cmd.Wait()         //nolint:errcheck // killed
}

func (e *standIn) post(path string, request any) {
	e.host.t.Helper()
	harness.Must(e.host.t, e.call(e.host.ctx, http.MethodPost, path, request, nil))
}

func wantStatus(t *testing.T, err error, status int, text string) {
	t.Helper()
	if got, ok := errors.AsType[statusError](err); !ok || got.status != status || !strings.Contains(got.body, text) {
		t.Errorf("got %v, want status %d with %q", err, status, text)
	}
}

func TestStandInRefusesToStart(t *testing.T) {
	t.Parallel()
	for _, c := range []struct{ name, version, options, want string }{
		{"default share is not free", vllmFixedShare, "", "is less than desired GPU memory utilization (0.92, 72.84 GiB)"},
		{"share is checked despite a cache size", vllmTakesAll, "--kv-cache-memory-bytes 8G", "is less than desired GPU memory utilization (0.92,"},
		{"cache is below the context", vllmTakesAll, "--kv-cache-memory-bytes=1G --gpu_memory_utilization 0.1", "(32768), (1.75 GiB KV cache is needed"},
		{"cache does not fit", vllmFixedShare, "--kv-cache-memory-bytes 60G --gpu-memory-utilization 0.1", "CUDA out of memory. Tried to allocate 60.0 GiB"},
		{"share is below the weights", vllmTakesAll, "--gpu-memory-utilization 0.1", "No available memory for the cache blocks"},
		{"too few GPUs", vllmTakesAll, "-tp 2", "World size (2)"},
		{"option of a later release", vllmFixedShare, "--no-enable-extensible-kv-cache", "unrecognized arguments"},
		{"middleware is missing", vllmTakesAll, "--middleware gpupool_guard.Guard", "No module named"},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			h := newGPUHost(t, 1, c.version)
			path := h.writeModel("qwen", modelfiletest.Qwen7B())
			h.mustStartStandIn(path, "--gpu-memory-utilization", "0.3")
			if _, failure := h.startStandIn(path, strings.Fields(c.options)...); !strings.Contains(failure, c.want) {
				t.Errorf("got %q, want %q", failure, c.want)
			}
		})
	}
}

func TestStandInWakesOnlyIntoFreeMemory(t *testing.T) {
	t.Parallel()
	h := newGPUHost(t, 1, vllmTakesAll)
	first := h.mustStartStandIn(h.writeModel("first", modelfiletest.Qwen7B()))
	if held := h.heldMiB(); held < 78<<10 {
		t.Errorf("left alone it holds %d MiB, want nearly all of the GPU", held)
	}
	first.post("/sleep", nil)
	if held := h.heldMiB(); held < 1024 || held > 2048 {
		t.Errorf("asleep it holds %d MiB, want 1-2 GiB", held)
	}
	wantStatus(t, first.chat(h.ctx, first.path, "first"), http.StatusServiceUnavailable, "paused")

	second := h.mustStartStandIn(h.writeModel("second", modelfiletest.Qwen7B()))
	wantStatus(t, first.call(h.ctx, http.MethodPost, "/wake_up", nil, nil), http.StatusInternalServerError, "out of memory")
	second.kill()
	h.waitFor("the killed engine's memory is free", func() bool { return len(h.allocations()) == 1 })
	first.post("/wake_up", nil)
	harness.Must(t, first.chat(h.ctx, first.path, "first"))
}

func TestStandInKeepsStreamsOnlyIfAsked(t *testing.T) {
	t.Parallel()
	for mode, want := range map[string]error{"keep": nil, "abort": errWrongAnswer} {
		h := newGPUHost(t, 1, vllmFixedShare)
		throttle, open := h.gate("throttle")
		h.standInEnv = append(h.standInEnv, "STANDIN_THROTTLE="+throttle)
		e := h.mustStartStandIn(h.writeModel("qwen", modelfiletest.Qwen7B()))
		err := e.stream(h.ctx, e.path, "qwen", throttledTokens, sync.OnceFunc(func() {
			e.post("/sleep?mode="+mode, nil)
			open()
			e.post("/wake_up", nil)
		}))
		if !errors.Is(err, want) {
			t.Errorf("mode %s: got %v, want %v", mode, err, want)
		}
	}
}

func TestStandInNamesWeightsAndAdapters(t *testing.T) {
	t.Parallel()
	h, spec := newGPUHost(t, 1, vllmTakesAll), modelfiletest.Qwen7B()
	e := h.mustStartStandIn(h.writeModel("base", spec), "--enable-lora")
	wantStatus(t, openAIClient{url: e.url}.chat(h.ctx, e.path, "base"), http.StatusUnauthorized, "")
	harness.Must(t, e.chat(h.ctx, e.path, "base"))

	wantStatus(t, e.chat(h.ctx, "sql", ""), http.StatusNotFound, "does not exist")
	e.post("/v1/load_lora_adapter", map[string]string{"lora_name": "sql", "lora_path": modelfiletest.WriteAdapter(t, filepath.Join(h.dir, "sql"), spec, 16)})
	harness.Must(t, e.chat(h.ctx, "sql", "base+sql"))

	e.post("/collective_rpc", map[string]any{"method": "reload_weights", "kwargs": map[string]string{"weights_path": h.writeModel("tuned", spec)}})
	harness.Must(t, e.chat(h.ctx, e.path, "tuned(prefix-of-base)"))
	e.post("/reset_prefix_cache", nil)
	harness.Must(t, e.chat(h.ctx, e.path, "tuned"))

	e.post("/sleep?level=2", nil)
	e.post("/wake_up", nil)
	harness.Must(t, e.chat(h.ctx, e.path, "garbage"))
}

// TestStandInKeepsItsHostCacheOnlyIfAsked compares vLLM's defaults with the calls that gpupool makes.
func TestStandInKeepsItsHostCacheOnlyIfAsked(t *testing.T) {
	t.Parallel()
	h, spec := newGPUHost(t, 1, vllmTakesAll), modelfiletest.Qwen7B()
	e := h.mustStartStandIn(h.writeModel("base", spec), "--kv-offloading-size", "4")
	vllm, err := engine.Find("vllm")
	harness.Must(t, err)
	client := &engine.Client{BaseURL: e.url, Key: e.key}
	wakeAndAsk := func(want engine.Usage) {
		t.Helper()
		e.post("/wake_up", nil)
		harness.Must(t, e.chat(h.ctx, e.path, "base"))
		if got, err := vllm.Usage(h.ctx, client); got != want || err != nil {
			t.Errorf("got %+v, %v; want %+v", got, err, want)
		}
	}
	wakeAndAsk(engine.Usage{PrefixQueries: 8})
	e.post("/sleep", nil)
	wakeAndAsk(engine.Usage{PrefixQueries: 16})
	harness.Must(t, vllm.Sleep(h.ctx, client, engine.Abilities{CanSleepMidRequest: true}))
	wakeAndAsk(engine.Usage{PrefixQueries: 24, PrefixHits: 8})

	tuned := h.writeModel("tuned", spec)
	e.post("/collective_rpc", map[string]any{"method": "reload_weights", "kwargs": map[string]string{"weights_path": tuned}})
	e.post("/reset_prefix_cache", nil)
	harness.Must(t, e.chat(h.ctx, e.path, "tuned(prefix-of-base)"))
	harness.Must(t, vllm.Reload(h.ctx, client, tuned))
	harness.Must(t, e.chat(h.ctx, e.path, "tuned"))
}

// The entry of an engine that has exited names this test's process, as if its ID had been reused.
func TestStandInIgnoresTheMemoryOfExitedEngines(t *testing.T) {
	t.Parallel()
	h := newGPUHost(t, 1, vllmTakesAll)
	harness.Must(t, os.Mkdir(h.dir+"/host", 0o750))
	harness.Must(t, os.WriteFile(fmt.Sprint(h.dir, "/host/", os.Getpid()), []byte("4096"), 0o600))
	h.standInEnv = append(h.standInEnv, "STANDIN_SHARED="+h.dir, "STANDIN_HOST_MIB=6000")
	path := h.writeModel("qwen", modelfiletest.Qwen7B())
	h.mustStartStandIn(path, "--gpu-memory-utilization", "0.3")
	if _, failure := h.startStandIn(path, "--gpu-memory-utilization", "0.3"); !strings.Contains(failure, "need 8192 MiB of host memory") {
		t.Errorf("beside a live engine, got %q", failure)
	}
}

func TestStandInUsesItsVisibleDevices(t *testing.T) {
	t.Parallel()
	h := newGPUHost(t, 4, vllmTakesAll)
	h.standInEnv = append(h.standInEnv, "CUDA_VISIBLE_DEVICES=2,3", "STANDIN_SHARED="+h.dir)
	e := h.mustStartStandIn(h.writeModel("wide", modelfiletest.Qwen7B()), "-tp", "2")
	harness.Must(t, e.chat(h.ctx, e.path, "wide"))
	if held := h.allocations(); len(held) != 2 || held[0].gpu+held[1].gpu != 2+3 {
		t.Errorf("got the allocations %+v, want one each on GPUs 2 and 3", held)
	}
	if books, err := filepath.Glob(h.dir + "/gpu-?"); !slices.Equal(books, []string{h.dir + "/gpu-2", h.dir + "/gpu-3"}) {
		t.Errorf("it computed on %q, %v; want GPUs 2 and 3", books, err)
	}
}
