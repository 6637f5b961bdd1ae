package models

import (
	"fmt"
	"sync"
	"testing"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/site/hosttest"
)

// TestRefusedSleepEndsNoStream has 30 conversations return to a hybrid model with four places in its batch. Those that wait
// hold blocks for their histories, so it refuses to sleep for as long as its tokens are slow.
func TestRefusedSleepEndsNoStream(t *testing.T) {
	hosttest.Long(t)
	t.Parallel()
	const conversations = 30
	s := newModelServer(t, 1, "0.36.0")
	throttle, open := s.gate("throttle")
	s.addModel("hybrid", hybridModel(), "--env", "STANDIN_THROTTLE="+throttle, "--next-token", "5s", "--parallel", "30", "--",
		"--gpu-memory-utilization", "0.6", "--max-num-seqs", "4", "--kv-offloading-size", "1")
	s.addModel("other", largeModel(45), "--first-token", "1s")
	turn := func(tokens int) (wait func()) {
		var clients sync.WaitGroup
		for i := range conversations {
			clients.Go(func() {
				request := chatRequest("hybrid", tokens, true)
				request["messages"] = []map[string]string{{"role": "user", "content": fmt.Sprint("Conversation ", i)}}
				if err := s.api.streamRequest(s.ctx, request, "hybrid", tokens, nil); err != nil {
					t.Errorf("conversation %d: %v", i, err)
				}
			})
		}
		return clients.Wait
	}
	turn(1)()
	for range 3 { // Turns are long until the scheduler has measured how quick a switch is.
		s.ask("other", "hybrid")
	}

	waitForTurn := turn(throttledTokens)
	s.waitFor("the engine has them all", func() bool { return s.model("hybrid").Running == conversations })
	waitForOther := s.background(func() error { return s.api.chat(s.ctx, "other", "other") })
	s.waitFor("it gives up the pause", func() bool { return !s.ledgerEntry("hybrid").Pauses })
	open()
	waitForOther()
	waitForTurn()
	t.Logf("%d conversations ended in full after %d refused sleeps", conversations, len(s.events("refusal", "hybrid")))
	s.wantStarts("", 2)
	s.wantNoEngineFailures()
}

func (s *modelServer) ledgerEntry(model string) apitype.ModelEngine {
	for _, e := range s.list().GPUs[0].Engines {
		if e.Model == model {
			return e
		}
	}
	s.t.Fatalf("%s has no engine", model)
	return apitype.ModelEngine{}
}
