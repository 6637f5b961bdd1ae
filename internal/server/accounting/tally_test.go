package accounting

import (
	"math"
	"math/rand/v2"
	"testing"
	"time"
)

// Bins are contiguous, and each bin's maximum is close to its values.
func TestBins(t *testing.T) {
	last := 0
	for n := range 200_000 {
		b := bin(n)
		if up := binMax(b); up < n || float64(up) > float64(n)*(1+1.0/binsPerDoubling)+1 {
			t.Fatalf("%d is in bin %d, which goes up to %d", n, b, up)
		}
		if b != last && b != last+1 {
			t.Fatalf("bin %d follows bin %d", b, last)
		}
		last = b
	}
	if last > 1000 {
		t.Errorf("%d bins", last)
	}
}

// The miss probability agrees with a Monte Carlo simulation.
func TestExpectedMisses(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 1))
	for _, x := range []struct{ gpus, host, need int }{{8, 8, 8}, {8, 8, 9}, {16, 8, 12}, {44, 8, 25}, {44, 8, 35}, {20, 8, 12}, {5, 1, 3}, {100, 16, 80}} {
		tally := Tally{DynamicMilli: 1000 * x.need}
		tally.recordWake()
		got := tally.expectedMisses(x.gpus, x.host)
		misses := 0
		const tries = 40_000
		for range tries {
			mine := rng.IntN(x.gpus) / x.host
			size, there := min(x.host, x.gpus-mine*x.host), 0
			for range x.need - 1 {
				if rng.IntN(x.gpus)/x.host == mine {
					there++
				}
			}
			if there >= size {
				misses++
			}
		}
		if want := float64(misses) / tries; math.Abs(got-want) > 0.01 {
			t.Errorf("%+v: got %.4f, simulated %.4f", x, got, want)
		}
	}
}

func TestEstimate(t *testing.T) {
	tally := Tally{}
	tally.reset(begin)
	now := begin
	if e := tally.Estimate(now, 8); e != (Estimate{}) {
		t.Errorf("of nothing: %+v", e)
	}
	tally.AllocatedMilli = 10_000
	tally.DynamicMilli = 3000
	tally.BusyMilli = 2000
	for range 3 * 7 { // three weeks, of which the first expires
		for range 24 {
			now = now.Add(time.Hour)
			tally.accrue(now)
			tally.recordWake()
		}
	}
	e := tally.Estimate(now, 8)
	if e.Static != 10 || e.Mean != 3 || math.Abs(e.Idle-0.8) > 1e-9 || math.Abs(e.IdleIfDynamic-1.0/3) > 1e-9 || e.GPUs != 3 || e.Peak != 3 {
		t.Errorf("got %+v", e)
	}
	if weeks := e.For.Hours() / 24 / 7; weeks < 1 || weeks > 2.1 || e.Wakes < 7*24 || e.Wakes > 15*24 {
		t.Errorf("%.1f weeks and %d wakes are kept", weeks, e.Wakes)
	}
	once := e
	if again := tally.Estimate(now, 8); again != once {
		t.Errorf("Estimate is not idempotent: %+v, then %+v", once, again)
	}
}

// On a single host, the recommended size is the p90 of the demand at wakes, including last week's.
func TestRecommendedSizeIgnoresRarePeaks(t *testing.T) {
	var tally Tally
	for gpus, wakes := range map[int]int{3: 10, 7: 9, 20: 1} {
		tally.DynamicMilli = 1000 * gpus
		for range wakes {
			tally.recordWake()
		}
	}
	tally.DynamicMilli = 20_000
	tally.accrue(8 * day)
	if e := tally.Estimate(9*day, 32); e.GPUs != 7 || e.Wakes != 20 {
		t.Errorf("got %+v, want 7 GPUs for 20 wakes", e)
	}
}
