package models

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/modelfile/modelfiletest"
	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/test/harness"
)

func (s *modelServer) waitForOutput(text string, args ...string) {
	s.waitFor(strings.Join(args, " ")+" says "+text, func() bool { return strings.Contains(s.run(args...).Output(), text) })
}

func TestJobsBesideTheFloor(t *testing.T) {
	hosttest.Long(t)
	s := newModelServer(t, 2, vllmTakesAll)
	s.addModel("chat", modelfiletest.Qwen7B(), "--", fixedCache)
	s.ask("chat")
	s.waitForOutput("floor of 1 GPU", "quota")
	s.waitForOutput("in the floor of models (chat) until", "gpus")
	for _, name := range []string{"first", "second"} {
		s.mustRun("run", "-d", "--name", name, "sleep", "600")
	}
	s.waitForOutput("kept for models", "show", "second")
	s.ask("chat")
	s.mustRun("cancel", "--wait", "second", "first")

	if got := s.run("run", "-d", "--name", "all", "--gpus", "2", "sh", "-c", "echo begun; sleep 7200"); !strings.Contains(got.Stderr, "once the models are idle") {
		t.Errorf("a job for the whole server is not told what happens: %s", got)
	}
	// The test pauses only here, so that the quiet minutes pass while the other tests run.
	s.watchdog.Stop()
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), work.FloorQuiet+10*time.Minute)
	defer cancel()
	harness.Until(ctx, t, "the models have been quiet, and the job has begun", func() bool {
		s.progressed()
		return s.run("wait", "--timeout", "5s", "all").Code != 124 || strings.Contains(s.run("logs", "all").Stdout, "begun")
	})
	s.mustRun("cancel", "--wait", "all")
	s.waitFor("the model is warm again without a request", func() bool { return s.model("chat").State == "awake" })

	s.mustRun("quota", "set", "models", "--guarantee", "0")
	s.mustRun("run", "-d", "sleep", "600")
	s.mustRun("run", "true")
}

func TestModelBesideJobOnOneGPU(t *testing.T) {
	hosttest.Long(t)
	t.Parallel()
	s := newModelServer(t, 1, vllmTakesAll)
	s.addModel("chat", modelfiletest.Qwen7B(), "--", fixedCache)
	s.mustRun("run", "-d", "--name", "whole", "sleep", "600")
	wantStatus(t, s.api.chat(s.ctx, "chat", "chat"), 429, "has no GPU")
	s.mustRun("cancel", "--wait", "whole")
	s.ask("chat")

	s.mustRun("run", "-d", "--name", "part", "--gpus", "10GiB", "sh", "-c", "echo begun; sleep 600")
	s.waitForOutput("begun", "logs", "part")
	s.ask("chat")
}
