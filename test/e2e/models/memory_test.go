package models

import (
	"path/filepath"
	"regexp"
	"syscall"
	"testing"

	"github.com/gpupool/gpupool/internal/models/modelfile/modelfiletest"
	"github.com/gpupool/gpupool/internal/site/hosttest"
)

// forEachVLLM runs a test in parallel under the memory rules of both releases.
func forEachVLLM(t *testing.T, test func(t *testing.T, version string)) {
	t.Helper()
	for _, version := range []string{vllmFixedShare, vllmTakesAll} {
		t.Run(version, func(t *testing.T) {
			t.Parallel()
			test(t, version)
		})
	}
}

// Twelve models of 7-14B with vLLM's default options share one H100, and each keeps its engine.
func TestTwelveModelsOnOneGPU(t *testing.T) {
	t.Parallel()
	forEachVLLM(t, func(t *testing.T, version string) {
		if version != vllmTakesAll {
			hosttest.Long(t)
		}
		s := newModelServer(t, 1, version)
		models := s.addUnrelatedModels(12)
		stopAudit := s.auditLedgers()
		answered := 0
		for range 2 {
			for _, model := range models {
				if err := s.api.chat(s.ctx, model, model); err != nil {
					t.Error(err)
					continue
				}
				answered++
				s.progressed()
			}
		}
		stopAudit()
		t.Logf("%d of %d requests answered; %d starts, %d sleeps, %d wakes, %d out of memory", answered, 2*len(models),
			len(s.events("start", "")), len(s.events("sleep", "")), len(s.events("wake", "")), len(s.events("oom", "")))
		s.wantNoEngineFailures()
		for _, model := range models {
			s.wantStarts(model, 1)
		}
		if !t.Failed() {
			s.waitForExactLedgers()
		}
	})
}

// largeModel has about the given GiB of weights, and little KV cache for each token.
func largeModel(gib int64) modelfiletest.Spec {
	spec := modelfiletest.Qwen7B()
	const mibPerLayer, embeddingsMiB = 444, 2079
	spec.Layers = (gib<<10 - embeddingsMiB) / mibPerLayer
	return spec
}

// A model that is not downloaded yet has an unknown size. Its long context needs more KV cache than
// the first guess.
func TestModelOfUnknownSize(t *testing.T) {
	t.Parallel()
	forEachVLLM(t, func(t *testing.T, version string) {
		s := newModelServer(t, 1, version)
		neighbours := []string{"first", "second"}
		for i, name := range neighbours {
			s.addModel(name, unrelatedModel(i), "--", fixedCache)
		}
		s.ask(neighbours...)
		spec := modelfiletest.Qwen14B()
		spec.Context = 128 << 10 // 20 GiB
		s.writeModel("example/long", spec)
		s.mustRun(s.addCommand("long", "example/long", "--env", "STANDIN_HUB="+filepath.Join(s.dir, "models"))...)
		s.ask("long")
		s.ask(neighbours...)
		s.ask("long")
		s.waitForExactLedgers()
		for _, model := range neighbours {
			s.wantStarts(model, 1)
		}
	})
}

// An engine that needs far more than its files suggest runs out of memory once, and then gets room.
func TestModelLargerThanEstimated(t *testing.T) {
	t.Parallel()
	forEachVLLM(t, func(t *testing.T, version string) {
		s := newModelServer(t, 1, version)
		neighbours := s.addUnrelatedModels(2)
		s.addModel("hungry", modelfiletest.Yi9B(), "--env", "STANDIN_EXTRA_MIB=30000")
		s.ask(neighbours...)
		s.ask("hungry")
		failures := len(s.events("oom", ""))
		if failures == 0 {
			t.Error("the engine never ran out of memory, so this test shows nothing")
		}
		s.ask(neighbours...)
		s.ask("hungry")
		s.waitForExactLedgers()
		if later := s.events("oom", "")[failures:]; len(later) > 0 {
			t.Errorf("out of memory again after the size was known: %v", later)
		}
		if reason := s.model("hungry").Reason; reason != "" {
			t.Errorf("the model is still marked: %s", reason)
		}
	})
}

func TestModelThatCanNeverFitIsRefused(t *testing.T) {
	t.Parallel()
	s := newModelServer(t, 1, vllmTakesAll)
	got := s.run(s.addCommand("huge", s.writeModel("huge", largeModel(100)))...)
	out := got.Output()
	if got.Code == 0 {
		t.Fatalf("100 GiB of weights were accepted for an H100:\n%s", out)
	}
	for what, pattern := range map[string]string{"the weights": `(99\.\d+|100)(\.0)? ?GiB`, "the KV cache": `KV cache`, "the GPU's memory": `7[6-9](\.\d+)? ?GiB`} {
		if !regexp.MustCompile(pattern).MatchString(out) {
			t.Errorf("the refusal does not name %s:\n%s", what, out)
		}
	}
	if models := s.list().Data; len(models) > 0 {
		t.Errorf("the refused model was stored: %+v", models)
	}
}

func TestUsersMemoryUtilizationWins(t *testing.T) {
	t.Parallel()
	forEachVLLM(t, func(t *testing.T, version string) {
		s := newModelServer(t, 1, version)
		s.addModel("half", modelfiletest.Qwen7B(), "--", "--gpu-memory-utilization", "0.5")
		s.ask("half")
		const half = 81079 / 2 // the CUDA context comes on top
		if held := s.heldMiB(); held < half || held > half+1024 {
			t.Errorf("the engine holds %d MiB, want half of the GPU; its command was %v", held, s.events("start", "half"))
		}
		s.waitForExactLedgers()

		others := s.addUnrelatedModels(4)
		s.ask(others...)
		s.ask("half")
		s.wantStarts("half", 1)
		s.wantNoEngineFailures()
	})
}

func TestServerRestartFindsEnginesAndLedgers(t *testing.T) {
	hosttest.Long(t)
	t.Parallel()
	s := newModelServer(t, 1, vllmTakesAll)
	models := s.addUnrelatedModels(6) // more than can be awake together
	s.ask(models...)
	s.waitForExactLedgers()

	s.server.StopWith(syscall.SIGKILL)
	s.server.Start()
	s.server.Ready(s.ctx)
	s.waitForExactLedgers()

	stopAudit := s.auditLedgers()
	s.ask(models...)
	stopAudit()
	s.waitForExactLedgers()
	s.wantNoEngineFailures()
	s.wantStarts("", len(models))
}
