package schedule

import (
	"testing"

	"github.com/gpupool/gpupool/internal/models/schedule/event"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestMoveTakesOnlyListedSteps(t *testing.T) {
	for _, step := range []struct{ from, next, want stage }{
		{proposed, awaitingRoom, awaitingRoom}, {starting, done, done}, {proposed, done, proposed}, {done, abandoned, done},
	} {
		w := playing(t, "a sleeps", "worker 1 awake=a")
		mv := &move{from: w.s.engine(1, "a"), stage: step.from}
		w.s.enterStage(mv, step.next)
		unittest.Equal(t, "stage", mv.stage, step.want)
		unittest.Equal(t, "the check fails", w.s.check() != nil, step.next != step.want)
	}
}

func TestEngineThatGivesWayComesBackIfTheMoveIsAbandoned(t *testing.T) {
	for outcome, staysRetired := range map[stage]bool{done: true, abandoned: false} {
		w := playing(t, "a sleeps", "worker 1 awake=a")
		old := w.s.engine(1, "a")
		w.s.beginMove(&move{from: old, why: event.Because(event.Changed, "no room")}, givingWay)
		unittest.Equal(t, "it stands by, retired", old.model.standby() == old && old.retired(), true)
		w.s.endStandby(old.model, outcome)
		unittest.Equal(t, "afterwards", []bool{old.model.standby() == nil, old.retired()}, []bool{true, staysRetired})
	}
}
