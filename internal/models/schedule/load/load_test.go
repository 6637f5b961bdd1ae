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
	for i := range 3600 {
		now = now.Add(time.Second)
		traffic.Arrive(now, i == 0)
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
