package models

import (
	"fmt"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/models/modelfile/modelfiletest"
	"github.com/gpupool/gpupool/internal/site/hosttest"
)

// TestHeadlineLayoutForShortRAM has twenty models on four GPUs, of which each keeps four awake. Spread evenly, all would
// swap, and the host has copies for only half of them. With four on most GPUs, only those of the last one need copies.
func TestHeadlineLayoutForShortRAM(t *testing.T) {
	hosttest.RequireMakeTarget(t, "check-headline")
	const hostMemory = "220GiB"
	s := newModelServer(t, 4, "0.36.0")
	s.restartWithHostMemory(hostMemory)
	s.standInEnv = append(s.standInEnv, "STANDIN_SHARED="+filepath.Join(s.dir, "shared"), "STANDIN_HOST_MIB=225280", "STANDIN_RESIDENT=1",
		"STANDIN_START_TIME=15s", "STANDIN_RELOAD_PER_GIB=447ms", "STANDIN_TOKEN_TIME=8.6ms")
	for i := range 20 {
		s.addModel(fmt.Sprint("model-", i), unrelatedModel(4*i), "--first-token", "5s")
	}

	// measure replays requests, and returns the engines of each GPU, and the starts and reloads that those requests met.
	measure := func(when, duration string, seed int) (engines []int, starts, reloads int) {
		starts, reloads = -len(s.events("start", "")), -len(s.events("reload", ""))
		r := s.replay("--duration", duration, "--seed", fmt.Sprint(seed))
		starts += len(s.events("start", ""))
		reloads += len(s.events("reload", ""))
		for _, g := range s.list().GPUs {
			engines = append(engines, len(g.Engines))
		}
		slices.Sort(engines)
		t.Logf("%s: %.1f %% of %d requests are good, %d failed; %d starts, %d reloads; engines on each GPU: %v",
			when, 100*r.Measured.Good, r.Measured.Requests, r.Measured.Failed, starts, reloads, engines)
		if r.Measured.Failed > 0 {
			t.Errorf("%s, requests failed", when)
		}
		return engines, starts, reloads
	}
	measure("from cold", "7m", 1)
	before, _, _ := measure("then", "3m", 2)
	s.restartWithHostMemory(hostMemory)
	after, starts, _ := measure("after a restart", "3m", 3)
	if len(before) != 4 || before[1] > 4 || !slices.Equal(after, before) || starts > 0 {
		t.Error("want most GPUs to have only engines that stay awake, and the restart to change nothing")
	}
	s.wantNoEngineFailures()
}

// TestHeadlineJumpInLoad is the simulator's jump on the real server: one of twelve quiet models, on the GPU that the
// layout has crowded, gets six requests a second.
func TestHeadlineJumpInLoad(t *testing.T) {
	hosttest.RequireMakeTarget(t, "check-headline")
	s := newModelServer(t, 3, "0.36.0")
	s.restartWithHostMemory("128GiB")
	s.standInEnv = append(s.standInEnv, "STANDIN_SHARED="+filepath.Join(s.dir, "shared"), "STANDIN_HOST_MIB=131072", "STANDIN_RESIDENT=1",
		"STANDIN_START_TIME=15s", "STANDIN_RELOAD_PER_GIB=447ms", "STANDIN_TOKEN_TIME=8.6ms")
	for i := range 12 {
		spec := modelfiletest.Qwen14B()
		if i >= 2 {
			spec = modelfiletest.Yi9B()
		}
		spec.ChatTemplate += fmt.Sprintf("{# %d #}", i)
		s.addModel(fmt.Sprint("model-", i), spec, "--first-token", "5s")
	}
	s.replay("--duration", "7m", "--seed", "1")
	crowded := slices.MaxFunc(s.list().GPUs, func(a, b apitype.ModelGPU) int { return len(a.Engines) - len(b.Engines) })
	busy := crowded.Engines[0].Model
	t.Logf("%s is one of %d engines on its GPU; the server has rearranged: %t", busy, len(crowded.Engines), len(crowded.Engines) > 4)

	const length = 6 * time.Minute
	var clients sync.WaitGroup
	var sent, failed atomic.Int64
	clients.Go(func() {
		for end, tick := time.Now().Add(length), time.Tick(time.Second/6); time.Now().Before(end); <-tick {
			sent.Add(1)
			clients.Go(func() {
				if err := s.api.stream(s.ctx, busy, busy, 300, func() {}); err != nil && failed.Add(1) == 1 {
					t.Errorf("the first failure: %v", err)
				}
				s.progressed()
			})
		}
	})
	quiet := s.replay("--duration", length.String(), "--seed", "2").Measured
	clients.Wait()
	t.Logf("%d of the jump's %d requests failed; of the other %d, %d failed and %.1f %% are good",
		failed.Load(), sent.Load(), quiet.Requests, quiet.Failed, 100*quiet.Good)
	if quiet.Failed > 0 {
		t.Error("requests to the quiet models failed")
	}
	s.wantNoEngineFailures()
}
