package engine

import (
	"os"
	"path/filepath"
	"runtime"
	"strconv"
	"testing"

	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestLacksToolkit(t *testing.T) {
	for line, want := range map[string]bool{
		"ERROR [core.py:1] RuntimeError: Could not find nvcc and default":   true,
		"/bin/sh: 1: /usr/local/cuda/bin/nvcc: not found":                   true,
		"RuntimeError: Artifact not found locally: checksums.txt":           true,
		"nvcc fatal   : Unsupported gpu architecture 'compute_120a'":        true,
		"RuntimeError: Sparse Attention Indexer CUDA op requires DeepGEMM":  true,
		"WARNING [import_utils.py:1] RuntimeError: Could not find nvcc":     false,
		"FlashInfer kernels are disabled: nvcc or ninja (PATH) is missing.": false,
	} {
		unittest.Equal(t, line, LacksToolkit(line), want)
	}
}

func TestFallbackEndsWithItsEngine(t *testing.T) {
	venv := t.TempDir()
	program := filepath.Join(venv, "bin", "vllm")
	unittest.Equal(t, "mkdir", os.Mkdir(filepath.Dir(program), 0o700), nil)
	unittest.Equal(t, "write", os.WriteFile(program, nil, 0o700), nil)
	var known Fallbacks
	prepare := func(s Setup) Command {
		s.Fallbacks = known
		c, err := vLLM().Prepare(Command{Args: []string{program, "serve", "m"}}, s)
		unittest.Equal(t, "error", err, nil)
		return c
	}
	known = known.With(Fallback{Kernels{Backend: "TRITON_ATTN"}, prepare(Setup{}).Toolchain, "0.36.0"})
	unittest.Contains(t, "the same engine", prepare(Setup{Version: "0.36.0"}).Args, "--attention-backend TRITON_ATTN")
	unittest.Equal(t, "another version", prepare(Setup{Version: "0.37.0"}).Kernels, Kernels{})
	unittest.Equal(t, "another GPU", prepare(Setup{Memory: Memory{TotalMiB: 81559}}).Kernels, Kernels{})
	unittest.Equal(t, "install", os.MkdirAll(venv+"/lib/python3.12/site-packages/flashinfer_jit_cache-0.7.6.dist-info", 0o700), nil)
	unittest.Equal(t, "downloaded kernels", prepare(Setup{}).Kernels, Kernels{})
}

func TestCompilersFitFreeMemory(t *testing.T) {
	for _, c := range []struct {
		freeGiB     int64
		given, want string
	}{{0, "", ""}, {3, "", "1"}, {15, "", "1"}, {1 << 20, "", strconv.Itoa(runtime.NumCPU())}, {3, "64", "64"}} {
		for _, k := range []Kind{vLLM(), sgLang()} {
			got, _ := k.Prepare(Command{Args: []string{k.Program}, Env: []string{"MAX_JOBS=" + c.given}}, Setup{HostFreeMiB: c.freeGiB << 10})
			unittest.Equal(t, k.Name, got.getenv("MAX_JOBS"), c.want)
		}
	}
}

func TestAdvisedBackendKeepsTheFasterSleep(t *testing.T) {
	for backend, want := range map[string]bool{vLLM().tritonBackend: true, "FLASHINFER": false} {
		unittest.Equal(t, backend, flag{"--attention-backend", []string{backend}}.allowsCopyOnce(), want)
	}
}
