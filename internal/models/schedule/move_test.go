package schedule

import (
	"testing"

	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestMoveTakesOnlyListedSteps(t *testing.T) {
	mv := &move{}
	for _, step := range []struct{ next, want stage }{{done, proposed}, {awaitingRoom, awaitingRoom}, {starting, starting}, {done, done}, {abandoned, done}} {
		mv.enter(1, step.next)
		unittest.Equal(t, "stage", mv.stage, step.want)
	}
}

func TestEngineThatGivesWayComesBackIfTheMoveIsAbandoned(t *testing.T) {
	for outcome, staysRetired := range map[stage]bool{done: true, abandoned: false} {
		w := playing(t, "a sleeps", "worker 1 awake=a")
		old := w.s.engine(1, "a")
		w.s.beginMove(&move{from: old, why: because(Changed, "no room")}, givingWay)
		unittest.Equal(t, "it stands by, retired", old.model.standby() == old && old.retired(), true)
		w.s.endStandby(old.model, outcome)
		unittest.Equal(t, "afterwards", []bool{old.model.standby() == nil, old.retired()}, []bool{true, staysRetired})
	}
}
