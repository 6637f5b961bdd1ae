package models

import (
	"encoding/json"
	"net/http"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"sync"
	"testing"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/lab/copier"
	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/internal/site/unittest"
	"github.com/gpupool/gpupool/test/harness"
)

// checkSleeps takes a model through both levels of sleep, and logs its estimate beside its allocations. A repeated sleep
// may copy a percentage of its weights.
func (s cudaServer) checkSleeps(model string, estimate apitype.ModelFit, percent int64, ask func() string) {
	t, want := s.t, ask()
	fit, logs := s.model(model).Fit, s.mustRun("models", "logs", model)
	unittest.Contains(t, "models show", fit.Summary, "copy-once sleep")
	t.Logf("estimated: weights %d, awake without KV cache %d, asleep %d, RAM %d MiB; allocated: %q, awake without KV cache %d MiB",
		estimate.WeightsMiB, estimate.AwakeMiB-estimate.KVMiB, estimate.AsleepMiB, estimate.HostMiB,
		regexp.MustCompile(`loading took [\d.]+ GiB`).FindString(logs), fit.AwakeMiB-fit.KVMiB)
	for i := range 4 {
		if copied := s.sleep(model); i > 0 && copied*100 >= percent*estimate.WeightsMiB {
			t.Errorf("sleep %d copied %d MiB, want under %d %% of %d", i+1, copied, percent, estimate.WeightsMiB)
		}
		unittest.Equal(t, "pinned memory counts as RAM", s.engine(model, "asleep").HostMiB > estimate.WeightsMiB, true)
		unittest.Equal(t, "answer after a sleep", ask(), want)
	}
	s.sleepToDisk(model)
	unittest.Equal(t, "answer after a reload", ask(), want)
	unittest.Equal(t, "starts", s.starts(model), 1)
}

// TestCUDAModelsTakeTurns follows the README on an RTX 4090, with exactly the commands that gpupool generates.
func TestCUDAModelsTakeTurns(t *testing.T) {
	s := newCUDAServer(t, "1 RTX-4090")
	s.env = append(s.env, "INSTANTTENSOR_IO_DEPTH=2048") // doctor must not try that loader, whose copies CUDA_STANDIN_THIN would drop.
	chat, other := s.add("chat", s.checkpoint("chat", "8b")), s.add("other", s.checkpoint("other", "4b"))
	unittest.Contains(t, "warnings", chat.Warnings, "context is cut")
	user := openAIClient{s.api.url, strings.TrimSpace(s.mustRun("tokens", "create", "--role", "inference"))}
	harness.Must(t, user.call(s.ctx, http.MethodPost, "/v1/chat/completions", chatRequest("chat", 4, false), nil))
	const words, tokens = 500, 600
	want := map[string]string{"chat": s.answer("chat", words, tokens), "other": s.answer("other", words, tokens)}
	s.checkSleeps("other", other, 5, func() string { return s.answer("other", 10, 4) })
	s.checkSleeps("chat", chat, 3, func() string { return s.answer("chat", 10, 4) })

	var streams sync.WaitGroup
	for _, model := range []string{"chat", "other", "chat", "other"} {
		streams.Go(func() {
			if got, err := user.completeWords(s.ctx, model, words, tokens, nil); got != want[model] || err != nil {
				t.Errorf("%s lost tokens in a swap: %v\n%s", model, err, got)
			}
		})
	}
	streams.Wait()
	unittest.Equal(t, "starts", s.starts("chat")+s.starts("other"), 2)

	// Only the host cache can have a prompt from before a sleep.
	s.answer("chat", 12000, 4)
	s.sleep("chat")
	s.answer("chat", 12000, 4)
	s.waitFor("the host cache has hits", func() bool { c := s.model("chat").Cache; return c != nil && c.PrefixHits > 0.4 })

	line := regexp.MustCompile(`\w+ +run-model.*`).FindString(s.run("doctor", "--run").Stdout)
	t.Log(line)
	unittest.Contains(t, "doctor", line, "the next sleep")
	unittest.Contains(t, "doctor", line, "loaders were not compared: instanttensor needs about")

	// A user's own backend turns gpupool's off.
	s.mustRun(append(append([]string{"models", "set", "chat", "--"}, s.model("chat").Spec.Command...), "--sleep-mode-backend", "cumem")...)
	s.waitFor("the rollout has ended", func() bool {
		s.answer("chat", 10, 4)
		r := s.model("chat").Revision
		return r == nil || r.State != "rolling_out"
	})
	s.waitFor("the old engine is gone", func() bool { return len(s.model("chat").Copies) == 1 })
	unittest.Contains(t, "models show", s.mustRun("models", "show", "chat"), "its command has --sleep-mode-backend")
	for range 3 {
		s.answer("chat", 10, 4)
		unittest.Equal(t, "the stock sleep copies everything", s.sleep("chat") >= chat.WeightsMiB, true)
	}
}

