package schedule

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestRequestThatKillsItsEnginesIsRefused(t *testing.T) {
	w := playing(t, "a", "worker 1 awake=a; ask a 1; fail 1 a then=1m; fail 1 a then=1m")
	unittest.Contains(t, "log", w.play(t, "fail 1 a"), "refuse 1: 3 engines of model a ended")
}

func TestBatchIsNeitherUrgentNorRegularLoad(t *testing.T) {
	w := playing(t, "a; b", "ask a 1 backlog; ask b 2")
	unittest.Equal(t, "deadline", w.s.requests[1].deadline.Sub(w.s.requests[2].deadline), backlogPatience)
	unittest.Equal(t, "counts less", w.s.models["a"].Recent(w.now) < w.s.models["b"].Recent(w.now), true)
}

func TestTokenTimeIsLearnedFromStreams(t *testing.T) {
	w := playing(t, "a", "worker 1 awake=a; ask a 1"+strings.Repeat("; tokens 1 2 then=100ms", 50))
	unittest.Equal(t, "token time", w.s.models["a"].tokenTime.Round(time.Millisecond), 50*time.Millisecond)
}

// A smaller batch helps only a model that is fast when it has a small one. The moving average of the token time starts from
// a guess, which must not pass for that.
func TestBatchShrinksOnlyIfTheModelCanKeepItsPace(t *testing.T) {
	for pace, shrinks := range map[string]bool{"20ms": true, "45ms": true, "60ms": false, "150ms": false, "250ms": false} {
		for _, reports := range []int{2, 10, 40} { // The first is a smoke test just before a load test.
			w := playing(t, "a", "worker 1 awake=a; ask a 1 then=1s; over 1; ask a 2"+strings.Repeat("; tokens 2 1 then="+pace, reports))
			for id := 3; id < 35; id++ {
				w.play(t, fmt.Sprint("ask a ", id))
			}
			w.play(t, strings.Repeat("tokens 2 1 then=300ms; ", 20)+"usage 1 a kv=10")
			unittest.Equal(t, fmt.Sprintf("the batch shrinks, after %d tokens of %s", reports, pace), w.s.engine(1, "a").admissionLimit > 0, shrinks)
		}
	}
}

func TestOnlyConversationsThatContinueNeedCache(t *testing.T) {
	w := playing(t, "a", "worker 1 awake=a; ask a 1 2 prompt=1000; ask a 3 prompt=1000 conversation=7; over 1 2 3")
	e := w.s.engine(1, "a")
	unittest.Equal(t, "after single turns", e.historyTokens, 0)
	w.play(t, "ask a 4 prompt=2000 conversation=7; over 4")
	unittest.Equal(t, "after a second turn", e.historyTokens >= 2000, true)
	e.model.refreshHistoryTokens(w.now.Add(time.Hour))
	unittest.Equal(t, "remembered after an hour", len(e.model.conversations), 0)
}

func TestIdleModelForgetsItsOverload(t *testing.T) {
	w := playing(t, "a", "worker 1 awake=a; ask a 1")
	e := w.s.engine(1, "a")
	e.admissionLimit = 1
	e.model.extraBacklogWindow = 5
	w.over(1)
	unittest.Equal(t, "limits", []int{e.admissionLimit, e.model.extraBacklogWindow}, []int{0, 0})
}
