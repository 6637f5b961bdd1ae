package job

import (
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/gpupool/gpupool/internal/slurm/console"
)

// Day is the largest unit of a time limit.
const Day = 24 * time.Hour

// TimeLayout is how Slurm prints a point in time.
const TimeLayout = "2006-01-02T15:04:05"

// ParseTimeLimit reads M, M:S, H:M:S, D-H, D-H:M or D-H:M:S and rounds up to minutes. Zero means no limit.
func ParseTimeLimit(text string) (time.Duration, bool) {
	if slices.Contains([]string{"-1", "INFINITE", "UNLIMITED"}, strings.ToUpper(text)) {
		return 0, true
	}
	days, clock, hasDays := strings.Cut(text, "-")
	parts := strings.Split(text, ":")
	units := []time.Duration{time.Minute, time.Second}
	switch {
	case hasDays:
		parts = append([]string{days}, strings.Split(clock, ":")...)
		units = []time.Duration{Day, time.Hour, time.Minute, time.Second}
	case len(parts) == 3:
		units = []time.Duration{time.Hour, time.Minute, time.Second}
	}
	if len(parts) > len(units) {
		return 0, false
	}
	var total time.Duration
	for i, part := range parts {
		d, ok := ParseCount(part, units[i])
		if !ok {
			return 0, false
		}
		total += d
	}
	return (total + time.Minute - 1).Truncate(time.Minute), true
}

// ParseCount reads a count of units. It is limited to 50 years, so that sums do not overflow.
func ParseCount(count string, unit time.Duration) (time.Duration, bool) {
	n, err := strconv.ParseUint(count, 10, 31)
	return time.Duration(n * uint64(unit)), err == nil && n <= uint64(50*365*Day/unit)
}

// TimeLimit returns the value of --time, or zero for no limit.
func TimeLimit(opts Options) (time.Duration, error) {
	limit, ok := ParseTimeLimit(opts.Get("time"))
	if opts.Has("time") && !ok {
		return 0, console.BadOption("Invalid --time specification %q: expected MINUTES, HOURS:MM:SS or DAYS-HOURS[:MM[:SS]]",
			opts.Get("time"))
	}
	return limit, nil
}
