package config

import (
	"cmp"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
)

// LongestGrace is the longest grace period that a preemptor waits for. As in the engine, 0 stands for the default, and
// the default grace period is never cut.
func (a Allocation) LongestGrace() time.Duration {
	return max(cmp.Or(time.Duration(a.MaxGrace), work.DefaultMaxGrace), time.Duration(a.Grace))
}