func TestCUDAKindsOfModels(t *testing.T) {
	for _, c := range []struct {
		name, gpus, shape, options string
		percent                    int64
	}{
		{"lora", "1 RTX-4090", "1.7b", "--", 40}, // The adapters' slots are always copied.
		{"fp8", "1 H100-80GB", "8b", "--fp8 --", 10},
		{"awq", "1 L40S", "14b", "-- --dtype float16", 10},
		{"tensor-parallel", "2 L40S", "32b", "--", 3},
		{"embedder", "1 RTX-4090", "0.6b", "-- --runner pooling --enforce-eager", 10},
		{"experts", "1 H100-80GB", "experts", "--", 10}, // On an H100, the sampler's state alone has 0.6 GiB.
	} {
		t.Run(c.name, func(t *testing.T) {
			s := newCUDAServer(t, c.gpus)
			// A cache of a known size shows the overhead. Few CUDA graphs save time.
			options := c.options + " --kv-cache-memory-bytes 6G --max-cudagraph-capture-size 4"
			estimate := s.add("m", s.checkpoint("m", c.shape, strings.TrimPrefix(c.name, "lora")), strings.Fields(options)...)
			ask := func() string { return s.answer("m", 100, 4) }
			switch c.name {
			case "lora":
				s.mustRun("models", "add", "sql", "--base", "m", "--adapter", s.checkpoint("sql", c.shape, "lora"))
				estimate, ask = *s.model("m").Fit, func() string { return s.answer("sql", 100, 4) }
			case "embedder":
				ask = func() string {
					var answer struct{ Data json.RawMessage }
					harness.Must(t, s.api.call(s.ctx, http.MethodPost, "/v1/embeddings", map[string]string{"model": "m", "input": "Hello."}, &answer))
					return string(answer.Data)
				}
			}
			s.checkSleeps("m", estimate, c.percent, ask)
		})
	}
}

// TestCUDAWithoutToolkit has models for which vLLM chooses FlashInfer, although it cannot compile that.
func TestCUDAWithoutToolkit(t *testing.T) {
	for _, c := range []struct{ name, gpus, variant, options string }{
		{"gpt-oss", "1 RTX-PRO-6000", "gpt-oss", ""},
		{"fp8-cache", "1 RTX-4090", "", "--kv-cache-dtype fp8"},
		{"b200", "1 B200-180GB", "", ""}, // It misses the repository's kernels before it misses nvcc.
		{"b200-offline", "1 B200-180GB", "", ""},
	} {
		t.Run(c.name, func(t *testing.T) {
			s := newCUDAServer(t, c.gpus)
			if c.name == "b200-offline" {
				s.env = append(s.env, "FLASHINFER_CUBINS_REPOSITORY="+serveKernelRepository(t)+"absent/")
			}
			for _, nvcc := range []string{"nvcc", "/usr/local/cuda/bin/nvcc", os.Getenv("CUDA_HOME") + "/bin/nvcc"} {
				if _, err := exec.LookPath(nvcc); err == nil {
					t.Skip("this machine has a CUDA toolkit")
				}
			}
			options := "-- --kv-cache-memory-bytes 2G --max-cudagraph-capture-size 4 " + c.options
			s.add("m", s.checkpoint("m", "small", c.variant), strings.Fields(options)...)
			want := s.answer("m", 10, 4)
			t.Logf("answer: %q", want)
			for _, line := range regexp.MustCompile(`.*(gpupool: |FLASHINFER\b|TRITON_ATTN).*`).FindAllString(s.mustRun("models", "logs", "m"), -1) {
				t.Logf("%.500s", line)
			}
			unittest.Contains(t, "models show", s.model("m").Fit.Summary, "TRITON_ATTN")
			s.sleep("m")
			unittest.Equal(t, "answer after a sleep", s.answer("m", 10, 4), want)
			unittest.Equal(t, "starts", s.starts("m"), 2)
		})
	}
}

// TestCUDAWithOldToolkit has a real nvcc that refuses the options with which FlashInfer compiles vLLM's sampler.
func TestCUDAWithOldToolkit(t *testing.T) {
	s := newCUDAServer(t, "1 RTX-4090")
	s.env = append(s.env, "PATH="+strings.Join([]string{s.venv + "/bin", os.Getenv("PATH"), s.install + "/nvcc-12.4/bin"}, ":"),
		"CUDA_HOME="+s.install+"/nvcc-12.4", "FLASHINFER_WORKSPACE_BASE="+t.TempDir())
	s.add("m", s.checkpoint("m", "small"), "--", "--kv-cache-memory-bytes", "2G", "--enforce-eager")
	want := s.answer("m", 10, 4)
	unittest.Contains(t, "models logs", s.mustRun("models", "logs", "m"), "nvcc fatal")
	unittest.Contains(t, "models show", s.model("m").Fit.Summary, "It uses VLLM_USE_FLASHINFER_SAMPLER=0")
	s.sleep("m")
	unittest.Equal(t, "answer after a sleep", s.answer("m", 10, 4), want)
	unittest.Equal(t, "starts", s.starts("m"), 2)
}

