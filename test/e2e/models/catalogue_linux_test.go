package models

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/test/harness"
)

// TestThousandModels defines a thousand models, and sends 40 requests a second to a hundred of them on 16 GPUs.
func TestThousandModels(t *testing.T) {
	hosttest.RequireMakeTarget(t, "check-endpoint")
	const defined, used, rate, seconds = 1000, 100, 40, 60
	s := newModelServer(t, 16, vllmTakesAll)
	var specs []apitype.ModelSpec
	for i := range defined {
		name := fmt.Sprint("model-", i)
		spec := unrelatedModel(4 * i)
		spec.Hidden, spec.Intermediate = 1536, 8960 // At this rate, all hundred must be awake.
		command := []string{s.vllm, "serve", s.writeModel(name, spec), "--port", "$PORT", "--gpu-memory-utilization", "0.11"}
		specs = append(specs, apitype.ModelSpec{Name: name, Engine: "vllm", Env: s.standInEnv, Command: command})
	}
	config, err := json.Marshal(map[string]any{"models": specs, "prewarm_models": false})
	harness.Must(t, err)
	path := filepath.Join(s.dir, "config.yaml")
	harness.Must(t, os.WriteFile(path, config, 0o600))
	s.server.StopWith(syscall.SIGTERM)
	s.server.Flags = append(s.server.Flags, "--config", path)
	s.server.Env = append(s.server.Env, "GPUPOOL_MODELS_HOST_MEMORY=8000GiB")
	s.server.Start()
	s.server.Ready(s.ctx)
	// A server that takes over a few seconds to load its models listens first, and tells their clients to retry.
	s.waitFor("the models are loaded", func() bool { return s.api.chat(s.ctx, specs[0].Name, specs[0].Name) == nil })

	// The clients stay within the default of limits.model_requests, so a slow machine only lowers the reported rate.
	inFlight := make(chan struct{}, 900)
	send := func(requests int) time.Duration {
		var clients sync.WaitGroup
		began := time.Now()
		for i := range requests {
			time.Sleep(time.Until(began.Add(time.Duration(i) * time.Second / rate))) // This paces the load.
			inFlight <- struct{}{}
			clients.Go(func() {
				defer func() { <-inFlight }()
				if err := s.api.chat(s.ctx, specs[i%used].Name, specs[i%used].Name); err != nil {
					t.Error(err)
				}
				s.progressed()
			})
		}
		clients.Wait()
		return time.Since(began)
	}
	cold := send(used)
	took := send(rate * seconds)
	t.Logf("%d models, %d starts, all warm after %s; %d requests at %.1f a second, in %d MiB",
		len(s.list().Data), len(s.events("start", "")), cold.Round(time.Second), rate*seconds, rate*seconds/took.Seconds(), s.peakKiB()>>10)
	if peak := s.peakKiB(); peak == 0 || peak > 1<<20 {
		t.Error("want under 1 GiB")
	}
	s.wantNoEngineFailures()
}
