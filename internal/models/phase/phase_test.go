package phase

import (
	"fmt"
	"testing"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestLifecycle(t *testing.T) {
	var l Lifecycle
	for i, step := range []struct {
		command      State
		during, then Phase
		reported     State // during the change
		started      bool  // after it
	}{
		{Awake, Starting, Starting, Cold, false},
		{Asleep, Suspending, Suspended, Cold, false},
		{Awake, Starting, Serving, Cold, true},
		{Asleep, FallingAsleep, Sleeping, Awake, true},
		{Awake, Waking, Serving, Asleep, true},
		{Cold, Stopping, Stopped, Awake, true},
	} {
		l.Enter(work.Time(i), l.Toward(step.command))
		unittest.Equal(t, "during the change", fmt.Sprint(l.Phase(), l.State(), l.Desired(), l.Settled(), l.Since()),
			fmt.Sprint(step.during, step.reported, step.command, false, work.Time(i)))
		if step.then != step.during {
			l.Enter(0, Of(step.command, "", !step.started))
			unittest.Equal(t, "after it", fmt.Sprint(l.Phase(), l.Started(), l.Settled()), fmt.Sprint(step.then, step.started, step.then != Stopped))
		}
	}
}
