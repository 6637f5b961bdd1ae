package schedule

import (
	"fmt"
	"testing"

	"github.com/gpupool/gpupool/internal/models/phase"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestPlannedStartIsDroppedWhenItsReasonEnds(t *testing.T) {
	for meanwhile, want := range map[string]phase.Phase{"wait": phase.Starting, "unload a": phase.Planned, "worker 2 awake=a": phase.Planned} {
		w := playing(t, "a sleeps", "worker 1")
		e := w.s.newEngine(w.s.worker(1).allGPUs(), w.s.models["a"], nil)
		w.play(t, meanwhile)
		unittest.Equal(t, "pending", w.s.advanceBackground(e), false)
		unittest.Equal(t, meanwhile, e.Phase(), want)
	}
}

func TestMoveIsRecordedWhenItStarts(t *testing.T) {
	w := playing(t, "a sleeps", "worker 1 awake=a; worker 2")
	old := w.s.engine(1, "a")
	e := w.s.newEngine(w.s.worker(2).allGPUs(), old.model, old)
	w.s.advanceBackground(e)
	unittest.Equal(t, "successor", old.departure.to == e, true)
	unittest.Equal(t, "the next move must wait", old.model.replaceBackoff.until > w.now, true)
}

func TestBrokenModelIsNotPrewarmed(t *testing.T) {
	w := playing(t, "a sleeps", "worker 1; ask a 1; fail 1 a permanent; worker 2")
	w.s.cfg.NoPrewarm = false
	unittest.Equal(t, "candidates", len(w.s.candidates(w.s.models["a"])), 0)
}

func TestSpareMemory(t *testing.T) {
	for _, c := range []struct {
		model, ram string
		want       bool
	}{
		{"b gpu=60 sleeps", "100", true},
		{"b gpu=60", "100", false},       // It could never give the memory back.
		{"b gpu=60 sleeps", "30", false}, // The host holds only one copy.
		{"b gpu=60 sleeps disk", "30", true},
		{"b gpu=30 sleeps", "30", true}, // Both stay awake.
	} {
		w := playing(t, "a sleeps;"+c.model, "worker 1 awake=a ram="+c.ram)
		unittest.Equal(t, fmt.Sprint(c), w.s.fitsInUnusedMemory(w.s.newEngine(w.s.worker(1).allGPUs(), w.s.models["b"], nil)), c.want)
	}
}
