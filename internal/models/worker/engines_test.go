package worker

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/models/worker/protocol"
	"github.com/gpupool/gpupool/internal/site/hosttest"
)

// The tests in this file run real engines.

// llama is llama.cpp with SmolLM2-135M.
func llama(t *testing.T, name string) protocol.Engine {
	server, model := hosttest.LanguageModel(t)
	return protocol.Engine{ReplicaName: name, Kind: "llama.cpp", APIKey: "key of " + name, KVTokens: 1024, Command: []string{server, "-m", model, "--port", "$PORT", "--alias", name, "-t", "1"}}
}

// vllm is vLLM on a CPU, with one of the models that scripts/vllm.sh prepares. In float32, recomputing a paused
// request does not change its tokens by rounding.
func vllm(t *testing.T, name string) (e protocol.Engine, models string) {
	dir := os.Getenv("GPUPOOL_TEST_VLLM")
	if dir == "" {
		t.Skip("make test-vllm runs it")
	}
	models = filepath.Join(dir, "models")
	return protocol.Engine{
		ReplicaName: name, Kind: "vllm", APIKey: "secret", KVMiB: 256, Env: []string{"OMP_NUM_THREADS=1", "VLLM_CPU_OMP_THREADS_BIND=nobind"},
		Command: []string{dir + "/bin/python", "-m", "vllm.entrypoints.openai.api_server", "--model", filepath.Join(models, name),
			"--served-model-name", name, "--max-model-len", "512", "--dtype", "float32", "--enforce-eager"},
	}, models
}

// checkPause swaps an engine out in the middle of a stream, which must end as it does without the swap.
func checkPause(h *harness, e protocol.Engine, adapter *engine.LoadedAdapter, tokens int, whileAsleep func()) {
	h.t.Helper()
	s := h.move(e, awake)
	fields := h.prompt(e, s, adapter, tokens)
	fields["stream"], fields["cache_prompt"] = []byte("true"), []byte("false")
	stream := func(afterFirstToken func()) (text string) {
		resp, err := request(h.t.Context(), s, e.APIKey, "/v1/completions", fields)
		if err != nil {
			h.t.Fatal(err)
		}
		defer resp.Body.Close()
		for lines := bufio.NewScanner(resp.Body); lines.Scan(); {
			var c completion
			if json.Unmarshal(bytes.TrimPrefix(lines.Bytes(), []byte("data: ")), &c) == nil && len(c.Choices) > 0 {
				text += c.Choices[0].Text
				afterFirstToken()
				afterFirstToken = func() {}
			}
		}
		return text
	}
	want := stream(func() {})
	got := stream(func() {
		e.Busy = true
		h.move(e, asleep)
		whileAsleep()
		h.move(e, awake)
	})
	if got != want || got == "" {
		h.t.Errorf("the paused stream differs:\n got %q\nwant %q", got, want)
	}
	h.t.Logf("paused and resumed: %.80q", got)
}

// checkAdapters wants different answers from the base model and from each adapter, and the same ones when each is
// asked again after the others and after a sleep.
func checkAdapters(h *harness, e protocol.Engine) protocol.Status {
	h.t.Helper()
	s := h.withAdapters(e, e.Adapters...)
	answers := func() []string {
		all := []string{h.complete(e, s, nil, 6)}
		for _, a := range s.Adapters {
			if a.Failure != "" {
				h.t.Fatal(a.Failure)
			}
			all = append(all, h.complete(e, s, &a, 6))
		}
		return all
	}
	first := answers()
	h.t.Logf("base model and adapters: %q", first)
	if len(slices.Compact(slices.Sorted(slices.Values(first)))) != len(first) {
		h.t.Errorf("got %q, want different answers", first)
	}
	h.move(e, asleep)
	h.move(e, awake)
	if again := answers(); !slices.Equal(again, first) {
		h.t.Errorf("after a sleep: got %q, want %q", again, first)
	}
	return s
}

