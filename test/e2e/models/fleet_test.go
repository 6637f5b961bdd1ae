package models

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/test/harness"
)

// modelLoad is clients that ask random models. Kills may fail a request, but never make it wrong.
type modelLoad struct {
	answered, failed atomic.Int64
	stopping         atomic.Bool
	clients          sync.WaitGroup
}

func (s *modelServer) startLoad(models []string, clients int) *modelLoad {
	load := &modelLoad{}
	s.t.Cleanup(load.stop)
	for i := range clients {
		load.clients.Go(func() {
			rng := rand.New(rand.NewPCG(1, uint64(i)))
			for !load.stopping.Load() && s.ctx.Err() == nil {
				model := models[rng.IntN(len(models))]
				switch err := s.api.stream(s.ctx, model, model, 5+rng.IntN(30), nil); {
				case err == nil:
					load.answered.Add(1)
				case errors.Is(err, errWrongAnswer):
					s.t.Error(err)
				default:
					load.failed.Add(1)
					time.Sleep(10 * time.Millisecond)
				}
			}
		})
	}
	return load
}

// stop waits for the requests in flight.
func (l *modelLoad) stop() {
	l.stopping.Store(true)
	l.clients.Wait()
}

// killRandom sends SIGKILL to one of this server's processes whose command line contains pattern.
func (s *modelServer) killRandom(pattern string, rng *rand.Rand) (killed bool) {
	found := slices.DeleteFunc(harness.Processes(s.server.Data), func(p harness.Process) bool { return !strings.HasPrefix(p.Command, pattern) })
	return len(found) > 0 && found[rng.IntN(len(found))].Kill()
}

// askUntilAnswered retries, because a model whose engine was killed repeatedly is refused for a while.
func (s *modelServer) askUntilAnswered(model string) (err error) {
	harness.Poll(s.ctx, func() bool {
		err = s.api.chat(s.ctx, model, model)
		return err == nil || errors.Is(err, errWrongAnswer)
	})
	return err
}

// Forty models on four GPUs are under load while engines, their GPU processes and workers are killed.
func TestFortyModelsSurviveKills(t *testing.T) {
	hosttest.Long(t)
	const answersBetweenKills = 2
	kills := hosttest.Scaled(t, 100)
	s := newModelServer(t, 4, vllmTakesAll)
	var models []string
	for i := range 40 {
		models = append(models, fmt.Sprint("model-", i))
		version := []string{vllmFixedShare, vllmTakesAll}[i/4%2]
		s.addModel(models[i], unrelatedModel(i%32), // the last eight are fine-tunes of the first
			"--env", "STANDIN_VERSION="+version, "--env", "STANDIN_TOKEN_TIME=10ms", "--env", "STANDIN_START_TIME=200ms", "--env", "STANDIN_SWITCH_TIME=60ms")
	}
	stopAudit := s.auditLedgers()
	load := s.startLoad(models, 16)
	progress := func(answers int64) {
		goal := load.answered.Load() + answers
		s.waitFor("more requests are answered", func() bool { return load.answered.Load() >= goal })
	}
	progress(int64(len(models)))

	rng := rand.New(rand.NewPCG(2, 0))
	victims := map[string]string{"engines": s.vllm, "GPU processes": s.gpuProcess, "workers": harness.Binary(t) + " __worker"}
	counts := map[string]int{}
	for range kills {
		kind := "engines"
		if n := rng.IntN(10); n == 0 {
			kind = "workers"
		} else if n < 3 {
			kind = "GPU processes"
		}
		s.waitFor("one of the "+kind+" can be killed", func() bool { return s.killRandom(victims[kind], rng) })
		counts[kind]++
		progress(answersBetweenKills)
	}
	load.stop()
	var waits []func()
	for _, model := range models {
		waits = append(waits, s.background(func() error { return s.askUntilAnswered(model) }))
	}
	for _, wait := range waits {
		wait()
	}
	stopAudit()
	s.waitForExactLedgers()

	t.Logf("killed %v; %d requests answered, %d failed; %d starts, %d sleeps, %d wakes, %d reloads, %d out of memory",
		counts, load.answered.Load(), load.failed.Load(), len(s.events("start", "")), len(s.events("sleep", "")),
		len(s.events("wake", "")), len(s.events("reload", "")), len(s.events("oom", "")))
	s.wantNoEngineFailures()
}
