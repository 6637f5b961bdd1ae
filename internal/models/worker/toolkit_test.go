package worker

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/site/unittest"
)

const noNVCC = "RuntimeError: Could not find nvcc and default cuda_home='/usr/local/cuda' doesn't exist" // flashinfer/jit/cpp_ext.py

const oldNVCC = "nvcc fatal   : Unknown option '--compress-mode=size'" // nvcc 12.4, as FlashInfer 0.7 calls it

// compileKernels lets a mock engine with the fault "compiles …" die as one does without a CUDA toolkit.
func compileKernels(kind, fault string, args []string) {
	// vLLM compiles FlashInfer's sampler whatever the backend (v1/sample/ops/topk_topp_sampler.py).
	if strings.HasPrefix(fault, "old nvcc") {
		needsAttention := fault == "old nvcc, FlashInfer's attention" && option(args, "--attention-backend") != "TRITON_ATTN"
		if needsAttention || os.Getenv("VLLM_USE_FLASHINFER_SAMPLER") != "0" {
			die(oldNVCC)
		}
	}
	if _, err := os.Stat(os.Getenv("CUDA_HOME") + "/bin/nvcc"); err == nil || !strings.HasPrefix(fault, "compiles") {
		return
	}
	switch backend := strings.ToUpper(option(args, "--attention-backend")); {
	case !strings.HasPrefix(backend, "TRITON"), kind == "sglang" && option(args, "--sampling-backend") != "pytorch":
		die(noNVCC)
	case fault == "compiles MLA" && backend != "TRITON_MLA": // vllm/platforms/cuda.py
		die("ValueError: Selected backend TRITON_ATTN is not valid for this configuration. Reason: ['MLA not supported']")
	case fault == "compiles sparse":
		die("ValueError: Selected backend TRITON_ATTN is not valid for this configuration. Reason: ['sparse not supported']")
	}
}

func TestStartWithoutToolkitRecovers(t *testing.T) {
	for _, c := range []struct{ kind, fault, want string }{
		{"vllm", "compiles", "TRITON_ATTN"}, {"vllm", "compiles MLA", "TRITON_MLA"}, {"sglang", "compiles", "triton"},
	} {
		home := t.TempDir()
		h, e := newHarness(t, Options{}), mock(c.kind, "m", "MOCK_FAULT="+c.fault, "CUDA_HOME="+home)
		s := h.move(e, awake)
		unittest.Equal(t, "backend", s.Backend, c.want)
		unittest.Equal(t, "notes", h.awaitLog("For the faster kernels", 1), 1)

		e.Fallbacks = e.Fallbacks.With(s.Fallback)
		h = newHarness(t, Options{})
		h.move(e, awake)
		unittest.Equal(t, "starts on another worker", h.awaitLog("started with", 1), 1)

		unittest.Equal(t, "mkdir", os.Mkdir(filepath.Join(home, "bin"), 0o700), nil)
		unittest.Equal(t, "install", os.WriteFile(filepath.Join(home, "bin", "nvcc"), nil, 0o700), nil)
		unittest.Equal(t, "backend with a toolkit", newHarness(t, Options{}).move(e, awake).Backend, "")
	}
}

func TestStartWithOldToolkitRecovers(t *testing.T) {
	for _, c := range []struct {
		fault, flags, backend string
		starts                int
	}{
		{"old nvcc", "", "", 2},
		{"old nvcc", "--attention-backend FLASH_ATTN", "", 2},
		{"old nvcc, FlashInfer's attention", "", "TRITON_ATTN", 3},
	} {
		h, e := newHarness(t, Options{}), mock("vllm", "m", "MOCK_FAULT="+c.fault)
		e.Command = append(e.Command, strings.Fields(c.flags)...)
		s := h.move(e, awake)
		unittest.Equal(t, "backend", s.Backend, c.backend)
		unittest.Equal(t, "only the sampler is replaced", s.SamplerOnly, c.backend == "")
		unittest.Equal(t, "starts", h.awaitLog("started with", c.starts), c.starts)

		e.Fallbacks = e.Fallbacks.With(s.Fallback)
		h = newHarness(t, Options{})
		h.move(e, awake)
		unittest.Equal(t, "starts on another worker", h.awaitLog("started with", 1), 1)
	}
}

func TestChosenSamplerStays(t *testing.T) {
	h := newHarness(t, Options{})
	h.want(as(mock("vllm", "m", "MOCK_FAULT=old nvcc", "VLLM_USE_FLASHINFER_SAMPLER=1"), awake))
	unittest.Contains(t, "failure", h.await("m", failed).Failure, "remove its VLLM_USE_FLASHINFER_SAMPLER=1")
}

func TestFailureSaysWhatToInstall(t *testing.T) {
	for _, c := range []struct {
		fault, flags string
		starts       int
	}{
		{"compiles", "--attention-backend FLASHINFER", 1}, {"compiles", "-ac.backend=FLASHINFER", 1},
		{"compiles sparse", "", 2}, {"dies: " + noNVCC, "", 2},
	} {
		h, e := newHarness(t, Options{}), mock("vllm", "m", "MOCK_FAULT="+c.fault, "CUDA_HOME="+t.TempDir())
		e.Command = append(e.Command, strings.Fields(c.flags)...)
		h.want(as(e, awake))
		s := h.await("m", failed)
		unittest.Contains(t, "failure", s.Failure, "install NVIDIA's CUDA toolkit")
		unittest.Equal(t, "remembered", s.Fallback.Backend, "")
		unittest.Equal(t, "starts", h.awaitLog("started with", c.starts), c.starts)
	}
}

func TestFailedDownloadIsNoMissingToolkit(t *testing.T) {
	const failure = "AssertionError: Failed to get checksums.txt from fmha" // flashinfer/jit/attention/modules.py
	h := newHarness(t, Options{})
	h.want(as(mock("vllm", "m", "MOCK_FAULT=dies: "+failure), awake))
	unittest.Contains(t, "failure", h.await("m", failed).Failure, "could not download its kernels")
}
