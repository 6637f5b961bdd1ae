package worker

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/models/worker/protocol"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

// TestSleep: on real GPUs each engine leaves in the best way that it has, and reports what stays behind.
func TestSleep(t *testing.T) {
	for _, c := range []struct {
		name, kind, env string
		busy            bool
		sleeps, pauses  bool
		stopped         bool
		logged          string
	}{
		{name: "vLLM keeps its requests", kind: "vllm", busy: true, sleeps: true, pauses: true, logged: "mode=keep"},
		{name: "SGLang retracts them", kind: "sglang", busy: true, sleeps: true, pauses: true, logged: "/continue_generation"},
		{name: "an old vLLM", kind: "vllm", env: "MOCK_VERSION=0.9.2", sleeps: true},
		{name: "the oldest vLLM that is tested", kind: "vllm", env: "MOCK_VERSION=0.32.0", busy: true, sleeps: true, pauses: true},
		{name: "a vLLM that may lose a token", kind: "vllm", env: "MOCK_VERSION=0.31.1", sleeps: true},
		{name: "a reranker", kind: "vllm", env: "MOCK_FAULT=reranks", sleeps: true},
		{name: "an old SGLang", kind: "sglang", env: "MOCK_VERSION=0.4.9", sleeps: true, logged: "/health_generate"},
		{name: "an engine that keeps its memory", kind: "vllm", env: "MOCK_FAULT=keeps its memory", sleeps: true, pauses: true, stopped: true},
		{name: "a small command is checkpointed", kind: "command", env: "MOCK_MIB=4000", sleeps: true},
		{name: "a busy command is stopped", kind: "command", env: "MOCK_MIB=4000", busy: true, sleeps: true, stopped: true},
		{name: "a KV pool forces a stop", kind: "command", stopped: true},
	} {
		t.Run(c.name, func(t *testing.T) {
			gpu, devices := mockGPU(t, 0)
			calls := filepath.Join(t.TempDir(), "calls")
			o := Options{Devices: devices, CheckpointCommand: []string{"sh", "-c", `echo "$@" >>"$0"; echo running`, calls}}
			if strings.Contains(c.env, "keeps") {
				o.HealthInterval = 2 * time.Second // it waits half of that for the memory
			}
			h, e := newHarness(t, o), mock(c.kind, "m", gpu, c.env)
			s := h.move(e, awake)
			e.PauseChecks = passedPause(s)
			s = h.move(e, awake)
			if s.CanSleep != c.sleeps || s.CanSleepMidRequest != c.pauses || s.GPUMiB < 4000 || s.HostMiB == 0 {
				t.Errorf("got %+v, want %+v and its memory", s, c)
			}
			if e.Busy = c.busy; c.busy {
				h.poke(s, "/begin")
			}
			h.want(as(e, asleep))
			s = h.await("m", func(s protocol.Status) bool { return at(asleep)(s) || at(cold)(s) })
			if (s.State == cold) != c.stopped || s.StateRevision != h.revision || c.kind != "command" && !c.stopped && s.GPUMiB != mockAsleepMiB {
				t.Errorf("told to sleep: got %+v, want %+v", s, c)
			}
			b, _ := os.ReadFile(calls)
			if got := strings.Contains(string(b), "checkpoint"); got != (c.kind == "command" && !c.stopped) {
				t.Errorf("checkpointed: got %t", got)
			}
			h.move(e, awake)
			h.awaitLog(c.logged, 1)
			if c.pauses && strings.Contains(h.logged(), "/health_generate") {
				t.Error("a wake waited for SGLang's slow health check")
			}
		})
	}
}

// TestDrain: an engine that would lose its requests sleeps once they have ended, or at once if it cannot count them.
func TestDrain(t *testing.T) {
	for kind, probe := range map[string]string{"vllm": "GET /metrics", "sglang": "GET /v1/loads"} {
		h, e := newHarness(t, Options{}), mock(kind, "m", "MOCK_VERSION=0.9.2")
		s := h.move(e, awake)
		h.poke(s, "/begin")
		h.want(as(e, asleep))
		h.awaitLog(probe, 2)
		h.poke(s, "/end")
		h.await("m", at(asleep))
	}
	h, e := newHarness(t, Options{}), mock("vllm", "m", "MOCK_VERSION=0.9.2")
	e.Command = append(e.Command, "--disable-log-stats")
	h.move(e, awake)
	h.move(e, asleep)
}

// TestCapacity: the capacity leaves out what others hold, and not what the worker's engines hold, even where NVML
// does not show whose processes those are.
func TestCapacity(t *testing.T) {
	for _, pidOffset := range []int{0, 1 << 30} {
		gpu, devices := mockGPU(t, pidOffset)
		foreign := func(mib string) {
			if err := os.WriteFile(filepath.Join(strings.TrimPrefix(gpu, "MOCK_GPU="), "foreign"), []byte(mib), 0o600); err != nil {
				t.Fatal(err)
			}
		}
		foreign("5000")
		h, a, b := newHarness(t, Options{Devices: devices}), mock("vllm", "a", gpu), mock("vllm", "b", gpu)
		h.move(a, awake)
		h.want(as(a, asleep), as(b, awake))
		h.await("a", at(asleep))
		s := h.await("b", at(awake))
		if got := h.report().GPUMiB; got != mockGPUMiB-5000 || s.GPUMiB == 0 && pidOffset == 0 {
			t.Errorf("PID offset %d: got a capacity of %d MiB and an engine of %d", pidOffset, got, s.GPUMiB)
		}
		foreign("1000")
		h.want()
		h.eventually("the new capacity", func() bool { return h.report().GPUMiB == mockGPUMiB-1000 })
		h.send(protocol.DesiredState{LimitMiB: 20480})
		h.eventually("the share", func() bool { return h.report().GPUMiB == 20480 })
	}
}

// TestUnknownSize: an engine of unknown size gets 70 % of what the task may use, or 95 % if it needs that.
func TestUnknownSize(t *testing.T) {
	for _, c := range []struct {
		env      string
		limitMiB int64
		share    string
	}{{"X=", 0, "0.692"}, {"X=", 20000, "0.167"}, {"MOCK_FAULT=large", 0, "0.942"}} {
		gpu, devices := mockGPU(t, 0)
		h := newHarness(t, Options{Devices: devices, LimitMiB: c.limitMiB})
		h.move(mock("vllm", "m", gpu, c.env), awake)
		h.awaitLog("--gpu-memory-utilization "+c.share+"\n", 1)
	}
}

func TestRecordKeepsTheNewestSteadyFigures(t *testing.T) {
	var w worker
	devices := []Device{{ID: "GPU-1"}}
	w.record(sample{began: time.Unix(2, 0), host: hostSample{machineFreeMiB: 1000}, devices: devices})
	w.record(sample{began: time.Unix(3, 0), host: hostSample{machineFreeMiB: 1010}})
	w.record(sample{began: time.Unix(1, 0), host: hostSample{machineFreeMiB: 5}})
	unittest.Equal(t, "sample", w.lastSample, sample{began: time.Unix(3, 0), host: hostSample{machineFreeMiB: 1000}, devices: devices})
}
