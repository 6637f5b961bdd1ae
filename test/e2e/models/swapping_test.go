package models

import (
	"context"
	"regexp"
	"slices"
	"sync/atomic"
	"testing"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/models/modelfile/modelfiletest"
	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/test/harness"
)

// Two models that cannot be awake together: one is asked while the other is in the middle of a stream.
func TestStreamPausedBySwapCompletes(t *testing.T) {
	t.Parallel()
	forEachVLLM(t, func(t *testing.T, version string) {
		s := newModelServer(t, 1, version)
		throttle, open := s.gate("throttle")
		s.addModel("streaming", largeModel(45), "--env", "STANDIN_THROTTLE="+throttle, "--next-token", "5s")
		s.addModel("other", largeModel(40), "--first-token", "1s")
		for range 3 { // Turns are long until the scheduler has measured how quick a switch is.
			s.ask("streaming", "other")
		}
		s.ask("streaming")
		s.waitForPauseCheck("streaming", apitype.PausePassed)
		earlierSleeps := len(s.events("sleep", "streaming"))

		var tokens atomic.Int64
		wait := s.background(func() error {
			return s.api.stream(s.ctx, "streaming", "streaming", throttledTokens, func() { tokens.Add(1) })
		})
		s.waitFor("the stream has begun", func() bool { return tokens.Load() > 0 })
		s.ask("other")
		open()
		wait()

		paused := func(e engineEvent) bool { return regexp.MustCompile(`mode=keep running=[1-9]`).MatchString(e.Detail) }
		if sleeps := s.events("sleep", "streaming")[earlierSleeps:]; !slices.ContainsFunc(sleeps, paused) {
			t.Errorf("the engine never slept with the stream in it: %v", sleeps)
		}
		s.wantStarts("", 2)
		s.wantNoEngineFailures()
	})
}

// A model that needs another kind of worker gets its turn, although all GPUs are kept busy.
func TestEveryModelGetsItsTurn(t *testing.T) {
	t.Parallel()
	embedder := modelfiletest.Tiny()
	embedder.Architecture, embedder.ModelType = "BertModel", "bert"
	for _, c := range []struct {
		name  string
		gpus  int
		spec  modelfiletest.Spec
		flags []string
	}{
		{"two-gpus", 2, largeModel(120), []string{"--gpus", "2", "--", "--tensor-parallel-size", "2"}},
		{"embedder", 1, embedder, []string{"--gpus", "1/7"}},
		{"other-secrets", 1, modelfiletest.Yi9B(), []string{"--secret", "HF_TOKEN"}},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			s := newModelServer(t, c.gpus, vllmTakesAll)
			s.addModel("chat", modelfiletest.Qwen7B(), "--gpus", "1", "--env", "STANDIN_TOKEN_TIME=20ms")
			harness.Must(t, s.server.Client(s.api.url).PutSecret(s.ctx, "models", "HF_TOKEN", "not-a-real-token"))
			s.addModel(c.name, c.spec, c.flags...)
			stop := s.steadyClients("chat", 2)
			if c.name == "embedder" {
				harness.Must(t, s.api.embed(s.ctx, c.name))
			} else {
				s.ask(c.name)
			}
			stop()
			s.wantNoEngineFailures()
		})
	}
}

// The two models cannot be awake together, and the slow one loads until the test lets it finish.
func TestSlowLoadBlocksNoReadyModel(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		name        string
		clientWaits bool
		long        bool
		spec        modelfiletest.Spec
	}{
		{"client waits", true, false, modelfiletest.Qwen7B()}, // its weights can stay while its start is suspended
		{"client waits and the weights must go", true, true, largeModel(45)},
		{"client gave up", false, false, modelfiletest.Qwen7B()},
		{"client gave up and the weights must go", false, false, largeModel(45)},
	} {
		t.Run(c.name, func(t *testing.T) {
			if c.long {
				hosttest.Long(t)
			}
			t.Parallel()
			s := newModelServer(t, 1, vllmTakesAll)
			stall, finishLoad := s.gate("stall")
			s.addModel("ready", modelfiletest.Yi9B(), "--gpus", "1")
			s.addModel("slow", c.spec, "--gpus", "1", "--env", "STANDIN_STALL="+stall)
			s.ask("ready")

			ctx, giveUp := context.WithCancel(s.ctx)
			defer giveUp()
			wait := s.background(func() error { return s.api.chat(ctx, "slow", "slow") })
			s.waitFor("the slow model is loading", func() bool { return len(s.events("loading", "slow")) > 0 })
			if !c.clientWaits {
				giveUp()
			}
			s.ask("ready", "ready")

			finishLoad()
			if c.clientWaits {
				wait()
			}
			s.ask("slow", "ready")
			s.wantStarts("ready", 1)
			s.wantNoEngineFailures()
		})
	}
}
