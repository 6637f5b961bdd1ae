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
	hosttest.Target(t, "check-headline")
	s := newModelServer(t, 5, vllmTakesAll)
	s.standInEnv = append(s.standInEnv, "STANDIN_SHARED="+filepath.Join(s.dir, "shared"), "STANDIN_HOST_MIB=972800",
		"STANDIN_START_TIME="+cmp.Or(os.Getenv("HEADLINE_START"), "10s"))
	kinds := []struct {
		shape int // see unrelatedModel
		step  string
	}{{0, "8.6ms"}, {2, "11.9ms"}, {3, "13.4ms"}, {1, "13.4ms"}}
	for i := range 40 {
		k := kinds[[10]int{0, 0, 0, 0, 0, 0, 1, 1, 2, 3}[i%10]]
		s.addModel(fmt.Sprintf("model-%d", i), unrelatedModel(4*i+k.shape), "--env", "STANDIN_TOKEN_TIME="+k.step, "--first-token", cmp.Or(os.Getenv("HEADLINE_TTFT"), "10s"))
	}
	r := s.replay("--duration", cmp.Or(os.Getenv("HEADLINE_FOR"), "5m"))
	t.Logf("%d models on %d workers, %d starts %v\nmeasured  %v\nsimulated %v", len(r.Models), r.Workers, len(s.events("start", "")), r.Notes, r.Measured.Cells(), r.Predicted.Cells())
	if len(r.Models) != 40 || r.Measured.Failed > 0 || math.Abs(r.Measured.Good-r.Predicted.Good) > 0.03 {
		t.Error("want no request failed, and good requests within 3 points of the simulator")
	}
	s.wantNoEngineFailures()
}

// TestHeadlineSwitchOverhead compares requests that need a switch with requests that do not. The stand-ins switch in no
// time, so the difference is gpupool's.
func TestHeadlineSwitchOverhead(t *testing.T) {
	hosttest.Target(t, "check-headline")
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
