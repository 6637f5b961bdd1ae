package models

import (
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/models/modelfile/modelfiletest"
	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/internal/site/unittest"
	"github.com/gpupool/gpupool/test/harness"
)

// Engines are swapped and booked exactly even where NVML does not say which process holds what.
func TestModelsThatNVMLDoesNotName(t *testing.T) {
	hosttest.Long(t)
	t.Parallel()
	for _, setting := range []string{"pids foreign", "process-memory no"} {
		s := newModelServer(t, 1, vllmTakesAll)
		harness.Must(t, os.WriteFile(s.dir+"/faults", []byte(setting+"\n"), 0o600))
		models := []string{"a", "b", "c"}
		for i, name := range models { // A TTL rules out prewarming, and starts that overlap can only be estimated.
			s.addModel(name, largeModel(int64(25+i)), "--ttl", "1h", "--", fixedCache)
		}
		s.ask(slices.Concat(models, models)...)
		s.waitForExactLedgers()
		s.wantNoEngineFailures()
		s.wantStarts("", len(models))
	}
}

// hybridModel has the layers of Qwen3.5-9B.
func hybridModel() modelfiletest.Spec {
	spec := modelfiletest.Qwen7B()
	spec.Layers, spec.ModelType = 32, "qwen3_5"
	spec.Config = map[string]any{
		"layer_types":            slices.Repeat([]string{"linear_attention", "linear_attention", "linear_attention", "full_attention"}, 8),
		"linear_num_value_heads": 32, "linear_num_key_heads": 16, "linear_key_head_dim": 128, "linear_value_head_dim": 128,
		"linear_conv_kernel_dim": 4, "mamba_ssm_dtype": "float32",
	}
	return spec
}

func TestHybridModelStartsBesideOthers(t *testing.T) {
	hosttest.Long(t)
	t.Parallel()
	s, spec := newModelServer(t, 1, vllmTakesAll), hybridModel()
	e, failure := s.startStandIn(s.writeModel("plain", spec), "--kv-cache-memory-bytes", "8G")
	e.kill()
	unittest.Contains(t, "without gpupool", failure, "max_num_seqs (1024) exceeds")
	s.ask(s.addUnrelatedModels(2)...)
	s.addModel("hybrid", spec)
	s.ask("hybrid")
	s.wantStarts("hybrid", 1)
}

func TestWakeKeepsTheLearnedSize(t *testing.T) {
	hosttest.Long(t)
	t.Parallel()
	s := newModelServer(t, 1, vllmTakesAll)
	s.addModel("a", largeModel(50), "--env", "STANDIN_LIGHT_LOAD=1", "--", fixedCache)
	s.ask("a")
	peak := s.heldMiB()
	s.addModel("b", largeModel(51), "--", fixedCache)
	s.ask("b", "a")
	engines := s.list().GPUs[0].Engines
	if !slices.ContainsFunc(engines, func(e apitype.ModelEngine) bool { return e.Model == "a" && e.GPUMiB == peak }) {
		t.Errorf("got %+v, want a booked at %d MiB", engines, peak)
	}
	s.waitFor("models show says what the sleeper holds", func() bool {
		shown := s.model("b").Fit.AsleepMiB
		return slices.ContainsFunc(s.list().GPUs[0].Engines, func(e apitype.ModelEngine) bool { return e.Model == "b" && e.GPUMiB == shown })
	})
}

