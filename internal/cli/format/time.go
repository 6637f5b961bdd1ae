package format

import (
	"fmt"
	"strings"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/lazyregexp"
)

// Ago writes the time since t.
func Ago(t time.Time) string { return Duration(time.Since(t)) }

// Duration writes a duration with its two leading units.
func Duration(d time.Duration) string {
	switch {
	case d < 0:
		return "0s"
	case d < time.Minute:
		return fmt.Sprintf("%ds", int(d.Seconds()))
	case d < time.Hour:
		return fmt.Sprintf("%dm%02ds", int(d.Minutes()), int(d.Seconds())%60)
	case d < 24*time.Hour:
		return fmt.Sprintf("%dh%02dm", int(d.Hours()), int(d.Minutes())%60)
	}
	return fmt.Sprintf("%dd%02dh", int(d.Hours())/24, int(d.Hours())%24)
}

// Until writes a time with its distance from now, as in "14:30, in 5m00s".
func Until(t, now time.Time) string {
	if d := t.Sub(now); d > 0 {
		return fmt.Sprintf("%s, in %s", Clock(t, now), Duration(d))
	}
	return fmt.Sprintf("%s, %s ago", Clock(t, now), Duration(now.Sub(t)))
}

// Clock writes a time of today as 15:04, and others with their day.
func Clock(t, now time.Time) string {
	t, now = t.Local(), now.Local()
	if t.YearDay() == now.YearDay() && t.Year() == now.Year() {
		return t.Format("15:04")
	}
	return t.Format("Mon 2 Jan 15:04")
}

// serverTime matches the UTC timestamps in the server's messages.
var serverTime = lazyregexp.New(`\b\d{4}-\d\d-\d\d \d\d:\d\d(:\d\d)?Z`)

// LocalTimes converts the timestamps in a server message to the local time zone.
func LocalTimes(message string) string {
	if !strings.Contains(message, "Z") { // fast path: most messages have no timestamp
		return message
	}
	return serverTime().ReplaceAllStringFunc(message, func(s string) string {
		t, err := time.Parse("2006-01-02 15:04:05Z", s)
		if err != nil {
			t, err = time.Parse("2006-01-02 15:04Z", s)
		}
		if err != nil {
			return s
		}
		out := Clock(t, time.Now())
		if t.Second() != 0 {
			out += t.Format(":05")
		}
		return out
	})
}

// Reason returns the message of a reason, with its times in the local zone.
func Reason(r apitype.Reason) string { return LocalTimes(r.Message) }

// Seconds is Duration for a number of seconds.
func Seconds(s float64) string { return Duration(work.Seconds(s)) }
