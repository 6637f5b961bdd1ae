package worker

import (
	"cmp"
	"context"
	"encoding/json"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/models/cost"
	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/models/engine/wrapper"
	"github.com/gpupool/gpupool/internal/models/worker/protocol"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

func (h *harness) wantCannotSleep(e protocol.Engine, why string) {
	h.t.Helper()
	s := h.move(e, awake)
	unittest.Contains(h.t, "reason", s.CannotSleep, why)
	unittest.Equal(h.t, "can sleep", s.CanSleep, false)
}

func TestGarbageIsCaught(t *testing.T) {
	for _, goodWakes := range []int{0, recheckWakes} {
		h, e := newHarness(t, Options{}), mock("vllm", "m")
		e.PauseChecks = passedPause(h.move(e, awake))
		for range goodWakes {
			h.move(e, asleep)
			h.move(e, awake)
		}
		h.poke(h.move(e, asleep), "/corrupt")
		h.awaitLog("/corrupt", 1)
		unittest.Equal(t, "probes", strings.Count(h.logged(), "/v1/completions"), 1+min(goodWakes, 1))
		h.want(as(e, awake))
		h.await("m", func(s protocol.Status) bool {
			if s.State == awake && goodWakes == 0 {
				t.Fatal("it was offered to clients")
			}
			return failed(s)
		})
		h.wantCannotSleep(e, "answers differently")
	}
}

// The second sleep is the first that skips a copy.
func TestFailedCheckFallsBackToTheStockSleepFirst(t *testing.T) {
	h, e := newHarness(t, Options{}), mock("vllm", "m", "MOCK_VERSION=0.36.0")
	corrupt := func() {
		h.poke(h.move(e, asleep), "/corrupt")
		h.want(as(e, awake))
		h.await("m", failed)
	}
	unittest.Equal(t, "copies once", h.move(e, awake).CopiesOnce, true)
	h.move(e, asleep)
	h.move(e, awake)
	corrupt()
	if s := h.move(e, awake); !s.CanSleep || s.CopiesOnce || !strings.Contains(s.StockSleep, "answers differently") {
		t.Errorf("got %+v, want the stock sleep", s)
	}
	corrupt()
	h.wantCannotSleep(e, "answers differently")
}

// Clients rarely ask for logprobs, so an engine that cannot compute them works well without gpupool.
func TestEngineThatDiesOfLogprobsIsCheckedByItsText(t *testing.T) {
	for _, fault := range []string{"cannot compile", "exits compiling"} {
		h, e := newHarness(t, Options{}), mock("vllm", "m", "MOCK_FAULT="+fault)
		h.move(e, awake)
		h.move(e, asleep)
		unittest.Equal(t, "answer", h.complete(e, h.move(e, awake), nil, 1), "m")

		h.want()
		h.eventually("its end", func() bool { return len(h.report().Engines) == 0 })
		h.move(e, awake)
		unittest.Equal(t, "restarts", strings.Count(h.logged(), "without logprobs"), 1)
		h.poke(h.move(e, asleep), "/corrupt")
		h.want(as(e, awake))
		unittest.Contains(t, "failure", h.await("m", failed).Failure, "answers differently")
	}
}

func TestEngineThatDiesOfAnyRequestHasNotStarted(t *testing.T) {
	h, e := newHarness(t, Options{}), mock("vllm", "m", "MOCK_FAULT=cannot generate")
	h.want(as(e, awake))
	h.await("m", func(s protocol.Status) bool {
		if s.State == awake {
			t.Fatal("it was offered to clients")
		}
		return failed(s)
	})
}

func TestInconclusiveCheckStaysDue(t *testing.T) {
	r := &replica{processState: processState{process: &process{client: &engine.Client{}}}}
	var want engine.Answer
	unittest.Contains(t, "answer", json.Unmarshal([]byte(`{"choices":[{}]}`), &want), "")
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	unittest.Contains(t, "check", r.verifier(want)(ctx), "")
	r.checkedAt = time.Now().Add(-recheckAfter)
	new(worker).recheck(r)
	unittest.Equal(t, "checked again", r.cancel != nil, true)
}

func TestGarbageAfterAReloadIsCaught(t *testing.T) {
	h, a, b := newHarness(t, Options{}), mock("vllm", "a", "MOCK_FAULT=reloads garbage"), mock("vllm", "b", "MOCK_FAULT=reloads garbage")
	h.move(a, awake)
	h.move(b, awake)
	h.eventually("the first engine has stopped", func() bool { return len(h.report().Engines) == 1 })
	a.ReloadFrom = "b"
	h.wantCannotSleep(a, "answers differently")
	unittest.Equal(t, "answer", h.complete(a, h.move(a, awake), nil, 1), "a")
}

func TestRepeatedCrashesEndSleeping(t *testing.T) {
	h, e := newHarness(t, Options{}), mock("sglang", "m", "MOCK_FAULT=dies sleeping")
	for range repeatedFailures {
		unittest.Equal(t, "can sleep", h.move(e, awake).CanSleep, true)
		h.want(as(e, asleep))
		unittest.Contains(t, "reason", h.await("m", at(cold)).SwitchFailure, "illegal memory access")
	}
	h.wantCannotSleep(e, "2 times in a row")
}

func TestStartWithoutSleepOptions(t *testing.T) {
	h, e := newHarness(t, Options{}), mock("vllm", "m", "MOCK_FAULT=no sleep mode")
	h.want(as(e, awake))
	h.await("m", failed)
	h.wantCannotSleep(e, "starts only without")
}

// Each mock exits unless the worker keeps its rule.
func TestRulesOfRealGPUs(t *testing.T) {
	hybrid := mock("sglang", "m", "MOCK_FAULT=hybrid")
	hybrid.KVTokens, hybrid.StateKiB = 1000, 1000
	for _, e := range []protocol.Engine{
		hybrid, mock("vllm", "m", "MOCK_FAULT=hybrid"), mock("sglang", "m", "MOCK_FAULT=unbalanced", "PYTORCH_CUDA_ALLOC_CONF=expandable_segments:True"),
	} {
		unittest.Equal(t, "can sleep", newHarness(t, Options{}).move(e, awake).CanSleep, true)
	}
}

func TestScriptIsAFullEngine(t *testing.T) {
	dir := t.TempDir()
	self, err := os.Executable()
	script := "PATH=" + dir + ":$PATH PORT=1\nvllm serve --model m --port $PORT --api-key own &"
	unittest.Contains(t, "files", cmp.Or(err, os.Symlink(self, dir+"/vllm"), os.WriteFile(dir+"/serve.sh", []byte(script), 0o600)), "")
	gpu, devices := mockGPU(t, 0)
	h, e := newHarness(t, Options{Devices: devices}), mock("vllm", "m", gpu)
	e.Command, _ = wrapper.Trace([]string{"sh", dir + "/serve.sh"}, dir, nil)
	e.KVMiB = 1
	checkKeyRequired(h, h.move(e, awake), "/sleep")
	unittest.Equal(t, "asleep", h.move(e, asleep).GPUMiB, mockAsleepMiB)
	h.awaitLog("--kv-cache-memory-bytes 1048576", 1)
}

func TestUnnamedEnginesAreMeasured(t *testing.T) {
	gpu, devices := mockGPU(t, 1<<30)
	unittest.Contains(t, "foreign", os.WriteFile(strings.TrimPrefix(gpu, "MOCK_GPU=")+"/foreign", []byte("700"), 0o600), "")
	h, a, b, cpu := newHarness(t, Options{Devices: devices}), mock("vllm", "a", gpu), mock("command", "b", gpu, "MOCK_MIB=3000"), mock("command", "cpu")
	unittest.Equal(t, "awake", h.move(a, awake).GPUMiB, mockAwakeMiB)
	unittest.Equal(t, "asleep", h.move(a, asleep).GPUMiB, mockAsleepMiB)
	h.want(as(a, asleep), as(b, awake))
	unittest.Equal(t, "a second engine", h.await("b", at(awake)).GPUMiB, 3000)
	h.want(as(a, asleep), as(b, awake), as(cpu, awake))
	unittest.Equal(t, "no GPU", h.await("cpu", at(awake)).GPUMiB, cost.NoGPUMiB)
}

func TestUnifiedMemoryIsBookedOnceAndNeverCopied(t *testing.T) {
	gpu, devices := mockGPU(t, 0)
	h := newHarness(t, Options{Devices: func(ctx context.Context) ([]Device, error) {
		all, err := devices(ctx)
		all[0].Unified = true
		return all, err
	}})
	if s := h.move(mock("vllm", "m", gpu), awake); s.CanSleep || s.GPUMiB <= mockAwakeMiB || s.HostMiB > 1 {
		t.Errorf("got %+v, want no sleep, and its host memory as part of its GPU memory", s)
	}
}

// TestRealVLLMSleepCheck probes after each of 200 wakes, in bfloat16 and beside other requests, which changes the
// rounding. It then replaces the weights behind the worker's back.
func TestRealVLLMSleepCheck(t *testing.T) {
	e, models := vllm(t, "instruct")
	e.Command = append(e.Command, "--dtype", "bfloat16")
	h := newHarness(t, Options{HealthInterval: 5 * time.Minute})
	h.patience = 30 * time.Minute
	s := h.move(e, awake)
	client, abilities := &engine.Client{BaseURL: "http://" + (&process{port: s.Port}).address(), Key: e.APIKey}, engine.Abilities{Models: []string{"instruct"}}
	want, err := client.Probe(t.Context(), abilities)
	if err != nil || !want.HasLogprobs() {
		t.Fatalf("got %+v, %v", want, err)
	}
	var waking time.Duration
	for i := range 200 {
		h.move(e, asleep)
		began := time.Now()
		h.move(e, awake)
		waking += time.Since(began)
		if i%4 == 0 {
			fields := h.prompt(e, s, nil, 4)
			go func() {
				if resp, err := request(t.Context(), s, e.APIKey, "/v1/completions", fields); err == nil {
					resp.Body.Close()
				}
			}()
		}
		if got, err := client.Probe(t.Context(), abilities); err != nil || !want.Matches(got) {
			t.Fatalf("wake %d: got %+v, %v; want %+v", i, got, err, want)
		}
	}
	t.Logf("200 wakes of %s on average raised no alarm; the answer is %q", waking/200, want.Choices[0].Text)

	kind, _ := engine.Find("vllm")
	unittest.Contains(t, "reload", kind.Reload(t.Context(), client, models+"/noise"), "")
	h.move(e, asleep)
	h.want(as(e, awake))
	s = h.await(e.ReplicaName, failed)
	unittest.Contains(t, "reason", s.CannotSleep, "answers differently")
	t.Log("with noise for weights:", s.CannotSleep)
}