func checkKeyRequired(h *harness, s protocol.Status, path string) {
	h.t.Helper()
	resp, err := request(h.t.Context(), s, "wrong key", path, struct{}{})
	if err != nil {
		h.t.Fatal(err)
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusUnauthorized {
		h.t.Errorf("%s with a wrong key: got %s", path, resp.Status)
	}
}

func TestLlamaCPP(t *testing.T) {
	hosttest.Long(t)
	h, e := newHarness(t, Options{FakeGPUs: true}), llama(t, "small")
	s := h.move(e, awake)
	if !s.CanSleep || !s.CanSleepMidRequest || s.CanReloadWeights || s.Version == "" {
		t.Errorf("got %+v, want a version, and a pause on fake GPUs", s)
	}
	checkKeyRequired(h, s, "/v1/completions")
	checkPause(h, e, nil, 24, func() {})
}

func TestLlamaCPPAdapters(t *testing.T) {
	hosttest.Long(t)
	h, e := newHarness(t, Options{FakeGPUs: true}), llama(t, "small")
	if help, _ := exec.Command(e.Command[0], "--help").Output(); !bytes.Contains(help, []byte("--lora")) {
		var err error
		if e.Command[0], err = exec.LookPath("llama-server"); err != nil {
			t.Skip("the installed llama.cpp has no --lora, and no llama-server is on PATH")
		}
	}
	broken := engine.Adapter{Name: "broken", Path: filepath.Join(t.TempDir(), "broken.gguf")}
	e.Adapters = []engine.Adapter{ggufAdapter(t, 1), ggufAdapter(t, 2)}
	e.LoRA = engine.LoRA{Slots: 2, Rank: 4, All: []engine.Adapter{e.Adapters[1], broken, e.Adapters[0]}}
	s := checkAdapters(h, e)
	got := h.complete(e, s, nil, 6)
	defaults, err := (&engine.Client{BaseURL: fmt.Sprint("http://127.0.0.1:", s.Port), Key: e.APIKey}).Get(t.Context(), "/lora-adapters")
	if err != nil || bytes.Count(defaults, []byte(`"scale":0`)) != 2 {
		t.Errorf("got %s, %v; want no adapter applied by default, as it would be to embeddings", defaults, err)
	}
	if a := h.withAdapters(e, broken).Adapters[0]; !strings.Contains(a.Failure, broken.Path) {
		t.Errorf("got %+v, want an error that names the file", a)
	}
	e.LoRA, e.Adapters = engine.LoRA{}, nil
	if want := h.complete(e, h.move(e, awake), nil, 6); got != want {
		t.Errorf("the base model answers %q beside adapters, and %q without", got, want)
	}
}

// ggufAdapter writes a random adapter for SmolLM2-135M, in GGUF version 3 and with the names that
// llama.cpp's src/llama-adapter.cpp reads.
func ggufAdapter(t *testing.T, seed uint64) engine.Adapter {
	const layers, width, rank, typeString, typeF32 = 30, 576, 4, uint32(8), uint32(0)
	var file []byte
	put := func(values ...any) {
		for _, v := range values {
			if s, ok := v.(string); ok {
				file = append(binary.LittleEndian.AppendUint64(file, uint64(len(s))), s...)
				continue
			}
			var err error
			if file, err = binary.Append(file, binary.LittleEndian, v); err != nil {
				t.Fatal(err)
			}
		}
	}
	put([]byte("GGUF"), uint32(3), uint64(2*layers), uint64(3))
	put("general.architecture", typeString, "llama", "general.type", typeString, "adapter", "adapter.type", typeString, "lora")
	for i := range uint64(layers) {
		name := fmt.Sprintf("blk.%d.attn_output.weight.lora_", i)
		put(name+"a", uint32(2), []uint64{width, rank}, typeF32, 2*i*width*rank*4)
		put(name+"b", uint32(2), []uint64{rank, width}, typeF32, (2*i+1)*width*rank*4)
	}
	put(make([]byte, -len(file)&31))
	weights, random := make([]float32, 2*layers*width*rank), rand.New(rand.NewPCG(seed, 0))
	for i := range weights {
		weights[i] = float32(random.NormFloat64()) / 4
	}
	put(weights)
	a := engine.Adapter{Name: fmt.Sprint("adapter", seed), Path: filepath.Join(t.TempDir(), "adapter.gguf")}
	if err := os.WriteFile(a.Path, file, 0o600); err != nil {
		t.Fatal(err)
	}
	return a
}

// TestRealVLLMPauseAndAdapters takes the path of real GPUs, so the CPU build first rejects --enable-sleep-mode.
func TestRealVLLMPauseAndAdapters(t *testing.T) {
	e, models := vllm(t, "instruct")
	h := newHarness(t, Options{HealthInterval: 5 * time.Minute})
	h.patience = 30 * time.Minute
	e.LoRA = engine.LoRA{Slots: 2, Rank: 4}
	e.Adapters = []engine.Adapter{{Name: "one", Path: models + "/adapter1"}, {Name: "two", Path: models + "/adapter2"}}
	checkAdapters(h, e)
	s := h.verdict(e)
	if !s.CanSleepMidRequest || s.CanReloadWeights || s.Version == "" {
		t.Errorf("got %+v, want a version, a pause, and no reloading with adapters", s)
	}
	checkKeyRequired(h, s, "/sleep")
	kind, _ := engine.Find("vllm")
	for _, adapter := range []*engine.LoadedAdapter{nil, &s.Adapters[0]} {
		checkPause(h, e, adapter, 100, func() {
			n, err := kind.CountRequests(t.Context(), &engine.Client{BaseURL: fmt.Sprint("http://127.0.0.1:", s.Port), Key: e.APIKey})
			t.Logf("requests in the sleeping engine: %d, %v", n, err)
		})
	}
	missing := engine.Adapter{Name: "one", Path: models + "/missing"}
	if a := h.withAdapters(e, missing).Adapters[0]; !strings.Contains(a.Failure, missing.Path) {
		t.Errorf("got %+v, want an error that names the file", a)
	}
	h.complete(e, h.withAdapters(e, e.Adapters[1]), &s.Adapters[1], 1) // unloaded, and loaded again
}

func TestRealVLLMReload(t *testing.T) {
	a, models := vllm(t, "instruct")
	b, _ := vllm(t, "pretrained")
	h := newHarness(t, Options{HealthInterval: 5 * time.Minute})
	h.patience = 30 * time.Minute
	first := h.move(a, awake)
	wantA := h.complete(a, first, nil, 16)

	b.ReloadFrom, b.Weights = a.ReplicaName, filepath.Join(models, b.ReplicaName)
	s := h.move(b, awake)
	wantB := h.complete(b, s, nil, 16)
	t.Logf("started in %s: %q; reloaded in %s: %q", first.Took, wantA, s.Took, wantB)
	if wantA == wantB || s.Port != first.Port {
		t.Errorf("got %+v, want another answer from the engine on port %d", s, first.Port)
	}
	h.move(b, asleep)
	if got := h.complete(b, h.move(b, awake), nil, 16); got != wantB {
		t.Errorf("after a sleep: got %q, want %q", got, wantB)
	}

	h.move(b, asleep)
	a.ReloadFrom, a.Weights = b.ReplicaName, filepath.Join(models, a.ReplicaName)
	s = h.move(a, awake)
	if got := h.complete(a, s, nil, 16); got != wantA || s.Port != first.Port {
		t.Errorf("reloaded while asleep: got %q on port %d, want %q on %d", got, s.Port, wantA, first.Port)
	}
}
