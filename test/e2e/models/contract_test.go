package models

import (
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"sync"
	"syscall"
	"testing"

	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/models/modelfile/modelfiletest"
	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/internal/site/proc"
	"github.com/gpupool/gpupool/internal/site/unittest"
	"github.com/gpupool/gpupool/test/harness"
)

// One contract holds for the mock engine and for the real wheel, so the mock cannot drift from what gpupool relies on.

func TestEngineContract(t *testing.T) {
	t.Parallel()
	h := newGPUHost(t, 1, "0.36.0")
	h.env = slices.Concat(h.env, h.standInEnv, []string{"STANDIN_TOKEN_TIME=2ms"})
	checkEngineContract(h, h.writeModel("base", modelfiletest.Qwen7B()), h.writeModel("tuned", modelfiletest.Qwen7B()))
}

func TestCUDAEngineContract(t *testing.T) {
	s := newCUDAServer(t, "1 H100-80GB")
	checkEngineContract(s.gpuHost, s.checkpoint("base", "small"), s.checkpoint("tuned", "small"))
}

// startPrepared starts an engine that sizes itself, with what a worker would add to its command.
func (h *gpuHost) startPrepared(kind engine.Kind, path string) (*standIn, engine.Command) {
	port := strconv.Itoa(hosttest.FreePort(h.t))
	c, err := kind.Prepare(engine.Command{
		Args: []string{h.vllm, "serve", path, "--port", port, "--max-model-len", "8192", "--max-num-seqs", "4"},
		Env:  append(slices.Clone(h.env), "CUDA_VISIBLE_DEVICES=0"), Dir: h.t.TempDir(),
	}, engine.Setup{Key: "key", CopyOnce: true, Memory: engine.Memory{BudgetMiB: 20000, TotalMiB: 81559}})
	harness.Must(h.t, err)
	for name, text := range c.Files {
		harness.Must(h.t, os.WriteFile(filepath.Join(c.Dir, name), []byte(text), 0o600))
	}
	cmd, stdout, stderr := harness.Capture(exec.Command(c.Args[0], c.Args[1:]...))
	cmd.Env, cmd.SysProcAttr = c.Env, &syscall.SysProcAttr{Setpgid: true}
	harness.Must(h.t, cmd.Start())
	e := &standIn{openAIClient: openAIClient{"http://127.0.0.1:" + port, "key"}, host: h, path: path, cmd: cmd}
	h.t.Cleanup(func() {
		proc.Signal(syscall.SIGKILL, -cmd.Process.Pid)
		if e.kill(); h.t.Failed() {
			h.t.Log(stdout, stderr)
		}
	})
	h.waitFor("it is healthy", func() bool {
		return e.call(h.ctx, http.MethodGet, "/health", nil, nil) == nil || !proc.Alive(cmd.Process.Pid)
	})
	return e, c
}

func checkEngineContract(h *gpuHost, base, tuned string) {
	t, ctx := h.t, h.ctx
	vllm, err := engine.Find("vllm")
	harness.Must(t, err)
	e, command := h.startPrepared(vllm, base)
	client := &engine.Client{BaseURL: e.url, Key: e.key}
	can := vllm.Inspect(ctx, client, command)
	unittest.Equal(t, "abilities", can, engine.Abilities{
		Version: "0.36.0", Models: []string{base},
		CanSleep: true, CanSleepMidRequest: true, CanReloadWeights: true, CanRestOnDisk: true, CanTryLoader: true, CopiesOnce: true,
	})
	answer := func(words int, onToken func()) string {
		t.Helper()
		text, err := e.completeWords(ctx, base, words, 40, onToken)
		harness.Must(t, err)
		return text
	}
	cycle := func(sleep engine.Switch) {
		t.Helper()
		harness.Must(t, sleep(ctx, client, can))
		unittest.Equal(t, "a sleeper keeps little more than its context", h.heldMiB() > 0 && h.heldMiB() < 1024, true)
		harness.Must(t, e.call(ctx, http.MethodGet, "/health", nil, nil))
		harness.Must(t, vllm.Wake(ctx, client, can))
	}

	wantStatus(t, openAIClient{url: e.url}.call(ctx, http.MethodPost, "/sleep", nil, nil), http.StatusUnauthorized, "")
	wantStatus(t, e.call(ctx, http.MethodPost, "/collective_rpc", map[string]string{"method": "absent"}, nil), http.StatusInternalServerError, "not implemented")
	_, err = e.completeWords(ctx, base, 9000, 1, nil)
	wantStatus(t, err, http.StatusBadRequest, "maximum context length")
	unittest.Equal(t, "a child holds the GPU", h.allocations()[0].pid != e.cmd.Process.Pid, true)

	want, before := answer(10, nil), h.heldMiB()
	answer(8000, nil)
	unittest.Equal(t, "the first long prompt takes more memory", h.heldMiB() > before, true)
	for range 3 {
		unittest.Equal(t, "a stream across a sleep", answer(10, sync.OnceFunc(func() { cycle(vllm.Sleep) })), want)
	}
	cycle(vllm.SleepToDisk)
	unittest.Equal(t, "level 2 loses the weights", answer(10, nil) != want, true)
	for _, weights := range []string{base, tuned, base} {
		harness.Must(t, vllm.Reload(ctx, client, weights))
		loaded := answer(10, nil)
		unittest.Equal(t, "a reload decides the answer", loaded == want, weights == base)
		cycle(vllm.Sleep)
		unittest.Equal(t, "a sleep keeps reloaded weights", answer(10, nil), loaded)
	}
	usage, err := vllm.Usage(ctx, client)
	harness.Must(t, err)
	unittest.Equal(t, "its metrics count prompts", usage.PrefixQueries >= 8000, true)
}
