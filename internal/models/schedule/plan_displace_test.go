package schedule

import (
	"testing"

	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestOnlyWorkersThatWouldHelpAreDrained(t *testing.T) {
	w := playing(t, "a class=one guest=two pinned; wide class=two milli=2000", "worker 1 class=one awake=a; worker 2 class=one; worker 3 class=one")
	needy := w.s.class("two")
	needy.hasUnplaceableModel = true
	unittest.Equal(t, "workers of one GPU", len(w.s.chooseWorkersToDrain(needy)), 2)
	needy.Pool = "other"
	unittest.Equal(t, "for another pool", len(w.s.chooseWorkersToDrain(needy)), 0)
}

func TestDrainEndsWithTheDemandForItsGPUs(t *testing.T) {
	w := playing(t, "a class=one; b class=other", "worker 1 class=one awake=a; ask a 1 then=1m; ask b 2; blocked class=other then=10s")
	x := w.s.worker(1)
	unittest.Equal(t, "drains for", x.exit.reason.ForModel, "b")
	unittest.Equal(t, "starts that were in vain", x.class.abortedStarts, 0)
	w.over(2)
	unittest.Equal(t, "drains on", x.exit.phase, staying)
}

func TestPinnedModelsNeedRoomToBeAwakeTogether(t *testing.T) {
	w := playing(t, "a gpu=50 pinned; b gpu=50 pinned", "worker 1")
	unittest.Equal(t, "slots", w.s.class("").desired.Workers, 2)
}
