package accounting

import (
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
)

func (d *fixture) stepClock(by time.Duration) {
	d.after(by).do(engine.SetClock{ClockSet: engine.ClockSet{Step: by}})
}

func TestWrongYearDeletesNoDays(t *testing.T) {
	for _, wrong := range []time.Duration{1100 * DayLength, -1100 * DayLength} {
		d := newFixture(t).hosts(host("h0", "GPU-0"))
		began := d.b.Days(0, 1<<30)[0].Began
		id := d.submit("a", work.Request{GPUs: 1})
		d.after(time.Hour).do(engine.Cancel{Task: id, By: "ann"})
		d.stepClock(wrong)
		d.restart()
		d.do(engine.Cancel{Task: d.submit("b", work.Request{GPUs: 1}), By: "ann"})
		d.stepClock(-wrong)
		got := d.b.Days(0, 1<<30)[0]
		if held := Sum(got.Total).Allocated.Sum(); held != time.Hour.Microseconds() || got.Began != began || got.Tenants[0].Tenant != "a" {
			t.Errorf("after %s and back: got %+v", wrong, got)
		}
	}
}

// A job ends while no server runs, and the machine is then suspended into the next day.
func TestRefundAcrossASuspend(t *testing.T) {
	d := newFixture(t).hosts(host("h0", "GPU-0"))
	id := d.submit("a", work.Request{GPUs: 1})
	d.after(3 * time.Hour).stepClock(30 * time.Hour)
	d.do(engine.ProcessExited{Owner: work.Owner{Task: id, Epoch: 1}, Exit: work.Exit{ReportDelay: 32 * time.Hour}})
	if held := Sum(d.b.Days(0, 1<<30)[0].Total).Allocated.Sum(); held != time.Hour.Microseconds() {
		t.Errorf("it is charged %s, want 1h", time.Duration(held)*time.Microsecond)
	}
}
