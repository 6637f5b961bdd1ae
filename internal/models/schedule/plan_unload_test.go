package schedule

import (
	"testing"

	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestUnloadReleasesTheWorkersOfAFailedStart(t *testing.T) {
	w := playing(t, "a", "worker 1; ask a 1 then=11s; fail 1 a; over 1; worker 2")
	log := w.play(t, "unload a then=1s")
	unittest.Contains(t, "the worker on which it failed", log, "release 1")
	unittest.Contains(t, "the worker for its next try", log, "release 2")
}

func TestUnloadLeavesAnEmptyWorkerToAModelInUse(t *testing.T) {
	w := playing(t, "a; b", "worker 1 awake=b; ask b 1; worker 2; unload a then=1s")
	unittest.Equal(t, "it stays", w.s.worker(2).schedulable(), true)
}
