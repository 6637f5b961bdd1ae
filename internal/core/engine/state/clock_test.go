package state

import (
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
)

// The shim notes an exit by the wall clock, which may be stepped before the server returns.
func TestAgeOfAnExitCountsNoStep(t *testing.T) {
	const year = 365 * 24 * time.Hour
	const now = work.Time(50 * year)
	for _, x := range []struct{ step, age, want time.Duration }{
		{0, time.Hour, time.Hour},
		{8 * time.Hour, 9 * time.Hour, time.Hour},
		{8 * time.Hour, time.Hour, time.Hour}, // The exit came after the step.
		{-8 * time.Hour, -7 * time.Hour, time.Hour},
		{-8 * time.Hour, time.Hour, time.Hour},
		{3 * year, 3*year - time.Minute, 0}, // After a reboot, the exit can be later than the journal's last record.
	} {
		if got := (Clock{Step: x.step, SteppedAt: now}).TimeSince(x.age, now); got != x.want {
			t.Errorf("%+v: got %s", x, got)
		}
	}
}