// No client gets garbage, and the verdict outlives the worker that reached it.
func TestModelThatCannotSleepIsStopped(t *testing.T) {
	hosttest.Long(t)
	t.Parallel()
	for fault, why := range map[string]string{"garbage": "answers differently", "load": "starts only without"} {
		t.Run(fault, func(t *testing.T) {
			t.Parallel()
			s := newModelServer(t, 1, vllmTakesAll)
			s.addModel("a", largeModel(50), "--env", "STANDIN_WAKE_FAULT="+fault, "--", fixedCache)
			s.addModel("b", largeModel(51), "--", fixedCache)
			s.ask("a", "b", "a")
			s.waitFor("the reason is shown", func() bool { return strings.Contains(s.run("models", "show", "a").Stdout, why) })
			sleeps := len(s.events("sleep", "a"))
			s.mustRun("cancel", "--wait", "1")
			s.ask("a", "b", "a")
			unittest.Equal(t, "sleeps", len(s.events("sleep", "a")), sleeps)
		})
	}
}

func TestModelThatFellBackOnTheCPUKeepsItsGPU(t *testing.T) {
	hosttest.Long(t)
	t.Parallel()
	// The engine books its memory on another machine's GPU, so it uses none here.
	s, elsewhere := newModelServer(t, 1, vllmTakesAll), newGPUHost(t, 1, vllmTakesAll)
	s.mustRun(slices.Concat([]string{"models", "add", "cpu", "--engine", "command", "--", "env", "-i", "CUDA_VISIBLE_DEVICES=0"}, elsewhere.env,
		[]string{s.vllm, "serve", s.writeModel("cpu", modelfiletest.Qwen7B()), "--port", "$PORT", "--gpu-memory-utilization", "0.3"})...)
	s.ask("cpu")
	s.waitFor("that is shown", func() bool { return strings.Contains(s.model("cpu").Reason, "holds no GPU memory") })
	s.mustRun("models", "unload", "cpu")
	s.ask("cpu")
	if summary := s.model("cpu").Fit.Summary; !strings.Contains(summary, "size is not known") || len(s.list().GPUs[0].Devices) != 1 {
		t.Errorf("it lost its GPU, or a size was learned: %s", summary)
	}
}

func TestOnlyAdminsDefineContainers(t *testing.T) {
	t.Parallel()
	s := newModelServer(t, 1, vllmTakesAll)
	s.addModel("m", modelfiletest.Tiny())
	operator := openAIClient{url: s.api.url, key: strings.TrimSpace(s.mustRun("tokens", "create", "--role", "operator"))}
	spec := apitype.ModelSpec{Name: "m", Command: []string{s.dir + "/docker", "run", "image"}}
	wantStatus(t, operator.call(s.ctx, "PUT", "/v1/models", spec, nil), 403, "ask an admin")
	wantStatus(t, operator.call(s.ctx, "POST", "/v1/models/m/update", apitype.ModelUpdate{Spec: spec, Fields: []string{"command"}}, nil), 403, "ask an admin")
}

func TestStockSleepOutlivesTheWorkerThatChoseIt(t *testing.T) {
	hosttest.Long(t)
	t.Parallel()
	s := newModelServer(t, 1, "0.36.0")
	s.addModel("a", largeModel(50), "--env", "STANDIN_WAKE_FAULT=stale", "--", fixedCache)
	s.addModel("b", largeModel(51), "--", fixedCache)
	s.ask("a", "b", "a", "b", "a")
	s.mustRun("cancel", "--wait", "1")
	s.ask("a", "b", "a", "b", "a")
	unittest.Contains(t, "a", s.model("a").Fit.Summary, "stock sleep, which copies all its weights, because the faster one failed")
	unittest.Contains(t, "b", s.model("b").Fit.Summary, "copy-once sleep")
}

func TestWakeWaitsForTheMemoryOfAStoppedEngine(t *testing.T) {
	hosttest.Long(t)
	t.Parallel()
	s := newModelServer(t, 1, vllmTakesAll)
	s.addModel("a", largeModel(50), "--", fixedCache)
	s.addModel("b", largeModel(51), "--env", "STANDIN_LINGER_SECONDS=3", "--", fixedCache)
	s.ask("a", "b")
	s.mustRun("models", "unload", "b")
	s.ask("a")
	s.wantStarts("a", 1)
	s.wantNoEngineFailures()
}
