package models

import (
	"context"
	"encoding/binary"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/site/proc"
	"github.com/gpupool/gpupool/internal/site/program"
	"github.com/gpupool/gpupool/internal/site/unittest"
	"github.com/gpupool/gpupool/test/harness"
)

const cudaRuntime = "../../../testdata/cuda-runtime/"

// cudaServer is the real server with the engines' CUDA builds, on the stand-in for CUDA. Its env is a shell in which
// vLLM's virtualenv is active.
type cudaServer struct {
	*modelServer
	venv, install string // see scripts/cuda.sh
}

func newCUDAServer(t *testing.T, gpus string) cudaServer {
	venv := requireCUDA(t)
	requireOnlyLoopback(t)
	t.Setenv("PYTHONDONTWRITEBYTECODE", "") // Imports would take twice as long.
	h := newGPUHost(t, 1, vllmTakesAll)
	harness.Must(t, os.WriteFile(filepath.Join(h.dir, "config"), []byte("gpu "+gpus+"\n"), 0o600))
	ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
	t.Cleanup(cancel)
	h.ctx, h.vllm = ctx, venv+"/bin/vllm"
	s := cudaServer{h.serve(), venv, filepath.Dir(venv)}
	s.env = append(s.env, "PATH="+venv+"/bin:"+os.Getenv("PATH"), "PYTHONPATH="+s.install+"/libs",
		"LD_LIBRARY_PATH="+s.install+"/libs:"+program.Getenv(s.env, "LD_LIBRARY_PATH"), "CUDA_STANDIN_STATS="+s.dir,
		"FLASHINFER_CUBINS_REPOSITORY="+serveKernelRepository(t),
		// These spare vLLM from waiting for a network.
		"VLLM_NO_USAGE_STATS=1", "HF_HUB_OFFLINE=1", "FLASHINFER_NO_DOWNLOAD=1", "VLLM_HOST_IP=127.0.0.1", "GLOO_SOCKET_IFNAME=lo",
		// These only save time and memory.
		"CUDA_STANDIN_THIN=1", "VLLM_WORKER_MULTIPROC_METHOD=fork", "OMP_NUM_THREADS=1", "TORCH_COMPILE_DISABLE=1",
		"VLLM_CACHE_ROOT="+venv+"/cache")
	return s
}

// requireCUDA returns the virtualenv with vLLM's CUDA build.
func requireCUDA(t *testing.T) string {
	venv := os.Getenv("GPUPOOL_TEST_CUDA")
	if venv == "" {
		t.Skip("make test-cuda runs it")
	}
	return venv
}

func requireOnlyLoopback(t *testing.T) {
	all, err := net.Interfaces()
	harness.Must(t, err)
	for _, i := range all {
		if i.Flags&net.FlagUp != 0 && i.Flags&net.FlagLoopback == 0 {
			t.Fatalf("expected only loopback, got the interface %s, by which vLLM would contact NVIDIA: use scripts/cuda.sh", i.Name)
		}
	}
}

// serveKernelRepository stands in for NVIDIA's repository, without any kernels. vLLM chooses other backends if its root
// does not answer with status 200 (has_nvidia_artifactory in vllm/utils/flashinfer.py).
func serveKernelRepository(t *testing.T) (url string) {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/" {
			http.NotFound(w, r)
		}
	}))
	t.Cleanup(server.Close)
	return server.URL + "/"
}

func (s cudaServer) python(args ...string) string {
	s.t.Helper()
	cmd := exec.CommandContext(s.ctx, s.venv+"/bin/python", args...)
	cmd.Env = s.env
	return harness.Run(cmd).OK(s.t)
}

// checkpoint writes a model in one of make_model.py's shapes.
func (s cudaServer) checkpoint(name, shape string, variant ...string) string {
	path := filepath.Join(s.dir, "models", name)
	s.python(append([]string{cudaRuntime + "make_model.py", shape, path, s.install + "/tokenizer"}, variant...)...)
	return path
}

// add adds a model by its files, as the README does. It returns the estimate from before any measurement.
func (s cudaServer) add(name, path string, more ...string) apitype.ModelFit {
	me, err := user.Current()
	harness.Must(s.t, err)
	got := s.run(slices.Concat([]string{"models", "add", name, path, "--user", me.Username, "--start-timeout", "30m"}, more)...)
	s.t.Log(got.OK(s.t), got.Stderr)
	s.t.Cleanup(func() {
		if s.t.Failed() {
			s.t.Log(s.run("models", "show", name).Output(), s.run("models", "logs", name).Output())
		}
	})
	return *s.model(name).Fit
}

func (s cudaServer) answer(model string, words, tokens int) string {
	s.t.Helper()
	text, err := s.api.completeWords(s.ctx, model, words, tokens, nil)
	harness.Must(s.t, err)
	return text
}

// engine returns the ledger's entry for a model, once that is in a state.
func (s cudaServer) engine(model, state string) (found apitype.ModelEngine) {
	s.t.Helper()
	s.waitFor(model+" is "+state, func() bool {
		for _, g := range s.list().GPUs {
			if i := slices.IndexFunc(g.Engines, func(e apitype.ModelEngine) bool { return e.Model == model }); i >= 0 {
				found = g.Engines[i]
				return found.State == state && found.Changes == ""
			}
		}
		s.t.Fatalf("%s has no engine", model)
		return false
	})
	return found
}

// counters sums what the stand-in has counted for the processes on the GPUs (Counters in its memory.cc), and their CPU time.
func (s cudaServer) counters() (pinnedMiB, toHostMiB int64, cpu time.Duration) {
	for _, a := range s.allocations() {
		b, err := os.ReadFile(filepath.Join(s.dir, strconv.Itoa(a.pid)))
		harness.Must(s.t, err)
		pinnedMiB += int64(binary.NativeEndian.Uint64(b[2*8:]) >> 20)
		toHostMiB += int64(binary.NativeEndian.Uint64(b[5*8:]) >> 20)
		cpu += proc.CPUTime(a.pid)
	}
	return pinnedMiB, toHostMiB, cpu
}

// sleep puts a model to sleep, and returns how much that copied.
func (s cudaServer) sleep(model string) int64 {
	s.t.Helper()
	s.waitFor("it is idle", func() bool { return s.model(model).Running == 0 })
	_, before, cpuBefore := s.counters()
	_, err := s.server.Client(s.api.url).SleepModel(s.ctx, model)
	harness.Must(s.t, err)
	e := s.engine(model, "asleep")
	pinned, after, cpu := s.counters()
	s.t.Logf("a sleep of %s copied %d MiB in %s of CPU time; it keeps %d MiB on the GPU and %d of RAM; %d are pinned",
		model, after-before, cpu-cpuBefore, e.GPUMiB, e.HostMiB, pinned)
	return after - before
}

func (s cudaServer) sleepToDisk(model string) {
	s.t.Helper()
	s.waitFor("it is idle", func() bool { return s.model(model).Running == 0 })
	_, err := s.server.Client(s.api.url).SleepModelToDisk(s.ctx, model)
	harness.Must(s.t, err)
	unittest.Equal(s.t, "on disk", s.engine(model, "asleep").OnDisk, true)
}

// starts counts the processes that vLLM has logged for a model.
func (s cudaServer) starts(model string) int {
	return strings.Count(s.mustRun("models", "logs", model), "non-default args")
}
