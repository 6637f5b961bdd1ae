package work

import (
	"fmt"
	"math"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
)

// Patterns of a duration in lower case.
var (
	clockDuration = regexp.MustCompile(`^(?:(\d+)-)?(\d+):([0-5]\d):([0-5]\d)$`) // [DAYS-]HOURS:MM:SS
	slurmMinutes  = regexp.MustCompile(`^\d{1,9}$`)
	slurmDays     = regexp.MustCompile(`^(\d{1,3})-(\d{1,4})(?::(\d\d))?$`)     // DAYS-HOURS[:MM]
	durationTerm  = regexp.MustCompile(`^(\d+(?:[.,]\d+)?|\.\d+) *([a-zµ]+) *`) // a number and its unit
)

// ParseDuration reads a duration: 30s, 1h30m, 2d, 90min, "1.5 hours", or Slurm's 4:00:00 and
// 1-12:00:00. Units may be in any letter case. A number other than 0 needs a unit.
func ParseDuration(s string) (time.Duration, error) {
	rest := strings.ToLower(strings.TrimSpace(s))
	if d, err := time.ParseDuration(rest); err == nil {
		return d, nil
	}
	if m := clockDuration.FindStringSubmatch(rest); m != nil {
		// Rewrite 1-12:00:00 as 01d12h00m00s. The leading 0 supplies the days if there are none.
		rest = fmt.Sprintf("0%sd%sh%sm%ss", m[1], m[2], m[3], m[4])
	}
	errSyntax := Invalidf("duration %q is not understood: expected a number and a unit, such as 30s, 90min, 1h30m or 2d", s)
	var sum time.Duration
	for {
		m := durationTerm.FindStringSubmatch(rest)
		if m == nil {
			return 0, errSyntax
		}
		n, err := strconv.ParseFloat(withDecimalPoint(m[1]), 64)
		unit := durationUnit(m[2])
		if err != nil || unit == 0 || float64(sum)+n*float64(unit) > math.MaxInt64/2 {
			return 0, errSyntax
		}
		whole, fraction := math.Modf(n)
		sum += time.Duration(int64(whole)*unit + int64(math.Round(fraction*float64(unit))))
		rest = rest[len(m[0]):]
		if rest == "" {
			return sum, nil
		}
	}
}

// ParseTimeLimit is like ParseDuration, but also reads Slurm's 90 (minutes), 1-12 and 1-12:30. It refuses 12:30, which
// Slurm reads as minutes and seconds. The result is 0 for no limit. A leading + is left to the caller to interpret.
func ParseTimeLimit(text string) (time.Duration, error) {
	s, adds := strings.CutPrefix(strings.ToLower(strings.TrimSpace(text)), "+")
	if !adds && slices.Contains([]string{"", "0", "none", "unlimited", "infinite", "never"}, s) {
		return 0, nil
	}
	if slurmMinutes.MatchString(s) {
		s += "m"
	} else if m := slurmDays.FindStringSubmatch(s); m != nil {
		s = fmt.Sprintf("%sd%sh0%sm", m[1], m[2], m[3])
	}
	d, err := ParseDuration(s)
	if err != nil || d < 0 {
		return 0, Invalidf("invalid time limit %q: expected %s", text, TimeLimitForms)
	}
	return d, nil
}

// TimeLimitForms describes what ParseTimeLimit reads.
const TimeLimitForms = "a duration such as 4h, 1h30m or 2d; Slurm's 90 (minutes), 4:00:00 or 1-12:00:00; or none"

// durationUnit returns the nanoseconds in a unit, or 0 if the unit is unknown.
func durationUnit(name string) int64 {
	var unit time.Duration
	switch name {
	case "ns":
		unit = time.Nanosecond
	case "us", "µs":
		unit = time.Microsecond
	case "ms", "msec", "millisecond", "milliseconds":
		unit = time.Millisecond
	case "s", "sec", "secs", "second", "seconds":
		unit = time.Second
	case "m", "min", "mins", "minute", "minutes":
		unit = time.Minute
	case "h", "hr", "hrs", "hour", "hours":
		unit = time.Hour
	case "d", "day", "days":
		unit = 24 * time.Hour
	case "w", "week", "weeks":
		unit = 7 * 24 * time.Hour
	}
	return int64(unit)
}

// withDecimalPoint replaces a decimal comma. It leaves 1,500 alone, which may also mean 1500.
func withDecimalPoint(s string) string {
	whole, fraction, found := strings.Cut(s, ",")
	if !found || whole == "" || !allDigits(whole+fraction) || len(fraction) == 3 && whole != "0" {
		return s
	}
	return whole + "." + fraction
}

// FormatSeconds is FormatDuration, rounded to seconds.
func FormatSeconds(d time.Duration) string { return FormatDuration(d.Round(time.Second)) }

// Seconds converts a number of seconds to a duration.
func Seconds(s float64) time.Duration { return time.Duration(s * float64(time.Second)) }
