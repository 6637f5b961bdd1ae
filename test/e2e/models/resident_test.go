package models

import (
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

// TestHeadlineBusyModelGrowsAndShrinks raises one model's load to what four replicas serve, beside twenty quiet models,
// and lowers it again. A replica answers two requests a second.
func TestHeadlineBusyModelGrowsAndShrinks(t *testing.T) {
	const tokens = 40
	s := newTimedServer(t, 8)
	quiet := s.addUnrelatedModels(20)
	s.addModel("busy", unrelatedModel(20), "--env", "STANDIN_TOKEN_TIME=50ms", "--parallel", "4", "--copies", "4")
	s.ask("busy")
	s.watchdog.Stop()

	var clients sync.WaitGroup
	var sent, failed atomic.Int64
	send := func(model string) {
		sent.Add(1)
		clients.Go(func() {
			if err := s.api.stream(s.ctx, model, model, tokens, func() {}); err != nil && failed.Add(1) == 1 {
				t.Error(err)
			}
		})
	}
	rng, minute := rand.New(rand.NewPCG(1, 1)), 0
	// playMinute sends a minute's requests, and returns the busy model's replicas and the resident ones among them.
	playMinute := func(rate float64) (replicas, resident int) {
		const quietRate = 0.2 // of all twenty
		for end := time.Now().Add(time.Minute); time.Now().Before(end); {
			<-time.After(time.Duration(rng.ExpFloat64() / (rate + quietRate) * float64(time.Second)))
			if rng.Float64()*(rate+quietRate) < rate {
				send("busy")
			} else {
				send(quiet[rng.IntN(len(quiet))])
			}
		}
		copies := s.model("busy").Copies
		replicas, minute = len(copies), minute+1
		resident = len(slices.DeleteFunc(copies, func(c apitype.ModelCopy) bool { return !c.Resident }))
		t.Logf("minute %d, %g requests a second: %d replicas, %d resident, %g GPUs held", minute, rate, replicas, resident, s.list().Needs[0].Held)
		return replicas, resident
	}

	for _, rate := range []float64{0.2, 1, 2, 4, 6} {
		playMinute(rate)
	}
	replicas, _ := playMinute(6)
	unittest.Equal(t, "replicas at the peak", replicas, 4)
	unittest.Contains(t, "gpupool models", s.mustRun("models", "-o", "wide"), "resident: ")
	s.watchdog.Stop()
	for replicas > 1 && minute < 45 {
		replicas, _ = playMinute(0.2)
	}
	clients.Wait()
	t.Logf("%d requests, %d failed", sent.Load(), failed.Load())
	unittest.Equal(t, "replicas at the end", replicas, 1)
}
