package cluster

import (
	"testing"
	"time"
)

// A follower's lag is the age of the latest poll whose facts it has all replayed.
func TestLagTracker(t *testing.T) {
	start := time.Now()
	k := newLagTracker(start)
	for i, step := range []struct {
		stored, have uint64
		age          time.Duration
	}{
		{10, 10, 0}, // caught up
		{20, 15, time.Second},
		{30, 15, 2 * time.Second}, // still waits for 20
		{40, 25, 2 * time.Second}, // caught up with the poll before last
		{50, 40, time.Second},
		{50, 45, 2 * time.Second},
		{50, 50, 0},
	} {
		now := start.Add(time.Duration(i+1) * time.Second)
		if k.observe(now, step.stored, step.have); k.staleness(now) != step.age {
			t.Errorf("step %d: staleness %s, want %s", i, k.staleness(now), step.age)
		}
	}
}
