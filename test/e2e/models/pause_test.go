package models

import (
	"fmt"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

// TestRefusedSleepEndsNoStream has 30 conversations return to a hybrid model with four places in its batch. Those that wait
// hold blocks for their histories, so it refuses to sleep for as long as its tokens are slow.
func TestRefusedSleepEndsNoStream(t *testing.T) {
	hosttest.Long(t)
	t.Parallel()
	const conversations, batch = 30, 4
	s := newModelServer(t, 1, "0.36.0")
	throttle, open := s.gate("throttle")
	s.addModel("hybrid", hybridModel(), "--env", "STANDIN_THROTTLE="+throttle, "--next-token", "5s", "--parallel", "30", "--",
		"--gpu-memory-utilization", "0.6", "--max-num-seqs", fmt.Sprint(batch), "--kv-offloading-size", "1")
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
	s.ask("hybrid", "other", "hybrid")
	s.waitForPauseCheck("hybrid", apitype.PausePassed)
	turn(1)()
	for range 3 { // Turns are long until the scheduler has measured how quick a switch is.
		s.ask("other", "hybrid")
	}

	waitForTurn := turn(throttledTokens)
	s.waitFor("all have come, and some wait in the engine", func() bool {
		m := s.model("hybrid") // Once the engine has reported a queue, later requests wait in the gateway.
		return m.Running > batch && m.Running+m.Waiting == conversations
	})
	waitForOther := s.background(func() error { return s.api.chat(s.ctx, "other", "other") })
	s.waitFor("it gives up the pause", func() bool { return !s.ledgerEntry("hybrid").Pauses })
	open()
	waitForOther()
	waitForTurn()
	t.Logf("%d conversations ended in full after %d refused sleeps", conversations, len(s.events("refusal", "hybrid")))
	s.wantStarts("", 2)
	s.wantNoEngineFailures()
}

// TestDamagingPauseIsCaught has a stream in the engine at each swap, which a pause would damage.
func TestDamagingPauseIsCaught(t *testing.T) {
	hosttest.Long(t)
	t.Parallel()
	for _, fault := range []string{"loses", "repeats", "erased"} {
		t.Run(fault, func(t *testing.T) {
			t.Parallel()
			s := newModelServer(t, 1, "0.36.0")
			s.installStandIn("0.36.0")
			throttle, _ := s.gate("throttle")
			s.addModel("chat", largeModel(45), "--env", "STANDIN_PAUSE_FAULT="+fault, "--env", "STANDIN_THROTTLE="+throttle, "--next-token", "5s")
			s.addModel("other", largeModel(40), "--first-token", "1s")
			s.ask("other")
			swapDuringStream := func() {
				var tokens atomic.Int64
				wait := s.background(func() error { return s.api.stream(s.ctx, "chat", "chat", 25, func() { tokens.Add(1) }) })
				s.waitFor("the stream has begun", func() bool { return tokens.Load() > 0 })
				s.ask("other")
				wait()
			}
			swapDuringStream()
			s.ask("chat")
			s.waitForPauseCheck("chat", apitype.PauseFailed)

			// The verdict outlives the engine, its worker and the server.
			s.mustRun("models", "unload", "chat")
			s.mustRun("models", "unload", "other")
			s.waitFor("no worker is left", func() bool { return len(s.list().GPUs) == 0 })
			s.waitForPauseCheck("chat", apitype.PauseFailed) // It is stored in the background.
			summary := s.model("chat").Fit.Summary
			unittest.Contains(t, "models show", summary, "only between requests and without the host cache")
			t.Log(regexp.MustCompile(`Its pause[^.]*`).FindString(summary))
			s.server.StopWith(syscall.SIGTERM)
			s.server.Start()
			s.server.Ready(s.ctx)
			s.api.url = s.server.WaitURL(s.ctx)
			s.waitForPauseCheck("chat", apitype.PauseFailed)
			s.ask("other")
			swapDuringStream()
			starts, sleeps := s.events("start", "chat"), s.events("sleep", "chat")
			unittest.Equal(t, "a host cache", strings.Contains(starts[len(starts)-1].Detail, "OffloadingConnector"), false)
			unittest.Equal(t, "its last sleep", sleeps[len(sleeps)-1].Detail, "level=1 mode=abort running=0")
		})
	}
}

func (s *modelServer) waitForPauseCheck(model, result string) {
	s.t.Helper()
	s.waitFor("the check of the pause is "+result, func() bool { return s.model(model).PauseCheck == result })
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
