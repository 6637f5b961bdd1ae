package sim

import (
	"fmt"
	"math"
	"time"

	"github.com/gpupool/gpupool/internal/server/accounting"
)

// Savings is the savings that `gpupool report` would show for a run. Its static figures assume that tasks ran at the
// same times as in this run, unlike Comparison.Static, which has its own schedule. It covers at most the last
// accounting.RetentionDays days.
//
// The Held figures count the allocated fractions of GPUs, and the InUse figures count GPUs that have any allocation.
// For example, half of a GPU for one hour is 0.5 HeldHours, and one GPU in use.
type Savings struct {
	StaticHours        float64  `json:"static_gpu_hours"`
	HeldHours          float64  `json:"held_gpu_hours"`
	SavedFraction      float64  `json:"saving"`
	StaticPeak         int      `json:"static_gpus_peak"`
	StaticMean         float64  `json:"static_gpus_mean"`
	InUsePeak          int      `json:"in_use_gpus_peak"`
	InUseMean          float64  `json:"in_use_gpus_mean"`
	StaticIdle         *float64 `json:"static_idle_share,omitempty"` // of the measured time; nil without samples
	HeldIdle           *float64 `json:"held_idle_share,omitempty"`
	UnmeasuredFraction float64  `json:"unknown_share"` // the unmeasured fraction of StaticHours
}

// savingsOf summarises the usage accounting of a run of the given length.
func savingsOf(ledger *accounting.Ledger, runLength time.Duration) Savings {
	var pools [][]accounting.Day
	for _, p := range ledger.Days(0, math.MaxInt) {
		pools = append(pools, p.Total)
	}
	d := accounting.Sum(pools...)
	// The ledger counts GPU-microseconds. StaticBaseline is what whole, exclusive GPUs would have taken.
	hours := func(n int64) float64 { return float64(n) / float64(time.Hour/time.Microsecond) }
	idle := func(a accounting.Amounts) *float64 {
		known := a[accounting.Idle] + a[accounting.Busy]
		if known == 0 {
			return nil
		}
		return new(float64(a[accounting.Idle]) / float64(known))
	}
	s := Savings{
		StaticHours: hours(d.StaticBaseline.Sum()),
		HeldHours:   hours(d.Allocated.Sum()),
		StaticPeak:  int(d.PeakStatic),
		InUsePeak:   int(d.PeakOccupiedGPUs),
		StaticIdle:  idle(d.StaticBaseline),
		HeldIdle:    idle(d.Allocated),
	}
	if runLength > 0 {
		s.StaticMean = s.StaticHours / runLength.Hours()
		s.InUseMean = hours(d.OccupiedGPUMicros) / runLength.Hours()
	}
	if s.StaticHours > 0 {
		s.SavedFraction = 1 - s.HeldHours/s.StaticHours
		s.UnmeasuredFraction = hours(d.StaticBaseline[accounting.Unknown]) / s.StaticHours
	}
	return s
}

func (s Savings) String() string {
	share := func(x *float64) string {
		if x == nil {
			return "unknown"
		}
		return fmt.Sprintf("%.1f %%", 100*(*x))
	}
	return fmt.Sprintf("gpupool report for the pooled run: static would have held %.0f GPU hours with a peak of %d GPUs; "+
		"%.0f were held (%.1f %% saved) with a peak of %d GPUs; idle share of static %s, of held %s, not measured %.1f %%",
		s.StaticHours, s.StaticPeak, s.HeldHours, 100*s.SavedFraction, s.InUsePeak, share(s.StaticIdle),
		share(s.HeldIdle), 100*s.UnmeasuredFraction)
}
