package models

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/test/harness"
)

func TestFailingReplicaIsAvoidedAndReplaced(t *testing.T) {
	hosttest.Long(t)
	t.Parallel()
	s := newModelServer(t, 2, vllmTakesAll)
	s.addModel("m", unrelatedModel(0), "--copies", "2..2", "-e", "STANDIN_ERRORS="+s.dir+"/errors.%p")
	s.waitFor("two replicas", func() bool {
		return len(slices.DeleteFunc(s.model("m").Copies, func(c apitype.ModelCopy) bool { return c.State != "awake" })) == 2
	})
	harness.Must(t, os.WriteFile(fmt.Sprint(s.dir, "/errors.", s.events("ready", "m")[1].PID), nil, 0o600))
	var sent, answered atomic.Int64
	s.waitFor("it is replaced", func() bool {
		var clients sync.WaitGroup
		for range 8 {
			// Equal requests would count as one conversation, which may stay on the healthy replica for ever.
			request := chatRequest("m", 50, true)
			request["messages"] = []map[string]string{{"role": "user", "content": fmt.Sprint("Hello ", sent.Add(1))}}
			clients.Go(func() {
				if s.api.streamRequest(s.ctx, request, "m", 50, nil) == nil {
					answered.Add(1)
				}
			})
		}
		clients.Wait()
		return len(s.events("ready", "m")) > 2 && sent.Load() >= 200
	})
	t.Logf("%d of %d requests were answered", answered.Load(), sent.Load())
	if answered.Load()*100 < sent.Load()*95 {
		t.Error("want 95 %")
	}
}

func TestDrainMovesAModelFirst(t *testing.T) {
	hosttest.Long(t)
	t.Parallel()
	s := newModelServer(t, 2, vllmTakesAll)
	stall := filepath.Join(s.dir, "stall")
	s.mustRun("gpus", "cordon", "1")
	s.addModel("m", unrelatedModel(0), "--wait", "-e", "STANDIN_STALL="+stall, "-e", "STANDIN_TOKEN_TIME=10ms")
	s.mustRun("gpus", "uncordon", "1")
	harness.Must(t, os.WriteFile(stall, nil, 0o600))
	stop := s.steadyClients("m", 2)
	s.mustRun("gpus", "drain", "0")
	s.waitFor("its successor starts", func() bool { return len(s.events("start", "m")) == 2 })
	s.ask("m")
	harness.Must(t, os.Remove(stall))
	s.mustRun("gpus", "drain", "0", "--wait")
	stop()
	s.mustRun("gpus", "drain", "1", "--wait") // A drain also ends if the model has nowhere to go.
}

func TestBadEditOfAScriptOutlivesNoColdStart(t *testing.T) {
	hosttest.Long(t)
	t.Parallel()
	s := newModelServer(t, 2, vllmTakesAll)
	script, weights := filepath.Join(s.dir, "serve.sh"), s.writeModel("m", unrelatedModel(0))
	for code, flag := range []string{"", "--typo"} {
		text := fmt.Sprintf("#!/bin/sh\nexport %s\nexec %s serve %s %s\n", strings.Join(s.standInEnv, " "), s.vllm, weights, flag)
		harness.Must(t, os.WriteFile(script, []byte(text), 0o700))
		if r := s.run("models", "add", "m", "--wait", "--", script); r.Code != code {
			t.Fatal(r)
		}
	}
	s.mustRun("models", "unload", "m")
	s.ask("m")
}

// launchOf starts a model afresh, and returns its engine's arguments and its own variables, as the engine wrote them down.
func (s *modelServer) launchOf(model, file string) string {
	s.mustRun("models", "unload", "--all")
	s.mustRun("models", "load", model)
	text, err := os.ReadFile(file)
	harness.Must(s.t, cmp.Or(err, os.Remove(file)))
	// The port is drawn at each start, and memory is divided by what has been measured.
	return regexp.MustCompile(`--(port|kv-cache-memory\S*|gpu-memory-utilization|kv-offloading-size) \S+`).ReplaceAllString(string(text), "")
}

// TestExportLaunchesTheSameEngines draws sequences of changes, and gives the export to a new server. GPUPOOL_RUNS sets
// their number.
func TestExportLaunchesTheSameEngines(t *testing.T) {
	hosttest.Long(t)
	t.Parallel()
	runs, _ := strconv.Atoi(os.Getenv("GPUPOOL_RUNS"))
	for seed := range cmp.Or(runs, 2) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			s := newModelServer(t, 2, vllmTakesAll)
			program, launch, config := filepath.Join(s.dir, "vllm"), filepath.Join(s.dir, "launch"), filepath.Join(s.dir, "export.yaml")
			text := fmt.Sprintf("#!/bin/sh\necho \"$0 $* A=$A B=$B\" >%s\nexec env %s %s \"$@\"\n", launch, strings.Join(s.standInEnv, " "), s.vllm)
			harness.Must(t, os.WriteFile(program, []byte(text), 0o700))
			s.env = append(s.env, "PATH="+s.dir+":"+os.Getenv("PATH"))
			s.drawChanges(rand.New(rand.NewPCG(uint64(seed), 79)), program)
			export := s.mustRun("models", "export")
			harness.Must(t, os.WriteFile(config, []byte(export), 0o600))
			if r := s.model("m").Revision; r != nil && r.State == "failed" { // A load would try it again.
				s.mustRun("models", "undo", "m")
			}
			want := s.launchOf("m", launch)

			other := newModelServer(t, 2, vllmTakesAll)
			s.mustRun("models", "unload", "m")
			other.restartWith("--config", config)
			if got := other.launchOf("m", launch); got != want {
				t.Errorf("got %swant %sfrom\n%s", got, want, export)
			}
			if again := other.mustRun("models", "export"); again != export {
				t.Errorf("the export\n%s\nbecame\n%s", export, again)
			}
		})
	}
}

func (s *modelServer) restartWith(args ...string) {
	s.server.StopWith(syscall.SIGTERM)
	s.server.Flags = args
	s.server.Start()
	s.server.Ready(s.ctx)
	s.api.url = s.server.WaitURL(s.ctx)
}

func (s *modelServer) drawChanges(rng *rand.Rand, program string) {
	weights := []string{s.writeModel("a", unrelatedModel(0)), s.writeModel("b", unrelatedModel(1))}
	s.mustRun("models", "add", "m", weights[0], "--wait")
	for range 10 {
		w, n := weights[rng.IntN(2)], fmt.Sprint(1+rng.IntN(4))
		lines := []string{
			"add m " + w + " -- --seed " + n, "add m -- " + program + " serve " + w + " --port $PORT", "set m " + w, "set m -- --seed " + n,
			"set m --wait -- --max-model-len " + n + "000", "set m -e A=" + n + ".10", "set m -e B=no --ttl 1h", "set m --wait -- --typo",
			"undo m", "undo m --wait --to " + n, "restart m", "",
		}
		line := lines[rng.IntN(len(lines))]
		if line == "" {
			s.restartWith()
		} else if r := s.run(strings.Fields("models " + line)...); line[:4] != "undo" && (r.Code != 0) != strings.Contains(line, "typo") {
			s.t.Fatal(r)
		}
		s.progressed()
	}
}
