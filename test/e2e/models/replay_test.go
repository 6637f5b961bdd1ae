package models

import (
	"cmp"
	"encoding/json"
	"fmt"
	"math"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/lab/loadtest"
	"github.com/gpupool/gpupool/internal/models/modelfile/modelfiletest"
	"github.com/gpupool/gpupool/internal/models/slo"
	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/test/harness"
)

// replay runs gpupool loadtest --replay. Its exit code is the verdict, which is left to the caller.
func (s *modelServer) replay(args ...string) (r loadtest.ReplayResult) {
	s.t.Helper()
	s.watchdog.Stop()
	defer s.progressed()
	cmd := s.server.Command(s.ctx, append([]string{"loadtest", "--replay", "--json"}, args...)...)
	cmd.Env = append(cmd.Env, s.server.Env...)
	if got := harness.Run(cmd); json.Unmarshal([]byte(got.Stdout), &r) != nil || r.Predicted == nil {
		s.t.Fatalf("loadtest --replay: %s", got)
	}
	return r
}

func TestModelsReplay(t *testing.T) {
	hosttest.Long(t)
	t.Parallel()
	s := newModelServer(t, 1, vllmTakesAll)
	names := s.addUnrelatedModels(4)
	r := s.replay("--duration", "2s", "--qps", "10")
	if !slices.Equal(r.Models, names) || r.Workers != 1 || r.Measured.Failed > 0 || r.Measured.Requests == 0 || r.Predicted.Requests != r.Measured.Requests {
		t.Errorf("got %+v and the prediction %+v", r, r.Predicted)
	}
	s.waitFor("models show counts good requests", func() bool { return strings.Contains(s.mustRun("models", "show", names[0]), "Good requests") })
	for want, args := range map[string][]string{`no model "typo"`: {"--model", "typo"}, "--ttft cannot be used": {"--ttft", "1s"}} {
		if got := s.run(append([]string{"loadtest", "--replay"}, args...)...); got.Code == 0 || !strings.Contains(got.Output(), want) {
			t.Errorf("%v: %s; want %q", args, got, want)
		}
	}
	s.wantNoEngineFailures()
}

// TestHeadlineAgreesWithSimulator sends the headline's workload through the real server, from a cold start, to
// stand-ins that take real engines' times.
func TestHeadlineAgreesWithSimulator(t *testing.T) {
	s := newTimedServer(t, 5)
	s.addHeadlineModels()
	s.wantRoundTrip(s.wantAgreement(40, "5m"), 5)
}

func (s *modelServer) addHeadlineModels() {
	kinds := []struct {
		shape int // see unrelatedModel
		step  string
	}{{0, "8.6ms"}, {2, "11.9ms"}, {3, "13.4ms"}, {1, "13.4ms"}}
	uses := strings.Fields("chat code sql docs mail faq legal sales tags ops")
	for i := range 40 {
		k := kinds[[10]int{0, 0, 0, 0, 0, 0, 1, 1, 2, 3}[i%10]]
		s.addModel(uses[i%10]+[]string{"-en", "-de", "-fr", "-es"}[i/10], unrelatedModel(4*i+k.shape), "--env", "STANDIN_TOKEN_TIME="+k.step, "--first-token", cmp.Or(os.Getenv("HEADLINE_TTFT"), "10s"))
	}
}

// TestHeadlineMixedAgreesWithSimulator does the same for a catalogue like that of the benchmark team-mixed: models on
// one, two and four GPUs, whose weights are more than the four GPUs hold.
func TestHeadlineMixedAgreesWithSimulator(t *testing.T) {
	s := newTimedServer(t, 4)
	small := modelfiletest.Qwen7B()
	small.Hidden, small.Intermediate = 1536, 8960
	qwen32B, llama70B := modelfiletest.Qwen14B(), modelfiletest.Qwen14B()
	qwen32B.Layers, qwen32B.Intermediate = 64, 25600
	llama70B.Layers, llama70B.Intermediate = 80, 28672
	qwen32B.Heads, llama70B.Heads = 64, 64
	llama70B.Hidden, llama70B.Vocabulary = 8192, 128256
	kinds := []struct {
		name        string
		spec        modelfiletest.Spec
		count, gpus int
		step        string // Those that the headline lacks are assumed, from their weights on each GPU.
	}{
		{"70b-on-4", llama70B, 1, 4, "17ms"}, {"70b-on-2", llama70B, 1, 2, "28ms"}, {"32b", qwen32B, 1, 1, "26ms"},
		{"14b", modelfiletest.Qwen14B(), 2, 1, "13.4ms"}, {"7b", modelfiletest.Qwen7B(), 8, 1, "8.6ms"}, {"2b", small, 4, 1, "4ms"},
	}
	for _, k := range kinds {
		for i := range k.count {
			name := fmt.Sprintf("%s-%d", k.name, i)
			k.spec.ChatTemplate += name // Otherwise the models would be fine-tunes that share an engine.
			s.addModel(name, k.spec, "--env", "STANDIN_TOKEN_TIME="+k.step, "--first-token", cmp.Or(os.Getenv("HEADLINE_TTFT"), "10s"),
				"--", "--tensor-parallel-size", fmt.Sprint(k.gpus), "--max-model-len", "8192")
		}
	}
	s.ask("70b-on-4-0", "70b-on-2-0")              // Engines that started on narrower workers would have to start again.
	s.wantRoundTrip(s.wantAgreement(17, "10m"), 4) // In a short run, each request is worth a point.
	for _, k := range kinds[:2] {
		if wakes := len(s.events("wake", k.name+"-0")); wakes < 2 {
			t.Errorf("%s woke %d times, want it swapped with the other models", k.name, wakes)
		}
	}
}

