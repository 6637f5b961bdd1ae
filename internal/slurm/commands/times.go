package commands

import (
	"fmt"
	"strings"
	"time"

	"github.com/gpupool/gpupool/internal/input"

	"github.com/gpupool/gpupool/internal/slurm/job"
)

// parseTime reads a point in time as --begin and --starttime take it. A time of day without a date is
// the next such time if future is set, and otherwise today's.
func parseTime(text string, now time.Time, future bool) (time.Time, bool) {
	lower := strings.ToLower(strings.TrimSpace(text))
	if offset, ok := strings.CutPrefix(lower, "now"); ok {
		d, ok := parseOffset(offset)
		return now.Add(d), ok
	}
	onDay := func(days int, clock time.Time) time.Time { return input.OnDay(now, days, clock) }
	if days, ok := map[string]int{"today": 0, "tomorrow": 1}[lower]; ok {
		return onDay(days, time.Time{}), true
	}
	if clock, ok := map[string]string{"midnight": "0:00", "elevenses": "11:00", "noon": "12:00", "fika": "15:00", "teatime": "16:00"}[lower]; ok {
		lower = clock
	}
	for _, layout := range []string{"15:04", "15:04:05", "3pm", "3:04pm", "3:04:05pm"} {
		if clock, err := time.Parse(layout, strings.ReplaceAll(lower, " ", "")); err == nil {
			if future && onDay(0, clock).Before(now) {
				return onDay(1, clock), true
			}
			return onDay(0, clock), true
		}
	}
	return parseDate(strings.ToUpper(lower), now)
}

func parseDate(text string, now time.Time) (time.Time, bool) {
	for _, date := range []string{"2006-01-02", "01/02/06", "01.02.06", "010206", "01/02", "01.02", "0102"} {
		for _, clock := range []string{"", "T15", "T15:04", "T15:04:05", "-15:04", "-15:04:05", " 15:04", " 15:04:05"} {
			t, err := time.Parse(date+clock, text)
			if err != nil {
				continue
			}
			if t.Year() == 0 {
				t = time.Date(now.Year(), t.Month(), t.Day(), t.Hour(), t.Minute(), t.Second(), 0, time.UTC)
			}
			return input.InZone(t, now.Location()), true
		}
	}
	return time.Time{}, false
}

// parseOffset reads what follows "now": nothing, or a sign, a count and a unit that defaults to seconds.
func parseOffset(text string) (time.Duration, bool) {
	if text == "" {
		return 0, true
	}
	unitName := strings.TrimLeft(text[1:], "0123456789")
	units := map[string]time.Duration{
		"":       time.Second,
		"second": time.Second,
		"minute": time.Minute,
		"hour":   time.Hour,
		"day":    job.Day,
		"week":   7 * job.Day,
	}
	unit, known := units[strings.TrimSuffix(unitName, "s")]
	if !known {
		return 0, false
	}
	d, ok := job.ParseCount(strings.TrimSuffix(text[1:], unitName), unit)
	if text[0] == '-' {
		return -d, ok
	}
	return d, ok && text[0] == '+'
}

// longDuration formats as [D-]HH:MM:SS.
func longDuration(d time.Duration) string {
	s := int64(max(d, 0) / time.Second)
	clock := fmt.Sprintf("%02d:%02d:%02d", s/3600%24, s/60%60, s%60)
	if d >= job.Day {
		return fmt.Sprintf("%d-%s", s/86400, clock)
	}
	return clock
}

// shortDuration formats as squeue does: M:SS, H:MM:SS or D-HH:MM:SS.
func shortDuration(d time.Duration) string {
	text := longDuration(d)
	if d < time.Hour {
		text = text[len("00:"):]
	}
	return strings.TrimPrefix(text, "0")
}

// timestamp formats a time, or returns unset if there is none.
func timestamp(t *time.Time, unset string) string {
	if t == nil {
		return unset
	}
	return t.Local().Format(job.TimeLayout)
}
