package load

import (
	"fmt"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestSteadyTraffic(t *testing.T) {
	var traffic Traffic
	var now work.Time
	for range 3600 {
		now = now.Add(time.Second)
		traffic.Arrive(now)
		traffic.Finish(8, 4, 1000)
	}
	Estimate(now, []Replicated{{&traffic, 2}}, time.Second)
	tokens, known := traffic.PeakTokens()
	unittest.Equal(t, "rate, in flight, duty cycle, thousands of tokens",
		fmt.Sprintf("%.1f %.1f %.1f %.0f %t", traffic.Rate(), traffic.InFlight(), traffic.DutyCycle(), float64(tokens)/1000, known), "0.5 2.0 1.0 14 true")
	unittest.Equal(t, "after a half-life", traffic.Recent(now.Add(HalfLife)), traffic.Recent(now)/2)
}

func TestPeakLastsOneToTwoWindows(t *testing.T) {
	var p Peak
	unittest.Equal(t, "peaks", []int{p.Add(1, 10, 5), p.Add(10, 10, 1), p.Add(19, 10, 2), p.Add(20, 10, 1)}, []int{5, 5, 5, 2})
}

func TestRateFollowsAStepWithinMinutes(t *testing.T) {
	var traffic Traffic
	now := work.Time(time.Hour)
	for _, c := range []struct{ gap, length time.Duration }{{10 * time.Second, time.Hour}, {time.Second / 10, 3 * time.Minute}, {time.Second, 30 * time.Minute}} {
		for range c.length / c.gap {
			now = now.Add(c.gap)
			traffic.Arrive(now)
		}
		Estimate(now, []Replicated{{&traffic, 1}}, time.Second)
		if ratio := traffic.TotalRate() * c.gap.Seconds(); ratio < 0.8 || ratio > 1.2 {
			t.Errorf("%+v: the estimate is %.2f times the rate", c, ratio)
		}
	}
}

func TestMeasuredSpeedReplacesAWrongGuess(t *testing.T) {
	var s Speed
	for i := range 200 {
		batch := float64(1 + i%2*39)
		s.Generate(100, 1000)
		s.Finish(100, 100*(0.02+0.001*batch), batch)
	}
	c := s.Cost(Cost{Tokens: 1000, CachedTokens: 1, Step: 0.002, StepPerRequest: 0.002 * UsualBatchCost})
	unittest.Equal(t, "cost", fmt.Sprintf("%.0f %.0f %.2f %.3f", c.Tokens, c.CachedTokens, c.Step, c.StepPerRequest), "100 999 0.02 0.001")
}