// TestHeadlineShortOfRAMAgreesWithSimulator has host memory for the copies of half its models, and a disk of 6 GB/s.
func TestHeadlineShortOfRAMAgreesWithSimulator(t *testing.T) {
	hosttest.RequireMakeTarget(t, "check-headline")
	s := newModelServer(t, 2, "0.36.0")
	s.restartWithHostMemory("140GiB")
	s.standInEnv = append(s.standInEnv, "STANDIN_SHARED="+filepath.Join(s.dir, "shared"), "STANDIN_HOST_MIB=143360", "STANDIN_RESIDENT=1",
		"STANDIN_START_TIME=10s", "STANDIN_RELOAD_PER_GIB=179ms", "STANDIN_TOKEN_TIME=8.6ms")
	for i := range 12 {
		s.addModel(fmt.Sprint("model-", i), unrelatedModel(4*i))
	}
	s.wantAgreement(12, "5m")
	reloads := len(s.events("reload", ""))
	if t.Log(reloads, "reloads"); reloads < 5 { // The count depends on the placement, which differs between runs.
		t.Error("want weights to rest on disk")
	}
}

// newTimedServer has stand-ins that take real engines' times.
func newTimedServer(t *testing.T, gpus int) *modelServer {
	t.Helper()
	hosttest.RequireMakeTarget(t, "check-headline")
	s := newModelServer(t, gpus, vllmTakesAll)
	s.standInEnv = append(s.standInEnv, "STANDIN_SHARED="+filepath.Join(s.dir, "shared"), "STANDIN_HOST_MIB=972800",
		"STANDIN_START_TIME="+cmp.Or(os.Getenv("HEADLINE_START"), "10s"))
	return s
}

// wantAgreement replays the benchmark's requests to so many models, and compares the result with the simulator's.
func (s *modelServer) wantAgreement(models int, duration string) slo.Summary {
	s.t.Helper()
	r := s.replay("--duration", cmp.Or(os.Getenv("HEADLINE_FOR"), duration), "--seed", cmp.Or(os.Getenv("HEADLINE_SEED"), "1"))
	s.t.Logf("%d models on %d workers, %d requests, %d starts, %d wakes %v\nmeasured  %v\nsimulated %v", len(r.Models), r.Workers,
		r.Measured.Requests, len(s.events("start", "")), len(s.events("wake", "")), r.Notes, r.Measured.Cells(), r.Predicted.Cells())
	if len(r.Models) != models || r.Measured.Failed > 0 || math.Abs(r.Measured.Good-r.Predicted.Good) > 0.03 {
		s.t.Error("want no request failed, and good requests within 3 points of the simulator")
	}
	s.wantNoEngineFailures()
	return r.Measured
}

// TestHeadlineSwitchOverhead compares requests that need a switch with requests that do not. The stand-ins switch in no
// time, so the difference is gpupool's.
func TestHeadlineSwitchOverhead(t *testing.T) {
	hosttest.RequireMakeTarget(t, "check-headline")
	for range 2000 {
		other := exec.CommandContext(t.Context(), "sleep", "3600")
		harness.Must(t, other.Start())
		t.Cleanup(func() { _ = other.Wait() }) // The test's context kills it.
	}
	s := newModelServer(t, 1, vllmTakesAll)
	for i, name := range []string{"a", "b"} {
		s.addModel(name, unrelatedModel(4*i), "--", "--gpu-memory-utilization", "0.8")
	}
	median := func(models ...string) time.Duration {
		var all []time.Duration
		for i := range 101 {
			began := time.Now()
			s.ask(models[i%len(models)])
			all = append(all, time.Since(began))
		}
		slices.Sort(all)
		return all[len(all)/2]
	}
	switching, staying := median("a", "b"), median("a")
	t.Logf("a request takes %s with a switch and %s without at the median: a switch adds %s", switching, staying, switching-staying)
	if wakes := len(s.events("wake", "")); wakes < 99 {
		t.Errorf("only %d of the requests needed a switch", wakes)
	}
}