func TestCUDASleepKeepsEveryByte(t *testing.T) { runComparison(t, "compare_sleeps.py") }

func TestCUDAPackingLosesNothing(t *testing.T) {
	cmd := exec.CommandContext(t.Context(), requireCUDA(t)+"/bin/python", "-B", cudaRuntime+"check_packing.py")
	cmd.Env = append(cmd.Environ(), "PYTHONPATH="+hosttest.RepoRoot(t)+"/internal/models/engine")
	t.Log(harness.Run(cmd).OK(t))
}

// TestCUDAMadeModelCopies runs without the stand-in, whose kernels do nothing.
func TestCUDAMadeModelCopies(t *testing.T) {
	python := requireCUDA(t) + "/bin/python"
	for _, isTied := range []bool{false, true} {
		dir, shape := t.TempDir(), copier.Shape{Layers: 3, Heads: 16, Hidden: 1024, Intermediate: 1024, Vocabulary: 8192, IsTied: isTied}
		harness.Must(t, copier.Write(t.Context(), dir, shape, engine.CopyWords()))
		t.Log(harness.Run(exec.CommandContext(t.Context(), python, "-B", cudaRuntime+"check_copying.py", dir)).OK(t))
	}
}

func TestCUDALoadersGiveTheSameBytes(t *testing.T) { runComparison(t, "compare_loaders.py") }

// TestCUDAFastLoaders has two fine-tunes rest on disk and share an engine.
func TestCUDAFastLoaders(t *testing.T) {
	for _, loader := range []string{"instanttensor", "fastsafetensors"} {
		t.Run(loader, func(t *testing.T) {
			s := newCUDAServer(t, "1 RTX-4090")
			s.env = append(s.env, "CUDA_STANDIN_THIN=")
			options := strings.Fields("-- --kv-cache-memory-bytes 12G --enforce-eager --no-enable-prefix-caching --load-format " + loader)
			s.add("b", s.checkpoint("b/same", "small"), options...) // Drawn weights of another name would fail the check.
			want := s.answer("b", 10, 4)
			s.add("a", s.checkpoint("a/same", "small"), options...)
			unittest.Equal(t, "answer after a takeover", s.answer("a", 10, 4), want)
			unittest.Contains(t, "models show", s.model("a").Fit.Summary, "copy-once sleep")
			s.sleep("a")
			unittest.Equal(t, "answer after a sleep", s.answer("a", 10, 4), want)
			s.sleepToDisk("a")
			unittest.Equal(t, "answer after a reload", s.answer("a", 10, 4), want)
			line := regexp.MustCompile(`\w+ +run-model.*`).FindString(s.run("doctor", "--run").Stdout)
			t.Log(line)
			unittest.Contains(t, "doctor", line, "s with --load-format instanttensor")
			unittest.Equal(t, "starts", s.starts("a")+s.starts("b"), 1)
		})
	}
}

func runComparison(t *testing.T, script string) {
	s := newCUDAServer(t, "1 RTX-4090")
	s.env = append(s.env, "CUDA_STANDIN_THIN=", "PYTHONPATH="+s.install+"/libs:"+hosttest.RepoRoot(t)+"/internal/models/engine")
	for _, line := range regexp.MustCompile(`RESULT .*`).FindAllString(s.python("-B", cudaRuntime+script, t.TempDir(), s.install+"/tokenizer"), -1) {
		t.Log(line)
	}
}

func TestCUDALlamaCPP(t *testing.T) {
	s := newCUDAServer(t, "1 RTX-4090")
	s.env = append(s.env, "PATH="+s.install+"/llamacpp/bin:/usr/bin:/bin")
	estimate := s.add("m", s.install+"/small.gguf", "--env", strings.ReplaceAll(
		"LD_PRELOAD=@libcuda.so.1:@libcudart.so.13:@libcublasLt.so.13:@libcublas.so.13", "@", s.install+"/libs/"))
	harness.Must(t, s.api.call(s.ctx, http.MethodPost, "/v1/chat/completions", chatRequest("m", 4, false), nil))
	unittest.Contains(t, "log", s.mustRun("models", "logs", "m"), "offloaded 31/31 layers to GPU")
	held := s.engine("m", "awake").GPUMiB
	t.Logf("estimated: %d MiB; allocated: %d MiB", estimate.AwakeMiB, held)
	unittest.Equal(t, "it keeps to its estimate", held > estimate.WeightsMiB && held <= estimate.AwakeMiB, true)
	s.mustRun("models", "unload", "m")
	s.waitFor("its memory is free", func() bool { return s.heldMiB() == 0 })
}
