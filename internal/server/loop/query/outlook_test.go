package query

import (
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
)

func TestOutlookTellsTimeLimitsOnlyToTheHour(t *testing.T) {
	empty := newFixture(t)
	empty.expect("0,168", empty.BookingOutlook().GPUs, len(empty.BookingOutlook().Hours))

	f := newFixture(t, newHost("h", 4))
	midnight := f.now.Std()
	f.state.ReadClock = func() work.Time { return f.now }
	f.submit("2", work.Spec{MaxRuntime: 90 * time.Minute})
	f.submit("1", work.Spec{})
	for _, minutes := range []int{1, 29, 31, 59} { // Hours that began at the request would change at 30.
		f.now = work.TimeOf(midnight.Add(time.Duration(minutes) * time.Minute))
		hours := f.BookingOutlook().Hours
		f.expect("true,3,3,1,1", hours[0].From.Equal(midnight), hours[0].Held, hours[1].Held, hours[2].Held, hours[167].Held)
	}
}

func TestRerunLeavesAnArraysOldCounts(t *testing.T) {
	f := newFixture(t, newHost("h", 1))
	first := f.submit("1", work.Spec{Array: &work.Array{First: 0, Last: 1, Step: 1}})
	f.apply(engine.Cancel{Task: first + 1})
	f.exit(first, work.Exit{Code: 1})
	f.exit(f.apply(must(f.state.PlanRerun(f.state.Task(first+1), false))), work.Exit{})
	p := f.state.arrayProgress(f.state.Task(first))
	f.expect(`2,1,1,{"recovered":1,"rerunning":0,"failed":1,"expired":0,"cancelled":0}`, p.Failed, p.Cancelled, p.Rerunnable, p.AfterReruns)
}
