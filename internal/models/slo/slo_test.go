package slo

import (
	"math/rand/v2"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/site/unittest"
)

const ms = time.Millisecond

func TestGood(t *testing.T) {
	type run struct {
		at, interval time.Duration
		n            int
	}
	for name, c := range map[string]struct {
		runs []run
		want bool
	}{
		"no token":                    {nil, false},
		"just in time throughout":     {[]run{{3000 * ms, 100 * ms, 50}}, true},
		"late first token":            {[]run{{3001 * ms, 0, 50}}, false},
		"slow, on early credit":       {[]run{{0, 200 * ms, 31}}, true},
		"slow, beyond that credit":    {[]run{{0, 200 * ms, 32}}, false},
		"a gap of one second":         {[]run{{0, 0, 100}, {1000 * ms, 0, 1}}, true},
		"a burst does not buy a gap":  {[]run{{0, 0, 100}, {1001 * ms, 0, 1}}, false},
		"late, and then catching up":  {[]run{{3000 * ms, 0, 1}, {3200 * ms, 0, 100}}, false},
		"gaps within one run of them": {[]run{{0, 1100 * ms, 2}}, false},
	} {
		s := Stream{TTFTLimit: 3 * time.Second, ITLLimit: 100 * ms}
		for _, r := range c.runs {
			s.Add(r.at, r.interval, r.n)
		}
		if s.Good() != c.want {
			t.Errorf("%s: got %t for %+v", name, s.Good(), s)
		}
	}
}

// Pacing never makes a good stream bad, and StallsAt tells how long the reserve lasts.
func TestReserveKeepsStreamGood(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 2))
	for range 2000 {
		s := Stream{TTFTLimit: time.Duration(1+rng.IntN(10_000)) * ms, ITLLimit: time.Duration(1+rng.IntN(1500)) * ms}
		s.Add(time.Duration(rng.Int64N(int64(s.TTFTLimit))), 0, 1+rng.IntN(50))
		held := rng.IntN(MaxHeld + 1)
		before, predicted := s, s.StallsAt(held)
		for left := held; left > 0; left-- {
			s.Add(s.ReleaseAt(left), 0, 1)
		}
		if !s.Good() || (s.Last+MaxGap-predicted).Abs() > margin {
			t.Fatalf("%d tokens after %+v gave %+v, and were to last until %s", held, before, s, predicted)
		}
	}
}

func TestSummary(t *testing.T) {
	var tally Tally
	for i := range 100 {
		s := Stream{TTFTLimit: 90 * time.Second, ITLLimit: time.Second}
		s.Add(time.Duration(i+1)*time.Second, 500*ms, 3)
		tally.Add(&s, true)
	}
	for range 20 {
		tally.Add(&Stream{}, false)
	}
	want := Summary{Requests: 120, Failed: 20, Good: 0.75, TTFT: Percentiles{50, 90, 99}, LongestGap: Percentiles{0.5, 0.5, 0.5}, Total: Percentiles{51, 91, 100}}
	if got := tally.Summary(); got != want {
		t.Errorf("got %+v, want %+v", got, want)
	}
}

func TestWhenAHeldTokenIsReleased(t *testing.T) {
	s := Stream{TTFTLimit: time.Second, ITLLimit: 100 * time.Millisecond}
	unittest.Equal(t, "the first", s.ReleaseAt(1), 0)
	s.Add(2*time.Second, 0, 1)
	unittest.Equal(t, "in a stream that is late anyway", s.ReleaseAt(1), s.Last+MaxGap-margin)
	unittest.Equal(t, "from a full buffer", s.ReleaseAt(MaxHeld+1), s.Last)
}

func TestSummaryOfNothing(t *testing.T) {
	unittest.Equal(t, "summary", new(Tally).Summary(), Summary{})
}
