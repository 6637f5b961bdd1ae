package schedule

import (
	"fmt"
	"testing"

	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestMemoryRemediesRunOut(t *testing.T) {
	e := playing(t, "a", "worker 1 awake=a").s.engine(1, "a")
	for i := range maxOOMRetries + 1 {
		unittest.Equal(t, fmt.Sprint("remedy ", i), e.model.adjustAfterOOM(e, EngineObserved{}), i < maxOOMRetries)
	}
}

func TestModelThatWorkedAsksForAnotherGPUAfterTwoFailures(t *testing.T) {
	w := playing(t, "a", "worker 1; ask a 1 then=11s; fail 1 a then=6s")
	unittest.Contains(t, "log", w.play(t, "fail 1 a"), "need 2 workers")
}

func TestStoppingEngineKeepsItsReasonWhenItFails(t *testing.T) {
	w := playing(t, "a", "worker 1 awake=a; reasons; unload a")
	unittest.Contains(t, "log", w.play(t, "fail 1 a"), "(operator)")
}
