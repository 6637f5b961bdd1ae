package models

import (
	"encoding/json"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/lab/modelplan"
	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/test/harness"
)

func (s *modelServer) restartWithHostMemory(size string) {
	s.server.Env = append(s.server.Env, "GPUPOOL_MODELS_HOST_MEMORY="+size)
	s.server.StopWith(syscall.SIGTERM)
	s.server.Start()
	s.server.Ready(s.ctx)
	s.api.url = s.server.WaitURL(s.ctx)
}

// TestWeightsRestOnDisk has two models take turns on a host whose memory holds their processes, but neither's weights.
// The stand-in dies if the engines take more, and answers garbage if it wakes without a reload.
func TestWeightsRestOnDisk(t *testing.T) {
	hosttest.Long(t)
	t.Parallel()
	s := newModelServer(t, 1, "0.36.0")
	s.restartWithHostMemory("12GiB")
	s.standInEnv = append(s.standInEnv, "STANDIN_SHARED="+filepath.Join(s.dir, "shared"), "STANDIN_HOST_MIB=12288",
		"STANDIN_START_TIME=8s", "STANDIN_RELOAD_PER_GIB=5ms") // An engine that starts faster than a reload is expected to would be stopped.
	s.addModel("a", unrelatedModel(0), "--gpus", "1")
	s.addModel("b", unrelatedModel(4), "--gpus", "1")
	s.ask("a", "b", "a", "b")
	s.restartWithHostMemory("12GiB")
	s.ask("a", "b")
	s.wantStarts("a", 1)
	s.wantStarts("b", 1)
	if got := s.events("reload", ""); len(got) < 4 {
		t.Errorf("want four reloads, got %v", got)
	}

	// The server's own log needs no flags to be planned.
	var plan modelplan.Plan
	log := filepath.Join(s.dir, "requests.csv")
	harness.Must(t, os.WriteFile(log, []byte(s.mustRun("models", "requests", "-o", "csv")), 0o600))
	harness.Must(t, json.Unmarshal([]byte(s.mustRun("lab", "plan", log, "--json")), &plan))
	t.Log(plan.Summary)
	if text := strings.Join(plan.Summary, " "); len(plan.Models) != 2 || !strings.Contains(text, "1x1xH100-80GB") || !strings.Contains(text, "12.0 GiB of RAM") {
		t.Errorf("got %+v", plan)
	}

	// Weights that change during the sleep get a new engine, and the request is still answered.
	files, err := filepath.Glob(filepath.Join(s.dir, "models", "a", "*.safetensors"))
	harness.Must(t, err)
	harness.Must(t, os.Chtimes(files[0], time.Time{}, time.Now()))
	reloads := s.events("reload", "a")
	s.ask("a")
	s.wantStarts("a", 2)
	if got := s.events("reload", "a"); !slices.Equal(got, reloads) {
		t.Errorf("changed weights were reloaded: %v", got)
	}
	s.wantNoEngineFailures()
}
