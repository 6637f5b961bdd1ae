package models

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/test/harness"
)

// TestHeadlineLayoutForSlowSwaps has fourteen models on three GPUs, where a 7B swaps in 6.7 s. Then it switches rearranging
// off, and spreads the engines as the manual says.
func TestHeadlineLayoutForSlowSwaps(t *testing.T) {
	hosttest.RequireMakeTarget(t, "check-headline")
	s := newModelServer(t, 3, "0.36.0")
	s.standInEnv = append(s.standInEnv, "STANDIN_START_TIME=15s", "STANDIN_TOKEN_TIME=10ms")
	swapTimes := []string{"6.7s", "13s", "7.8s", "11.5s"} // by shape of unrelatedModel, in proportion to its weights
	var names []string
	for i, shape := range []int{0, 0, 0, 0, 0, 0, 2, 2, 3, 1, 1, 0, 0, 0} {
		names = append(names, fmt.Sprint("model-", i))
		s.addModel(names[i], unrelatedModel(4*i+shape), "--env", "STANDIN_SWITCH_TIME="+swapTimes[shape])
	}

	// measure replays requests, and returns the number of engines that moved for the layout meanwhile.
	seen := map[string]bool{}
	measure := func(when, duration string, seed int) (moves int) {
		starts, wakes := len(s.events("start", "")), len(s.events("wake", ""))
		r := s.replay("--duration", duration, "--seed", fmt.Sprint(seed))
		for _, name := range names {
			for _, x := range s.model(name).Transitions {
				if key := fmt.Sprint(name, x.Task); strings.Contains(x.Detail, "rearrange_models") && x.Phase == "starting" && !seen[key] {
					seen[key] = true
					moves++
				}
			}
		}
		t.Logf("%s: %.1f %% of %d requests are good, %d failed; %d starts, %d for the layout; %d wakes; %v", when, 100*r.Measured.Good,
			r.Measured.Requests, r.Measured.Failed, len(s.events("start", ""))-starts, moves, len(s.events("wake", ""))-wakes, s.modelsByGPU())
		if r.Measured.Failed > 0 {
			t.Errorf("%s, requests failed", when)
		}
		return moves
	}
	moves := 0
	for i := range 2 { // A model lists only its latest transitions.
		moves += measure("from cold", "4m", i+1)
	}
	moves += measure("then", "8m", 4)
	if moves == 0 {
		t.Error("no engine moved for slow swaps")
	}

	config := filepath.Join(s.dir, "config.yaml")
	harness.Must(t, os.WriteFile(config, []byte("rearrange_models: false"), 0o600))
	s.server.Flags = []string{"--config", config}
	s.restartWithHostMemory("950GiB")
	s.mustRun("models", "unload", "--all")
	if measure("switched off", "4m", 5) > 0 {
		t.Error("engines moved for slow swaps, although that is switched off")
	}
	s.wantNoEngineFailures()
}

func (s *modelServer) modelsByGPU() (all [][]string) {
	for _, g := range s.list().GPUs {
		var names []string
		for _, e := range g.Engines {
			names = append(names, e.Model)
		}
		slices.Sort(names)
		all = append(all, names)
	}
	return all
}
