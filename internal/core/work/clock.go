package work

import "time"

// farFuture is in the year 2116. Later times stand for "never".
const farFuture Time = 1 << 62

// Shift restates times on a clock that was stepped. It leaves those that stand for "none" or "never".
func Shift(by time.Duration, times ...*Time) {
	for _, t := range times {
		if *t != 0 && *t < farFuture {
			*t = t.Add(by)
		}
	}
}

// Shifted is Shift for a list that others may share.
func Shifted(by time.Duration, times []Time) (out []Time) {
	for _, t := range times {
		out = append(out, t.Add(by))
	}
	return out
}
